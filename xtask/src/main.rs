//! `cargo xtask`. Its commands need Linux, so on other systems it only tests the five libraries.
#![forbid(unsafe_code)]
use std::process::ExitCode;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    xtask::run()
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    if !std::env::args_os().skip(1).eq(["test"]) {
        eprintln!("error: that command needs Linux; here, `cargo xtask test` tests the libraries");
        return ExitCode::FAILURE;
    }
    let libraries = ["buffer", "cache", "codec", "packet", "wire"];
    let mut cargo = std::process::Command::new("cargo");
    cargo.args(["test", "--locked", "--no-fail-fast"]);
    cargo.args(libraries.map(|name| format!("--package=straightway-{name}")));
    let status = cargo.status().inspect_err(|error| eprintln!("cargo did not start: {error}"));
    if status.is_ok_and(|status| status.success()) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
