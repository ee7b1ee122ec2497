//! Gives `--version` its text, such as `0.2.0 (649aaad4f 2027-01-04)`, so that two builds of one version can be told apart.
use std::env;
use std::path::Path;
use std::process::Command;

/// Names the commit of sources that are no git checkout. While it is set, a new commit causes no rebuild.
const COMMIT_VARIABLE: &str = "STRAIGHTWAY_COMMIT";

fn main() {
    println!("cargo::rerun-if-env-changed={COMMIT_VARIABLE}");
    let named = env::var(COMMIT_VARIABLE).ok().filter(|commit| !commit.is_empty());
    let commit = named.or_else(checked_out_commit).unwrap_or_else(|| "unknown commit".to_owned());
    println!("cargo::rustc-env=STRAIGHTWAY_VERSION={} ({commit})", env!("CARGO_PKG_VERSION"));
}

fn checked_out_commit() -> Option<String> {
    // Otherwise git would answer for another repository, which contains a copy of the sources.
    if git(&["rev-parse", "--show-prefix"])? != "crates/straightway/" {
        return None;
    }
    // The reflog notes each move of this work tree alone. Cargo would rebuild each time if it watched a missing file.
    let path =
        |name| git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists());
    let moves = ["logs/HEAD", "reftable", "refs/heads"].into_iter().find_map(path);
    for path in path("HEAD").into_iter().chain(moves) {
        println!("cargo::rerun-if-changed={path}");
    }
    git(&["log", "-1", "--no-show-signature", "--abbrev=9", "--format=%h %cs"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
