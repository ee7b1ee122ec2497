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
    in_progress: Mutex<Vec<PendingPurge>>,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct PendingPurge {
    id: u64,
    scope: Purge,
    /// The IDs of the disks that have not applied the purge yet.
    pending_disks: Vec<u64>,
}

/// A guard that counts a purge as under way until it is dropped.
pub(super) struct PurgeGuard<'a> {
    purges: &'a PendingPurges,
    id: u64,
}

/// Forwards one disk's events to the shared observer. A purge is forwarded only by the last disk that applies it.
#[derive(Debug)]
struct DiskObserver {
    observer_id: u64,
    purges: Arc<PendingPurges>,
    observer: Arc<dyn Observer>,
}

impl PendingPurges {
    /// Wraps `observer` for a newly opened disk. Also returns the ID that identifies this disk in calls to [`Self::begin`].
    pub(super) fn wrap_observer(
        self: &Arc<Self>,
        observer: Arc<dyn Observer>,
    ) -> (Arc<dyn Observer>, u64) {
        let observer_id = self.next_id.fetch_add(1, Ordering::Relaxed);
        (Arc::new(DiskObserver { observer_id, purges: self.clone(), observer }), observer_id)
    }

    pub(super) fn begin(&self, scope: Purge, pending_disks: Vec<u64>) -> PurgeGuard<'_> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.in_progress.lock().push(PendingPurge { id, scope, pending_disks });
        PurgeGuard { purges: self, id }
    }

    /// Whether a purge in progress matches the object described by `meta`.
    pub(super) fn covers(&self, meta: &ObjectMeta) -> bool {
        self.in_progress.lock().iter().any(|purge| match &purge.scope {
            Purge::Key(key) => meta.key == *key,
            Purge::Prefix(prefix) => meta.key.starts_with(prefix),
            Purge::Tag(tag) => meta.tags.contains(tag),
            Purge::All => true,
        })
    }

    /// Records that the disk `observer_id` has applied the purge `scope`. Returns `true` if it was the last disk to do so, or if the purge
    /// is no longer tracked because its caller stopped waiting.
    fn mark_applied(&self, observer_id: u64, scope: &Purge) -> bool {
        let mut in_progress = self.in_progress.lock();
        let entry = in_progress
            .iter_mut()
            .find(|purge| purge.scope == *scope && purge.pending_disks.contains(&observer_id));
        entry.is_none_or(|purge| {
            purge.pending_disks.retain(|other| *other != observer_id);
            purge.pending_disks.is_empty()
        })
    }
}

impl Drop for PurgeGuard<'_> {
    fn drop(&mut self) {
        self.purges.in_progress.lock().retain(|purge| purge.id != self.id);
    }
}

impl Observer for DiskObserver {
    fn stored(&self, key: &str, meta: &ObjectMeta) {
        self.observer.stored(key, meta);
    }

    fn removed(&self, key: &str, reason: Removal) {
        self.observer.removed(key, reason);
    }

    fn purged(&self, scope: &Purge) {
        if self.purges.mark_applied(self.observer_id, scope) {
            self.observer.purged(scope);
        }
    }
}
