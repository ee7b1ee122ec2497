//! Statistics of each origin: requests, errors, bytes and response times.
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;

use crate::bump::bump;
use crate::upstream::fault::{FailureStage, FailureStreak, OriginFault, Outage};
use crate::upstream::status::StatusClass;

/// Maximum number of origins with separate counters on each network thread. Any further origins share one counter.
const MAX_ORIGINS: usize = 32;
/// The name of the counter that is shared by all origins beyond [`MAX_ORIGINS`].
const OVERFLOW_COUNTER_NAME: &str = "other";

/// Upper bounds of the buckets for the time until an origin's response begins, in microseconds. One more bucket counts slower responses.
pub const ORIGIN_LATENCY_BOUNDS_US: [u64; 14] = [
    1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000, 30_000_000,
];

/// One network thread's counters for all origins that it has contacted.
#[derive(Debug, Default)]
pub struct OriginCounters {
    per_origin: Mutex<Vec<Arc<OriginCounter>>>,
    /// The recent failures of each origin, shared by all threads.
    streaks: Arc<Mutex<HashMap<String, Arc<FailureStreak>>>>,
    /// True if the servers are cluster members, whose error statuses often are normal replies rather than signs of an outage.
    is_for_members: bool,
}

/// One network thread's counters for one origin. Only that thread writes them.
#[derive(Debug, Default)]
pub struct OriginCounter {
    origin: String,
    requests: AtomicU64,
    received_bytes: AtomicU64,
    faults: [AtomicU64; OriginFault::ALL.len()],
    latency: [AtomicU64; ORIGIN_LATENCY_BOUNDS_US.len() + 1],
    latency_sum_ns: AtomicU64,
    /// The server's recent failures. `None` if this counter does not belong to a single server.
    streak: Option<Arc<FailureStreak>>,
    is_linked: AtomicBool,
}

impl OriginCounters {
    /// Creates empty counters for another network thread. The record of each origin's recent failures is shared with `self`.
    pub(super) fn for_another_thread(&self) -> Self {
        Self {
            per_origin: Mutex::default(),
            streaks: self.streaks.clone(),
            is_for_members: self.is_for_members,
        }
    }

    pub(super) fn for_members() -> Self {
        Self { is_for_members: true, ..Self::default() }
    }

    /// Returns the counter for `origin` (`scheme://host:port`), creating it if needed. This takes a lock, so callers should reuse the
    /// result.
    pub fn of(&self, origin: &str) -> Arc<OriginCounter> {
        self.get_or_create(MAX_ORIGINS, origin)
    }

    /// Returns the counter for a server reached through a link or redirect. Such servers may use only half of the [`MAX_ORIGINS`] counters,
    /// so that the rest remain for configured origins.
    pub(super) fn for_other_server(&self, server: &str) -> Arc<OriginCounter> {
        let counter = self.get_or_create(MAX_ORIGINS / 2, server);
        counter.is_linked.store(true, Ordering::Relaxed);
        counter
    }

    fn get_or_create(&self, max_origins: usize, origin: &str) -> Arc<OriginCounter> {
        let mut per_origin = self.per_origin.lock();
        let find =
            |origin: &str| per_origin.iter().find(|counter| counter.origin == origin).cloned();
        if let Some(counter) = find(origin) {
            return counter;
        }
        let is_full = per_origin.len() >= max_origins;
        if let Some(counter) = find(OVERFLOW_COUNTER_NAME).filter(|_| is_full) {
            return counter;
        }
        let origin = if is_full { OVERFLOW_COUNTER_NAME } else { origin };
        let new_streak =
            || Arc::new(FailureStreak::new((!self.is_for_members).then(|| origin.to_owned())));
        let streak = (!is_full).then(|| {
            self.streaks.lock().entry(origin.to_owned()).or_insert_with(new_streak).clone()
        });
        let counter =
            OriginCounter { origin: origin.to_owned(), streak, ..OriginCounter::default() };
        let counter = Arc::new(counter);
        per_origin.push(counter.clone());
        counter
    }

