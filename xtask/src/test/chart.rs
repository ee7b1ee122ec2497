//! The Helm chart, which is linted, and whose rendered pods run as local processes.
use std::process::Command;

use super::Tally;
use super::clients::{HELM, PLACE, install_from_conda, pip_install, search_path};
use super::proxy::{NODE, succeeds};

/// Programs that the step calls, each with its Debian package and its purpose.
const PROGRAMS: &[(&str, &str, &str)] = &[
    ("ip", "iproute2", "makes the pods' network"),
    ("mkfs.ext4", "e2fsprogs", "makes their volumes"),
    ("openssl", "openssl", "makes their certificates"),
    ("pgrep", "procps", "finds their processes"),
    ("pip3", "python3-pip", "installs PyYAML and ruff"),
];

/// Runs the chart's test with the program that the tests have built.
pub(super) fn chart(tally: &mut Tally) {
    if !super::is_root() {
        tally.skips.insert("SKIP chart: only root may make namespaces and volumes".to_owned());
        return;
    }
    install_from_conda(&[HELM]);
    let place = std::env::current_dir().unwrap_or_default().join(PLACE);
    if !super::is_installed("helm") && !place.join("bin/helm").exists() {
        tally.skips.insert("SKIP chart: helm is missing (install it or micromamba)".to_owned());
        return;
    }
    super::install(tally, "chart", PROGRAMS);
    pip_install(&["PyYAML>=6,<7", "ruff>=0.17,<0.18"]);
    let mut lint = Command::new(place.join("python/bin/ruff"));
    lint.args([
        "check",
        "--no-cache",
        "--extend-select=ANN,B",
        "packaging/helm/test",
        "bench/installs",
        "bench/servers/src",
        "docs",
    ]);
    tally.note("chart", succeeds(&mut lint));
    let mut test = Command::new(place.join("python/bin/python"));
    test.args(["-B", "packaging/helm/test/run.py", NODE]).env("PATH", search_path());
    tally.note("chart", super::build_tests() && succeeds(&mut test));
}
