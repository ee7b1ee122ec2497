//! Tracks when each segment was last hit. Unlike the index's use counters, these times also age while nothing is evicted.
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The time of each segment's last hit, indexed by the segment's first region. Not persisted.
#[derive(Debug)]
pub(crate) struct LastHits {
    start: Instant,
    /// The time of each segment's last hit, as milliseconds since `start` plus 1. Zero means no hit.
    hit_times_ms: Box<[AtomicU64]>,
}

impl LastHits {
    pub(crate) fn new(region_count: u32) -> Self {
        Self {
            start: Instant::now(),
            hit_times_ms: (0..region_count).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Records a cache hit in a segment (a unit of eviction). `first_region` identifies the segment by the number of its first region in
    /// the cache file. The caller must hold a pin on the segment.
    pub(crate) fn record(&self, first_region: u32, hit_at: Instant) {
        let since_start = hit_at.saturating_duration_since(self.start);
        let hit_ms = since_start.as_secs() * 1000 + u64::from(since_start.subsec_millis()) + 1;
        let last_hit_ms = &self.hit_times_ms[first_region as usize];
        // Write only if the time has advanced, so that most hits just read this cache line, which all threads share.
        if last_hit_ms.load(Ordering::Relaxed) < hit_ms {
            last_hit_ms.store(hit_ms, Ordering::Relaxed);
        }
    }

    /// Clears a segment's last hit. Call it before the segment is reused.
    pub(crate) fn forget(&self, first_region: u32) {
        self.hit_times_ms[first_region as usize].store(0, Ordering::Relaxed);
    }

    /// Returns a predicate that takes a segment's first region, and tells whether the segment was hit within the last `period` (to within 1
    /// ms).
    pub(crate) fn hit_within(&self, period: Duration) -> impl Fn(u32) -> bool + '_ {
        let cutoff_ms =
            self.start.elapsed().checked_sub(period).map_or(0, |elapsed| elapsed.as_millis() + 1);
        move |first_region| {
            u128::from(self.hit_times_ms[first_region as usize].load(Ordering::Relaxed)) > cutoff_ms
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hit_counts_until_it_is_too_old_or_its_segment_is_reused() {
        let hits = LastHits::new(3);
        let hit = |time| [0, 1, 2].map(hits.hit_within(time));
        hits.record(0, Instant::now());
        hits.record(1, Instant::now());
        assert_eq!(hit(Duration::MAX), [true, true, false]);
        assert_eq!(hit(Duration::ZERO), [false; 3]);
        hits.forget(0);
        assert_eq!(hit(Duration::MAX), [false, true, false]);
    }
}
