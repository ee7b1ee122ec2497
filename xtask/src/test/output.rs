//! Output of test runners: passed on as it arrives, and searched for totals, skipped tests and the reasons of failures.
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};

/// The number of lines of each test's panic that are repeated at the end of the run.
const MAX_PANIC_LINES: usize = 12;
const MAX_LINE_CHARS: usize = 400;

/// The results in the output of one command.
#[derive(Debug, Default)]
pub(super) struct RunnerResults {
    /// The number of passed tests as the runner counts them, which includes those in `skipped`.
    pub(super) passed: u64,
    pub(super) failed: u64,
    /// Tests that the runner left out. Tests that skipped themselves are in `skipped`.
    pub(super) ignored: u64,
    /// The `SKIP` lines of each test that has returned without a failure, by its name.
    pub(super) skipped: BTreeMap<String, BTreeSet<String>>,
    /// The failed tests, each with the beginning of its panic.
    pub(super) failures: Vec<String>,
}

/// Where a runner is in its output.
#[derive(Default)]
struct Place {
    /// Whether nextest has printed its totals, after which it prints the output of the tests that have passed.
    is_behind_summary: bool,
    /// In the output of a failed test: the number of lines that may still be kept.
    room: Option<usize>,
    is_in_panic: bool,
    is_hidden: bool,
}

/// Follows whose output a runner is printing.
#[derive(Default)]
struct CurrentTest {
    /// The name of the current test. `None` if it has failed.
    passed_test: Option<String>,
    /// Whether the output has passed the heading under which cargo's own runner prints the output of the tests that have passed.
    is_among_successes: bool,
}

/// Copies a pipe line by line until it ends. What passing tests have printed is only searched.
pub(super) fn follow(pipe: impl Read, mut onto: impl Write) -> RunnerResults {
    let mut seen = RunnerResults::default();
    let mut place = Place::default();
    let mut current = CurrentTest::default();
    let mut pipe = BufReader::new(pipe);
    let mut line = Vec::new();
    // Lines need not be UTF-8: a reader that stopped at a stray byte would stall the command behind a full pipe.
    while pipe.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
        let text = String::from_utf8_lossy(&line);
        current.note(&text);
        seen.line(&text, current.passed_test.as_deref());
        if place.keeps(&text) {
            seen.failures.push(text.trim_end().chars().take(MAX_LINE_CHARS).collect());
        }
        if !place.is_hidden {
            // The reader of our output may be gone. The command continues.
            let _unheard = onto.write_all(&line).and_then(|()| onto.flush());
        }
        line.clear();
    }
    seen
}

impl CurrentTest {
    /// Notes the test whose output begins with this line, if any does.
    fn note(&mut self, line: &str) {
        let text = line.trim();
        if let Some(status) = nextest_status(text) {
            // The name follows the time, and the count of finished tests if there is one.
            let name = text
                .split_once("s] ")
                .map(|(_, rest)| rest.split_once(") ").map_or(rest, |(_, name)| name));
            self.passed_test =
                name.filter(|_| matches!(status, "PASS" | "LEAK")).map(str::to_owned);
        } else if matches!(line.trim_end(), "successes:" | "failures:") {
            self.is_among_successes = text == "successes:";
            self.passed_test = None;
        } else if let Some(name) =
            line.strip_prefix("---- ").and_then(|rest| rest.split(' ').next())
        {
            self.passed_test = self.is_among_successes.then(|| name.to_owned());
        }
    }
}

impl Place {
    /// Moves on by a line. Returns whether it names a failed test or belongs to its panic.
    fn keeps(&mut self, line: &str) -> bool {
        let text = line.trim();
        if let Some(status) = nextest_status(text) {
            self.is_behind_summary |= status == "Summary";
            let is_good = matches!(status, "PASS" | "LEAK" | "SLOW" | "SKIP" | "Summary");
            self.is_hidden = self.is_behind_summary && matches!(status, "PASS" | "LEAK");
            // Behind the totals, the failures are only named again.
            self.room = (!is_good && !self.is_behind_summary).then_some(MAX_PANIC_LINES);
            self.is_in_panic = false;
            return self.room.is_some();
        }
        // Cargo's own runner does not indent.
        if line.starts_with("failures:") || line.starts_with("test result:") {
            self.room = line.starts_with("failures:").then_some(MAX_PANIC_LINES);
        }
        self.is_in_panic |= text.starts_with("thread '") && text.contains(" panicked at ");
        self.is_in_panic &= !text.starts_with("stack backtrace:") && !text.starts_with("note: run");
        let Some(room) = self.room.as_mut().filter(|room| **room > 0) else { return false };
        let is_kept = self.is_in_panic && !text.is_empty();
        *room -= usize::from(is_kept);
        is_kept
    }
}

/// The first word of a line such as `FAIL [   0.012s] (1/2) crate test`.
fn nextest_status(text: &str) -> Option<&str> {
    let (status, rest) = text.split_once(" [")?;
    let seconds = rest.split_once("s] ")?.0.trim_start_matches(['>', ' ']);
    (!status.contains(' ') && seconds.parse::<f64>().is_ok()).then_some(status)
}

