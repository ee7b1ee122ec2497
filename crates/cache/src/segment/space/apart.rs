//! Space that lies outside given ranges of the file.
use std::ops::Range;

use super::{ExtentReservation, SegmentClass, SegmentOpening, SpaceMap, overlaps_any};

impl SpaceMap {
    /// Like [`Self::reserve`] for a large class, but outside `avoided`. If the open segment of `kind` lies there, it stays open, and one
    /// of another class takes the extent.
    pub(crate) fn reserve_apart(
        &mut self,
        avoided: &[Range<u64>],
        kind: SegmentClass,
        len: u64,
        align: u64,
        min_free_regions: u32,
    ) -> Option<(ExtentReservation, Option<SegmentOpening>)> {
        for kind in [kind, SegmentClass::LargeApart, SegmentClass::LargeMain] {
            if let Some(ExtentReservation { offset, .. }) = self.place_in_open(kind, len, align)
                && !overlaps_any(&(offset..offset + len), avoided)
            {
                return Some((self.reserve_in_open(kind, len, align)?, None));
            }
        }
        let count = self.regions_for(len);
        if count > self.free_regions().saturating_sub(min_free_regions) {
            return None;
        }
        // Other writers fill the file from its start, so its end stays far from them for longest.
        let first_region = self.free_runs.last_fit(count, |first| {
            !overlaps_any(&(self.region_offset(first)..self.region_offset(first + count)), avoided)
        })?;
        let has_room = self.place_in_open(kind, len, align).is_some();
        let kind = if has_room { SegmentClass::LargeApart } else { kind };
        let opening = self.open_segment(first_region, count, kind);
        Some((self.reserve_in_open(kind, len, align)?, Some(opening)))
    }
}
