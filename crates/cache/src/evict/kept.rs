//! Finds the *kept* objects in a segment, which are protected from eviction, and tracks the segments that are full of them.
//!
//! The index holds only hashes, so eviction must read the keys from the object headers. A segment that is nearly full of kept objects is
//! then *set aside*: eviction skips it without reading it, until one of its *stems* (kept key prefixes) is released or removals have made
//! it sparse.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::evict::turn::SegmentTurn;
use crate::format::part::{self, DividedBody};
use crate::format::units::{CHUNK_BYTES, large_extent_len};
use crate::segment::space::{Segment, SegmentClass};
use crate::state::catalog::Catalog;
use crate::state::description::Description;
use crate::state::keeps::{Footprint, KeepTable};

/// Eviction skips a segment that holds protected objects if compacting it would free at most `segment size / SET_ASIDE_DIVISOR` bytes.
const SET_ASIDE_DIVISOR: u64 = 16;

/// Tracks the segments that eviction skips because they are nearly full of kept (unevictable) objects.
pub(super) struct KeptSegments<'a> {
    catalog: &'a Catalog,
    /// The keeps (eviction exemptions) as of the last [`Self::reload_keeps`] call, or `None` if there were no keeps.
    table: Option<Arc<KeepTable>>,
    by_leader: HashMap<u32, KeptContent>,
    /// The space that each protected key prefix uses in the segments that eviction skips. Keyed by the prefix's hash, and measured by
    /// [`Self::weight`].
    weights: HashMap<u64, u64>,
    /// The total space by which protected key prefixes exceed their allowances (about 125 % of their declared sizes). This is the sum of
    /// [`Self::excess_of`].
    excess: u64,
    /// Each protected key prefix may exceed its declared size by a margin of about 25 %. This is the total space used within those margins.
    /// It stays zero until the cache runs out of space and [`Self::lower_excess_tolerance`] computes it.
    used_margins: u64,
}

/// A summary of the kept (unevictable) objects in one segment.
#[derive(Debug, Default)]
pub(super) struct KeptContent {
    /// `(prefix hash, space used in this segment)` for each kept key prefix. Space is measured by [`KeptSegments::weight`].
    stems: Vec<(u64, u64)>,
    bytes: u64,
    /// The live bytes of the whole segment at the time when it was excluded from eviction.
    live_bytes: u64,
}

