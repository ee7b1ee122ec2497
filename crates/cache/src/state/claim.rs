//! Protects the body parts of uploads that are not committed yet.
//!
//! A newly written part is not in the index yet, so its upload pins the part's segment. If these pins tie up too much unrelated space, the
//! eviction thread indexes the parts and releases the pins (`evict/unpin.rs`). From then on that thread may move the parts, but not evict
//! them.
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::format::location::Location;
use crate::format::part::DividedBody;
use crate::io::IoGuard;
use crate::segment::reserve::PinnedReservation;
use crate::state::orphans::{Orphan, OrphanQueue};

/// Number of body parts written to the journal in one batch.
pub(crate) const PARTS_PER_BATCH: usize = 128;

/// A body part that has disk space, but no index entry yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewPart {
    pub(crate) hash: u64,
    pub(crate) location: Location,
    pub(crate) units: u64,
}

/// Consecutive body parts stored in one segment, and the pin that stops that segment from being reused.
#[derive(Debug)]
pub(crate) struct PinnedRun {
    pub(crate) space: PinnedReservation,
    pub(crate) parts: Vec<NewPart>,
}

/// A guard that protects the written parts of an upload from eviction until the object is committed. If the object is never committed, the
/// parts are removed.
#[derive(Debug)]
pub(crate) struct PartsGuard {
    registry: Arc<PartsGuardRegistry>,
    pub(crate) layout: DividedBody,
    part_count: u64,
    pinned_runs: Vec<PinnedRun>,
    /// Hashes of the body parts whose disk segments this upload no longer pins. To release those pins, the eviction thread added the parts
    /// to the index before the upload finished.
    unpinned_hashes: Vec<u64>,
    /// The final batch of parts, which is journaled together with the object's metadata record.
    last_batch: Vec<NewPart>,
    /// Whether any of the upload's parts may be in the index already, so that aborting the upload must remove them.
    may_be_indexed: bool,
    is_committed: bool,
}

/// An upload's [`PartsGuard`], shared by the writer and the eviction thread. The lock ensures that a large body's parts are committed
/// before the object itself: the eviction thread holds it while committing parts early, and the writer must take the guard out of the mutex
/// to commit the object.
pub(crate) type SharedPartsGuard = tokio::sync::Mutex<Option<PartsGuard>>;

/// The registry of the [`PartsGuard`] guards of all running uploads.
#[derive(Debug)]
pub(crate) struct PartsGuardRegistry {
    orphans: Arc<OrphanQueue>,
    /// Each running upload's [`PartsGuard`], by body ID.
    by_body_id: Mutex<HashMap<u64, Weak<SharedPartsGuard>>>,
    unpinned_hashes: Mutex<HashSet<u64>>,
}

impl PartsGuardRegistry {
    pub(crate) fn new(orphans: Arc<OrphanQueue>) -> Arc<Self> {
        Arc::new(Self { orphans, by_body_id: Mutex::default(), unpinned_hashes: Mutex::default() })
    }

    /// Creates and registers the [`PartsGuard`] for a new upload.
    pub(crate) fn begin(self: &Arc<Self>, layout: DividedBody) -> Arc<SharedPartsGuard> {
        let parts_guard = Arc::new(SharedPartsGuard::new(Some(PartsGuard {
            registry: self.clone(),
            layout,
            part_count: 0,
            pinned_runs: Vec::new(),
            unpinned_hashes: Vec::new(),
            last_batch: Vec::new(),
            may_be_indexed: false,
            is_committed: false,
        })));
        self.by_body_id.lock().insert(layout.body_id, Arc::downgrade(&parts_guard));
        parts_guard
    }

    pub(crate) fn all(&self) -> Vec<Arc<SharedPartsGuard>> {
        self.by_body_id.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Whether `hash` identifies data of a running upload whose disk segment is no longer pinned. The upload still needs that data, so
    /// eviction must check for it and skip it.
    pub(crate) fn has_unpinned_part(&self, hash: u64) -> bool {
        self.unpinned_hashes.lock().contains(&hash)
    }
}

impl PartsGuard {
    /// Adds a body part. Returns a guard that pins the part's segment while the part is written.
    pub(crate) fn add(&mut self, part: NewPart, space: PinnedReservation) -> IoGuard {
        self.part_count += 1;
        let first_region = space.reservation.first_region;
        if let Some(run) =
            self.pinned_runs.last_mut().filter(|run| run.first_region() == first_region)
        {
            run.parts.push(part);
            return run.space.io_guard();
        }
        let guard = space.io_guard();
        self.pinned_runs.push(PinnedRun { space, parts: vec![part] });
        guard
    }

    pub(crate) fn pinned_runs(&self) -> &[PinnedRun] {
        &self.pinned_runs
    }

    pub(crate) fn unpinned_hashes(&self) -> &[u64] {
        &self.unpinned_hashes
    }

    /// Notes that parts of the body may enter the index. Must be called before a part is committed, so that the part is
    /// removed if the body is abandoned.
    pub(crate) fn mark_maybe_indexed(&mut self) {
        if !std::mem::replace(&mut self.may_be_indexed, true) {
            self.registry.orphans.count_indexed_upload(true);
        }
    }

    /// Releases this upload's pins on the given segments of the cache file. `first_regions` identifies each segment by the number of its
    /// first region (unit of disk space). The data that the upload wrote to those segments must already be in the index.
    pub(crate) fn unpin(&mut self, first_regions: &HashSet<u32>) {
        let old_len = self.unpinned_hashes.len();
        for run in
            self.pinned_runs.extract_if(.., |run| first_regions.contains(&run.first_region()))
        {
            self.unpinned_hashes.extend(run.parts.iter().map(|part| part.hash));
        }
        self.registry.unpinned_hashes.lock().extend(&self.unpinned_hashes[old_len..]);
    }

    /// Marks the body as complete, and returns the parts that the caller must now add to the index. The final batch of parts
    /// ([`Self::last_batch`]) is held back, to be committed together with the object.
    pub(crate) fn close(&mut self) -> Vec<NewPart> {
        self.mark_maybe_indexed();
        let mut early_parts: Vec<NewPart> =
            self.pinned_runs.iter().flat_map(|run| &run.parts).copied().collect();
        self.last_batch = early_parts
            .split_off(early_parts.len().saturating_sub(1) / PARTS_PER_BATCH * PARTS_PER_BATCH);
        early_parts
    }

    /// The final batch of parts, to be committed just before the object's metadata record.
    pub(crate) fn last_batch(&self) -> &[NewPart] {
        &self.last_batch
    }

    /// Consumes the guard without removing the parts. Call it once the object is in the index.
    pub(crate) fn disarm(mut self) {
        self.is_committed = true;
    }
}

impl PinnedRun {
    pub(crate) fn first_region(&self) -> u32 {
        self.space.reservation.first_region
    }
}

impl Drop for PartsGuard {
    fn drop(&mut self) {
        let registry = &self.registry;
        let body_id = self.layout.body_id;
        registry.by_body_id.lock().remove(&body_id);
        for hash in &self.unpinned_hashes {
            registry.unpinned_hashes.lock().remove(hash);
        }
        if self.may_be_indexed {
            if !self.is_committed {
                registry.orphans.push(Orphan::Body { body: body_id, parts: self.part_count });
            }
            registry.orphans.count_indexed_upload(false);
        }
    }
}
