//! Lanes: the segments that one long body fills alone, and their return to the other writers.
use super::{ExtentReservation, SegmentClass, SegmentOpening, SpaceMap};

impl SpaceMap {
    /// Reserves `len` bytes in a segment dedicated to the body with ID `body_id`, leaving `min_free_regions` regions free. Uses the segment
    /// shared by all writers if too many bodies already have dedicated segments (lanes).
    pub(crate) fn reserve_in_lane(
        &mut self,
        body_id: u64,
        kind: SegmentClass,
        len: u64,
        align: u64,
        min_free_regions: u32,
    ) -> Option<(ExtentReservation, Option<SegmentOpening>)> {
        let (reservation, shared_segment) = if let Some(lane_segment) = self.lanes.get(&body_id) {
            let shared_segment = self.open_segments[kind as usize].replace(*lane_segment);
            (self.reserve(kind, len, align, min_free_regions), shared_segment)
        } else {
            let reservation = self.reserve(kind, len, align, min_free_regions)?;
            // Limit the number of lanes, because each leaves half a region empty on average.
            let max_lanes =
                (self.region_owners.len() / 16).clamp(4, 64).min(self.region_owners.len() / 4);
            // Do not turn the shared segment into a lane while eviction is copying objects, because the copies may need that segment.
            if self.lanes.len() >= max_lanes || self.copy_start_seq.is_some() {
                return Some(reservation);
            }
            (Some(reservation), None)
        };
        let lane_segment =
            std::mem::replace(&mut self.open_segments[kind as usize], shared_segment);
        self.lanes.extend(lane_segment.map(|first_region| (body_id, first_region)));
        reservation
    }

    pub(crate) fn has_lane(&self, body_id: u64) -> bool {
        self.lanes.contains_key(&body_id)
    }

    /// Releases the segment dedicated to `body_id`, so that other writers can fill the remainder.
    pub(crate) fn end_lane(&mut self, body_id: u64) {
        self.ended_lanes.extend(self.lanes.remove(&body_id));
    }

    /// Closes a stale, partly filled segment that a large upload left open, so that it can be evicted. A segment is stale once about a
    /// quarter of the cache file has been written since it was opened. Returns the first region of the closed segment.
    pub(crate) fn close_stale_lane(&mut self) -> Option<u32> {
        let first_region = *self.ended_lanes.first()?;
        let is_stale =
            self.segment(first_region)?.seq + self.region_owners.len() as u64 / 4 < self.next_seq;
        is_stale.then(|| self.close(first_region)).map(|()| first_region)
    }

    /// If the open segment of class `kind` cannot fit `len` bytes, replaces it with a partly filled segment left over from a large upload
    /// (an ended lane). Returns the first region of the replaced segment, which is now closed.
    pub(crate) fn continue_ended_lane(
        &mut self,
        kind: SegmentClass,
        len: u64,
        align: u64,
    ) -> Option<u32> {
        let is_of_kind = |first_region: &u32| {
            self.segment(*first_region).is_some_and(|segment| segment.kind == kind)
        };
        let index = self.ended_lanes.iter().position(is_of_kind)?;
        if self.place_in_open(kind, len, align).is_some() {
            return None;
        }
        let next_segment = self.ended_lanes.remove(index);
        self.mark_newest(next_segment);
        let full_segment = self.open_segments[kind as usize].replace(next_segment)?;
        self.close(full_segment);
        self.mark_newest(full_segment);
        Some(full_segment)
    }
}
