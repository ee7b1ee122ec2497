//! Finds the *kept* objects in a segment, which are protected from eviction, and tracks the segments that are full of them.
//!
//! The index holds only hashes, so eviction must read the keys from the object headers. A segment that is nearly full of kept objects is
//! then *set aside*: eviction skips it without reading it, until one of its *stems* (kept key prefixes) is released or removals have made
//! it sparse.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::evict::turn::SegmentEviction;
use crate::format::part::{self, DividedBody};
use crate::format::units::{CHUNK_BYTES, large_extent_len};
use crate::segment::reserve::SegmentAllocator;
use crate::segment::space::{Segment, SegmentClass};
use crate::state::catalog::Catalog;
use crate::state::description::ExtentDescription;
use crate::state::keeps::{Footprint, KeepTable};

/// Eviction skips a segment that holds protected objects if compacting it would free at most `segment size / SET_ASIDE_DIVISOR` bytes.
const SET_ASIDE_DIVISOR: u64 = 16;

/// Tracks the segments that eviction skips because they are nearly full of kept (unevictable) objects.
pub(super) struct KeptSegments<'a> {
    catalog: &'a Catalog,
    segments: &'a SegmentAllocator,
    /// The keeps (eviction exemptions) as of the last [`Self::reload_keeps`] call, or `None` if there were no keeps.
    table: Option<Arc<KeepTable>>,
    by_first_region: HashMap<u32, KeptContent>,
    /// Maps the hash of each protected key prefix to the space that its objects use in the segments that eviction skips. The unit is that
    /// of [`Self::weight`].
    stem_weights: HashMap<u64, u64>,
    /// The total space by which protected key prefixes exceed their allowances (about 125 % of their declared sizes). This is the sum of
    /// [`Self::excess_of`].
    total_excess: u64,
    /// The total space that protected key prefixes use above their declared sizes, but within the permitted margin of about 25 %. `None`
    /// until the cache runs out of space and [`Self::lower_excess_tolerance`] computes it.
    used_margins: Option<u64>,
}

/// A summary of the kept (unevictable) objects in one segment.
#[derive(Debug, Default)]
pub(super) struct KeptContent {
    /// `(prefix hash, space used in this segment)` for each kept key prefix. Space is measured by [`KeptSegments::weight`].
    stem_weights: Vec<(u64, u64)>,
    kept_bytes: u64,
    /// The live bytes of the whole segment at the time when it was excluded from eviction.
    live_bytes: u64,
}

