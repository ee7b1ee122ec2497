//! Finds the objects of a segment that keeps cover, and remembers the segments that are full of them.
//!
//! The index has only hashes, so a turn reads the keys from the headers. A segment that is nearly all kept is then *set aside*: it has no
//! turn, and costs no read, until one of its stems is released or removals have made it sparse.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::evict::turn::SegmentTurn;
use crate::format::part::{self, DividedBody};
use crate::format::units::{CHUNK_BYTES, large_extent_len};
use crate::segment::space::{Segment, SegmentClass};
use crate::state::catalog::Catalog;
use crate::state::description::Description;
use crate::state::keeps::{Footprint, KeepTable};

/// A segment is set aside if copying its kept objects would win back at most its size divided by this number.
const SET_ASIDE_PART: u64 = 16;

/// The segments that are set aside, which eviction skips because they are nearly full of kept objects.
pub(super) struct KeptSegments<'a> {
    catalog: &'a Catalog,
    /// The keeps as of the last [`Self::follow_keeps`]. `None`: there were none.
    table: Option<Arc<KeepTable>>,
    by_leader: HashMap<u32, KeptContent>,
    /// The [weight](Self::weight) of each stem's objects in the segments that are set aside, by the stem's hash.
    weights: HashMap<u64, u64>,
    /// The sum of [`Self::excess_of`] over all stems.
    excess: u64,
    /// The weight by which stems exceed their declared bytes within the tolerated margin. It counts only once the cache
    /// has run out of room.
    used_margins: u64,
}

/// The kept objects of one segment.
#[derive(Debug, Default)]
pub(super) struct KeptContent {
    /// The hash of each stem, with the weight of its objects in the segment.
    stems: Vec<(u64, u64)>,
    bytes: u64,
    /// The live bytes of the whole segment when it was set aside.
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

    /// Reads the current keeps. Segments whose objects may no longer be kept become candidates for eviction again.
    pub(super) fn follow_keeps(&mut self) {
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
            changed.into_iter().filter(|stem| now.declared(*stem).is_none()).collect();
        if self.used_margins > 0 {
            self.used_margins = if released.is_empty() { self.sum_of_margins() } else { 0 };
        }
        self.forget_doubtful(&released);
    }

    /// Takes back the room that stems use beyond their declared bytes, as far as the margins of other stems need it.
    /// Called when a writer waits and no space can be freed.
    pub(super) fn shed_excess(&mut self) {
        // Readers that pin all other segments are no reason to give up an object.
        if self.excess > self.catalog.keeps.limits.bytes / 16 && self.fill_file() {
            self.used_margins = self.sum_of_margins();
            self.forget_doubtful(&HashSet::new());
        }
    }

    /// Whether the segments that are set aside take five sixths of the file, which is well above what keeps may claim.
    fn fill_file(&self) -> bool {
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

    fn forget_doubtful(&mut self, released: &HashSet<u64>) {
        let is_overrun = self.excess > self.tolerated_excess();
        // Changes of keeps wait for the reclaimer, so it looks at all segments only if one may be affected.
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

    /// Protects the kept objects of a turn.
    ///
    /// Stems may cover more than was declared, as far as the limit on keeps has room. Beyond that, further objects under such stems are
    /// ordinary ones, because they could otherwise fill the cache for good.
    pub(super) fn judge(&mut self, turn: &mut SegmentTurn<'_>) -> KeptContent {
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
            let cover = table.cover(&catalog.secret, &object.meta.key);
            let Some(cover) = cover.filter(|_| !is_over && !catalog.rules.is_purged(object)) else {
                return false;
            };
            let stem = cover.stem;
            let weight = self.weight(footprint);
            let before = self.weight_of(stem) + stems.get(&stem).unwrap_or(&0);
            let more = self.excess_of(stem, before + weight) - self.excess_of(stem, before);
            // Only one object has the stem itself as its key, and the others are of little use without it.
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

    /// Whether so much of a segment is kept that it should stay.
    pub(super) fn is_nearly_all(&self, segment: &Segment, content: &KeptContent) -> bool {
        let bytes = u64::from(segment.regions) * self.catalog.layout.region_size;
        content.bytes > 0 && self.gain_beside(segment, content.bytes) <= bytes / SET_ASIDE_PART
    }

    pub(super) fn set_aside(&mut self, leader: u32, content: KeptContent) {
        for &(stem, weight) in &content.stems {
            self.set_weight(stem, self.weight_of(stem) + weight);
        }
        self.by_leader.insert(leader, content);
        let map = &mut self.catalog.segments.space.lock().map;
        if let Some(segment) = map.segment_mut(leader) {
            segment.kind = segment.kind.kept();
        }
        map.contents.note_changed(leader);
    }

    /// Puts a segment of kept objects on probation, because they were released or have too many others between them.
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

    /// The bytes that copying a segment's kept objects would win back. `None`: it is not set aside.
    pub(super) fn gain(&self, segment: &Segment) -> Option<u64> {
        let content = self.by_leader.get(&segment.first)?;
        let removed = content.live_bytes.saturating_sub(segment.live_bytes);
        Some(self.gain_beside(segment, content.bytes.saturating_sub(removed)))
    }

    fn gain_beside(&self, segment: &Segment, kept_bytes: u64) -> u64 {
        let layout = &self.catalog.layout;
        let bytes = u64::from(segment.regions) * layout.region_size;
        let end = layout.data_offset + u64::from(segment.first) * layout.region_size + bytes;
        // The copies would leave such a gap at the end of their segment too.
        let part =
            DividedBody { body: 0, part_bytes: part::bytes(layout.region_size) }.last_bytes();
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

    /// Converts a footprint to one number for both limits on keeps. It is the greater of its bytes and its index
    /// entries, with the entries scaled to the limit on bytes.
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
        let declared = self.table.as_ref().and_then(|table| table.declared(stem));
        self.weight(self.catalog.keeps.limits.footprint(declared.unwrap_or(0)))
    }

    /// The amount by which `weight` exceeds a stem's allowance, which is 125 % of its declared bytes plus four small objects.
    fn excess_of(&self, stem: u64, weight: u64) -> u64 {
        let small_object = self.weight(self.catalog.keeps.limits.footprint(0));
        weight.saturating_sub(self.declared_weight(stem) / 4 * 5 + 4 * small_object)
    }

    fn excess_of_all(&self, stems: &[u64]) -> u64 {
        stems.iter().map(|stem| self.excess_of(*stem, self.weight_of(*stem))).sum()
    }

    fn tolerated_excess(&self) -> u64 {
        let claimed = self.table.as_ref().map_or(0, |table| self.weight(table.claimed()));
        let limit = self.catalog.keeps.limits.bytes;
        // The margins leave a sixteenth, as claims up to the limit do.
        let margins = self.used_margins.min(limit.saturating_sub(claimed));
        (limit / 16 * 17).saturating_sub(claimed + margins)
    }
}
