//! Moves the program's symbols to a separate file.
use std::path::Path;
use std::process::Command;

use super::program::DistTarget;
use super::tools::{Result, output, run};

/// Copies `program` to `stripped` without its symbols, and writes those to `symbols` if it has any.
///
/// The copy records the name and the checksum of that file. Rust's backtraces and gdb look for it beside the program.
pub(super) fn split(
    target: DistTarget,
    program: &Path,
    stripped: &Path,
    symbols: &Path,
) -> Result<()> {
    let mut strip = Command::new(target.objcopy());
    let sections = output(Command::new("readelf").arg("--section-headers").arg(program))?;
    if sections.contains(" .symtab") {
        let mut extract = Command::new(target.objcopy());
        extract.args(["--only-keep-debug", "--compress-debug-sections=zlib"]);
        run(extract.arg(program).arg(symbols))?;
        strip.args(["--strip-all", "--add-gnu-debuglink"]).arg(symbols);
    }
    run(strip.arg(program).arg(stripped))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{env, fs};

    use clap::ValueEnum;

    use super::*;

    #[test]
    fn a_backtrace_has_lines_only_with_the_file_of_symbols() {
        let top = tempfile::tempdir().unwrap();
        let path = |name| top.path().join(name);
        fs::write(path("crash.rs"), "fn fail() { panic!() }\nfn main() { fail() }").unwrap();
        run(Command::new("rustc").args(["-g", "crash.rs"]).current_dir(&top)).unwrap();
        let target = DistTarget::from_str(env::consts::ARCH, false).unwrap();
        split(target, &path("crash"), &path("stripped"), &path("symbols")).unwrap();
        let backtrace = || {
            let ended = Command::new(path("stripped")).env("RUST_BACKTRACE", "full").output();
            String::from_utf8(ended.unwrap().stderr).unwrap()
        };
        assert!(backtrace().contains("crash.rs:2"));

        fs::rename(path("symbols"), path("moved")).unwrap();
        let log = backtrace();
        assert!(!log.contains("crash.rs:2"), "{log}");
        fs::write(path("log"), log).unwrap();
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/read-backtrace");
        let frames = output(Command::new(script).args([path("moved"), path("log")])).unwrap();
        assert!(frames.contains("crash.rs:2"), "{frames}");

        split(target, &path("stripped"), &path("again"), &path("symbols")).unwrap();
        assert!(!path("symbols").exists());
    }
}