impl<'a> KeptSegments<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> Self {
        Self {
            catalog,
            segments: &catalog.segments,
            table: None,
            by_first_region: HashMap::new(),
            stem_weights: HashMap::new(),
            total_excess: 0,
            used_margins: None,
        }
    }

    /// Reloads the table of keeps (eviction exemptions). Segments whose objects may have lost their exemption become evictable again.
    pub(super) fn reload_keeps(&mut self) {
        let table = self.catalog.keep_table();
        if table.as_ref().map(Arc::as_ptr) == self.table.as_ref().map(Arc::as_ptr) {
            return;
        }
        let [old_table, new_table] =
            [&self.table, &table].map(|table| table.clone().unwrap_or_default());
        let mut changed_stems = new_table.changed_stems(&old_table);
        changed_stems.retain(|stem| self.stem_weights.contains_key(stem));
        self.total_excess -= self.excess_of_all(&changed_stems);
        self.table = table;
        self.total_excess += self.excess_of_all(&changed_stems);
        let released_stems: HashSet<u64> = changed_stems
            .into_iter()
            .filter(|stem| new_table.declared_size(*stem).is_none())
            .collect();
        if self.used_margins.is_some() {
            self.used_margins = released_stems.is_empty().then(|| self.sum_of_margins());
        }
        self.forget_maybe_unkept(&released_stems);
    }

    /// Withdraws eviction protection from segments whose key prefixes use far more space than they declared. This is a last resort, for
    /// when a writer is waiting and no space can be freed. It takes effect only if protected objects nearly fill the cache file.
    pub(super) fn lower_excess_tolerance(&mut self) {
        // Act only if protected objects really fill the file. Space may also be short because readers pin the other segments, which does
        // not justify evicting a protected object.
        if self.total_excess > self.catalog.max_kept_bytes() / 16 && self.is_nearly_filling_file() {
            self.used_margins = Some(self.sum_of_margins());
            self.forget_maybe_unkept(&HashSet::new());
        }
    }

    /// Whether the segments for protected objects take more than 5/6 of the file. That is well above the 3/4 that may be reserved for
    /// them. Those that are not set aside count too, because the waiting writer's own parts may keep them from that.
    fn is_nearly_filling_file(&self) -> bool {
        let map = &self.segments.space.lock().map;
        let segments = map.segments().filter(|segment| segment.kind.is_kept());
        let regions: u64 = segments.map(|segment| u64::from(segment.region_count)).sum();
        regions * 6 > u64::from(self.catalog.layout.regions) * 5
    }

    fn sum_of_margins(&self) -> u64 {
        let used_margin = |(&stem, &weight): (&u64, &u64)| {
            (weight - self.excess_of(stem, weight)).saturating_sub(self.declared_weight(stem))
        };
        self.stem_weights.iter().map(used_margin).sum()
    }

    fn forget_maybe_unkept(&mut self, released_stems: &HashSet<u64>) {
        let is_overrun = self.total_excess > self.tolerated_excess();
        // Skip the scan of all segments if none can be affected, because updates to `Keep` records wait for this thread.
        if released_stems.is_empty() && !is_overrun && self.table.is_some() {
            return;
        }
        let may_be_unprotected = |content: &KeptContent| {
            self.table.is_none()
                || content.stem_weights.iter().any(|(stem, _)| {
                    released_stems.contains(stem)
                        || is_overrun && self.excess_of(*stem, self.weight_of(*stem)) > 0
                })
        };
        let affected_segments =
            self.by_first_region.iter().filter(|(_, content)| may_be_unprotected(content));
        for first_region in
            affected_segments.map(|(first_region, _)| *first_region).collect::<Vec<u32>>()
        {
            self.forget(first_region);
        }
    }

    /// Finds the kept (unevictable) objects in the segment that `segment_eviction` is freeing, and marks them to be copied out. Returns the
    /// space that they use.
    ///
    /// Objects are protected by key prefix, and each prefix declares its size. A prefix may exceed that size as long as all protected
    /// objects fit within a cache-wide limit. Once that limit is reached, the excess objects can be evicted, so that they cannot fill the
    /// cache permanently.
    pub(super) fn protect_kept(
        &mut self,
        segment_eviction: &mut SegmentEviction<'_>,
    ) -> KeptContent {
        self.forget(segment_eviction.segment.first_region);
        let catalog = self.catalog;
        let Some(table) = &self.table else {
            return KeptContent::default();
        };
        let now_ms = catalog.clock.now_ms();
        let tolerated_excess = self.tolerated_excess();
        let mut stem_weights = HashMap::new();
        let mut excess = self.total_excess;
        segment_eviction.protect(|object: &ExtentDescription, footprint| {
            let is_expired = object.meta.is_expired(now_ms) && !object.extras.outlives_expiry;
            let cover = table.covering_stem(&catalog.secret, &object.meta.key);
            let Some(cover) = cover.filter(|_| !is_expired && !catalog.rules.is_purged(object))
            else {
                return false;
            };
            let stem = cover.stem_hash;
            let weight = self.weight(footprint);
            let previous_weight = self.weight_of(stem) + stem_weights.get(&stem).unwrap_or(&0);
            let added_excess = self.excess_of(stem, previous_weight + weight)
                - self.excess_of(stem, previous_weight);
            // Always protect a small object whose key is the prefix itself, such as a response's headers. There is only one per prefix, and
            // the other objects are of little use without it.
            let is_head = stem == object.hash && footprint.bytes < CHUNK_BYTES as u64;
            let is_kept = added_excess == 0 || excess + added_excess <= tolerated_excess || is_head;
            if is_kept {
                excess += added_excess;
                *stem_weights.entry(stem).or_default() += weight;
            }
            is_kept
        });
        let kept_bytes = segment_eviction.kept_bytes;
        let live_bytes = segment_eviction.segment.live_bytes;
        KeptContent { stem_weights: stem_weights.into_iter().collect(), kept_bytes, live_bytes }
    }

    /// Whether kept (unevictable) objects fill so much of `segment` that eviction should skip it.
    pub(super) fn is_nearly_all_kept(&self, segment: &Segment, content: &KeptContent) -> bool {
        let segment_bytes = u64::from(segment.region_count) * self.catalog.layout.region_size;
        content.kept_bytes > 0
            && self.reclaimable_bytes_given(segment, content.kept_bytes)
                <= segment_bytes / SET_ASIDE_DIVISOR
    }

    pub(super) fn set_aside(&mut self, first_region: u32, content: KeptContent) {
        for &(stem, weight) in &content.stem_weights {
            self.set_weight(stem, self.weight_of(stem) + weight);
        }
        self.by_first_region.insert(first_region, content);
        let map = &mut self.segments.space.lock().map;
        if let Some(segment) = map.segment_mut(first_region) {
            segment.kind = segment.kind.to_kept();
        }
        map.contents.mark_changed(first_region);
    }

    /// Makes a protected segment evictable by moving it to the probation queue, where eviction normally begins. `first_region` is the index
    /// of the segment's first region. Used when the segment's objects have lost their protection, or are mixed with too many ordinary
    /// objects.
    pub(super) fn demote(&self, first_region: u32) {
        let map = &mut self.segments.space.lock().map;
        if let Some(segment) =
            map.segment_mut(first_region).filter(|segment| segment.kind.is_kept())
        {
            segment.kind = if segment.kind.is_small() {
                SegmentClass::SmallProbation
            } else {
                SegmentClass::LargeProbation
            };
            map.contents.mark_changed(first_region);
        }
    }

    /// Returns the bytes gained by copying the protected objects out of `segment` and freeing it. Returns `None` unless `segment` is
    /// currently excluded from eviction.
    pub(super) fn reclaimable_bytes(&self, segment: &Segment) -> Option<u64> {
        let content = self.by_first_region.get(&segment.first_region)?;
        let removed_bytes = content.live_bytes.saturating_sub(segment.live_bytes);
        Some(
            self.reclaimable_bytes_given(segment, content.kept_bytes.saturating_sub(removed_bytes)),
        )
    }

    fn reclaimable_bytes_given(&self, segment: &Segment, kept_bytes: u64) -> u64 {
        let layout = &self.catalog.layout;
        let segment_bytes = u64::from(segment.region_count) * layout.region_size;
        let segment_end = layout.data_offset
            + u64::from(segment.first_region) * layout.region_size
            + segment_bytes;
        // Do not count unused space at the segment's end, up to the size of one body part. The destination segment would have a similar
        // gap.
        let max_part_bytes =
            DividedBody { body_id: 0, part_bytes: part::choose_size(layout.region_size) }
                .max_last_part_bytes();
        let gap = segment_end.saturating_sub(segment.cursor).min(large_extent_len(max_part_bytes));
        segment_bytes.saturating_sub(kept_bytes + gap)
    }

    fn forget(&mut self, first_region: u32) {
        let Some(content) = self.by_first_region.remove(&first_region) else { return };
        for (stem, weight) in content.stem_weights {
            self.set_weight(stem, self.weight_of(stem).saturating_sub(weight));
        }
        self.segments.space.lock().map.contents.mark_changed(first_region);
    }

    /// Converts `footprint` into a single size in bytes. Protected objects have two limits: disk bytes and index entries. To make the two
    /// comparable, one entry counts as `byte limit / entry limit` bytes. The result is the disk usage or the converted index usage,
    /// whichever is larger.
    fn weight(&self, footprint: Footprint) -> u64 {
        let limits = &self.catalog.keeps.limits;
        footprint
            .bytes
            .max(footprint.entries.saturating_mul(limits.max_bytes / limits.max_entries.max(1)))
    }

    fn weight_of(&self, stem: u64) -> u64 {
        self.stem_weights.get(&stem).copied().unwrap_or(0)
    }

    fn set_weight(&mut self, stem: u64, weight: u64) {
        let previous_weight = self.stem_weights.remove(&stem).unwrap_or(0);
        self.stem_weights.extend((weight > 0).then_some((stem, weight)));
        self.total_excess = self.total_excess - self.excess_of(stem, previous_weight)
            + self.excess_of(stem, weight);
    }

    fn declared_weight(&self, stem: u64) -> u64 {
        let declared_size = self.table.as_ref().and_then(|table| table.declared_size(stem));
        self.weight(self.catalog.keeps.limits.footprint(declared_size.unwrap_or(0)))
    }

    /// Returns by how much a protected key prefix exceeds its allowance, which is 125 % of its declared size plus room for four small
    /// objects. `stem` is the prefix's hash, and `weight` is the space that its objects use.
    fn excess_of(&self, stem: u64, weight: u64) -> u64 {
        let small_object = self.weight(self.catalog.keeps.limits.footprint(0));
        weight.saturating_sub(self.declared_weight(stem) / 4 * 5 + 4 * small_object)
    }

    fn excess_of_all(&self, stems: &[u64]) -> u64 {
        stems.iter().map(|stem| self.excess_of(*stem, self.weight_of(*stem))).sum()
    }

    fn tolerated_excess(&self) -> u64 {
        let claimed_weight = self.table.as_ref().map_or(0, |table| self.weight(table.claimed()));
        let limit = self.catalog.max_kept_bytes();
        let usual = (limit / 16 * 17).saturating_sub(claimed_weight);
        // A cache that has run full tolerates only what the limit has room for. A sixteenth remains for slightly wrong sizes.
        self.used_margins.map_or(usual, |margins| {
            limit.saturating_sub(claimed_weight + margins).max(limit / 16).min(usual)
        })
    }
}
