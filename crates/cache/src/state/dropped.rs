//! [`DroppedEntries`], the entries that readers took out of the index, until the committer journals their removal.
use parking_lot::Mutex;

/// Limit on the hashes that wait for the committer.
const MAX_WAITING: usize = 4096;

/// The hashes of entries that readers dropped from the index, until their removal is journaled. Otherwise a crash would
/// bring back such an entry, even after its key was stored again.
#[derive(Debug, Default)]
pub(crate) struct DroppedEntries(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    hashes: Vec<u64>,
    /// Whether a hash was discarded because the list was full. From then until the cache is reopened, every key counts as possibly dropped.
    has_overflowed: bool,
}

impl DroppedEntries {
    /// Notes a hash if `remove` takes it out of the index, and returns whether it did. Both happen under one lock, so a
    /// thread that misses the entry finds the hash here.
    pub(crate) fn note(&self, hash: u64, remove: impl FnOnce() -> bool) -> bool {
        let mut state = self.0.lock();
        let is_removed = remove();
        if is_removed && state.hashes.len() < MAX_WAITING {
            state.hashes.push(hash);
        } else {
            state.has_overflowed |= is_removed;
        }
        is_removed
    }

    /// Whether the hash may have been dropped since the last [`Self::take`].
    pub(crate) fn may_have(&self, hash: u64) -> bool {
        let state = self.0.lock();
        state.has_overflowed || state.hashes.contains(&hash)
    }

    pub(crate) fn take(&self) -> Vec<u64> {
        std::mem::take(&mut self.0.lock().hashes)
    }
}
