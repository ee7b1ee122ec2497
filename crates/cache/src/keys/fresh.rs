//! The newest names, in memory and in order.
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::Mutex;

/// Number of names in a cursor's first batch. It is small, because most searches need no more.
const FIRST_COPIED_NAMES: usize = 2;
/// Maximum number of names that a cursor copies in one batch. Copying holds a lock that blocks commits.
const MAX_COPIED_NAMES: usize = 128;
/// Estimated memory overhead per name: the allocator's bookkeeping and the entry in the set.
const NAME_OVERHEAD_BYTES: usize = 48;

/// The first object that may be missing from the key index. Objects are numbered in store order
/// ([`KeyIndex::stored`](super::KeyIndex::stored)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MissingSince {
    /// Any object may be missing from the key index.
    Ever,
    /// `Stored(n)`: the first `n` stored objects are in the key index, and later objects may be missing.
    Stored(u64),
}

/// The key index's memtable: a sorted set of names (keys and tag entries) that are not on disk yet.
#[derive(Debug)]
pub(super) struct FreshNames {
    names: Mutex<Names>,
}

#[derive(Debug)]
struct Names {
    set: BTreeSet<Box<[u8]>>,
    bytes: usize,
    since: MissingSince,
}

impl FreshNames {
    /// Creates an empty set for the objects with sequence number `since` or higher.
    pub(super) fn new(since: MissingSince) -> Arc<Self> {
        Arc::new(Self { names: Mutex::new(Names { set: BTreeSet::new(), bytes: 0, since }) })
    }

    /// The sequence number of the oldest object that may have entries in this set.
    pub(super) fn since(&self) -> MissingSince {
        self.names.lock().since
    }

    /// Inserts the names of an object whose sequence number is `since` or higher. Returns the set's new length and its size in bytes.
    pub(super) fn add(
        &self,
        added: impl Iterator<Item = Box<[u8]>>,
        since: MissingSince,
    ) -> (usize, usize) {
        let mut names = self.names.lock();
        names.since = names.since.min(since);
        for name in added {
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

    /// Copies up to `count` names in order, starting at `from`.
    fn copy(&self, from: Bound<&[u8]>, count: usize) -> VecDeque<Box<[u8]>> {
        let names = self.names.lock();
        names.set.range::<[u8], _>((from, Bound::Unbounded)).take(count).cloned().collect()
    }
}

/// A cursor over a [`FreshNames`] set. It copies names in batches, so it also sees names that are inserted after its current batch.
#[derive(Debug)]
pub(super) struct FreshCursor {
    fresh: Arc<FreshNames>,
    /// The current name, and some of those after it.
    names: VecDeque<Box<[u8]>>,
    /// The number of names that the cursor last asked the set for.
    copied: usize,
}

impl FreshCursor {
    /// Creates a cursor positioned at the first name `>= from`.
    pub(super) fn new(fresh: Arc<FreshNames>, from: &[u8]) -> Self {
        let names = fresh.copy(Bound::Included(from), FIRST_COPIED_NAMES);
        Self { fresh, names, copied: FIRST_COPIED_NAMES }
    }

    /// The entry under the cursor, or `None` after the last entry.
    pub(super) fn name(&self) -> Option<&[u8]> {
        self.names.front().map(|name| &**name)
    }

    pub(super) fn advance(&mut self) {
        let Some(current) = self.names.pop_front() else { return };
        if self.names.is_empty() {
            self.copied = MAX_COPIED_NAMES.min(4 * self.copied);
            self.names = self.fresh.copy(Bound::Excluded(&*current), self.copied);
        }
    }
}
