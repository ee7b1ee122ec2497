//! Tracks changes to the segments, and keeps their eviction order ([`ReclaimOrder`]) up to date.
use std::collections::{BTreeSet, HashMap};

use crate::evict::kept::KeptSegments;
use crate::evict::order::{ChoiceLimits, ReclaimChoice, ReclaimOrder, SegmentRank};
use crate::evict::owners::IndexEntry;
use crate::evict::policy::{self, SegmentView};
use crate::format::units::UNIT_BYTES;
use crate::segment::reserve::SegmentAllocator;
use crate::segment::space::{Segment, SegmentClass, SpaceMap};
use crate::state::catalog::Catalog;

/// Chooses the segments to free.
pub(super) struct SegmentSelector<'a> {
    catalog: &'a Catalog,
    segments: &'a SegmentAllocator,
    order: ReclaimOrder,
    pub(super) kept_segments: KeptSegments<'a>,
    /// Segments that were still being written at the last [`Self::refresh_order`]. They are added to `order` once they are closed.
    open_segments: BTreeSet<u32>,
    /// The segments that may be full of eviction-protected objects, each identified by its first region (allocation unit). A later scan
    /// decides whether to exclude them from eviction.
    maybe_kept: BTreeSet<u32>,
    /// The eviction history of each segment, keyed by the segment's first region.
    histories: HashMap<u32, EvictionHistory>,
}

/// Records how earlier evictions affected a segment, to decide whether it is worth compacting.
#[derive(Debug, Default)]
struct EvictionHistory {
    seq: u64,
    /// The bytes of evicted objects in this segment. This dead space does not count as a reason to compact the segment. The remaining
    /// objects are probably as cold as the evicted ones, and so are not worth copying.
    evicted_bytes: u64,
    /// The segment's live bytes when an attempt to empty it last failed, if any. Compaction is not retried until the live bytes fall below
    /// this value, because a failed compaction falls back to evicting live objects.
    stuck_live_bytes: Option<u64>,
}

