//! Classifies origin errors, and detects outages from consecutive failures.
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The number of consecutive bad responses after which an origin counts as failing. If a request gets no response at all, the origin counts
/// as failing immediately.
const BAD_RESPONSE_THRESHOLD: u64 = 3;
/// Maximum number of outages logged per origin in each [`LOG_PERIOD`], so that a flapping origin cannot flood the log.
const MAX_LOGGED_OUTAGES: u32 = 5;
/// The rate-limiting period for log messages about outages.
const LOG_PERIOD: Duration = Duration::from_mins(1);

/// The category under which an origin error is counted in the statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum OriginFault {
    /// Connecting failed, or the connection closed before the response began.
    Unreachable,
    /// The response did not begin in time, or its body stalled.
    TimedOut,
    /// The response broke off or is malformed.
    Broken,
    /// The status of the response is 500 or higher.
    Status,
}

impl OriginFault {
    /// All variants, in discriminant order.
    pub const ALL: [Self; 4] = [Self::Unreachable, Self::TimedOut, Self::Broken, Self::Status];

    /// Returns the label for this kind of error in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::TimedOut => "timed_out",
            Self::Broken => "broken",
            Self::Status => "5xx",
        }
    }
}

/// A summary of an origin's current run of failed requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// The error of the last request.
    pub fault: OriginFault,
    /// How many requests have failed in a row.
    pub requests: u64,
    /// The time since the last failure.
    pub age: Duration,
    /// True if this outage leaves a route with no working origin. Mirror routes do not count, because they keep serving cached content.
    pub stops_route: bool,
    /// Whether the server is an origin of a mirror.
    pub is_mirrored: bool,
}

/// The failures of an origin since its last good response. All network threads share it.
#[derive(Debug, Default)]
pub(super) struct FailureStreak {
    /// Whether any failure is recorded. This lets consecutive successes avoid taking the lock.
    has_failures: AtomicBool,
    failures: Mutex<StreakState>,
    /// The origin's name in log messages, or `None` if its outages are not logged.
    name: Option<String>,
}

#[derive(Debug, Default)]
struct StreakState {
    count: u64,
    /// The kind, stage and time of the last failure. Reset to `None` when the headers of a good response arrive.
    last: Option<(OriginFault, FailureStage, Instant)>,
    /// When the start of the current outage was logged.
    logged_at: Option<Instant>,
    /// The start of the current log rate-limiting period, and the number of outages logged in it.
    log_period: Option<(Instant, u32)>,
}

impl StreakState {
    /// Returns true if the outage should be logged now, and marks it as logged. False if it was already logged or the log rate limit is
    /// reached.
    fn try_mark_logged(&mut self, now: Instant) -> bool {
        let log_period =
            self.log_period.filter(|(start, _)| now.duration_since(*start) < LOG_PERIOD);
        let (start, count) = log_period.unwrap_or((now, 0));
        let should_log = self.logged_at.is_none() && count < MAX_LOGGED_OUTAGES;
        if should_log {
            self.logged_at = Some(now);
            self.log_period = Some((start, count + 1));
        }
        should_log
    }
}

/// The stage at which a request to an origin failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureStage {
    /// The origin has sent nothing.
    NoResponse,
    Head,
    /// The origin responded with 408 or 429. A single client can cause these statuses, so they do not mark the origin as failing.
    Throttled,
    Body,
}

impl FailureStreak {
    pub(super) fn new(name: Option<String>) -> Self {
        Self { name, ..Self::default() }
    }

    pub(super) fn is_logged(&self) -> bool {
        self.name.is_some()
    }

    #[cfg(test)]
    pub(super) fn is_announced(&self) -> bool {
        self.failures.lock().logged_at.is_some()
    }

