//! [`PerTickCounter`] counts events within one timer tick (1 to 10 ms).
use std::sync::atomic::{AtomicU64, Ordering};

use crate::sys::residency::tick_ms;

/// The value at which a `PerTickCounter` saturates. It is also the count's bit mask: the lowest byte of the `u64` holds the count, and the
/// higher bytes hold the timer tick.
const MAX_COUNT: u64 = 0xff;

/// An approximate event counter that resets on every timer tick (1 to 10 ms). Concurrent increments may be lost. On systems without a tick
/// clock, the count never exceeds 1.
#[derive(Debug, Default)]
pub(crate) struct PerTickCounter(AtomicU64);

impl PerTickCounter {
    /// Counts an event, and returns the new count.
    pub(crate) fn add(&self) -> u64 {
        self.add_at(tick_ms())
    }

    fn count_at(&self, tick_ms: u64) -> u64 {
        let tick_and_count = self.0.load(Ordering::Relaxed);
        if tick_ms != 0 && tick_and_count >> 8 == tick_ms { tick_and_count & MAX_COUNT } else { 0 }
    }

    fn add_at(&self, tick_ms: u64) -> u64 {
        let count = (self.count_at(tick_ms) + 1).min(MAX_COUNT);
        self.0.store(tick_ms << 8 | count, Ordering::Relaxed);
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_saturates_and_ends_with_its_tick() {
        let count = PerTickCounter::default();
        assert!((1..1000).all(|events| count.add_at(8) == events.min(MAX_COUNT)));
        assert_eq!((count.count_at(8), count.count_at(9), count.add_at(12)), (MAX_COUNT, 0, 1));
        count.add_at(0);
        assert_eq!(count.count_at(0), 0, "a system without ticks");
    }
}
