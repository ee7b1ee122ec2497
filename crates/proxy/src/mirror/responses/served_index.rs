//! [`ServedIndex`]: a version of a package index on which a reusable response depends.
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::route::IndexPage;

/// How long after receiving an index a client is expected to request the files that belong to that index version.
const INDEX_IN_USE_PERIOD: Duration = Duration::from_mins(1);

/// One version of a package index that was served to a client.
#[derive(Debug)]
pub(crate) struct ServedIndex {
    pub(crate) page: IndexPage,
    /// A hash that identifies the index, its version, and the route and credentials that it was served for.
    pub(crate) id: u64,
    /// When the node first saw this version.
    pub(crate) first_seen_ms: u64,
    /// Whether the index was served stale, because the origin had failed.
    pub(crate) is_stale: bool,
    /// The hash of the index's `ETag` or `Last-Modified`, if it has either.
    pub(crate) validator_hash: Option<u64>,
    pub(crate) last_served: Mutex<Instant>,
    /// The hash that locates this index's entry in `IndexVersionTracker::validators`. That table drops unused entries first, so the entry is
    /// marked as used whenever the index is served again.
    pub(crate) validator_entry: u64,
    /// The hashes that locate this index's entries in `IndexVersionTracker::families`. They are marked as used whenever the index is served
    /// again, so that the table does not drop them.
    pub(crate) family_entries: Box<[u64]>,
}

impl ServedIndex {
    /// Whether the index was served so recently that its client may still request the files of this version.
    pub(crate) fn is_recently_served(&self) -> bool {
        self.age() < INDEX_IN_USE_PERIOD
    }

    /// The time since a client last received the index.
    pub(crate) fn age(&self) -> Duration {
        self.last_served.lock().elapsed()
    }

    pub(crate) fn mark_served(&self) {
        *self.last_served.lock() = Instant::now();
    }
}
