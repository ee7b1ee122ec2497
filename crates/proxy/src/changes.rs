//! [`ChangeCounter`]: detects that an input of a remembered result has changed.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the changes to some shared state. Clones share the count.
#[derive(Debug, Clone, Default)]
pub struct ChangeCounter(Arc<AtomicU64>);

/// A snapshot of a [`ChangeCounter`], used to detect later changes. Take it before reading the watched state, so that no change is missed.
#[derive(Debug, Clone)]
pub struct ChangeSnapshot {
    counter: ChangeCounter,
    initial_count: u64,
}

impl ChangeCounter {
    /// Counts a change. Call it after making the change, and before acknowledging it.
    pub fn bump(&self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }

    /// The number of changes so far.
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Takes a snapshot of the count, with which the caller can detect later changes.
    pub fn snapshot(&self) -> ChangeSnapshot {
        ChangeSnapshot { counter: self.clone(), initial_count: self.count() }
    }
}

impl ChangeSnapshot {
    /// Whether no change was counted since the snapshot was taken. Takes no lock, and writes to no shared memory.
    pub(crate) fn is_unchanged(&self) -> bool {
        self.counter.count() == self.initial_count
    }
}
