//! The node in front of origins: the public cases for HTTP caches.
use std::ffi::OsStr;
use std::process::{Command, Stdio};

use super::Tally;

/// Where the tests' own build puts the node.
pub(super) const NODE: &str = "target/debug/straightway";
/// The number of public cases of the kind "optimal" that the node passes. The others ask for what it leaves out on purpose.
const OPTIMAL: u64 = 58;

/// Runs the public cases for HTTP caches. They are not part of the project: `HTTP_CACHE_CASES` names the program that has them.
pub(super) fn cases(tally: &mut Tally) {
    let Some(runner) = std::env::var_os("HTTP_CACHE_CASES") else {
        let skip = "SKIP caching cases: HTTP_CACHE_CASES does not name the program that runs them";
        tally.skips.insert(skip.to_owned());
        return;
    };
    let good = super::build_tests() && passes(&runner);
    if !good {
        println!("again by hand: {} --node {NODE}", runner.display());
    }
    tally.note("cases", good);
}

/// Whether the node passes all required cases, and as many optimal ones as it should.
fn passes(runner: &OsStr) -> bool {
    let mut command = Command::new("python3");
    command.arg(runner).args(["--node", NODE]).stderr(Stdio::inherit());
    let output = match command.output() {
        Ok(output) => output,
        Err(error) => {
            println!("python3 did not start: {error}");
            return false;
        }
    };
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}");
    let optimal = stdout.lines().next_back().and_then(optimal);
    if output.status.success() && optimal < Some(OPTIMAL) {
        println!("at least {OPTIMAL} optimal cases must pass");
    }
    output.status.success() && optimal >= Some(OPTIMAL)
}

/// The number of optimal cases that passed, from the last line of the runner.
fn optimal(line: &str) -> Option<u64> {
    let (_, counts) = line.split_once("optimal ")?;
    counts.split(' ').next()?.parse().ok()
}

pub(super) fn succeeds(command: &mut Command) -> bool {
    match command.status() {
        Ok(status) => status.success(),
        Err(error) => {
            println!("{} did not start: {error}", command.get_program().display());
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_optimal_cases_are_read_from_the_last_line() {
        assert_eq!(optimal("required 74 of 74, optimal 58 of 61, check 9 of 20"), Some(58));
        assert_eq!(optimal("Traceback"), None);
    }
}
