//! The purges that are under way on several disks. The observer hears of each once, when the last disk has applied it.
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
    /// The disks that have not applied the purge.
    sources: Vec<u64>,
}

/// A guard that counts a purge as under way until it is dropped.
pub(super) struct PurgeGuard<'a> {
    purges: &'a PendingPurges,
    number: u64,
}

/// The observer of one disk.
#[derive(Debug)]
struct DiskObserver {
    source: u64,
    purges: Arc<PendingPurges>,
    observer: Arc<dyn Observer>,
}

impl PendingPurges {
    /// The observer for a further disk, and the number by which [`Self::begin`] knows that disk.
    pub(super) fn observe(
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

    /// Whether a purge of an object is under way.
    pub(super) fn is_covering(&self, meta: &ObjectMeta) -> bool {
        self.under_way.lock().iter().any(|purge| match &purge.what {
            Purge::Key(key) => meta.key == *key,
            Purge::Prefix(prefix) => meta.key.starts_with(prefix),
            Purge::Tag(tag) => meta.tags.contains(tag),
            Purge::All => true,
        })
    }

    /// Notes that a disk has applied a purge. Returns whether no other disk is awaited, which also holds once the caller has left.
    fn is_last(&self, source: u64, what: &Purge) -> bool {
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
        if self.purges.is_last(self.source, what) {
            self.observer.purged(what);
        }
    }
}
