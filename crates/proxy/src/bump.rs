//! Counting without locked instructions.
use std::sync::atomic::{AtomicU64, Ordering};

/// Adds `amount` to a counter that only the calling thread writes. Uses a plain load and store, because `fetch_add` would measurably slow
/// down cache hits.
pub fn bump(counter: &AtomicU64, amount: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
}
