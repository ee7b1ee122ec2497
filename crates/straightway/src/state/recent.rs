//! Tracks which of the cache's error counters have increased recently.
use std::time::Duration;

use parking_lot::Mutex;
use straightway_cache::CacheStats;

/// A cache problem, such as an I/O error, is reported as recent until it has not recurred for this long.
const RECENT_WINDOW: Duration = Duration::from_mins(15);

/// Counts of recent cache problems. Each count resets once its problem has not occurred for [`RECENT_WINDOW`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CacheProblemCounts {
    pub(crate) io_errors: u64,
    pub(crate) checksum_failures: u64,
    pub(crate) index_evictions: u64,
}

/// Tracks when the cache's error counters last increased. The counters are sampled by [`Self::sample`], which the metrics history calls
/// every few seconds.
#[derive(Debug, Default)]
pub(crate) struct RecentCacheProblems(Mutex<[TrackedCounter; 3]>);

#[derive(Debug, Default)]
struct TrackedCounter {
    /// The baseline for counting recent errors, whose number is `latest - baseline`. It is set to the counter's value whenever no error has
    /// occurred for [`RECENT_WINDOW`].
    baseline: u64,
    latest: u64,
    /// The node's uptime when the counter last grew.
    last_increase_at: Duration,
}

impl RecentCacheProblems {
    /// Samples the error counters in `cache` at the time `uptime`. Returns how much each has increased since it was last stable for
    /// [`RECENT_WINDOW`].
    pub(crate) fn sample(&self, cache: &CacheStats, uptime: Duration) -> CacheProblemCounts {
        let [io_errors, checksum_failures, index_evictions] = &mut *self.0.lock();
        CacheProblemCounts {
            io_errors: io_errors.sample(cache.io_errors, uptime),
            checksum_failures: checksum_failures.sample(cache.checksum_failures, uptime),
            index_evictions: index_evictions.sample(cache.index_evictions, uptime),
        }
    }
}

impl TrackedCounter {
    fn sample(&mut self, count: u64, uptime: Duration) -> u64 {
        if uptime >= self.last_increase_at + RECENT_WINDOW {
            self.baseline = self.latest;
        }
        if count > self.latest {
            self.latest = count;
            self.last_increase_at = uptime;
        }
        self.latest - self.baseline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trouble_is_forgotten_after_a_quiet_time() {
        let mut followed = TrackedCounter::default();
        for (minutes, count, recent) in
            [(0, 0, 0), (20, 2, 2), (30, 3, 3), (44, 3, 3), (45, 3, 0), (99, 4, 1)]
        {
            assert_eq!(followed.sample(count, Duration::from_mins(minutes)), recent, "{minutes}");
        }
    }
}
