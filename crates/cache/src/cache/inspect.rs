//! Bulk inspection of objects, without affecting the eviction order.
use bytes::Bytes;

use crate::cache::RawDiskCache;
use crate::check::read_back::ReadBack;
use crate::error::CacheError;
use crate::format::location::ExtentRole;
use crate::format::units::{BLOCK_BYTES, UNIT_BYTES};
use crate::list::measure::for_each_key;
use crate::read::Object;

impl RawDiskCache {
    /// Calls `visit` for each key that begins with one of `prefixes`. No prefix may begin with another prefix. Blocks.
    ///
    /// Includes expired and purged objects that are still in the index. Returns `false` if a disk error caused keys to be missed.
    #[doc(hidden)]
    pub fn for_each_key(&self, prefixes: &[String], visit: impl FnMut(&str)) -> bool {
        for_each_key(&self.engine().listing, prefixes, visit)
    }

    /// Returns an upper bound on the body length of the object under `key`, in bytes, or `None` if there is no such object. Uses only the
    /// index, so the bound is `u64::MAX` for a body that is stored in several parts.
    #[doc(hidden)]
    pub fn body_len_upper_bound(&self, key: &str) -> Option<u64> {
        let catalog = &self.engine().catalog;
        let location = catalog.index.find(catalog.hash(key))?;
        let is_divided = location.role() == ExtentRole::Divided;
        Some(if is_divided { u64::MAX } else { location.size_units() * UNIT_BYTES })
    }

    /// Returns a job that reads the object under `key` and verifies its checksums, even if the object has expired. This call does no I/O.
    /// Returns `None` if `key` is not in the index.
    #[doc(hidden)]
    pub fn read_back(&self, key: &str) -> Option<ReadBack> {
        ReadBack::for_key(&self.engine().reads, key)
    }

    /// Whether the object under `key` was evicted recently. Evictions before the last restart are not remembered.
    #[doc(hidden)]
    pub fn was_evicted(&self, key: &str) -> bool {
        let catalog = &self.engine().catalog;
        catalog.ghosts.contains(catalog.hash(key))
    }

    /// Starts to prefetch the header that [`Self::inspect`] will need for this key.
    #[doc(hidden)]
    pub fn prefetch_header(&self, key: &str) {
        let catalog = &self.engine().catalog;
        let file = self.engine().disk.device.file();
        if let Some((location, file)) = catalog.index.find(catalog.hash(key)).zip(file) {
            file.will_need(location.offset_units() * UNIT_BYTES, BLOCK_BYTES);
        }
    }

    /// Opens the object under `key`, even if it has expired. Also returns a verified copy of the body if its length is in `1..=max_len`.
    /// Blocks.
    #[doc(hidden)]
    pub fn inspect(&self, key: &str, max_len: u64) -> Option<(Object, Option<Bytes>)> {
        let object = self.try_inspect(key).ok()??;
        if !(1..=max_len).contains(&object.len()) {
            return Some((object, None));
        }
        let object = object.with_pinned_parts();
        let body = object.read_blocking(&(0..object.len())).ok()?;
        Some((object, Some(body)))
    }

    /// Opens the object under `key`, even if it has expired, without reading its body. Blocks.
    ///
    /// # Errors
    /// The disk fails, so it is not known whether the key has an object.
    #[doc(hidden)]
    pub fn try_inspect(&self, key: &str) -> Result<Option<Object>, CacheError> {
        let catalog = &self.engine().catalog;
        let hash = catalog.hash(key);
        let Some(location) = catalog.index.find(hash) else { return Ok(None) };
        let object = Object::pin_latest(&self.engine().reads, hash, location)?;
        Ok(object.filter(|object| {
            !catalog.rules.is_removal_overdue(hash)
                && !catalog.rules.is_purged(object.description())
                && object.meta().key == key
        }))
    }
}
