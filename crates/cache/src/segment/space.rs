//! The map of the data area: free regions, the regions of each segment, and the place of the next extent.
//!
//! A segment is a run of adjacent regions that is filled from its start and freed as a whole. This module does no I/O,
//! so its lock is never held during I/O.
//!
//! Writers share one open segment of each kind. A long body instead gets a *lane*: a series of segments that only this body fills. Its
//! writer and readers therefore pin little other data, and removing it frees whole segments. A lane wastes no space, because it starts in
//! the shared segment and other writers fill the rest of its last segment.
use std::collections::BTreeMap;
use std::ops::Range;

use crate::format::location::Location;
use crate::format::units::UNIT_BYTES;
use crate::segment::contents::SegmentContents;
use crate::segment::free::FreeRuns;

mod apart;
mod lanes;
mod recovered;

/// The kind of objects in a segment. Objects that are likely to be removed together share segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SegmentClass {
    /// Newly stored small objects, which have not survived an eviction round yet.
    SmallProbation,
    /// Newly stored large objects, which have not survived an eviction round yet.
    LargeProbation,
    /// Small objects that were used, and were therefore copied here instead of being evicted.
    SmallMain,
    /// Large objects that were used, and were therefore copied here instead of being evicted.
    LargeMain,
    /// Small objects that are kept, meaning exempt from eviction. On disk, this class is recorded as [`Self::SmallMain`].
    SmallKept,
    /// Large objects covered by keeps (eviction exemptions).
    LargeKept,
    /// Records of keeps that would lie too near to their other copy in a segment of another class.
    LargeApart,
}

/// Number of [`SegmentClass`] variants.
const CLASS_COUNT: usize = 7;

impl SegmentClass {
    /// The four classes that the file format distinguishes. A class's position in this array is the byte that stands for it on disk.
    /// The others exist only in memory, and are written as `SmallMain` and `LargeMain`.
    pub(crate) const ON_DISK: [Self; 4] =
        [Self::SmallProbation, Self::LargeProbation, Self::SmallMain, Self::LargeMain];

    /// Returns the byte that stands for this class on disk.
    pub(crate) fn code(self) -> u8 {
        (if self.is_main() { self.to_main() } else { self }) as u8
    }

    /// Decodes the on-disk byte. Returns `None` for an unknown value.
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::ON_DISK.get(usize::from(code)).copied()
    }

    pub(crate) fn is_small(self) -> bool {
        matches!(self, Self::SmallProbation | Self::SmallMain | Self::SmallKept)
    }

    pub(crate) fn is_main(self) -> bool {
        !matches!(self, Self::SmallProbation | Self::LargeProbation)
    }

    pub(crate) fn is_kept(self) -> bool {
        matches!(self, Self::SmallKept | Self::LargeKept)
    }

    /// Returns the class for eviction-exempt objects: `SmallKept` for a small class, `LargeKept` for a large one.
    pub(crate) fn to_kept(self) -> Self {
        if self.is_small() { Self::SmallKept } else { Self::LargeKept }
    }

    /// Returns the class to which objects of this class move when they survive an eviction round: `SmallMain` or `LargeMain`.
    pub(crate) fn to_main(self) -> Self {
        if self.is_small() { Self::SmallMain } else { Self::LargeMain }
    }
}

/// A file range reserved for one object or body part. It holds no pin, so the caller of [`SpaceMap::reserve`] must pin the segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExtentReservation {
    pub(crate) first_region: u32,
    pub(crate) seq: u64,
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

/// Describes a newly opened or extended segment. Must be journaled before any object stored in the new space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentOpening {
    pub(crate) seq: u64,
    pub(crate) first_region: u32,
    pub(crate) region_count: u32,
    pub(crate) kind: SegmentClass,
    /// The first region added to the segment. Equals `first_region` if the whole segment is new.
    pub(crate) first_new_region: u32,
    /// The first region of the previously open segment, if one was closed to open this segment.
    pub(crate) sealed_segment: Option<u32>,
}

