//! Pins all parts of a large body, so that their disk space is not reused while the body is read.
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::format::location::Location;
use crate::format::part::DividedBody;
use crate::read::side::ReadContext;
use crate::state::description::ExtentDescription;
use crate::state::places::PartLocations;

/// Pins on all segments that have parts of a body. A reader can read the body to its end, even if the object is removed
/// or replaced meanwhile.
#[derive(Debug)]
pub(crate) struct PartPins {
    reads: Arc<ReadContext>,
    pub(super) locations: Arc<PartLocations>,
}

impl Drop for PartPins {
    fn drop(&mut self) {
        let segments = &self.locations.segments;
        self.reads.catalog.pins().count_part_pins(-saturate_i64(segments.len()));
        self.reads.unpin_all(segments);
    }
}

impl ReadContext {
    /// Pins all parts of a large body. Returns `None` if a part is missing, or if the body is not stored in parts.
    pub(crate) fn pin_parts(self: &Arc<Self>, description: &ExtentDescription) -> Option<PartPins> {
        let layout = description.extras.divided?;
        let cached_locations = description.part_locations.lock().clone();
        let locations = if let Some(cached_locations) =
            cached_locations.filter(|cached_locations| self.pin_all(&cached_locations.segments))
        {
            cached_locations
        } else {
            // Look up the parts without holding the `locations` lock, so that other readers are not blocked.
            let new_locations = Arc::new(self.find_parts(layout, description.meta.len)?);
            *description.part_locations.lock() = Some(new_locations.clone());
            new_locations
        };
        self.catalog.pins().count_part_pins(saturate_i64(locations.segments.len()));
        Some(PartPins { reads: self.clone(), locations })
    }

    /// Finds and pins the parts of a body.
    fn find_parts(&self, layout: DividedBody, len: u64) -> Option<PartLocations> {
        let mut segments: Vec<(u32, u64)> = Vec::new();
        let parts = (0..layout.part_count(len)).map(|part| {
            let (location, segment) =
                self.catalog.find_and_pin(self.catalog.part_hash(layout.body_id, part))?;
            // Hold only one pin per segment. Search from the end, because neighbouring parts usually share a segment.
            if segments.iter().rev().any(|pinned_segment| *pinned_segment == segment) {
                self.catalog.pins().unpin(segment.0);
            } else {
                segments.push(segment);
            }
            Some((location, segment.1))
        });
        let parts: Option<Box<[_]>> = parts.collect();
        let Some(parts) = parts else {
            self.unpin_all(&segments);
            return None;
        };
        let verified = parts.iter().map(|_| AtomicBool::default()).collect();
        Some(PartLocations {
            segments: segments.into(),
            parts,
            verified_flags: verified,
            joined_mapping: Mutex::default(),
        })
    }

    fn unpin_all(&self, segments: &[(u32, u64)]) {
        for (first_region, _) in segments {
            self.catalog.pins().unpin(*first_region);
        }
    }

    fn pin_all(&self, segments: &[(u32, u64)]) -> bool {
        for (pinned_count, (first_region, seq)) in segments.iter().enumerate() {
            let pinned_segment =
                self.catalog.pins().try_pin(*first_region, Location::seq_low(*seq));
            // Also fail if the segment is draining. Its parts are being copied elsewhere, so the caller should look up their new locations
            // in the index.
            if pinned_segment != Some((*first_region, *seq))
                || self.catalog.pins().is_draining(*first_region)
            {
                if let Some((first_region, _)) = pinned_segment {
                    self.catalog.pins().unpin(first_region);
                }
                self.unpin_all(&segments[..pinned_count]);
                return false;
            }
        }
        true
    }
}

fn saturate_i64(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
