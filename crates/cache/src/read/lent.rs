//! Finds the object that owns a slice of the memory-mapped cache file.
//!
//! A socket knows a slice only by its address, and may hold the slice for a long time. If the OS evicts the pages meanwhile, the owning
//! object is needed to verify them again.
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::object::{Object, PinnedExtent};
use super::side::ReadContext;
use crate::zero_copy::FileRange;

impl ReadContext {
    /// Finds the open object whose body contains this `range` of the file. Tries `likely_owner` first, then the objects registered by
    /// [`Object::register_as_owner`].
    pub(crate) fn owner_of(
        &self,
        likely_owner: Option<&Object>,
        range: FileRange,
    ) -> Option<Object> {
        if let Some(object) = likely_owner.filter(|object| object.contains_file_range(range)) {
            return Some(object.clone());
        }
        // Search a copy of the list, so that network threads do not wait for the lock during the search.
        let objects = self.lent_objects.lock().clone();
        let open_extents =
            objects.iter().filter_map(|object| object.upgrade()?.downcast::<PinnedExtent>().ok());
        open_extents.map(Object).find(|object| object.contains_file_range(range))
    }
}

impl Object {
    /// Registers this object, so that the cache can trace a memory-mapped slice of its body back to the object. If the OS evicts the
    /// slice's pages, the cache needs the object to verify them again.
    #[doc(hidden)]
    pub fn register_as_owner(&self) {
        if self.0.is_lent.swap(true, Ordering::Relaxed) {
            return;
        }
        let mut objects = self.0.reads.lent_objects.lock();
        // Prune dropped objects before the list grows. This limits its length to a small multiple of the peak number of open objects.
        if objects.len() == objects.capacity() {
            objects.retain(|object| object.strong_count() > 0);
            let open_count = objects.len();
            objects.reserve(open_count);
        }
        let object: Weak<PinnedExtent> = Arc::downgrade(&self.0);
        objects.push(object);
    }

    /// Whether a range of the file lies in this object's body.
    pub(crate) fn contains_file_range(&self, range: FileRange) -> bool {
        self.0.to_body_range(range).is_some() || self.part_number_containing(range).is_some()
    }
}
