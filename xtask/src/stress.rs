//! Runs the tests with random delays after system calls. Tests that depend on timing fail here first.
use std::io;
use std::path::Path;
use std::process::Command;

/// The library that delays system calls, preloaded into each test.
const SOURCE: &str = "xtask/stress/late.c";
const LIBRARY: &str = "target/stress/late.so";
/// The filter that leaves out the test with ten thousand subscribers, which takes too long with delayed calls.
const WITHOUT: &str = "not test(/^feed_many::/)";
/// The number of parallel tests. More than there are processors, because delayed threads sleep most of the time.
const AT_A_TIME: &str = "6";

/// Runs the tests that match `filter`, `times` times. One in `one_in` system calls is delayed by up to `most_ms` milliseconds. Returns
/// whether all tests passed.
pub(crate) fn run(times: u32, one_in: u32, most_ms: u32, filter: &str) -> bool {
    let made = Path::new(LIBRARY).parent().is_some_and(|at| std::fs::create_dir_all(at).is_ok());
    let compile = ["-Wall", "-Wextra", "-O2", "-shared", "-fPIC", "-o", LIBRARY, SOURCE, "-ldl"];
    if !made || !Command::new("cc").args(compile).status().is_ok_and(|status| status.success()) {
        println!(
            "{SOURCE} could not be compiled; this needs Linux with glibc and a C compiler, `cc`"
        );
        return false;
    }
    let (Ok(library), Ok(runner)) = (std::fs::canonicalize(LIBRARY), runner()) else {
        println!("{LIBRARY} cannot be found, or `rustc` does not say what it builds for");
        return false;
    };
    let preload = format!("env LD_PRELOAD={}", library.display());
    let filter = format!("({WITHOUT}) and ({filter})");
    let tests = ["nextest", "run", "--workspace", "--all-features", "--exclude", "models"];
    let options = ["--no-fail-fast", "--test-threads", AT_A_TIME, "-E", &filter];
    (1..=times).all(|round| {
        println!("==> round {round} of {times}: one call in {one_in} late by up to {most_ms} ms");
        let mut command = crate::cargo();
        command.args(tests).args(options).env(&runner, &preload);
        command.env("LATE_ONE_IN", one_in.to_string()).env("LATE_MOST_MS", most_ms.to_string());
        command.status().is_ok_and(|status| status.success())
    })
}

/// The environment variable that tells cargo how to start test binaries.
fn runner() -> io::Result<String> {
    let asked = Command::new("rustc").args(["--print", "host-tuple"]).output()?;
    let host = String::from_utf8(asked.stdout)
        .map_err(io::Error::other)?
        .trim()
        .to_uppercase()
        .replace(['-', '.'], "_");
    if host.is_empty() {
        return Err(io::Error::other("`rustc` names no host"));
    }
    Ok(format!("CARGO_TARGET_{host}_RUNNER"))
}