/// A run of adjacent regions that is filled from its start and freed as a whole.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) first_region: u32,
    pub(crate) region_count: u32,
    pub(crate) seq: u64,
    /// The segment's position in the eviction order; lower is older. Reset to the newest when the segment gets a second chance.
    pub(crate) eviction_order: u64,
    pub(crate) kind: SegmentClass,
    /// Absolute offset of the first byte not yet reserved.
    pub(crate) cursor: u64,
    pub(crate) is_open: bool,
    /// Whether eviction is emptying the segment. The eviction may still be cancelled.
    pub(crate) is_draining: bool,
    /// Whether the journal may already record the segment as freed.
    pub(crate) is_freeing: bool,
    /// Bytes in the segment that the index still refers to. Change it only through [`SpaceMap::add_live`] and [`SpaceMap::remove_live`],
    /// which also update the total over all segments.
    pub(crate) live_bytes: u64,
}

/// The allocation map of the cache file. The file is divided into fixed-size regions, and a segment is a run of adjacent regions. The map
/// records which regions are free, and which segment owns each used region.
#[derive(Debug)]
pub(crate) struct SpaceMap {
    region_size: u64,
    data_offset: u64,
    region_owners: Vec<Option<u32>>,
    free_runs: FreeRuns,
    segments: BTreeMap<u32, Segment>,
    pub(crate) contents: SegmentContents,
    /// The live bytes of all segments.
    live_bytes: u64,
    open_segments: [Option<u32>; CLASS_COUNT],
    /// Maps the ID of each long body that has dedicated segments (a lane) to the first region of its open segment.
    lanes: BTreeMap<u64, u32>,
    /// Partly filled segments that were dedicated to one long body, and that other writers may now fill.
    ended_lanes: Vec<u32>,
    next_seq: u64,
    next_eviction_order: u64,
    /// The first segment sequence number assigned since eviction began to copy surviving objects. It tells newly opened segments from older
    /// ones. `None` while eviction is not copying.
    copy_start_seq: Option<u64>,
}

/// Maximum number of regions to which a segment is extended, unless a single large reservation needs more. Segments are pinned and evicted
/// whole, so they should stay small.
pub(crate) const MAX_EXTENDED_REGIONS: u32 = 4;
/// A segment may be extended for a write that does not fit only if more than `1 / MAX_WASTE_DIVISOR` of the segment is still free. A
/// smaller remainder is left unused, because longer segments make eviction coarser and mix hot and cold objects.
const MAX_WASTE_DIVISOR: u64 = 16;

impl SpaceMap {
    pub(crate) fn new(region_count: u32, region_size: u64, data_offset: u64) -> Self {
        let mut free_runs = FreeRuns::default();
        free_runs.mark_free(0..region_count);
        Self {
            region_size,
            data_offset,
            region_owners: vec![None; region_count as usize],
            free_runs,
            segments: BTreeMap::new(),
            contents: SegmentContents::default(),
            live_bytes: 0,
            open_segments: [None; CLASS_COUNT],
            lanes: BTreeMap::new(),
            ended_lanes: Vec::new(),
            next_seq: 1,
            next_eviction_order: 1,
            copy_start_seq: None,
        }
    }

    /// Reserves `len` bytes, aligned to `align`, in the open segment of class `kind`. Extends that segment or opens a new one if necessary.
    /// Returns `None` if no free run is long enough, or fewer than `min_free_regions` regions would stay free.
    pub(crate) fn reserve(
        &mut self,
        kind: SegmentClass,
        len: u64,
        align: u64,
        min_free_regions: u32,
    ) -> Option<(ExtentReservation, Option<SegmentOpening>)> {
        let max_regions = self.free_regions().saturating_sub(min_free_regions);
        let open_segment = self.open_segments[kind as usize]
            .and_then(|first_region| self.segments.get(&first_region));
        let is_for_copies = open_segment
            .zip(self.copy_start_seq)
            .map(|(open_segment, copy_start_seq)| open_segment.seq >= copy_start_seq);
        if min_free_regions > 0 && max_regions == 0 && is_for_copies == Some(true) {
            // Keep writers out of the segment that eviction has just opened for surviving objects. If they filled it, eviction would never
            // finish copying.
            return None;
        }
        if let Some(reservation) = self.reserve_in_open(kind, len, align) {
            return Some((reservation, None));
        }
        // Eviction (`min_free_regions == 0`) does not extend a segment that was opened for writers before the copying began.
        let may_extend = min_free_regions > 0 || is_for_copies != Some(false);
        if let Some(opening) =
            may_extend.then(|| self.extend_open(kind, len, align, max_regions)).flatten()
        {
            return self.reserve_in_open(kind, len, align).map(|r| (r, Some(opening)));
        }
        let needed_regions = self.regions_for(len);
        let run_start =
            self.free_runs.best_fit(needed_regions).filter(|_| needed_regions <= max_regions)?;
        let opening = self.open_segment(run_start, needed_regions, kind);
        self.reserve_in_open(kind, len, align).map(|r| (r, Some(opening)))
    }

