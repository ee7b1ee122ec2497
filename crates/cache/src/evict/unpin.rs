//! Unpins segments that hold only a little data of unfinished uploads.
//!
//! Slow uploads share segments with other objects, so a few body parts could pin the whole cache. Once those parts are in the index,
//! eviction can copy them out of a segment like any other data that must survive.
use std::collections::{HashMap, HashSet};

use crate::durable::change::IndexChange;
use crate::evict::EvictionContext;
use crate::format::units::UNIT_BYTES;
use crate::state::claim::{BodyClaim, NewPart, PARTS_PER_BATCH, PinnedRun};

impl EvictionContext {
    /// Unpins segments held by unfinished uploads, so that eviction can free them. An upload pins a whole segment even if it uses little of
    /// it, which wastes the rest. Normally, the waste may reach an eighth of the space that remains after uploads and protected objects. If
    /// `is_pressed` is true, eviction is stuck, and no waste is allowed.
    pub(crate) fn unpin_unfinished(&self, is_pressed: bool) {
        let shared = self.catalog.claims.all();
        // Skip uploads whose state is locked by their writer. A later call handles them.
        let mut locked: Vec<_> = shared.iter().filter_map(|claim| claim.try_lock().ok()).collect();
        let mut claims: Vec<&mut BodyClaim> =
            locked.iter_mut().filter_map(|claim| claim.as_mut()).collect();
        let runs: Vec<&PinnedRun> = claims.iter().flat_map(|claim| claim.pinned()).collect();
        let leaders = self.choose_segments_to_unpin(&runs, is_pressed);
        let mut parts: Vec<NewPart> = Vec::new();
        for claim in &mut claims {
            let before = parts.len();
            let runs = claim.pinned().iter().filter(|run| leaders.contains(&run.leader()));
            parts.extend(runs.flat_map(|run| &run.parts));
            if parts.len() > before {
                claim.mark_maybe_indexed();
            }
        }
        let commit = |some: &[NewPart]| {
            self.committer.commit_blocking(IndexChange::Parts(some.to_vec()), None).is_ok()
        };
        if parts.chunks(PARTS_PER_BATCH).all(commit) {
            for claim in claims {
                claim.unpin(&leaders);
            }
        }
    }

    /// Chooses the segments to unpin, starting with those that hold the smallest share of data from unfinished uploads.
    fn choose_segments_to_unpin(&self, runs: &[&PinnedRun], is_pressed: bool) -> HashSet<u32> {
        // The bytes of the parts in each segment, and whether one of them is still being written.
        let mut pinned: HashMap<u32, (u64, bool)> = HashMap::new();
        for run in runs {
            let (bytes, is_busy) = pinned.entry(run.leader()).or_default();
            *bytes += run.parts.iter().map(|part| part.units * UNIT_BYTES).sum::<u64>();
            *is_busy |= run.held.has_io_guard();
        }
        let layout = &self.disk.layout;
        let written: u64 = pinned.values().map(|(bytes, _)| bytes).sum();
        let left = layout.capacity().saturating_sub(written.max(self.catalog.kept_bytes()));
        let allowed = if is_pressed { 0 } else { left / 8 };
        let space = self.catalog.segments.space.lock();
        let sparse = pinned.into_iter().filter_map(|(leader, (bytes, is_busy))| {
            let segment = space.map.segment(leader)?;
            let size = u64::from(segment.regions) * layout.region_size;
            // Copying more than three quarters of a segment gains too little.
            let is_worth = !is_busy && (is_pressed || !segment.open) && bytes * 4 <= size * 3;
            is_worth.then(|| (bytes * 1000 / size, size - bytes, leader))
        });
        let mut sparse: Vec<_> = sparse.collect();
        drop(space);
        sparse.sort_unstable_by(|first, other| other.cmp(first));
        let mut held = 0;
        let beyond = sparse.into_iter().filter(|(_, others, _)| {
            held += others;
            held > allowed
        });
        beyond.map(|(_, _, leader)| leader).collect()
    }
}