    /// Logs the start of an outage, unless it was already logged or the log rate limit is reached.
    pub(super) fn log_outage(
        &self,
        symptom: &str,
        error: Option<&(dyn std::error::Error + 'static)>,
    ) {
        let Some(origin) = self.name.as_deref() else { return };
        if self.failures.lock().try_mark_logged(Instant::now()) {
            self.has_failures.store(true, Ordering::Relaxed);
            tracing::warn!(
                origin,
                error,
                "an outage begins: the origin {symptom}; stored responses are served as far as their routes allow"
            );
        }
    }

    /// Records that the headers of a good response have arrived.
    #[inline]
    pub(super) fn record_response(&self) {
        if self.has_failures.load(Ordering::Relaxed) {
            self.recover();
        }
    }

    #[cold]
    fn recover(&self) {
        let mut failures = self.failures.lock();
        // If the last failure was a truncated body, good headers do not prove recovery, because this body may be truncated too. Keep the
        // failure count until the next good response.
        if !matches!(failures.last.take(), Some((_, FailureStage::Body, _))) {
            failures.count = 0;
            self.has_failures.store(false, Ordering::Relaxed);
            let logged_at = failures.logged_at.take();
            drop(failures);
            if let Some(seconds) = logged_at.map(|start| start.elapsed().as_secs()) {
                let origin = self.name.as_deref();
                tracing::info!(origin, seconds, "an outage ends: the origin answers again");
            }
        }
    }

    pub(super) fn record_failure(&self, fault: OriginFault, stage: FailureStage) {
        let mut failures = self.failures.lock();
        failures.count += 1;
        failures.last = Some((fault, stage, Instant::now()));
        self.has_failures.store(true, Ordering::Relaxed);
        let is_throttling =
            stage == FailureStage::Throttled && failures.count >= BAD_RESPONSE_THRESHOLD;
        drop(failures);
        if is_throttling {
            self.log_outage("answers with 429 or 408", None);
        } else if self.outage().is_some() {
            let symptom = match fault {
                OriginFault::Unreachable => "cannot be reached",
                OriginFault::TimedOut => "does not answer in time",
                OriginFault::Broken => "sends broken responses",
                OriginFault::Status => "answers with 5xx",
            };
            self.log_outage(symptom, None);
        }
    }

    /// Returns the origin's current outage, or `None` if the origin is not failing.
    pub(super) fn outage(&self) -> Option<Outage> {
        let failures = self.failures.lock();
        let (fault, stage, failed_at) =
            failures.last.filter(|last| last.1 != FailureStage::Throttled)?;
        let requests = failures.count;
        let age = failed_at.elapsed();
        let outage = Outage { fault, requests, age, stops_route: false, is_mirrored: false };
        (stage == FailureStage::NoResponse || requests >= BAD_RESPONSE_THRESHOLD).then_some(outage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_that_comes_and_goes_is_logged_a_few_times_in_each_period() {
        let mut failures = StreakState::default();
        let start = Instant::now();
        for now in [start, start + LOG_PERIOD] {
            for outage in 0..2 * MAX_LOGGED_OUTAGES {
                assert_eq!(failures.try_mark_logged(now), outage < MAX_LOGGED_OUTAGES);
                assert!(!failures.try_mark_logged(now));
                failures.logged_at = None;
            }
        }
    }

    #[test]
    fn an_origin_fails_without_a_response_or_after_three_bad_ones() {
        // `.`: a good head, `5`: a bad one, `b`: a body breaks off, `u`: unreachable.
        for (events, requests) in [
            ("", None),
            (".u", Some(1)),
            ("uuu.", None),
            ("..5", None),
            ("55.55", None),
            (".555", Some(3)),
            ("555.", None),
            (".b.b", None),
            (".b.b.b", Some(3)),
            (".b.b.b.", None),
            (".b.b..b", None),
        ] {
            let streak = FailureStreak::default();
            for event in events.chars() {
                match event {
                    '5' => streak.record_failure(OriginFault::Status, FailureStage::Head),
                    'b' => streak.record_failure(OriginFault::Broken, FailureStage::Body),
                    'u' => {
                        streak.record_failure(OriginFault::Unreachable, FailureStage::NoResponse);
                    }
                    _ => streak.record_response(),
                }
            }
            assert_eq!(streak.outage().map(|outage| outage.requests), requests, "{events}");
        }
    }
}
