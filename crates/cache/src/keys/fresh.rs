//! The key index's memtable: a sorted set of the entries that are not on disk yet.
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::Mutex;

/// Number of key index entries that a cursor copies in its first batch. It is small, because most searches need no more.
const FIRST_BATCH_NAMES: usize = 2;
/// Maximum number of key index entries that a cursor copies in one batch. Copying holds a lock that blocks commits.
const MAX_BATCH_NAMES: usize = 128;
/// Estimated memory overhead per key index entry, for the allocator's and the B-tree's bookkeeping.
const NAME_OVERHEAD_BYTES: usize = 48;

/// The first object that may be missing from the key index. Objects are numbered in store order
/// ([`KeyIndex::stored_count`](super::KeyIndex::stored_count)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MissingSince {
    /// Any object may be missing from the key index.
    Beginning,
    /// `Stored(n)`: the first `n` stored objects are in the key index, and later objects may be missing.
    Stored(u64),
}

/// The key index's memtable: a sorted set of names (keys and tag entries) that are not on disk yet.
#[derive(Debug)]
pub(super) struct Memtable {
    names: Mutex<MemtableInner>,
}

#[derive(Debug)]
struct MemtableInner {
    set: BTreeSet<Box<[u8]>>,
    bytes: usize,
    since: MissingSince,
}

impl Memtable {
    /// Creates an empty set for the objects with sequence number `since` or higher.
    pub(super) fn new(since: MissingSince) -> Arc<Self> {
        Arc::new(Self {
            names: Mutex::new(MemtableInner { set: BTreeSet::new(), bytes: 0, since }),
        })
    }

    /// The sequence number of the oldest object that may have entries in this set.
    pub(super) fn since(&self) -> MissingSince {
        self.names.lock().since
    }

    /// Inserts an object's key index entries. `since` is a lower bound on the object's sequence number. Returns the set's new length and
    /// its size in bytes.
    pub(super) fn add(
        &self,
        new_names: impl Iterator<Item = Box<[u8]>>,
        since: MissingSince,
    ) -> (usize, usize) {
        let mut names = self.names.lock();
        names.since = names.since.min(since);
        for name in new_names {
            let bytes = name.len() + NAME_OVERHEAD_BYTES;
            if names.set.insert(name) {
                names.bytes += bytes;
            }
        }
        (names.set.len(), names.bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.names.lock().set.is_empty()
    }

    /// Copies up to `count` entries in sorted order, starting at `from`.
    fn copy(&self, from: Bound<&[u8]>, count: usize) -> VecDeque<Box<[u8]>> {
        let names = self.names.lock();
        names.set.range::<[u8], _>((from, Bound::Unbounded)).take(count).cloned().collect()
    }
}

/// A cursor over the key index's memtable. It copies entries in batches, so it sees a concurrent insertion only if the new entry sorts
/// after the current batch.
#[derive(Debug)]
pub(super) struct MemtableCursor {
    memtable: Arc<Memtable>,
    /// The rest of the current batch of entries, starting with the entry under the cursor.
    batch: VecDeque<Box<[u8]>>,
    /// The number of entries requested for the last batch. Each batch is four times larger, up to a limit.
    batch_size: usize,
}

impl MemtableCursor {
    /// Creates a cursor positioned at the first entry `>= from`.
    pub(super) fn new(memtable: Arc<Memtable>, from: &[u8]) -> Self {
        let batch = memtable.copy(Bound::Included(from), FIRST_BATCH_NAMES);
        Self { memtable, batch, batch_size: FIRST_BATCH_NAMES }
    }

    /// The entry under the cursor, or `None` after the last entry.
    pub(super) fn name(&self) -> Option<&[u8]> {
        self.batch.front().map(|name| &**name)
    }

    pub(super) fn advance(&mut self) {
        let Some(current) = self.batch.pop_front() else { return };
        if self.batch.is_empty() {
            self.batch_size = MAX_BATCH_NAMES.min(4 * self.batch_size);
            self.batch = self.memtable.copy(Bound::Excluded(&*current), self.batch_size);
        }
    }
}
