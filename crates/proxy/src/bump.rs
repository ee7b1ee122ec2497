//! Counting without locked instructions.
use std::sync::atomic::{AtomicU64, Ordering};

/// Adds to a counter that only the calling thread writes. So it needs no locked instruction, which would be measurable on the
/// path of a hit.
pub fn bump(counter: &AtomicU64, by: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(by), Ordering::Relaxed);
}
