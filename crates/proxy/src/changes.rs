//! [`ChangeCounter`]: tells those who remember a result that one of its inputs has changed.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of changes of something. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct ChangeCounter(Arc<AtomicU64>);

/// A [`ChangeCounter`] as it was at one moment. It has to be taken before the thing is read.
#[derive(Debug, Clone)]
pub struct ChangeWatch {
    counter: ChangeCounter,
    seen: u64,
}

impl ChangeCounter {
    /// To be called after a change, and before anybody is told of it.
    pub fn bump(&self) {
        self.0.fetch_add(1, Ordering::AcqRel);
    }

    /// The changes so far.
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Watches for the next change.
    pub fn watch(&self) -> ChangeWatch {
        ChangeWatch { counter: self.clone(), seen: self.count() }
    }
}

impl ChangeWatch {
    /// Takes no lock, and writes to no shared memory.
    pub(crate) fn is_unchanged(&self) -> bool {
        self.counter.count() == self.seen
    }
}