    /// Records that eviction starts (`is_copying` is true) or stops copying live objects.
    pub(crate) fn set_copying_live(&mut self, is_copying: bool) {
        self.copy_start_seq = is_copying.then_some(self.next_seq);
    }

    /// Shrinks `reservation` to its first `used_bytes` bytes. Has no effect unless it is the last reservation in its segment.
    pub(crate) fn shrink(&mut self, reservation: &ExtentReservation, used_bytes: u64) {
        if let Some(segment) = self.segments.get_mut(&reservation.first_region) {
            let end = reservation.offset + reservation.len;
            if segment.seq == reservation.seq && segment.cursor == end {
                segment.cursor = reservation.offset + used_bytes;
            }
        }
    }

    /// Opens a new segment on `region_count` free regions starting at `first_region`, and closes the previously open segment of class
    /// `kind`.
    pub(crate) fn open_segment(
        &mut self,
        first_region: u32,
        region_count: u32,
        kind: SegmentClass,
    ) -> SegmentOpening {
        let sealed_segment = self.open_segments[kind as usize].take();
        if let Some(segment) =
            sealed_segment.and_then(|sealed_start| self.segments.get_mut(&sealed_start))
        {
            segment.is_open = false;
        }
        // Date the closed segment from now, not from its opening. Otherwise a segment that filled slowly would be evicted at once.
        if let Some(sealed_start) = sealed_segment {
            self.mark_newest(sealed_start);
        }
        let seq = self.next_seq;
        self.next_seq += 1;
        let cursor = self.region_offset(first_region);
        self.install(Segment {
            first_region,
            region_count,
            seq,
            eviction_order: 0,
            kind,
            cursor,
            is_open: true,
            is_draining: false,
            is_freeing: false,
            live_bytes: 0,
        });
        self.mark_newest(first_region);
        self.open_segments[kind as usize] = Some(first_region);
        SegmentOpening {
            seq,
            first_region,
            region_count,
            kind,
            first_new_region: first_region,
            sealed_segment,
        }
    }

    /// Inserts a new or recovered segment into the map, freeing all segments that it overlaps.
    pub(crate) fn install(&mut self, segment: Segment) {
        let run = segment.first_region..segment.first_region + segment.region_count;
        let overlapped_segments: Vec<u32> = run
            .clone()
            .filter_map(|r| self.region_owners.get(r as usize).copied().flatten())
            .collect();
        for first_region in overlapped_segments {
            if first_region != segment.first_region {
                self.free(first_region);
            }
        }
        self.free(segment.first_region);
        self.free_runs.mark_used(run.clone());
        self.live_bytes += segment.live_bytes;
        for region in run {
            if let Some(owner) = self.region_owners.get_mut(region as usize) {
                *owner = Some(segment.first_region);
            }
        }
        self.next_seq = self.next_seq.max(segment.seq + 1);
        self.next_eviction_order = self.next_eviction_order.max(segment.eviction_order + 1);
        if segment.is_open {
            self.open_segments[segment.kind as usize] = Some(segment.first_region);
        }
        self.segments.insert(segment.first_region, segment);
    }

    /// Removes the segment that starts at `first_region`, and marks its regions as free.
    pub(crate) fn free(&mut self, first_region: u32) {
        self.close(first_region);
        self.contents.clear(first_region);
        let Some(segment) = self.segments.remove(&first_region) else { return };
        let run = segment.first_region..segment.first_region + segment.region_count;
        self.region_owners[run.start as usize..run.end as usize].fill(None);
        self.free_runs.mark_free(run);
        self.live_bytes -= segment.live_bytes;
    }

    /// Closes the segment that starts at `first_region`, so that no more space is allocated in it.
    pub(crate) fn close(&mut self, first_region: u32) {
        if let Some(segment) = self.segments.get_mut(&first_region) {
            segment.is_open = false;
        }
        for open_segment in &mut self.open_segments {
            if *open_segment == Some(first_region) {
                *open_segment = None;
            }
        }
        self.lanes.retain(|_, open_segment| *open_segment != first_region);
        self.ended_lanes.retain(|open_segment| *open_segment != first_region);
    }

