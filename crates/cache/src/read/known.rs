//! Opens an object again without waiting, for callers that keep a [`Known`].
use std::sync::Arc;

use super::object::Object;
use super::pin::PinGuard;
use crate::read::side::ReadContext;
use crate::state::description::ExtentDescription;

/// A handle for reopening an object quickly. It holds the object's metadata but no pin, so the object may have been removed since.
#[derive(Debug, Clone)]
pub struct Known(pub(crate) Arc<ExtentDescription>);

impl Object {
    /// Returns a handle with which [`RawDiskCache::open_known`](crate::RawDiskCache::open_known) can reopen this object quickly.
    pub fn known(&self) -> Known {
        Known(self.description().clone())
    }
}

impl ReadContext {
    /// Reopens an object from its cached metadata, without I/O. Returns `None` if a full lookup is needed, for example because the object
    /// has been replaced, moved or purged.
    pub(crate) fn reopen(self: &Arc<Self>, description: &Arc<ExtentDescription>) -> Option<Object> {
        if self.catalog.rules.is_purged(description) {
            return None;
        }
        let location = self.catalog.index.find(description.hash)?;
        let (first_region, seq) = self.catalog.try_pin(location)?;
        let guard = PinGuard::new(self, first_region);
        // Check that this is still the same version of the object. Use the segment sequence number from the pin, because the index stores
        // only its low bits.
        if location.offset_units() != description.version.unit || seq != description.version.seq {
            return None;
        }
        let is_expired = || description.meta.is_expired(self.catalog.clock.now_ms());
        if !description.extras.outlives_expiry && is_expired() {
            return None;
        }
        let part_pins = self.pin_parts(description);
        let object = guard.into_object(description.clone(), location, part_pins);
        let is_verified = match object.part_layout() {
            Some(_) if object.part_pins().is_none() => return None,
            Some(layout) => object.are_parts_verified(layout, &(0..object.len())),
            None => description.is_fully_verified(),
        };
        if object.len() <= self.verify_ahead_bytes && !is_verified {
            return None;
        }
        object.record_use();
        self.catalog.counters.hits.add(1);
        Some(object)
    }
}
