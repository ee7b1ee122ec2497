//! When the cache's counters of trouble have last grown.
use std::time::Duration;

use parking_lot::Mutex;
use straightway_cache::CacheStats;

/// Trouble is recent until it has not happened for this long.
const RECENT: Duration = Duration::from_mins(15);

/// How often each trouble has happened since it was last absent for [`RECENT`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TroubleCounts {
    pub(crate) io_errors: u64,
    pub(crate) damaged: u64,
    pub(crate) index_evictions: u64,
}

/// Tracks when the cache's counters of trouble grow. It sees them only in calls of [`Self::note`], which the history makes every few
/// seconds.
#[derive(Debug, Default)]
pub(crate) struct RecentTroubles(Mutex<[Followed; 3]>);

#[derive(Debug, Default)]
struct Followed {
    /// The counter's value when it had last stood still for [`RECENT`].
    quiet: u64,
    latest: u64,
    /// The node's uptime when the counter last grew.
    grown: Duration,
}

impl RecentTroubles {
    /// Notes the counters at this uptime, and returns their recent growth.
    pub(crate) fn note(&self, cache: &CacheStats, uptime: Duration) -> TroubleCounts {
        let [io_errors, damaged, index_evictions] = &mut *self.0.lock();
        TroubleCounts {
            io_errors: io_errors.note(cache.io_errors, uptime),
            damaged: damaged.note(cache.checksum_failures, uptime),
            index_evictions: index_evictions.note(cache.index_evictions, uptime),
        }
    }
}

impl Followed {
    fn note(&mut self, count: u64, uptime: Duration) -> u64 {
        if uptime >= self.grown + RECENT {
            self.quiet = self.latest;
        }
        if count > self.latest {
            self.latest = count;
            self.grown = uptime;
        }
        self.latest - self.quiet
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trouble_is_forgotten_after_a_quiet_time() {
        let mut followed = Followed::default();
        for (minutes, count, recent) in
            [(0, 0, 0), (20, 2, 2), (30, 3, 3), (44, 3, 3), (45, 3, 0), (99, 4, 1)]
        {
            assert_eq!(followed.note(count, Duration::from_mins(minutes)), recent, "{minutes}");
        }
    }
}
