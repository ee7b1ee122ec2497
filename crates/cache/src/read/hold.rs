//! Pins all parts of a large body, so that their disk space is not reused while the body is read.
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;

use crate::format::location::Location;
use crate::format::part::DividedBody;
use crate::read::side::ReadSide;
use crate::state::description::Description;
use crate::state::places::PartLocations;

/// Pins on all segments that have parts of a body. A reader can read the body to its end, even if the object is removed
/// or replaced meanwhile.
#[derive(Debug)]
pub(crate) struct PartPins {
    reads: Arc<ReadSide>,
    pub(super) places: Arc<PartLocations>,
}

impl Drop for PartPins {
    fn drop(&mut self) {
        let segments = &self.places.segments;
        self.reads.catalog.pins().count_part_pins(-saturate_i64(segments.len()));
        self.reads.unpin_all(segments);
    }
}

impl ReadSide {
    /// Pins all parts of a large body. Returns `None` if a part is missing, or if the body is not stored in parts.
    pub(crate) fn pin_parts(self: &Arc<Self>, description: &Description) -> Option<PartPins> {
        let divided = description.annex.divided?;
        let known = description.places.lock().clone();
        let places = if let Some(known) = known.filter(|known| self.pin_all(&known.segments)) {
            known
        } else {
            // Look up the parts without holding the `places` lock, so that other readers are not blocked.
            let found = Arc::new(self.find_parts(divided, description.meta.len)?);
            *description.places.lock() = Some(found.clone());
            found
        };
        self.catalog.pins().count_part_pins(saturate_i64(places.segments.len()));
        Some(PartPins { reads: self.clone(), places })
    }

    /// Finds and pins the parts of a body.
    fn find_parts(&self, divided: DividedBody, len: u64) -> Option<PartLocations> {
        let mut segments: Vec<(u32, u64)> = Vec::new();
        let parts = (0..divided.part_count(len)).map(|part| {
            let (location, pinned) =
                self.catalog.find_and_pin(self.catalog.part_hash(divided.body, part))?;
            // Hold only one pin per segment. Search from the end, because neighbouring parts usually share a segment.
            if segments.iter().rev().any(|known| *known == pinned) {
                self.catalog.pins().unpin(pinned.0);
            } else {
                segments.push(pinned);
            }
            Some((location, pinned.1))
        });
        let parts: Option<Box<[_]>> = parts.collect();
        let Some(parts) = parts else {
            self.unpin_all(&segments);
            return None;
        };
        let verified = parts.iter().map(|_| AtomicBool::default()).collect();
        Some(PartLocations { segments: segments.into(), parts, verified, joined: Mutex::default() })
    }

    fn unpin_all(&self, segments: &[(u32, u64)]) {
        for (leader, _) in segments {
            self.catalog.pins().unpin(*leader);
        }
    }

    fn pin_all(&self, segments: &[(u32, u64)]) -> bool {
        for (count, (leader, seq)) in segments.iter().enumerate() {
            let pinned = self.catalog.pins().try_pin(*leader, Location::seq_low(*seq));
            // Also fail if the segment is draining. Its parts are being copied elsewhere, so the caller should look up their new locations
            // in the index.
            if pinned != Some((*leader, *seq)) || self.catalog.pins().is_draining(*leader) {
                if let Some((leader, _)) = pinned {
                    self.catalog.pins().unpin(leader);
                }
                self.unpin_all(&segments[..count]);
                return false;
            }
        }
        true
    }
}

fn saturate_i64(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
