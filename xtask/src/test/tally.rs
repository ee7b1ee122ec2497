//! [`Tally`]: runs commands, and counts what has passed, failed and been skipped.
use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;

use super::output::{self, RunnerResults};

/// Tests that CI may skip: the beginning of their `SKIP` line, and the reason.
const MAY_SKIP: &[(&str, &str)] = &[
    ("SKIP cargo-deny ", "takes minutes to build; run by those who release"),
    (
        "SKIP autobahn ",
        "the suite is written for Python 2.7; the same cases are tests of the codec",
    ),
    ("SKIP micromamba ", "Debian, PyPI and npm have no package of it"),
    ("SKIP miri ", "needs a nightly toolchain, which users need not have"),
    (
        "SKIP caching cases: ",
        "they are not part of the project; its own tests cover the same rules",
    ),
    ("SKIP long test: ", "`cargo xtask test --all` runs it"),
    ("SKIP cluster clocks: ", "time namespaces need root and a kernel that has them"),
    ("SKIP cluster upgrade: ", "`cargo xtask test --all` builds the previous release for it"),
    (
        "SKIP ratchet baseline: ",
        "each compiler has its own; `cargo xtask ratchet --accept` writes it",
    ),
    ("SKIP ratchet system: ", "without them, the node takes other ways than those of the baseline"),
    ("SKIP memory limit: ", "needs the rights to make a cgroup and a mount namespace"),
    ("SKIP soak memory limit: ", "needs the right to make a cgroup"),
    (
        "SKIP this system reads no whole folios",
        "needs Linux 5.18, pages of 4 KiB and transparent huge pages",
    ),
    ("SKIP this system does not send by vmsplice", "some sandboxes forbid the call"),
    ("SKIP the system counts no reads", "some systems do not tell what a thread read"),
    ("SKIP this processor has no VPCLMULQDQ", "the library computes all checksums there"),
    (
        "SKIP a hundredth of the free space is ",
        "it is too little for a cache, or too much for a test",
    ),
    ("SKIP this system does not show its page tables", "some sandboxes hide them"),
    ("SKIP this system does not say which pages", "some systems do not tell it"),
];

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) passed: u64,
    pub(super) failed: u64,
    /// Tests that were left out or have skipped themselves.
    skipped: u64,
    /// The names of the tests that have printed each `SKIP` line.
    skipping_tests: BTreeMap<String, BTreeSet<String>>,
    /// The `SKIP` lines of steps, each of which counts as one test.
    pub(super) skips: BTreeSet<String>,
    /// The steps that failed, by name.
    pub(super) broken: BTreeSet<&'static str>,
    /// Reasons for failures that a second run may not show again. They are repeated at the end of the output.
    pub(super) details: Vec<String>,
}

impl Tally {
    /// Runs a check. It counts as one test, or as those that it reports.
    pub(super) fn cargo(
        &mut self,
        name: &'static str,
        args: &[&str],
        environment: &[(&str, &str)],
    ) {
        self.command(name, args, environment, true);
    }

    /// Runs tests. No test at all is a failure: a wrong cfg or name would hide them.
    pub(super) fn tests(
        &mut self,
        name: &'static str,
        args: &[&str],
        environment: &[(&str, &str)],
    ) {
        self.command(name, args, environment, false);
    }

    fn command(&mut self, name: &'static str, args: &[&str], set: &[(&str, &str)], bare: bool) {
        println!("cargo {}", args.join(" "));
        let mut command = crate::cargo();
        command.args(args).envs(set.iter().copied());
        let mut child = match command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn() {
            Ok(child) => child,
            Err(error) => {
                println!("{name} did not start: {error}");
                return self.note(name, false);
            }
        };
        let stderr = child.stderr.take();
        let errors = std::thread::spawn(move || {
            stderr.map_or_default(|pipe| output::follow(pipe, std::io::stderr()))
        });
        let stdout = child.stdout.take();
        let mut seen = stdout.map_or_default(|pipe| output::follow(pipe, std::io::stdout()));
        seen.add(errors.join().unwrap_or_default());
        self.take(name, seen, child.wait().is_ok_and(|status| status.success()), bare);
    }

