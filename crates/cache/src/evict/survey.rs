//! Tracks changes to the segments, and keeps their eviction order ([`ReclaimOrder`]) up to date.
use std::collections::{BTreeSet, HashMap};

use crate::evict::kept::KeptSegments;
use crate::evict::order::{ChoiceLimits, ReclaimChoice, ReclaimOrder, SegmentStanding};
use crate::evict::owners::IndexEntry;
use crate::evict::policy::{self, SegmentView};
use crate::format::units::UNIT_BYTES;
use crate::segment::space::{Segment, SegmentClass, SpaceMap};
use crate::state::catalog::Catalog;

/// Chooses the segments to free.
pub(super) struct SegmentSurvey<'a> {
    catalog: &'a Catalog,
    order: ReclaimOrder,
    pub(super) kept: KeptSegments<'a>,
    /// Segments that were still being written at the last [`Self::refresh_order`]. They are added to `order` once they are closed.
    open: BTreeSet<u32>,
    /// The segments that may be full of eviction-protected objects, each identified by its first region (allocation unit). A later scan
    /// decides whether to exclude them from eviction.
    maybe_kept: BTreeSet<u32>,
    /// The eviction history of each segment, keyed by the segment's first region.
    histories: HashMap<u32, History>,
}

/// Records how earlier evictions affected a segment, to decide whether it is worth compacting.
#[derive(Debug, Default)]
struct History {
    seq: u64,
    /// The bytes of evicted objects in this segment. This dead space does not count as a reason to compact the segment. The remaining
    /// objects are probably as cold as the evicted ones, and so are not worth copying.
    evicted_bytes: u64,
    /// The segment's live bytes when an attempt to empty it last failed, if any. Compaction is not retried until the live bytes fall below
    /// this value, because a failed compaction falls back to evicting live objects.
    stuck_at: Option<u64>,
}