    /// Marks the segment that starts at `first_region` as the newest, so that it is evicted last.
    pub(crate) fn mark_newest(&mut self, first_region: u32) {
        let eviction_order = self.next_eviction_order;
        self.next_eviction_order += 1;
        if let Some(segment) = self.segments.get_mut(&first_region) {
            segment.eviction_order = eviction_order;
            self.contents.mark_changed(first_region);
        }
    }

    /// Prepares the recovered segments for writing after a restart. The newest open segment of each class stays open, and all others are
    /// closed. Write positions are rounded up to a multiple of `block_size`.
    pub(crate) fn resume(&mut self, block_size: u64) {
        self.open_segments = [None; CLASS_COUNT];
        let mut newest_by_class: [Option<(u64, u32)>; CLASS_COUNT] = [None; CLASS_COUNT];
        for segment in self.segments.values_mut() {
            segment.cursor = segment.cursor.next_multiple_of(block_size);
            let slot = &mut newest_by_class[segment.kind as usize];
            if segment.is_open && slot.is_none_or(|(seq, _)| seq < segment.seq) {
                *slot = Some((segment.seq, segment.first_region));
            }
            segment.is_open = false;
        }
        for (_, first_region) in newest_by_class.into_iter().flatten() {
            if let Some(segment) = self.segments.get_mut(&first_region) {
                segment.is_open = true;
                self.open_segments[segment.kind as usize] = Some(first_region);
            }
        }
    }

    /// Makes all segments opened from now on get a sequence number of at least `seq`.
    pub(crate) fn skip_seq_to(&mut self, seq: u64) {
        self.next_seq = self.next_seq.max(seq);
    }

    /// Returns the position in the eviction order that the next new segment will get. Higher values are newer.
    pub(crate) fn next_eviction_order(&self) -> u64 {
        self.next_eviction_order
    }

    pub(crate) fn next_seq(&self) -> u64 {
        self.next_seq
    }

    pub(crate) fn segment(&self, first_region: u32) -> Option<&Segment> {
        self.segments.get(&first_region)
    }

    pub(crate) fn segment_mut(&mut self, first_region: u32) -> Option<&mut Segment> {
        self.segments.get_mut(&first_region)
    }

    /// The segment that a byte of the file belongs to.
    pub(crate) fn segment_at_mut(&mut self, offset: u64) -> Option<&mut Segment> {
        self.first_region_at(offset).and_then(|first_region| self.segments.get_mut(&first_region))
    }

    /// Returns the segment that contains `location`, or `None` if that segment has been freed.
    pub(crate) fn segment_of_mut(&mut self, location: Location) -> Option<&mut Segment> {
        self.segment_at_mut(location.offset_units() * UNIT_BYTES)
            .filter(|segment| Location::seq_low(segment.seq) == location.seq_bits())
    }

    /// Returns the first region of the large-object segment that contains the file range `range`. Returns `None` if there is no such
    /// segment, or if `range` reaches into space that is still open for allocation.
    pub(crate) fn filled_segment(&self, range: &Range<u64>) -> Option<u32> {
        let segment = self.segment(self.first_region_at(range.start)?)?;
        let end = if segment.is_open { segment.cursor } else { self.segment_end(segment) };
        (!segment.kind.is_small() && range.end <= end).then_some(segment.first_region)
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.segments.values()
    }

