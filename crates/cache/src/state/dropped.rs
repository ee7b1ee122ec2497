//! [`DroppedEntries`], which remembers the index entries that readers removed until those removals are journaled.
use parking_lot::Mutex;

/// Maximum number of removed index entries that are remembered until the commit thread journals their removal.
const MAX_WAITING: usize = 4096;

/// A queue of index removals that still have to be journaled. A reader that finds an unusable entry removes it from the in-memory index and
/// queues its hash here. Without a journal record, the entry would reappear after a crash, even if its key had been stored again.
#[derive(Debug, Default)]
pub(crate) struct DroppedEntries(Mutex<DroppedHashes>);

#[derive(Debug, Default)]
struct DroppedHashes {
    hashes: Vec<u64>,
    /// Whether a hash was discarded because `hashes` was full. The list is then incomplete, so any key may have a removal that is not
    /// journaled. The flag stays set until the cache is reopened.
    has_overflowed: bool,
}

impl DroppedEntries {
    /// Runs `remove`, which takes `hash` out of the index, and queues the removal for the journal. Returns the result of `remove`. Both
    /// steps happen under one lock, so a thread that misses the index entry sees the queued removal.
    pub(crate) fn remove_and_record(&self, hash: u64, remove: impl FnOnce() -> bool) -> bool {
        let mut state = self.0.lock();
        let is_removed = remove();
        if is_removed && state.hashes.len() < MAX_WAITING {
            state.hashes.push(hash);
        } else {
            state.has_overflowed |= is_removed;
        }
        is_removed
    }

    /// Whether `hash` may have been removed from the index by a reader and still be waiting for the journal. Always true once the queue has
    /// overflowed.
    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        let state = self.0.lock();
        state.has_overflowed || state.hashes.contains(&hash)
    }

    pub(crate) fn take(&self) -> Vec<u64> {
        std::mem::take(&mut self.0.lock().hashes)
    }
}
