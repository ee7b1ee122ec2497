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
use crate::segment::reserve::HeldSpace;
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
    pub(crate) held: HeldSpace,
    pub(crate) parts: Vec<NewPart>,
}

/// A guard that protects the written parts of an upload from eviction until the object is committed. If the object is never committed, the
/// parts are removed.
#[derive(Debug)]
pub(crate) struct BodyClaim {
    claims: Arc<BodyClaims>,
    pub(crate) divided: DividedBody,
    parts: u64,
    pinned: Vec<PinnedRun>,
    /// Hashes of the body parts whose disk segments this upload no longer pins. To release those pins, the eviction thread added the parts
    /// to the index before the upload finished.
    unpinned: Vec<u64>,
    /// The final batch of parts, which is journaled together with the object's metadata record.
    last: Vec<NewPart>,
    /// Whether any of the upload's parts may be in the index already, so that aborting the upload must remove them.
    is_exposed: bool,
    kept: bool,
}

/// An upload's [`BodyClaim`], shared by the writer and the eviction thread. A large body is stored in parts, which must be committed before
/// the object itself. The lock enforces that order. The eviction thread holds the lock while it commits parts early, and the writer must
/// take the claim out to commit the object.
pub(crate) type SharedClaim = tokio::sync::Mutex<Option<BodyClaim>>;

/// The registry of the [`BodyClaim`] guards of all running uploads.
#[derive(Debug)]
pub(crate) struct BodyClaims {
    orphans: Arc<OrphanQueue>,
    /// Each running upload's [`BodyClaim`], by body ID.
    shared: Mutex<HashMap<u64, Weak<SharedClaim>>>,
    unpinned: Mutex<HashSet<u64>>,
}

impl BodyClaims {
    pub(crate) fn new(orphans: Arc<OrphanQueue>) -> Arc<Self> {
        Arc::new(Self { orphans, shared: Mutex::default(), unpinned: Mutex::default() })
    }

    /// Creates and registers the [`BodyClaim`] for a new upload.
    pub(crate) fn begin(self: &Arc<Self>, divided: DividedBody) -> Arc<SharedClaim> {
        let claim = Arc::new(SharedClaim::new(Some(BodyClaim {
            claims: self.clone(),
            divided,
            parts: 0,
            pinned: Vec::new(),
            unpinned: Vec::new(),
            last: Vec::new(),
            is_exposed: false,
            kept: false,
        })));
        self.shared.lock().insert(divided.body, Arc::downgrade(&claim));
        claim
    }

    pub(crate) fn all(&self) -> Vec<Arc<SharedClaim>> {
        self.shared.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Whether `hash` identifies data of a running upload whose disk segment is no longer pinned. The upload still needs that data, so
    /// eviction must check for it and skip it.
    pub(crate) fn has_unpinned_part(&self, hash: u64) -> bool {
        self.unpinned.lock().contains(&hash)
    }
}

impl BodyClaim {
    /// Adds a body part. Returns a guard that pins the part's segment while the part is written.
    pub(crate) fn add(&mut self, part: NewPart, held: HeldSpace) -> IoGuard {
        self.parts += 1;
        let leader = held.reservation.leader;
        if let Some(run) = self.pinned.last_mut().filter(|run| run.leader() == leader) {
            run.parts.push(part);
            return run.held.io_guard();
        }
        let keep = held.io_guard();
        self.pinned.push(PinnedRun { held, parts: vec![part] });
        keep
    }

    pub(crate) fn pinned(&self) -> &[PinnedRun] {
        &self.pinned
    }

    pub(crate) fn unpinned(&self) -> &[u64] {
        &self.unpinned
    }

    /// Notes that parts of the body may enter the index. Must be called before a part is committed, so that the part is
    /// removed if the body is abandoned.
    pub(crate) fn mark_maybe_indexed(&mut self) {
        if !std::mem::replace(&mut self.is_exposed, true) {
            self.claims.orphans.count_claim(true);
        }
    }

    /// Releases this upload's pins on the given segments of the cache file. `leaders` identifies each segment by the number of its first
    /// region (unit of disk space). The data that the upload wrote to those segments must already be in the index.
    pub(crate) fn unpin(&mut self, leaders: &HashSet<u32>) {
        let before = self.unpinned.len();
        for run in self.pinned.extract_if(.., |run| leaders.contains(&run.leader())) {
            self.unpinned.extend(run.parts.iter().map(|part| part.hash));
        }
        self.claims.unpinned.lock().extend(&self.unpinned[before..]);
    }

    /// Marks the body as complete, and returns the parts that the caller must now add to the index. The final batch of parts
    /// ([`Self::last`]) is held back, to be committed together with the object.
    pub(crate) fn close(&mut self) -> Vec<NewPart> {
        self.mark_maybe_indexed();
        let mut early: Vec<NewPart> =
            self.pinned.iter().flat_map(|run| &run.parts).copied().collect();
        self.last =
            early.split_off(early.len().saturating_sub(1) / PARTS_PER_BATCH * PARTS_PER_BATCH);
        early
    }

    /// The final batch of parts, to be committed just before the object's metadata record.
    pub(crate) fn last(&self) -> &[NewPart] {
        &self.last
    }

    /// Consumes the guard without removing the parts. Call it once the object is in the index.
    pub(crate) fn disarm(mut self) {
        self.kept = true;
    }
}

impl PinnedRun {
    pub(crate) fn leader(&self) -> u32 {
        self.held.reservation.leader
    }
}

impl Drop for BodyClaim {
    fn drop(&mut self) {
        let claims = &self.claims;
        let body = self.divided.body;
        claims.shared.lock().remove(&body);
        for hash in &self.unpinned {
            claims.unpinned.lock().remove(hash);
        }
        if self.is_exposed {
            if !self.kept {
                claims.orphans.push(Orphan::Body { body, parts: self.parts });
            }
            claims.orphans.count_claim(false);
        }
    }
}