    pub(crate) fn free_regions(&self) -> u32 {
        self.free_runs.regions()
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Adds the size of a new index entry to its segment's live bytes, unless that segment has been freed.
    pub(crate) fn add_live(&mut self, hash: u64, location: Location) {
        let Some(segment) = self.segment_of_mut(location) else { return };
        let bytes = location.size_units() * UNIT_BYTES;
        segment.live_bytes += bytes;
        let first_region = segment.first_region;
        self.contents.add(first_region, hash);
        self.live_bytes += bytes;
    }

    /// Subtracts the size of a removed index entry from its segment's live bytes. `find` is an index lookup, used to prune the segment's
    /// list of key hashes.
    pub(crate) fn remove_live(
        &mut self,
        location: Location,
        find: impl Fn(u64) -> Option<Location>,
    ) {
        let Some(segment) = self.segment_of_mut(location) else { return };
        let bytes = segment.live_bytes.min(location.size_units() * UNIT_BYTES);
        segment.live_bytes -= bytes;
        let first_region = segment.first_region;
        self.live_bytes -= bytes;
        let is_in_segment = |current: Location| current.seq_bits() == location.seq_bits();
        self.contents.remove(first_region, |hash| find(hash).is_some_and(is_in_segment));
    }

    /// How many regions a reservation of `len` bytes needs when it starts a segment.
    pub(crate) fn regions_for(&self, len: u64) -> u32 {
        u32::try_from(len.div_ceil(self.region_size).max(1)).unwrap_or(u32::MAX)
    }

    /// Returns the first region of each segment that overlaps the regions in `run`.
    pub(crate) fn first_regions_in(&self, run: Range<u32>) -> Vec<u32> {
        let mut first_regions: Vec<u32> = run
            .filter_map(|region| self.region_owners.get(region as usize).copied().flatten())
            .collect();
        first_regions.dedup();
        first_regions
    }

    pub(crate) fn region_offset(&self, region: u32) -> u64 {
        self.data_offset + u64::from(region) * self.region_size
    }

    /// The region that holds a byte of the file.
    pub(crate) fn region_of(&self, offset: u64) -> Option<u32> {
        let region = offset.checked_sub(self.data_offset)? / self.region_size;
        u32::try_from(region).ok().filter(|region| (*region as usize) < self.region_owners.len())
    }

    fn first_region_at(&self, offset: u64) -> Option<u32> {
        self.region_of(offset).and_then(|region| self.region_owners[region as usize])
    }

    fn segment_end(&self, segment: &Segment) -> u64 {
        self.region_offset(segment.first_region + segment.region_count)
    }

    fn place_in_open(&self, kind: SegmentClass, len: u64, align: u64) -> Option<ExtentReservation> {
        let first_region = self.open_segments[kind as usize]?;
        let segment = self.segments.get(&first_region)?;
        let offset = segment.cursor.next_multiple_of(align);
        let fits = offset.checked_add(len)? <= self.segment_end(segment);
        fits.then_some(ExtentReservation { first_region, seq: segment.seq, offset, len })
    }

    fn reserve_in_open(
        &mut self,
        kind: SegmentClass,
        len: u64,
        align: u64,
    ) -> Option<ExtentReservation> {
        let reservation = self.place_in_open(kind, len, align)?;
        self.segments.get_mut(&reservation.first_region)?.cursor = reservation.offset + len;
        Some(reservation)
    }

    /// Extends the open segment of class `kind` into at most `max_regions` following free regions, so that `len` bytes fit without wasting
    /// the segment's tail. Returns `None` if that is impossible or not worthwhile.
    fn extend_open(
        &mut self,
        kind: SegmentClass,
        len: u64,
        align: u64,
        max_regions: u32,
    ) -> Option<SegmentOpening> {
        let first_region = self.open_segments[kind as usize]?;
        let segment = self.segments.get(&first_region)?;
        let end = self.segment_end(segment);
        let segment_bytes = u64::from(segment.region_count) * self.region_size;
        if end.saturating_sub(segment.cursor) <= segment_bytes / MAX_WASTE_DIVISOR {
            return None;
        }
        let missing_bytes =
            segment.cursor.next_multiple_of(align).checked_add(len)?.checked_sub(end)?;
        let extra_regions = self.regions_for(missing_bytes);
        let first_new_region = segment.first_region + segment.region_count;
        let are_regions_free = (first_new_region..first_new_region.checked_add(extra_regions)?)
            .all(|region| self.region_owners.get(region as usize).is_some_and(Option::is_none));
        let region_limit = MAX_EXTENDED_REGIONS.max(self.regions_for(len) + 1);
        if !are_regions_free
            || extra_regions > max_regions
            || segment.region_count + extra_regions > region_limit
        {
            return None;
        }
        self.free_runs.mark_used(first_new_region..first_new_region + extra_regions);
        for region in first_new_region..first_new_region + extra_regions {
            self.region_owners[region as usize] = Some(first_region);
        }
        let segment = self.segments.get_mut(&first_region)?;
        segment.region_count += extra_regions;
        Some(SegmentOpening {
            seq: segment.seq,
            first_region: segment.first_region,
            region_count: segment.region_count,
            kind,
            first_new_region,
            sealed_segment: None,
        })
    }
}

pub(crate) fn overlaps_any(range: &Range<u64>, others: &[Range<u64>]) -> bool {
    others.iter().any(|other| range.start < other.end && other.start < range.end)
}

#[cfg(test)]
mod tests;
