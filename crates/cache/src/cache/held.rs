//! Counts the space that the mapped results of `lookup_zero_copy` pin, so that they always leave room for stores.
//!
//! A body pins each of its segments as a whole, however short it is. So segments are counted, and each only once.
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::read::Object;
use crate::segment::pin::{MAX_PINS, PinTable};
use crate::segment::space::MAX_EXTENDED_REGIONS;

/// Maximum number of held bodies in one segment. Other readers and writers need the rest of its pins.
const MAX_BODIES: u64 = MAX_PINS / 2;

/// The segments of the mapped bodies that callers hold.
#[derive(Debug)]
pub(super) struct HeldSegments(Mutex<HeldState>);

#[derive(Debug)]
struct HeldState {
    by_first_region: Box<[HeldSegment]>,
    /// The sum of the regions of all segments that have a body.
    regions: u64,
    /// The first regions of the segments that were open when they were last counted.
    open_segments: Vec<u32>,
}

#[derive(Debug, Clone, Copy, Default)]
struct HeldSegment {
    bodies: u32,
    /// The regions that count for this segment, which are 0 without bodies.
    regions: u32,
}

/// Counts the segments of an object as held until it is dropped.
struct SegmentHold {
    held: Arc<HeldSegments>,
    object: Object,
}

struct HeldBody {
    body: Bytes,
    _hold: SegmentHold,
}

impl HeldSegments {
    pub(super) fn new(region_count: u32) -> Arc<Self> {
        let by_first_region = vec![HeldSegment::default(); region_count as usize].into();
        Arc::new(Self(Mutex::new(HeldState {
            by_first_region,
            regions: 0,
            open_segments: Vec::new(),
        })))
    }

    /// Returns the mapped body of `object`. Returns `None` if it cannot be mapped, or if it would raise the held regions above
    /// `max_regions`. A body that is held alone may exceed that, because it may be too long for a copy in memory.
    pub(super) fn map(self: &Arc<Self>, object: &Object, max_regions: u64) -> Option<Bytes> {
        let hold = self.hold(object, max_regions)?;
        Some(Bytes::from_owner(HeldBody { body: object.bytes()?, _hold: hold }))
    }

    fn hold(self: &Arc<Self>, object: &Object, max_regions: u64) -> Option<SegmentHold> {
        let pins = object.reads().catalog.pins();
        let mut state = self.0.lock();
        state.recount_closed(pins);
        let regions_before = state.regions;
        let mut has_spare_pins = true;
        for first_region in object.pinned_segments() {
            let segment = &mut state.by_first_region[first_region as usize];
            segment.bodies += 1;
            has_spare_pins &= u64::from(segment.bodies) <= MAX_BODIES;
            if segment.bodies == 1 {
                state.count(pins, first_region);
            }
        }
        let is_over_limit = regions_before > 0 && state.regions > max_regions.max(regions_before);
        if !has_spare_pins || is_over_limit {
            state.release(object);
            return None;
        }
        Some(SegmentHold { held: self.clone(), object: object.clone() })
    }
}

impl HeldState {
    /// Counts a held segment. An open one counts with the size to which it may grow.
    fn count(&mut self, pins: &PinTable, first_region: u32) {
        let is_open = pins.is_open(first_region);
        if is_open && !self.open_segments.contains(&first_region) {
            self.open_segments.push(first_region);
        }
        let min_regions = if is_open { MAX_EXTENDED_REGIONS } else { 1 };
        self.set_regions(first_region, pins.region_count(first_region).max(min_regions));
    }

    /// Counts the segments that have been closed meanwhile with their final size.
    fn recount_closed(&mut self, pins: &PinTable) {
        while let Some(index) = self.open_segments.iter().position(|first| !pins.is_open(*first)) {
            let first_region = self.open_segments.swap_remove(index);
            if self.by_first_region[first_region as usize].bodies > 0 {
                self.count(pins, first_region);
            }
        }
    }

    fn release(&mut self, object: &Object) {
        for first_region in object.pinned_segments() {
            let segment = &mut self.by_first_region[first_region as usize];
            segment.bodies -= 1;
            if segment.bodies == 0 {
                self.set_regions(first_region, 0);
            }
        }
    }

    fn set_regions(&mut self, first_region: u32, regions: u32) {
        let segment = &mut self.by_first_region[first_region as usize];
        self.regions = self.regions - u64::from(segment.regions) + u64::from(regions);
        segment.regions = regions;
    }
}

impl Drop for SegmentHold {
    fn drop(&mut self) {
        self.held.0.lock().release(&self.object);
    }
}

impl AsRef<[u8]> for HeldBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}