    /// Counts the results of a command. `bare`: the command may succeed without a test.
    fn take(&mut self, name: &'static str, seen: RunnerResults, good: bool, bare: bool) {
        // A runner takes a test that returns early for one that has passed.
        self.passed += seen.passed.saturating_sub(seen.skipped.len() as u64);
        self.failed += seen.failed;
        self.skipped += seen.ignored + seen.skipped.len() as u64;
        for (test, lines) in seen.skipped {
            for line in lines {
                self.skipping_tests.entry(line).or_default().insert(test.clone());
            }
        }
        if !good {
            self.details.extend(seen.failures);
        }
        let ran = seen.passed + seen.failed > 0;
        if good && !ran {
            self.note(name, bare);
        } else if !good && seen.failed == 0 {
            // For example, it did not compile.
            self.note(name, false);
        } else if !good {
            self.broken.insert(name);
        }
    }

    pub(super) fn note(&mut self, name: &'static str, good: bool) {
        if good {
            self.passed += 1;
        } else {
            self.failed += 1;
            self.broken.insert(name);
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped += other.skipped;
        for (line, tests) in other.skipping_tests {
            self.skipping_tests.entry(line).or_default().extend(tests);
        }
        self.skips.extend(other.skips);
        self.broken.extend(other.broken);
        self.details.extend(other.details);
    }

    /// The closing lines, and whether everything passed.
    pub(super) fn close(mut self, ci: bool) -> (Vec<String>, bool) {
        let mut lines = Vec::new();
        for skip in self.skips.iter().chain(self.skipping_tests.keys()) {
            let reason = MAY_SKIP.iter().find(|(start, _)| skip.starts_with(start));
            let why = reason.map_or("must not be skipped where CI runs", |(_, why)| why);
            lines.push(format!("{skip} ({why})"));
            let tests = self.skipping_tests.get(skip).into_iter().flatten();
            lines.extend(tests.map(|test| format!("    {test}")));
            self.failed += u64::from(ci && reason.is_none());
        }
        lines.append(&mut self.details);
        lines.extend(
            self.broken
                .iter()
                .map(|name| format!("FAILED {name}; again with: cargo xtask test --only {name}")),
        );
        let skipped = self.skipped + self.skips.len() as u64;
        lines.push(format!("{} passed, {} failed, {skipped} skipped", self.passed, self.failed));
        (lines, self.failed == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn closing(tally: Tally, ci: bool) -> (String, bool) {
        let (lines, good) = tally.close(ci);
        (lines.last().cloned().unwrap_or_default(), good)
    }

    #[test]
    fn a_check_counts_as_one_and_tests_as_many() {
        let mut tally = Tally::default();
        tally.take("fmt", RunnerResults::default(), true, true);
        let seen = RunnerResults { passed: 7, failed: 2, ignored: 1, ..RunnerResults::default() };
        tally.take("tests", seen, false, false);
        assert_eq!(closing(tally, true), ("8 passed, 2 failed, 1 skipped".to_owned(), false));
    }

    #[test]
    fn a_test_that_skips_itself_is_named_and_does_not_count_as_passed() {
        let reason = || BTreeSet::from(["SKIP long test: it takes an hour".to_owned()]);
        let skipped = [("a".to_owned(), reason()), ("b".to_owned(), reason())].into();
        let mut step = Tally::default();
        step.take(
            "tests",
            RunnerResults { passed: 7, skipped, ..RunnerResults::default() },
            true,
            false,
        );
        let mut tally = Tally::default();
        tally.add(step);
        let (lines, good) = tally.close(true);
        assert!(good && lines[0].starts_with("SKIP long test: "));
        assert_eq!(lines[1..], ["    a", "    b", "5 passed, 0 failed, 2 skipped"]);
    }

    #[test]
    fn what_fails_without_a_failed_test_is_a_failure() {
        let mut tally = Tally::default();
        tally.take("tests", RunnerResults { passed: 7, ..RunnerResults::default() }, false, false);
        assert_eq!(closing(tally, true), ("7 passed, 1 failed, 0 skipped".to_owned(), false));
    }

    #[test]
    fn tests_that_were_lost_are_a_failure() {
        let mut tally = Tally::default();
        tally.take("loom", RunnerResults::default(), true, false);
        assert_eq!(closing(tally, true), ("0 passed, 1 failed, 0 skipped".to_owned(), false));
    }

    #[test]
    fn where_ci_runs_only_what_is_listed_may_be_skipped() {
        let with = |skip: &str| Tally { skips: [skip.to_owned()].into(), ..Tally::default() };
        assert!(closing(with("SKIP cargo-deny is not installed"), true).1);
        assert!(closing(with("SKIP no loop device here"), false).1);
        let (last, good) = closing(with("SKIP no loop device here"), true);
        assert_eq!((last.as_str(), good), ("0 passed, 1 failed, 1 skipped", false));
        assert!(!closing(with("SKIP what only speaks of cargo-deny "), true).1);
    }
}
