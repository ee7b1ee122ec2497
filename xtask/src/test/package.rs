//! Packages: those of the crates, and the Debian package, which is built, installed, upgraded and removed.
use std::process::Command;

use super::Tally;
use super::proxy::succeeds;

/// Programs that the step needs, and where each comes from.
const NEEDED: &[(&str, &str)] = &[
    ("cargo-deb", "cargo install cargo-deb"),
    ("mmdebstrap", "apt-get install mmdebstrap"),
    ("systemd-analyze", "apt-get install systemd"),
];

/// Packs all crates that are published. `cargo package` refuses, for example, a dependency without a version. It does not build them,
/// which would take as long as all tests.
const CRATES: &[&str] = &[
    "package",
    "--workspace",
    "--exclude",
    "models",
    "--exclude",
    "straightway-cache-bench",
    "--exclude",
    "straightway-testing",
    "--exclude",
    "xtask",
    "--no-verify",
    "--allow-dirty",
];

/// Packs the crates, builds the Debian package in release mode, and tests it in a Debian system of its own.
pub(super) fn package(tally: &mut Tally) {
    tally.cargo("package", CRATES, &[]);
    if !super::is_root() {
        tally.skips.insert("SKIP package: only root may install one".to_owned());
        return;
    }
    for (program, source) in NEEDED {
        if super::output_of(program, "--version").is_err() {
            tally.skips.insert(format!("SKIP package: {program} is missing ({source})"));
            return;
        }
    }
    let good = succeeds(&mut crate::build_command("packaging/debian/build"))
        && succeeds(Command::new("packaging/debian/test.py").arg("target/debian/straightway.deb"));
    tally.note("package", good);
}
