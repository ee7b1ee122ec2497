//! Gives `--version` its text, such as `0.1.1 (649aaad4f 2027-01-04)`, so that two builds of one version can be told apart.
use std::env;
use std::path::Path;
use std::process::Command;

/// Names the commit of sources that are no git checkout. While it is set, a new commit causes no rebuild.
const COMMIT_VARIABLE: &str = "STRAIGHTWAY_COMMIT";
/// The top of the repository, from this package.
const CHECKOUT: &str = "../..";

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT_VARIABLE}");
    let named = env::var(COMMIT_VARIABLE).ok().filter(|commit| !commit.is_empty());
    let commit = named.or_else(checked_out_commit).unwrap_or_else(|| "unknown commit".to_owned());
    println!("cargo::rustc-env=STRAIGHTWAY_VERSION={} ({commit})", env!("CARGO_PKG_VERSION"));
}

fn checked_out_commit() -> Option<String> {
    // Without this check, git would answer for another repository that contains a copy of the sources.
    Path::new(CHECKOUT).join(".git").metadata().ok()?;
    // A checkout changes the first, and a commit the others. Cargo would rebuild each time if it watched a missing file.
    for name in ["HEAD", "logs/HEAD", "refs/heads"] {
        let path = Path::new(CHECKOUT).join(git(&["rev-parse", "--git-path", name])?);
        if path.exists() {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    git(&["log", "-1", "--no-show-signature", "--abbrev=9", "--format=%h %cs"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(CHECKOUT).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