    /// Adds this thread's counters to `totals`, which stays sorted by origin name.
    pub fn add_to(&self, totals: &mut Vec<OriginStats>) {
        for counter in self.per_origin.lock().iter() {
            let index = match totals.binary_search_by(|total| total.origin.cmp(&counter.origin)) {
                Ok(index) => index,
                Err(index) => {
                    let origin = counter.origin.clone();
                    totals.insert(index, OriginStats { origin, ..OriginStats::default() });
                    index
                }
            };
            counter.add_to(&mut totals[index]);
        }
    }
}

impl OriginCounter {
    /// Counts a request that got a response. `latency` is the time until the response headers arrived.
    pub fn answered(&self, status: StatusCode, latency: Duration) {
        let latency_ns = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        bump(&self.requests, 1);
        let bucket = ORIGIN_LATENCY_BOUNDS_US.partition_point(|bound| bound * 1000 < latency_ns);
        bump(&self.latency[bucket], 1);
        bump(&self.latency_sum_ns, latency_ns);
        if status.is_server_error() {
            self.record_bad_status(status);
        } else if let Some(streak) = &self.streak {
            match StatusClass::from_status(status) {
                StatusClass::Outage => {
                    streak.record_failure(OriginFault::Status, FailureStage::Throttled);
                }
                _ => streak.record_response(),
            }
        }
    }

    fn record_bad_status(&self, status: StatusCode) {
        // Do not count 501 and 505 towards an outage, because any client can provoke them from a healthy origin.
        if matches!(status, StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED) {
            bump(&self.faults[OriginFault::Status as usize], 1);
            self.streak.iter().for_each(|streak| streak.record_response());
        } else {
            self.count_fault(OriginFault::Status, FailureStage::Head);
        }
    }

    fn count_fault(&self, fault: OriginFault, stage: FailureStage) {
        bump(&self.faults[fault as usize], 1);
        if let Some(streak) = &self.streak {
            streak.record_failure(fault, stage);
        }
    }

    /// Logs a connection error as the start of an outage. Returns `false` if this counter does not log outages, in which case the caller
    /// should log the error.
    pub(super) fn log_unreachable(&self, error: &(dyn std::error::Error + 'static)) -> bool {
        let streak = self.streak.as_ref().filter(|streak| streak.is_logged());
        streak.inspect(|streak| streak.log_outage("cannot be reached", Some(error))).is_some()
    }

    /// Counts a request that got no response.
    pub fn failed(&self, fault: OriginFault) {
        bump(&self.requests, 1);
        self.count_fault(
            fault,
            if fault == OriginFault::Broken {
                FailureStage::Head
            } else {
                FailureStage::NoResponse
            },
        );
    }

    /// Counts bytes of a response's body.
    pub fn received(&self, bytes: usize) {
        bump(&self.received_bytes, bytes as u64);
    }

    /// Counts a response body that was cut short. The request itself is counted by [`Self::answered`].
    pub fn record_truncated_body(&self, fault: OriginFault) {
        self.count_fault(fault, FailureStage::Body);
    }

    fn add_to(&self, total: &mut OriginStats) {
        let add = |sums: &mut [u64], counters: &[AtomicU64]| {
            for (sum, counter) in sums.iter_mut().zip(counters) {
                *sum += counter.load(Ordering::Relaxed);
            }
        };
        total.requests += self.requests.load(Ordering::Relaxed);
        total.received_bytes += self.received_bytes.load(Ordering::Relaxed);
        total.latency_sum_ns += self.latency_sum_ns.load(Ordering::Relaxed);
        add(&mut total.faults, &self.faults);
        add(&mut total.latency, &self.latency);
        total.outage = self.streak.as_ref().and_then(|streak| streak.outage());
        total.is_linked |= self.is_linked.load(Ordering::Relaxed);
    }
}

/// A snapshot of the node's counters for one origin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OriginStats {
    /// The origin's name, as `scheme://host:port`.
    pub origin: String,
    /// The number of requests, including those that got no response.
    pub requests: u64,
    /// Body bytes of the origin's responses.
    pub received_bytes: u64,
    /// The number of errors of each kind, indexed by [`OriginFault`].
    pub faults: [u64; OriginFault::ALL.len()],
    /// A histogram of the time to response headers, with one bucket per bound in [`ORIGIN_LATENCY_BOUNDS_US`] and an overflow bucket.
    pub latency: [u64; ORIGIN_LATENCY_BOUNDS_US.len() + 1],
    /// The total time spent waiting for response headers, in nanoseconds.
    pub latency_sum_ns: u64,
    /// The origin's latest failures, if it is failing.
    pub outage: Option<Outage>,
    /// True if the node reached this server through a link or redirect from an origin.
    pub is_linked: bool,
    /// The seconds until the origin renews a used-up quota, or 0 if it has none.
    pub quota_wait_secs: u64,
    /// Whether the origin refuses the `credentials_file` of a route.
    pub refuses_credentials: bool,
}

