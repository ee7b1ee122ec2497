//! The newest names, in memory and in order.
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::Mutex;

/// Names that a cursor copies at first, because most searches end there.
const FIRST_COPIED_NAMES: usize = 2;
/// Limit on the names that a cursor copies at once. The committer waits for the lock during that time.
const MAX_COPIED_NAMES: usize = 128;
/// Memory for a name beside its bytes: an allocation's overhead, and its place in the set.
const NAME_OVERHEAD_BYTES: usize = 48;

/// The first object whose names may be missing. Objects are numbered as they are stored
/// ([`KeyIndex::stored`](super::KeyIndex::stored)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MissingSince {
    /// The names of any object may be missing.
    Ever,
    /// Only the names of objects that were stored after this many others may be missing.
    Stored(u64),
}

/// A set of names that is not written yet.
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
    /// A set for the objects that are stored after the first `since` ones.
    pub(super) fn new(since: MissingSince) -> Arc<Self> {
        Arc::new(Self { names: Mutex::new(Names { set: BTreeSet::new(), bytes: 0, since }) })
    }

    /// The first object whose names may be in this set.
    pub(super) fn since(&self) -> MissingSince {
        self.names.lock().since
    }

    /// Adds names of the object `since`, or of a later one. Returns the number of all names in the set, and their size
    /// in bytes.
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

    /// Copies some names from a bound on.
    fn copy(&self, from: Bound<&[u8]>, count: usize) -> VecDeque<Box<[u8]>> {
        let names = self.names.lock();
        names.set.range::<[u8], _>((from, Bound::Unbounded)).take(count).cloned().collect()
    }
}

/// A position in a set; names that are added behind it are seen.
#[derive(Debug)]
pub(super) struct FreshCursor {
    fresh: Arc<FreshNames>,
    /// The current name, and some of those after it.
    names: VecDeque<Box<[u8]>>,
    /// The number of names that the cursor last asked the set for.
    copied: usize,
}

impl FreshCursor {
    /// A cursor at the first name that is not below `from`.
    pub(super) fn new(fresh: Arc<FreshNames>, from: &[u8]) -> Self {
        let names = fresh.copy(Bound::Included(from), FIRST_COPIED_NAMES);
        Self { fresh, names, copied: FIRST_COPIED_NAMES }
    }

    /// The current name. `None`: the end.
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