impl RunnerResults {
    pub(super) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.ignored += other.ignored;
        self.skipped.extend(other.skipped);
        self.failures.extend(other.failures);
    }

    fn line(&mut self, line: &str, passed_test: Option<&str>) {
        let text = line.trim();
        if let Some(test) = passed_test.filter(|_| text.starts_with("SKIP ")) {
            self.skipped.entry(test.to_owned()).or_default().insert(text.to_owned());
        }
        // An indented result line is a test's own output, repeated by nextest; its summary counts it.
        let of_cargo = line.starts_with("test result:");
        let of_nextest = text.starts_with("Summary [") && text.contains(" run:");
        if of_cargo || of_nextest {
            self.passed += number_before(text, " passed");
            self.failed += number_before(text, " failed") + number_before(text, " timed out");
            self.failed += number_before(text, " exec failed");
            self.ignored += number_before(text, " ignored") + number_before(text, " skipped");
        }
    }
}

/// The number that stands right before the first `word`, 0 if there is none.
fn number_before(line: &str, word: &str) -> u64 {
    let before = line.split_once(word).map(|(before, _)| before);
    before
        .and_then(|before| before.rsplit(|c: char| !c.is_ascii_digit()).next())
        .and_then(|number| number.parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> RunnerResults {
        follow(text.as_bytes(), std::io::sink())
    }

    fn skipped(seen: &RunnerResults) -> Vec<String> {
        let line = |(test, lines): (&String, &BTreeSet<String>)| {
            format!("{test}: {}", Vec::from_iter(lines.clone()).join(", "))
        };
        seen.skipped.iter().map(line).collect()
    }

    fn counts(text: &str) -> (u64, u64, u64) {
        let seen = read(text);
        (seen.passed, seen.failed, seen.ignored)
    }

    #[test]
    fn closing_lines_of_both_runners_are_counted() {
        let many =
            "     Summary [   5.953s] 57 tests run: 55 passed (1 slow), 2 failed, 3 skipped\n";
        assert_eq!(counts(many), (55, 2, 3));
        let single_test = "     Summary [   5.953s] 1 test run: 1 passed, 0 skipped\n";
        assert_eq!(counts(single_test), (1, 0, 0));
        let stuck =
            "     Summary [   9.000s] 4/5 tests run: 2 passed, 1 failed, 1 timed out, 1 skipped\n";
        assert_eq!(counts(stuck), (2, 2, 1));
        let cargo = "test result: FAILED. 3 passed; 1 failed; 2 ignored; 0 measured; 0 filtered out; finished in 1s\n";
        assert_eq!(counts(cargo), (3, 1, 2));
        assert_eq!(counts(&format!("{single_test}{cargo}")), (4, 1, 2), "sums");
        assert_eq!(counts(&format!("    {cargo}")), (0, 0, 0), "a test's own output");
    }

    #[test]
    fn a_skip_belongs_to_the_passed_test_that_has_printed_it() {
        let nextest = "  PASS [ 0.1s] (1/4) cache a\n    SKIP no root\n    SKIP no loop\n  \
            SKIP [ 0.1s] (2/4) cache b\n  FAIL [ 0.1s] (3/4) cache c\n    SKIP no root\n  \
            PASS [ 0.1s] (4/4) cache d\n    not a SKIP here\n";
        assert_eq!(skipped(&read(nextest)), ["cache a: SKIP no loop, SKIP no root"]);
        let cargo = "successes:\n\n---- a stdout ----\nSKIP no root\n\n---- b stdout ----\nfine\n\n\
            failures:\n\n---- c stdout ----\nSKIP no root\n";
        assert_eq!(skipped(&read(cargo)), ["a: SKIP no root"]);
    }

    #[test]
    fn the_panics_of_failed_tests_are_kept_and_the_output_of_the_others_is_hidden() {
        let failed =
            ["  FAIL [ 4.0s] (1/3) a", "    thread 'a' (7) panicked at a.rs:1:", "    why"];
        let late = "  TIMEOUT [300.0s] (2/3) b";
        let before = format!(
            "{}\n    its log\n{}\n    stack backtrace:\n    0: a\n{late}\n  PASS [ 0.1s] (3/3) c\n  \
             Summary [ 5.9s] 3 tests run: 1 passed\n",
            failed[0],
            failed[1..].join("\n")
        );
        let hidden = "  PASS [ 0.1s] (3/3) c\n    thread 'c' panicked at c.rs:1:\n    SKIP this\n";
        let mut shown = Vec::new();
        let seen = follow(format!("{before}{hidden}{}\n", failed[0]).as_bytes(), &mut shown);
        assert_eq!(seen.failures, [&failed[..], &[late]].concat());
        assert_eq!(skipped(&seen), ["c: SKIP this"]);
        assert_eq!(String::from_utf8_lossy(&shown), format!("{before}{}\n", failed[0]));

        let cargo = "failures:\n\n---- a stdout ----\nthread 'a' panicked at a.rs:1:\nwhy\nnote: run with\n";
        assert_eq!(read(cargo).failures, ["thread 'a' panicked at a.rs:1:", "why"]);
    }

    #[test]
    fn output_is_passed_on_whole_whatever_its_bytes() {
        let mut shown = Vec::new();
        let printed = b"PASS [ 0.1s] a\n\xff\xfe\nSKIP last line has no end";
        let seen = follow(&printed[..], &mut shown);
        assert_eq!(shown, printed);
        assert_eq!(seen.skipped.len(), 1);
    }
}
