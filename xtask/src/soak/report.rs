//! The clock of a run, its counters and its violations.
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use straightway_testing::Random;

use super::excuses::Excuse;

/// The number of violations of one kind that are printed. Further ones are only counted.
const SHOWN: u64 = 10;

/// The clock, the counters and the violations of a run, shared by all its threads.
#[derive(Debug)]
pub(super) struct Report {
    began: Instant,
    pub(super) duration: Duration,
    has_ended_early: AtomicBool,
    counters: Mutex<BTreeMap<&'static str, u64>>,
    excuses: Mutex<BTreeMap<Excuse, u64>>,
    /// For each kind: how many there were, and the first one.
    violations: Mutex<BTreeMap<&'static str, (u64, String)>>,
}

impl Report {
    pub(super) fn new(duration: Duration) -> Self {
        Self {
            began: Instant::now(),
            duration,
            has_ended_early: AtomicBool::default(),
            counters: Mutex::default(),
            excuses: Mutex::default(),
            violations: Mutex::default(),
        }
    }

    /// The share of the run that has passed, from 0 to 1 and beyond.
    pub(super) fn progress(&self) -> f64 {
        self.began.elapsed().div_duration_f64(self.duration)
    }

    /// Sleeps, at most to the end of the run. Returns whether the run goes on.
    pub(super) fn pause(&self, pause: Duration) -> bool {
        std::thread::sleep(pause.min(self.duration.saturating_sub(self.began.elapsed())));
        self.progress() < 1.0 && !self.has_ended_early.load(SeqCst)
    }

    pub(super) fn end_early(&self) {
        self.has_ended_early.store(true, SeqCst);
    }

    /// As [`Self::pause`], for a random time with this mean.
    pub(super) fn pause_about(&self, mean_ms: u64, random: &mut Random) -> bool {
        self.pause(Duration::from_millis(random.below(2 * mean_ms)))
    }

    pub(super) fn say(&self, what: impl Display) {
        println!("{:6.1} s  {what}", self.began.elapsed().as_secs_f64());
    }

    pub(super) fn add(&self, counter: &'static str, amount: u64) {
        *lock(&self.counters).entry(counter).or_default() += amount;
    }

    pub(super) fn count(&self, counter: &'static str) {
        self.add(counter, 1);
    }

    pub(super) fn excuse(&self, excuse: Excuse) {
        *lock(&self.excuses).entry(excuse).or_default() += 1;
    }

    /// Excuses the error of a request to a node in trouble. Clients repeat refused connections for as long as the machine takes to start
    /// a node, so these have no limit.
    pub(super) fn excuse_trouble(&self, error: Option<&io::Error>) {
        if error.is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            self.count("connections refused by a node that was down");
        } else {
            self.excuse(Excuse::NodeInTrouble);
        }
    }

    pub(super) fn violation(&self, kind: &'static str, detail: impl Display) {
        let mut violations = lock(&self.violations);
        let (count, _) = violations.entry(kind).or_insert_with(|| (0, detail.to_string()));
        *count += 1;
        if *count <= SHOWN {
            self.say(format_args!("VIOLATION {kind}: {detail}"));
        }
    }

    /// Prints the counters and the excuses. Returns a line for each kind of violation.
    pub(super) fn close(self) -> Vec<String> {
        for (counter, count) in lock(&self.counters).iter() {
            println!("{count:>14} {counter}");
        }
        let counted =
            |counter: &str| lock(&self.counters).get(counter).copied().unwrap_or_default();
        for (excuse, &count) in lock(&self.excuses).iter() {
            let name = excuse.name();
            let limit = excuse.limit(counted);
            println!("{count:>14} excused, of at most {limit}: {name}");
            if count > limit {
                self.violation("too many excuses", format_args!("{count} {name}"));
            }
        }
        let line = |(kind, (count, first)): (_, &(u64, String))| {
            format!("VIOLATION {kind} ({count} in all): {first}")
        };
        lock(&self.violations).iter().map(line).collect()
    }
}

/// Locks even after a panic of another thread, which fails the run when that thread is joined.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::excuses::OVERTAKEN;

    #[test]
    fn an_excuse_that_applies_too_often_is_a_violation() {
        let violations = |times| {
            let report = Report::new(Duration::ZERO);
            report.add(OVERTAKEN, 100);
            (0..times).for_each(|_| report.excuse(Excuse::FileChanged));
            report.close().len()
        };
        assert_eq!([violations(45), violations(46)], [0, 1]);
    }
}