impl<'a> SegmentSelector<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> Self {
        let kept_segments = KeptSegments::new(catalog);
        let mut maybe_kept = BTreeSet::new();
        if catalog.keep_table().is_some() {
            // Rescan the main queue's large-object segments, because the file does not record which of them were excluded from eviction.
            let map = &catalog.segments.space.lock().map;
            let main_segments =
                map.segments().filter(|segment| segment.kind == SegmentClass::LargeMain);
            maybe_kept.extend(main_segments.map(|segment| segment.first_region));
        }
        Self {
            catalog,
            segments: &catalog.segments,
            order: ReclaimOrder::default(),
            kept_segments,
            open_segments: BTreeSet::new(),
            maybe_kept,
            histories: HashMap::new(),
        }
    }

    /// Pops the next segment to scan for objects that are protected from eviction. The segment is identified by its first region
    /// (allocation unit).
    pub(super) fn next_maybe_kept(&mut self) -> Option<u32> {
        self.maybe_kept.pop_first()
    }

    /// Chooses the segments to free next. If no segment qualifies, closes the partly filled segments that are not in use, and tries again.
    pub(super) fn choose(&mut self, limits: ChoiceLimits) -> Option<ReclaimChoice> {
        self.choose_closed(limits).or_else(|| {
            self.close_idle();
            self.choose_closed(limits)
        })
    }

    /// Chooses the cheapest segments to evict in order to free a contiguous area of `regions` regions (the cache file's allocation units).
    /// This scans all segments, but is needed only if the region size is at most 1 MiB.
    pub(super) fn choose_contiguous(&mut self, regions: u32) -> Vec<u32> {
        let catalog = self.catalog;
        let pick = |kept_segments: &KeptSegments<'_>| {
            let map = &catalog.segments.space.lock().map;
            let is_full =
                |reclaimable_bytes: u64| reclaimable_bytes < catalog.layout.region_size / 2;
            let view = |segment: &Segment| SegmentView {
                first_region: segment.first_region,
                regions: segment.region_count,
                age: segment.eviction_order,
                main: segment.kind.is_main(),
                live_bytes: segment.live_bytes,
                pinned: catalog.segments.pins.is_pinned(segment.first_region)
                    || kept_segments.reclaimable_bytes(segment).is_some_and(is_full)
                        && segment.live_bytes > 0,
                open: segment.is_open,
                draining: segment.is_draining,
            };
            let views: Vec<SegmentView> = map.segments().map(view).collect();
            policy::pick_run(&views, catalog.layout.regions, regions)
                .map(|run| map.first_regions_in(run))
        };
        let first_regions = pick(&self.kept_segments).or_else(|| {
            self.refresh_order();
            self.close_idle();
            pick(&self.kept_segments)
        });
        first_regions.unwrap_or_default()
    }

    /// Adds the sizes of an evicted object's `extents` to the `evicted_bytes` of their segments.
    pub(super) fn add_evicted_bytes(&mut self, extents: &[IndexEntry]) {
        for (_, location) in extents {
            let map = &mut self.segments.space.lock().map;
            if let Some(segment) = map.segment_of_mut(*location) {
                self.history(segment).evicted_bytes += location.size_units() * UNIT_BYTES;
            }
        }
    }

    /// Records that a segment could not be emptied, and moves it to the back of its eviction queue.
    pub(super) fn mark_stuck(&mut self, first_region: u32) {
        let map = &mut self.segments.space.lock().map;
        map.mark_newest(first_region);
        if let Some(segment) = map.segment(first_region) {
            self.history(segment).stuck_live_bytes = Some(segment.live_bytes);
        }
    }

    fn choose_closed(&mut self, limits: ChoiceLimits) -> Option<ReclaimChoice> {
        self.refresh_order();
        self.catalog.ghosts.update_queues(self.order.queues());
        let segments = self.segments;
        self.order.choose(limits, |first_region| {
            !segments.pins.is_pinned(first_region) && !segments.pins.is_draining(first_region)
        })
    }

    fn close_idle(&self) {
        let segments = self.segments;
        let map = &mut segments.space.lock().map;
        for first_region in self
            .open_segments
            .iter()
            .filter(|first_region| !segments.pins.is_pinned(**first_region))
        {
            map.close(*first_region);
            segments.pins.seal(*first_region);
        }
    }

    /// Updates the eviction order for the segments that have changed since the last call. Locks once per segment, because the first call
    /// processes every segment.
    fn refresh_order(&mut self) {
        let space = &self.segments.space;
        for first_region in std::mem::take(&mut self.open_segments) {
            space.lock().map.contents.mark_changed(first_region);
        }
        // Bound the loop, because writers may keep adding changed segments.
        for _ in 0..self.catalog.layout.regions {
            let map = &mut space.lock().map;
            let Some(first_region) = map.contents.next_changed() else { return };
            let segment = map.segment(first_region);
            if self.histories.get(&first_region).map(|history| history.seq)
                != segment.map(|segment| segment.seq)
            {
                self.histories.remove(&first_region);
            }
            if segment.is_some_and(|segment| segment.is_open) {
                self.open_segments.insert(first_region);
            }
            let closed_segment = segment.filter(|segment| !segment.is_open);
            if closed_segment.is_some_and(|segment| {
                segment.kind.is_kept() && self.kept_segments.reclaimable_bytes(segment).is_none()
            }) {
                self.maybe_kept.insert(first_region);
            }
            self.order.set(first_region, closed_segment.map(|segment| self.rank_of(map, segment)));
        }
    }

    fn rank_of(&self, map: &SpaceMap, segment: &Segment) -> SegmentRank {
        let region_bytes = self.catalog.layout.region_size;
        let bytes = u64::from(segment.region_count) * region_bytes;
        let live_bytes = segment.live_bytes;
        let history = self.histories.get(&segment.first_region);
        let is_stuck = history
            .and_then(|history| history.stuck_live_bytes)
            .is_some_and(|stuck_live_bytes| stuck_live_bytes <= live_bytes);
        // Exclude the segment's unused tail from the gain, because the destination segment would have one too. Exclude at most half a
        // region, since a longer tail means that this segment was closed early.
        let unused_tail =
            (map.region_offset(segment.first_region) + bytes).saturating_sub(segment.cursor);
        let unreclaimable_bytes = live_bytes
            + unused_tail.min(region_bytes / 2)
            + history.map_or(0, |history| history.evicted_bytes);
        let kept_reclaimable = self.kept_segments.reclaimable_bytes(segment);
        let reclaimable_bytes = if is_stuck {
            0
        } else {
            kept_reclaimable.unwrap_or(bytes.saturating_sub(unreclaimable_bytes))
        };
        let age = segment.eviction_order;
        let is_main = segment.kind.is_main();
        SegmentRank {
            age,
            is_main,
            is_set_aside: kept_reclaimable.is_some(),
            bytes,
            live_bytes,
            reclaimable_bytes,
        }
    }

    fn history(&mut self, segment: &Segment) -> &mut EvictionHistory {
        let history = self.histories.entry(segment.first_region).or_default();
        if history.seq != segment.seq {
            *history = EvictionHistory { seq: segment.seq, ..EvictionHistory::default() };
        }
        history
    }
}
