//! Unpins segments that hold only a little data of unfinished uploads.
//!
//! Slow uploads share segments with other objects, so a few body parts could pin the whole cache. Once those parts are in the index,
//! eviction can copy them out of a segment like any other data that must survive.
use std::collections::{HashMap, HashSet};

use crate::durable::change::IndexChange;
use crate::evict::EvictionContext;
use crate::format::units::UNIT_BYTES;
use crate::state::claim::{NewPart, PARTS_PER_BATCH, PartsGuard, PinnedRun};

impl EvictionContext {
    /// Releases pins of unfinished uploads, so that eviction can free their segments. An upload pins a whole segment even if it uses little
    /// of it. Such wasted space is tolerated up to `(capacity - max(uploaded bytes, protected bytes)) / 8`. None is tolerated if eviction
    /// makes no progress (`is_stuck`).
    pub(crate) fn unpin_unfinished(&self, is_stuck: bool) {
        let shared_guards = self.catalog.parts_guards.all();
        // Skip uploads whose state is locked by their writer. A later call handles them.
        let mut locks: Vec<_> =
            shared_guards.iter().filter_map(|shared| shared.try_lock().ok()).collect();
        let mut parts_guards: Vec<&mut PartsGuard> =
            locks.iter_mut().filter_map(|lock| lock.as_mut()).collect();
        let runs: Vec<&PinnedRun> =
            parts_guards.iter().flat_map(|parts_guard| parts_guard.pinned_runs()).collect();
        let first_regions = self.choose_segments_to_unpin(&runs, is_stuck);
        let mut parts: Vec<NewPart> = Vec::new();
        for parts_guard in &mut parts_guards {
            let previous_len = parts.len();
            let runs = parts_guard
                .pinned_runs()
                .iter()
                .filter(|run| first_regions.contains(&run.first_region()));
            parts.extend(runs.flat_map(|run| &run.parts));
            if parts.len() > previous_len {
                parts_guard.mark_maybe_indexed();
            }
        }
        let commit = |batch: &[NewPart]| {
            self.committer.commit_blocking(IndexChange::InsertParts(batch.to_vec()), None).is_ok()
        };
        if parts.chunks(PARTS_PER_BATCH).all(commit) {
            for parts_guard in parts_guards {
                parts_guard.unpin(&first_regions);
            }
        }
    }

    /// Chooses the segments to unpin, starting with those that hold the smallest share of data from unfinished uploads.
    fn choose_segments_to_unpin(&self, runs: &[&PinnedRun], is_stuck: bool) -> HashSet<u32> {
        // The bytes of the parts in each segment, and whether one of them is still being written.
        let mut pinned_segments: HashMap<u32, (u64, bool)> = HashMap::new();
        for run in runs {
            let (bytes, is_busy) = pinned_segments.entry(run.first_region()).or_default();
            *bytes += run.parts.iter().map(|part| part.units * UNIT_BYTES).sum::<u64>();
            *is_busy |= run.space.has_io_guard();
        }
        let layout = &self.disk.layout;
        let written_bytes: u64 = pinned_segments.values().map(|(bytes, _)| bytes).sum();
        let remaining =
            layout.capacity().saturating_sub(written_bytes.max(self.catalog.kept_bytes()));
        let allowed_waste = if is_stuck { 0 } else { remaining / 8 };
        let space = self.segments.space.lock();
        let candidates =
            pinned_segments.into_iter().filter_map(|(first_region, (bytes, is_busy))| {
                let segment = space.map.segment(first_region)?;
                let size = u64::from(segment.region_count) * layout.region_size;
                // Copying more than three quarters of a segment gains too little.
                let is_worth_copying =
                    !is_busy && (is_stuck || !segment.is_open) && bytes * 4 <= size * 3;
                is_worth_copying.then(|| (bytes * 1000 / size, size - bytes, first_region))
            });
        let mut candidates: Vec<_> = candidates.collect();
        drop(space);
        candidates.sort_unstable_by(|first, other| other.cmp(first));
        let mut total_waste = 0;
        let over_limit = candidates.into_iter().filter(|(_, wasted_bytes, _)| {
            total_waste += wasted_bytes;
            total_waste > allowed_waste
        });
        over_limit.map(|(_, _, first_region)| first_region).collect()
    }
}
