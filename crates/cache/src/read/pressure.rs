//! Detects memory pressure by noticing when the OS evicts pages of the cache file that are in use.
use std::sync::atomic::{AtomicU64, Ordering};

/// How long memory pressure is assumed to last after the OS was seen to evict a page.
const PRESSURE_DURATION_MS: u64 = 60_000;

/// Detects memory pressure by remembering when the OS last evicted a page that the cache was using.
#[derive(Debug, Default)]
pub(crate) struct MemoryPressure {
    /// When a page eviction was last noticed, in milliseconds since the cache was opened. Zero means never.
    last_eviction_ms: AtomicU64,
}

impl MemoryPressure {
    /// Notes that the system has dropped pages that were in memory.
    pub(crate) fn record_page_eviction(&self, now_ms: u64) {
        self.last_eviction_ms.store(now_ms.max(1), Ordering::Relaxed);
    }

    /// Whether there is memory pressure. Calls `now_ms` only if a page eviction was ever recorded.
    pub(crate) fn is_active(&self, now_ms: impl FnOnce() -> u64) -> bool {
        let last_eviction_ms = self.last_eviction_ms.load(Ordering::Relaxed);
        last_eviction_ms != 0 && now_ms().saturating_sub(last_eviction_ms) < PRESSURE_DURATION_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_lasts_a_minute_from_the_last_dropped_page() {
        let pressure = MemoryPressure::default();
        assert!(!pressure.is_active(|| unreachable!("the clock is not read")));
        pressure.record_page_eviction(0);
        assert!(pressure.is_active(|| PRESSURE_DURATION_MS));
        assert!(!pressure.is_active(|| PRESSURE_DURATION_MS + 1));
        pressure.record_page_eviction(PRESSURE_DURATION_MS);
        assert!(pressure.is_active(|| PRESSURE_DURATION_MS + 1));
    }
}
