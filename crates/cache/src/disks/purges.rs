//! Tracks purges in progress on several disks, so that the observer is notified only once, when the last disk has applied the purge.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::meta::ObjectMeta;
use crate::observe::{Observer, Removal};
use crate::scope::Purge;

/// The purges under way, with one entry for each waiting caller.
#[derive(Debug, Default)]
pub(super) struct PendingPurges {
    under_way: Mutex<Vec<UnderWay>>,
    next_number: AtomicU64,
}

#[derive(Debug)]
struct UnderWay {
    number: u64,
    what: Purge,
    /// The IDs of the disks that have not applied the purge yet.
    sources: Vec<u64>,
}

/// A guard that counts a purge as under way until it is dropped.
pub(super) struct PurgeGuard<'a> {
    purges: &'a PendingPurges,
    number: u64,
}

/// Forwards one disk's events to the shared observer. A purge is forwarded only by the last disk that applies it.
#[derive(Debug)]
struct DiskObserver {
    source: u64,
    purges: Arc<PendingPurges>,
    observer: Arc<dyn Observer>,
}

impl PendingPurges {
    /// Wraps `observer` for a newly opened disk. Also returns the ID that identifies this disk in calls to [`Self::begin`].
    pub(super) fn wrap_observer(
        self: &Arc<Self>,
        observer: Arc<dyn Observer>,
    ) -> (Arc<dyn Observer>, u64) {
        let source = self.next_number.fetch_add(1, Ordering::Relaxed);
        (Arc::new(DiskObserver { source, purges: self.clone(), observer }), source)
    }

    pub(super) fn begin(&self, what: Purge, sources: Vec<u64>) -> PurgeGuard<'_> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.under_way.lock().push(UnderWay { number, what, sources });
        PurgeGuard { purges: self, number }
    }

    /// Whether a purge in progress matches the object described by `meta`.
    pub(super) fn covers(&self, meta: &ObjectMeta) -> bool {
        self.under_way.lock().iter().any(|purge| match &purge.what {
            Purge::Key(key) => meta.key == *key,
            Purge::Prefix(prefix) => meta.key.starts_with(prefix),
            Purge::Tag(tag) => meta.tags.contains(tag),
            Purge::All => true,
        })
    }

    /// Records that the disk `source` has applied the purge `what`. Returns `true` if it was the last disk to do so, or if the purge is no
    /// longer tracked because its caller stopped waiting.
    fn mark_applied(&self, source: u64, what: &Purge) -> bool {
        let mut under_way = self.under_way.lock();
        let found = under_way
            .iter_mut()
            .find(|purge| purge.what == *what && purge.sources.contains(&source));
        found.is_none_or(|purge| {
            purge.sources.retain(|other| *other != source);
            purge.sources.is_empty()
        })
    }
}

impl Drop for PurgeGuard<'_> {
    fn drop(&mut self) {
        self.purges.under_way.lock().retain(|purge| purge.number != self.number);
    }
}

impl Observer for DiskObserver {
    fn stored(&self, key: &str, meta: &ObjectMeta) {
        self.observer.stored(key, meta);
    }

    fn removed(&self, key: &str, why: Removal) {
        self.observer.removed(key, why);
    }

    fn purged(&self, what: &Purge) {
        if self.purges.mark_applied(self.source, what) {
            self.observer.purged(what);
        }
    }
}