impl<'a> SegmentSurvey<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> Self {
        let kept = KeptSegments::new(catalog);
        let mut maybe_kept = BTreeSet::new();
        if catalog.keep_table().is_some() {
            // Rescan the main queue's large-object segments, because the file does not record which of them were excluded from eviction.
            let map = &catalog.segments.space.lock().map;
            let main = map.segments().filter(|segment| segment.kind == SegmentClass::LargeMain);
            maybe_kept.extend(main.map(|segment| segment.first));
        }
        Self {
            catalog,
            order: ReclaimOrder::default(),
            kept,
            open: BTreeSet::new(),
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
    pub(super) fn choose(&mut self, wish: ChoiceLimits) -> Option<ReclaimChoice> {
        self.choose_closed(wish).or_else(|| {
            self.close_idle();
            self.choose_closed(wish)
        })
    }

    /// Chooses the cheapest segments to evict in order to free a contiguous area of `regions` regions (the cache file's allocation units).
    /// This scans all segments, but is needed only if the region size is at most 1 MiB.
    pub(super) fn choose_run(&mut self, regions: u32) -> Vec<u32> {
        let catalog = self.catalog;
        let pick = |kept: &KeptSegments<'_>| {
            let map = &catalog.segments.space.lock().map;
            let is_full = |gain: u64| gain < catalog.layout.region_size / 2;
            let view = |segment: &Segment| SegmentView {
                first_region: segment.first,
                regions: segment.regions,
                age: segment.age,
                main: segment.kind.is_main(),
                live_bytes: segment.live_bytes,
                pinned: catalog.segments.pins.is_pinned(segment.first)
                    || kept.reclaimable_bytes(segment).is_some_and(is_full)
                        && segment.live_bytes > 0,
                open: segment.open,
                draining: segment.draining,
            };
            let views: Vec<SegmentView> = map.segments().map(view).collect();
            policy::pick_run(&views, catalog.layout.regions, regions).map(|run| map.leaders_in(run))
        };
        let picked = pick(&self.kept).or_else(|| {
            self.refresh_order();
            self.close_idle();
            pick(&self.kept)
        });
        picked.unwrap_or_default()
    }

    /// Adds the sizes of an evicted object's `extents` to the `evicted_bytes` of their segments.
    pub(super) fn add_evicted_bytes(&mut self, extents: &[IndexEntry]) {
        for (_, location) in extents {
            let map = &mut self.catalog.segments.space.lock().map;
            if let Some(segment) = map.segment_of_mut(*location) {
                self.history(segment).evicted_bytes += location.size_units() * UNIT_BYTES;
            }
        }
    }

    /// Records that a segment could not be emptied, and moves it to the back of its eviction queue.
    pub(super) fn mark_stuck(&mut self, leader: u32) {
        let map = &mut self.catalog.segments.space.lock().map;
        map.mark_newest(leader);
        if let Some(segment) = map.segment(leader) {
            self.history(segment).stuck_at = Some(segment.live_bytes);
        }
    }

    fn choose_closed(&mut self, wish: ChoiceLimits) -> Option<ReclaimChoice> {
        self.refresh_order();
        self.catalog.ghosts.update_queues(self.order.queues());
        let segments = &self.catalog.segments;
        self.order.choose(wish, |leader| {
            !segments.pins.is_pinned(leader) && !segments.pins.is_draining(leader)
        })
    }

    fn close_idle(&self) {
        let segments = &self.catalog.segments;
        let map = &mut segments.space.lock().map;
        for leader in self.open.iter().filter(|leader| !segments.pins.is_pinned(**leader)) {
            map.close(*leader);
            segments.pins.seal(*leader);
        }
    }

    /// Updates the eviction order for the segments that have changed since the last call. Locks once per segment, because the first call
    /// processes every segment.
    fn refresh_order(&mut self) {
        let space = &self.catalog.segments.space;
        for leader in std::mem::take(&mut self.open) {
            space.lock().map.contents.note_changed(leader);
        }
        // Bound the loop, because writers may keep adding changed segments.
        for _ in 0..self.catalog.layout.regions {
            let map = &mut space.lock().map;
            let Some(leader) = map.contents.next_changed() else { return };
            let segment = map.segment(leader);
            if self.histories.get(&leader).map(|history| history.seq)
                != segment.map(|segment| segment.seq)
            {
                self.histories.remove(&leader);
            }
            if segment.is_some_and(|segment| segment.open) {
                self.open.insert(leader);
            }
            let closed = segment.filter(|segment| !segment.open);
            if closed.is_some_and(|segment| {
                segment.kind.is_kept() && self.kept.reclaimable_bytes(segment).is_none()
            }) {
                self.maybe_kept.insert(leader);
            }
            self.order.set(leader, closed.map(|segment| self.standing(map, segment)));
        }
    }

    fn standing(&self, map: &SpaceMap, segment: &Segment) -> SegmentStanding {
        let region_bytes = self.catalog.layout.region_size;
        let bytes = u64::from(segment.regions) * region_bytes;
        let live_bytes = segment.live_bytes;
        let history = self.histories.get(&segment.first);
        let is_stuck =
            history.and_then(|history| history.stuck_at).is_some_and(|then| then <= live_bytes);
        // Exclude the segment's unused tail from the gain, because the destination segment would have one too. Exclude at most half a
        // region, since a longer tail means that this segment was closed early.
        let unused = (map.region_offset(segment.first) + bytes).saturating_sub(segment.cursor);
        let no_gain = live_bytes
            + unused.min(region_bytes / 2)
            + history.map_or(0, |history| history.evicted_bytes);
        let kept_gain = self.kept.reclaimable_bytes(segment);
        let gain_bytes =
            if is_stuck { 0 } else { kept_gain.unwrap_or(bytes.saturating_sub(no_gain)) };
        let age = segment.age;
        let is_main = segment.kind.is_main();
        SegmentStanding {
            age,
            is_main,
            is_set_aside: kept_gain.is_some(),
            bytes,
            live_bytes,
            gain_bytes,
        }
    }

    fn history(&mut self, segment: &Segment) -> &mut History {
        let history = self.histories.entry(segment.first).or_default();
        if history.seq != segment.seq {
            *history = History { seq: segment.seq, ..History::default() };
        }
        history
    }
}
