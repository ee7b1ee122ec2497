//! Formatting and lints of the code that a build of the workspace leaves out: the benchmarks, the fuzzers and loom's models.
use std::process::Command;

use super::proxy::succeeds;
use super::{LOOM_ENVIRONMENT, LOOM_PACKAGES, Tally};

const WORKSPACES: [&str; 4] = ["bench", "bench/servers", "fuzz", "fuzz/node"];
const NO_WARNINGS: &[&str] = &["--", "-D", "warnings"];
/// With one folder and one profile, the workspaces share the dependencies that they have in common. Their C code is compiled but never
/// run, so it needs no optimiser.
const SHARED_BUILD: &[(&str, &str)] = &[
    ("CARGO_TARGET_DIR", "target/lint"),
    ("CARGO_PROFILE_DEV_OPT_LEVEL", "0"),
    ("CARGO_PROFILE_DEV_DEBUG", "false"),
];

pub(super) fn lint_rest(tally: &mut Tally) {
    let files = super::output_of("git", "ls-files bench/*.rs fuzz/*.rs crates/*/tests/prost/*.rs");
    let mut rustfmt = Command::new("rustfmt");
    rustfmt.args(["--edition=2024", "--check"]);
    tally.note("lint-rest", files.is_ok_and(|files| succeeds(rustfmt.args(files.lines()))));

    // With the profile `test`, clippy sees the unit tests, which have the models.
    let loom = [&["clippy", "--lib", "--profile=test"], LOOM_PACKAGES, NO_WARNINGS].concat();
    tally.cargo("lint-rest", &loom, LOOM_ENVIRONMENT);

    super::install(tally, "lint-rest", &[super::FUZZER_COMPILER]);
    super::lock_node_fuzzers(tally, "lint-rest");
    for folder in WORKSPACES {
        let manifest = format!("--manifest-path={folder}/Cargo.toml");
        let args = [&["clippy", &manifest, "--workspace", "--all-targets"], NO_WARNINGS].concat();
        tally.cargo("lint-rest", &args, SHARED_BUILD);
    }
}