impl OriginStats {
    /// The increase of the counters since an earlier snapshot.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut delta = self.clone();
        delta.requests = delta.requests.saturating_sub(earlier.requests);
        delta.received_bytes = delta.received_bytes.saturating_sub(earlier.received_bytes);
        delta.latency_sum_ns = delta.latency_sum_ns.saturating_sub(earlier.latency_sum_ns);
        let counts = delta.faults.iter_mut().chain(&mut delta.latency);
        for (count, earlier_count) in counts.zip(earlier.faults.iter().chain(&earlier.latency)) {
            *count = count.saturating_sub(*earlier_count);
        }
        delta
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_has_one_row_whichever_thread_asked_it() {
        let threads = [OriginCounters::default(), OriginCounters::default()];
        let took = Duration::from_millis(2);
        threads[0].of("http://b:81").answered(StatusCode::OK, took);
        threads[0].of("http://a").answered(StatusCode::OK, took);
        let counter = threads[1].of("http://b:81");
        counter.answered(StatusCode::BAD_GATEWAY, took);
        counter.received(100);
        counter.record_truncated_body(OriginFault::Broken);
        threads[1].of("http://b:81").failed(OriginFault::TimedOut);
        let mut totals = Vec::new();
        for thread in &threads {
            thread.add_to(&mut totals);
        }
        let names: Vec<&str> = totals.iter().map(|total| total.origin.as_str()).collect();
        assert_eq!(names, ["http://a", "http://b:81"]);
        assert_eq!((totals[1].requests, totals[1].received_bytes), (3, 100));
        assert_eq!(totals[1].faults, [0, 1, 1, 1]);
        assert_eq!((totals[1].latency[1], totals[1].latency_sum_ns), (2, 4_000_000));
        assert_eq!(totals[1].since(&totals[1]).faults, [0; 4]);
    }

    #[test]
    fn an_origin_that_only_throttles_is_logged_but_is_not_failing() {
        for status in [StatusCode::TOO_MANY_REQUESTS, StatusCode::REQUEST_TIMEOUT] {
            let counter = OriginCounters::default().of("http://a");
            let streak = counter.streak.as_ref().unwrap();
            let logged = [status, status, status, status, StatusCode::OK].map(|status| {
                counter.answered(status, Duration::ZERO);
                assert_eq!(streak.outage(), None);
                streak.is_announced()
            });
            assert_eq!(logged, [false, false, true, true, false]);
        }
    }

    #[test]
    fn further_origins_are_counted_together() {
        let counters = OriginCounters::default();
        for number in 0..MAX_ORIGINS + 3 {
            counters.of(&number.to_string()).failed(OriginFault::Unreachable);
        }
        counters.of("0").failed(OriginFault::Unreachable);
        let mut totals = Vec::new();
        counters.add_to(&mut totals);
        assert_eq!(totals.len(), MAX_ORIGINS + 1);
        let requests =
            |origin: &str| totals.iter().find(|t| t.origin == origin).map(|t| t.requests);
        assert_eq!((requests("0"), requests(OVERFLOW_COUNTER_NAME)), (Some(2), Some(3)));
    }
}
