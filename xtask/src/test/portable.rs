//! Other systems: clippy for macOS and Windows, and the cache's tests on Linux without the calls that only Linux has.
use std::path::Path;
use std::process::Command;

use super::Tally;
use super::proxy::succeeds;

/// The folder for the compiler and the builds.
const PLACE: &str = "target/portable";
const MACOS: &str = "aarch64-apple-darwin";
const WINDOWS: &str = "x86_64-pc-windows-msvc";
/// The version of Rust that is taken from conda-forge. Its standard libraries fit only its own compiler.
const RUST: &str = "1.100";

/// Skips the C code of mimalloc, which needs headers that only Apple's SDK has.
const WITHOUT_MIMALLOC: &str = "--config=target.aarch64-apple-darwin.mimalloc.rustc-link-lib=[]";
/// Skips the C code of zstd, which needs Microsoft's compiler.
const WITHOUT_ZSTD: &str = "--config=target.x86_64-pc-windows-msvc.zstd.rustc-link-lib=[]";

const CACHE: &str = "--package=straightway-cache";
const NO_WARNINGS: [&str; 3] = ["--", "-D", "warnings"];

pub(super) fn portable(tally: &mut Tally) {
    test_fallback(tally);
    let place = std::env::current_dir().unwrap_or_default().join(PLACE);
    let rust = place.join(format!("rust-{RUST}"));
    if !has_targets(&rust) && !install_rust(&rust) {
        let skip = format!(
            "SKIP micromamba did not install Rust {RUST}, so nothing was compiled for macOS and Windows"
        );
        tally.skips.insert(skip);
        return;
    }
    super::install(tally, "portable", &[("pip3", "python3-pip", "installs zig")]);
    // zig has the headers of macOS, which the C code of dependencies needs.
    let zig = crate::dist::install_from_pypi().inspect_err(|error| eprintln!("error: {error}"));
    let Ok(zig) = zig else {
        return tally.note("portable tools", false);
    };
    let path = std::env::var("PATH").unwrap_or_default();
    let path = format!("{}/bin:{}:{path}", rust.display(), zig.display());
    let clippy = |program, target, options: &[&str]| {
        println!("{program} clippy --target {target} {}", options.join(" "));
        let mut command = crate::build_command(program);
        command.args(["clippy", "--locked", "--target", target]).args(options).args(NO_WARNINGS);
        command.env("PATH", &path).env("CARGO", rust.join("bin/cargo"));
        // The objects are never linked, so optimising them would only take time.
        command.env("TARGET_CFLAGS", "-O0");
        succeeds(command.env("CARGO_TARGET_DIR", place.join("cross")))
    };
    let libraries = ["buffer", "cache", "codec", "packet", "wire"]
        .map(|name| format!("--package=straightway-{name}"));
    let libraries = libraries.each_ref().map(String::as_str);
    tally.note("Windows", clippy("cargo", WINDOWS, &[&libraries[..], &[WITHOUT_ZSTD]].concat()));
    tally.note(
        "macOS",
        clippy("cargo-zigbuild", MACOS, &["--package=straightway", WITHOUT_MIMALLOC]),
    );
}

fn test_fallback(tally: &mut Tally) {
    let folder = format!("{PLACE}/fallback");
    let environment = [("RUSTFLAGS", "--cfg straightway_fallback"), ("CARGO_TARGET_DIR", &folder)];
    // Without the output of passing tests, because those of `sendfile` and io_uring are meant to skip here.
    tally.tests(
        "fallback",
        &["test", CACHE, "--lib", "--test=cache", "--no-fail-fast"],
        &environment,
    );
}

fn has_targets(rust: &Path) -> bool {
    [MACOS, WINDOWS].iter().all(|target| rust.join("lib/rustlib").join(target).exists())
}

fn install_rust(folder: &Path) -> bool {
    if !super::is_installed("micromamba") {
        return false;
    }
    let packages =
        [format!("rust={RUST}"), format!("rust-std-{MACOS}"), format!("rust-std-{WINDOWS}")];
    println!("installing {} in {} by micromamba", packages.join(" "), folder.display());
    let create = ["create", "-y", "-q", "-c", "conda-forge", "-p"];
    succeeds(Command::new("micromamba").args(create).arg(folder).args(packages))
}
