//! Rolling upgrades from the previous release, which is built from the history of the repository.
use std::path::Path;
use std::process::Command;

use super::proxy::succeeds;
use super::{Tally, WHICH};

/// The commit of the release whose members must work beside today's.
const PREVIOUS_RELEASE: &str = "0809b0f2";
/// The environment variable that gives the tests the path of the previous release's program.
pub(super) const VARIABLE: &str = "STRAIGHTWAY_OLD_BINARY";

/// Runs only the tests with members of both releases.
pub(super) fn upgrade(tally: &mut Tally) {
    if let Some(program) = previous_release(tally) {
        let args = [&["test"][..], WHICH, &["--test=cluster", "upgrade::"]].concat();
        tally.tests("upgrade", &args, &[(VARIABLE, &program)]);
    }
}

/// The path of the program of the previous release, which is built once. `None`: the tally has the reason.
pub(super) fn previous_release(tally: &mut Tally) -> Option<String> {
    let folder = std::env::current_dir().unwrap_or_default().join("target").join(PREVIOUS_RELEASE);
    let program = folder.join("target/debug/straightway");
    if !program.exists() {
        if super::output_of("git", &format!("cat-file -t {PREVIOUS_RELEASE}")).is_err() {
            let skip =
                format!("SKIP upgrade: the history lacks {PREVIOUS_RELEASE}; fetch all of it");
            tally.skips.insert(skip);
            return None;
        }
        if !build(&folder) {
            tally.note("upgrade", false);
            return None;
        }
    }
    Some(program.display().to_string())
}

fn build(folder: &Path) -> bool {
    println!("building the previous release, {PREVIOUS_RELEASE}, in {}", folder.display());
    let archive = folder.with_extension("tar");
    std::fs::create_dir_all(folder).is_ok()
        && succeeds(
            Command::new("git").args(["archive", PREVIOUS_RELEASE, "--output"]).arg(&archive),
        )
        && succeeds(Command::new("tar").arg("-xf").arg(&archive).current_dir(folder))
        && succeeds(
            crate::cargo()
                .args(["build", "--locked", "--package=straightway"])
                .env("CARGO_TARGET_DIR", folder.join("target"))
                .env("CARGO_INCREMENTAL", "0")
                .current_dir(folder),
        )
}