impl<'a> KeptSegments<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> Self {
        Self {
            catalog,
            table: None,
            by_leader: HashMap::new(),
            weights: HashMap::new(),
            excess: 0,
            used_margins: 0,
        }
    }

    /// Reloads the table of keeps (eviction exemptions). Segments whose objects may have lost their exemption become evictable again.
    pub(super) fn reload_keeps(&mut self) {
        let table = self.catalog.keep_table();
        if table.as_ref().map(Arc::as_ptr) == self.table.as_ref().map(Arc::as_ptr) {
            return;
        }
        let [before, now] = [&self.table, &table].map(|table| table.clone().unwrap_or_default());
        let mut changed = now.changed_stems(&before);
        changed.retain(|stem| self.weights.contains_key(stem));
        self.excess -= self.excess_of_all(&changed);
        self.table = table;
        self.excess += self.excess_of_all(&changed);
        let released: HashSet<u64> =
            changed.into_iter().filter(|stem| now.declared_size(*stem).is_none()).collect();
        if self.used_margins > 0 {
            self.used_margins = if released.is_empty() { self.sum_of_margins() } else { 0 };
        }
        self.forget_maybe_unkept(&released);
    }

    /// Withdraws eviction protection from segments whose key prefixes use far more space than they declared. This is a last resort, for
    /// when a writer is waiting and no space can be freed. It takes effect only if protected objects nearly fill the cache file.
    pub(super) fn lower_excess_tolerance(&mut self) {
        // Act only if protected objects really fill the file. Space may also be short because readers pin the other segments, which does
        // not justify evicting a protected object.
        if self.excess > self.catalog.max_kept_bytes() / 16 && self.is_nearly_filling_file() {
            self.used_margins = self.sum_of_margins();
            self.forget_maybe_unkept(&HashSet::new());
        }
    }

    /// Whether segments excluded from eviction take more than 5/6 of the file. That is well above the 3/4 that may be reserved for
    /// protected objects.
    fn is_nearly_filling_file(&self) -> bool {
        let map = &self.catalog.segments.space.lock().map;
        let segments = self.by_leader.keys().filter_map(|leader| map.segment(*leader));
        let regions: u64 = segments.map(|segment| u64::from(segment.regions)).sum();
        regions * 6 > u64::from(self.catalog.layout.regions) * 5
    }

    fn sum_of_margins(&self) -> u64 {
        let used_margin = |(&stem, &weight): (&u64, &u64)| {
            (weight - self.excess_of(stem, weight)).saturating_sub(self.declared_weight(stem))
        };
        self.weights.iter().map(used_margin).sum()
    }

    fn forget_maybe_unkept(&mut self, released: &HashSet<u64>) {
        let is_overrun = self.excess > self.tolerated_excess();
        // Skip the scan of all segments if none can be affected, because updates to `Keep` records wait for this thread.
        if released.is_empty() && !is_overrun && self.table.is_some() {
            return;
        }
        let is_doubtful = |content: &KeptContent| {
            self.table.is_none()
                || content.stems.iter().any(|(stem, _)| {
                    released.contains(stem)
                        || is_overrun && self.excess_of(*stem, self.weight_of(*stem)) > 0
                })
        };
        let doubtful = self.by_leader.iter().filter(|(_, content)| is_doubtful(content));
        for leader in doubtful.map(|(leader, _)| *leader).collect::<Vec<u32>>() {
            self.forget(leader);
        }
    }

    /// Finds the kept (unevictable) objects in the segment that `turn` is freeing, and marks them to be copied out. Returns the space that
    /// they use.
    ///
    /// Objects are protected by key prefix, and each prefix declares its size. A prefix may exceed that size as long as all protected
    /// objects fit within a cache-wide limit. Once that limit is reached, the excess objects can be evicted, so that they cannot fill the
    /// cache permanently.
    pub(super) fn protect_kept(&mut self, turn: &mut SegmentTurn<'_>) -> KeptContent {
        self.forget(turn.segment.first);
        let catalog = self.catalog;
        let Some(table) = &self.table else {
            return KeptContent::default();
        };
        let now_ms = catalog.clock.now_ms();
        let tolerated = self.tolerated_excess();
        let mut stems = HashMap::new();
        let mut excess = self.excess;
        turn.protect(|object: &Description, footprint| {
            let is_over = object.meta.is_expired(now_ms) && !object.annex.outlives;
            let cover = table.covering_stem(&catalog.secret, &object.meta.key);
            let Some(cover) = cover.filter(|_| !is_over && !catalog.rules.is_purged(object)) else {
                return false;
            };
            let stem = cover.stem;
            let weight = self.weight(footprint);
            let before = self.weight_of(stem) + stems.get(&stem).unwrap_or(&0);
            let more = self.excess_of(stem, before + weight) - self.excess_of(stem, before);
            // Always protect a small object whose key is the prefix itself, such as a response's headers. There is only one per prefix, and
            // the other objects are of little use without it.
            let is_head = stem == object.hash && footprint.bytes < CHUNK_BYTES as u64;
            let is_kept = more == 0 || excess + more <= tolerated || is_head;
            if is_kept {
                excess += more;
                *stems.entry(stem).or_default() += weight;
            }
            is_kept
        });
        let bytes = turn.kept_bytes;
        let live_bytes = turn.segment.live_bytes;
        KeptContent { stems: stems.into_iter().collect(), bytes, live_bytes }
    }

    /// Whether kept (unevictable) objects fill so much of `segment` that eviction should skip it.
    pub(super) fn is_nearly_all_kept(&self, segment: &Segment, content: &KeptContent) -> bool {
        let bytes = u64::from(segment.regions) * self.catalog.layout.region_size;
        content.bytes > 0
            && self.reclaimable_bytes_given(segment, content.bytes) <= bytes / SET_ASIDE_DIVISOR
    }

    pub(super) fn set_aside(&mut self, leader: u32, content: KeptContent) {
        for &(stem, weight) in &content.stems {
            self.set_weight(stem, self.weight_of(stem) + weight);
        }
        self.by_leader.insert(leader, content);
        let map = &mut self.catalog.segments.space.lock().map;
        if let Some(segment) = map.segment_mut(leader) {
            segment.kind = segment.kind.to_kept();
        }
        map.contents.note_changed(leader);
    }

    /// Makes a protected segment evictable by moving it to the probation queue, where eviction normally begins. `leader` is the index of
    /// the segment's first region. Used when the segment's objects have lost their protection, or are mixed with too many ordinary objects.
    pub(super) fn demote(&self, leader: u32) {
        let map = &mut self.catalog.segments.space.lock().map;
        if let Some(segment) = map.segment_mut(leader).filter(|segment| segment.kind.is_kept()) {
            segment.kind = if segment.kind.is_small() {
                SegmentClass::SmallProbation
            } else {
                SegmentClass::LargeProbation
            };
            map.contents.note_changed(leader);
        }
    }

    /// Returns the bytes gained by copying the protected objects out of `segment` and freeing it. Returns `None` unless `segment` is
    /// currently excluded from eviction.
    pub(super) fn reclaimable_bytes(&self, segment: &Segment) -> Option<u64> {
        let content = self.by_leader.get(&segment.first)?;
        let removed = content.live_bytes.saturating_sub(segment.live_bytes);
        Some(self.reclaimable_bytes_given(segment, content.bytes.saturating_sub(removed)))
    }

    fn reclaimable_bytes_given(&self, segment: &Segment, kept_bytes: u64) -> u64 {
        let layout = &self.catalog.layout;
        let bytes = u64::from(segment.regions) * layout.region_size;
        let end = layout.data_offset + u64::from(segment.first) * layout.region_size + bytes;
        // Do not count unused space at the segment's end, up to the size of one body part. The destination segment would have a similar
        // gap.
        let part = DividedBody { body: 0, part_bytes: part::choose_size(layout.region_size) }
            .max_last_part_bytes();
        let gap = end.saturating_sub(segment.cursor).min(large_extent_len(part));
        bytes.saturating_sub(kept_bytes + gap)
    }

    fn forget(&mut self, leader: u32) {
        let Some(content) = self.by_leader.remove(&leader) else { return };
        for (stem, weight) in content.stems {
            self.set_weight(stem, self.weight_of(stem).saturating_sub(weight));
        }
        self.catalog.segments.space.lock().map.contents.note_changed(leader);
    }

    /// Converts `footprint` into a single size in bytes. Protected objects have two limits: disk bytes and index entries. To make the two
    /// comparable, one entry counts as `byte limit / entry limit` bytes. The result is the disk usage or the converted index usage,
    /// whichever is larger.
    fn weight(&self, footprint: Footprint) -> u64 {
        let limits = &self.catalog.keeps.limits;
        footprint.bytes.max(footprint.entries.saturating_mul(limits.bytes / limits.entries.max(1)))
    }

    fn weight_of(&self, stem: u64) -> u64 {
        self.weights.get(&stem).copied().unwrap_or(0)
    }

    fn set_weight(&mut self, stem: u64, weight: u64) {
        let before = self.weights.remove(&stem).unwrap_or(0);
        self.weights.extend((weight > 0).then_some((stem, weight)));
        self.excess = self.excess - self.excess_of(stem, before) + self.excess_of(stem, weight);
    }

    fn declared_weight(&self, stem: u64) -> u64 {
        let declared = self.table.as_ref().and_then(|table| table.declared_size(stem));
        self.weight(self.catalog.keeps.limits.footprint(declared.unwrap_or(0)))
    }

    /// Returns how far the used space `weight` exceeds the allowance of the kept key prefix with the hash `stem`. The allowance is 125 % of
    /// the declared size, plus room for four small objects.
    fn excess_of(&self, stem: u64, weight: u64) -> u64 {
        let small_object = self.weight(self.catalog.keeps.limits.footprint(0));
        weight.saturating_sub(self.declared_weight(stem) / 4 * 5 + 4 * small_object)
    }

    fn excess_of_all(&self, stems: &[u64]) -> u64 {
        stems.iter().map(|stem| self.excess_of(*stem, self.weight_of(*stem))).sum()
    }

    fn tolerated_excess(&self) -> u64 {
        let claimed = self.table.as_ref().map_or(0, |table| self.weight(table.claimed()));
        let limit = self.catalog.max_kept_bytes();
        // Cap the margins at the unreserved part of the limit, so that they never use up the extra sixteenth that is tolerated above it.
        let margins = self.used_margins.min(limit.saturating_sub(claimed));
        (limit / 16 * 17).saturating_sub(claimed + margins)
    }
}
