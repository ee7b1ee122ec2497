//! Operations for warming, which stores objects before any reader asks for them.
use crate::cache::RawDiskCache;
use crate::error::CacheError;

/// The highest value of an object's use counter. Eviction spares objects with a higher count for longer.
const MAX_USE_COUNT: u64 = 3;

impl RawDiskCache {
    /// Sets the object's use count to the maximum, so that other objects are evicted first. Never waits for the disk.
    #[doc(hidden)]
    pub fn favor(&self, key: &str) {
        let catalog = &self.engine().catalog;
        let hash = catalog.hash(key);
        if let Some(location) = catalog.index.find(hash) {
            catalog.index.set_use_count(hash, location, MAX_USE_COUNT);
        }
    }

    /// Flushes the device, so that all objects stored so far survive a power failure.
    #[doc(hidden)]
    pub async fn flush(&self) -> Result<(), CacheError> {
        let disk = &self.engine().disk;
        let shared_disk = disk.clone();
        let result =
            disk.blocking_pool.run(move || shared_disk.flush()).await.ok_or(CacheError::Closed)?;
        result.map(drop).map_err(|source| disk.io_error("flushing", source))
    }
}
