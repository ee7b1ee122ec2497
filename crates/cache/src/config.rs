//! [`CacheBuilder`], the settings of a cache.
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Clock, SystemClock};
use crate::frames::pools::MemoryPools;
use crate::io::IoMode;
use crate::logged::LoggedResult as _;
use crate::memory::system::usable_memory;
use crate::observe::{NoopObserver, Observer};
use crate::zero_copy::ZeroCopyConfig;

/// Settings of a cache; see each method for its default.
#[derive(Debug, Clone)]
pub struct CacheBuilder {
    pub(crate) path: PathBuf,
    /// The size of the file in bytes. `None`: the size of the existing file, or [`DEFAULT_SIZE`] for a new one.
    pub(crate) size: Option<u64>,
    /// The size as a percentage of the free space. Used only if `size` is `None`.
    pub(crate) size_percent: Option<u8>,
    pub(crate) block_size: u32,
    pub(crate) ttl: Duration,
    pub(crate) io_mode: IoMode,
    pub(crate) format: bool,
    /// Whether the file is reformatted even if it holds a valid cache.
    pub(crate) erase: bool,
    pub(crate) max_object: Option<u64>,
    pub(crate) average_object: Option<u64>,
    /// The memory limit of the index, in bytes. `None` means [`default_index_memory`], raised if necessary to fit the objects already in
    /// the cache.
    pub(crate) index_memory: Option<u64>,
    pub(crate) verify_ahead: u64,
    pub(crate) scrub_rate: u64,
    pub(crate) zero_copy: ZeroCopyConfig,
    pub(crate) metadata_cache: u64,
    pub(crate) pin_wait: Duration,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) observer: Arc<dyn Observer>,
    /// The memory pools shared by all disks of a multi-disk cache. `None`: this cache creates separate pools.
    pub(crate) memory_pools: Option<MemoryPools>,
    /// Held while the file is sized and allocated, so that files on one file system do not count the same free space.
    pub(crate) sizing_lock: Option<Arc<tokio::sync::Mutex<()>>>,
}

/// The lower bound on the default memory limit of the index, in bytes.
pub(crate) const MIN_DEFAULT_INDEX_MEMORY: u64 = 64 << 20;
/// The default size of a new cache, in bytes.
pub(crate) const DEFAULT_SIZE: u64 = 1 << 30;

/// The default memory limit of the index for a cache file of `size` bytes.
pub(crate) fn default_index_memory(size: u64) -> u64 {
    index_memory_for(
        size,
        usable_memory().ok_or_log("the size of the memory cannot be read").flatten(),
    )
}

/// Computes the index's default memory limit for a cache file of `size` bytes. The base value is `size / 2048`, enough for a file full of
/// 80 KB objects at two index entries each. It is capped at a quarter of `system_memory`, so that a small machine with a large disk evicts
/// objects rather than running out of memory.
fn index_memory_for(size: u64, system_memory: Option<u64>) -> u64 {
    (size / 2048).min(system_memory.unwrap_or(u64::MAX) / 4).max(MIN_DEFAULT_INDEX_MEMORY)
}

impl CacheBuilder {
    pub(crate) fn new(path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            size: None,
            size_percent: None,
            block_size: 4096,
            ttl: Duration::ZERO,
            io_mode: IoMode::Auto,
            format: false,
            erase: false,
            max_object: None,
            average_object: None,
            index_memory: None,
            memory_pools: None,
            sizing_lock: None,
            verify_ahead: 64 << 20,
            scrub_rate: 0,
            zero_copy: ZeroCopyConfig::default(),
            metadata_cache: 16 << 20,
            pin_wait: Duration::from_secs(5),
            clock: Arc::new(SystemClock),
            observer: Arc::new(NoopObserver),
        }
    }

    /// Sets the file size in bytes, including metadata (default: the existing size, or 1 GiB for a new cache). An existing cache can grow
    /// and keeps its objects, but cannot shrink. The maximum is 16 TiB, or the size of the block device.
    #[must_use]
    pub fn size(mut self, bytes: u64) -> Self {
        self.size = Some(bytes);
        self
    }

    /// Sizes the cache as `percent` of the block device or of the file system's free space, unless [`Self::size`] is set. Space that the
    /// cache file already occupies counts as free. An existing cache grows towards that size as far as it can, and is never rejected or
    /// erased because of its size.
    #[doc(hidden)]
    #[must_use]
    pub fn size_share(mut self, percent: u8) -> Self {
        self.size_percent = Some(percent.min(100));
        self
    }

    /// Alignment of large objects: a power of two from 512 B to 1 MiB (default 4096).
    #[must_use]
    pub fn block_size(mut self, bytes: u32) -> Self {
        self.block_size = bytes;
        self
    }

    /// Sets the lifetime of objects that are stored without an explicit TTL (default: they never expire).
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// The I/O backend (default [`IoMode::Auto`]).
    #[must_use]
    pub fn io(mut self, mode: IoMode) -> Self {
        self.io_mode = mode;
        self
    }

    /// Sets whether to reformat an existing file that is not a cache, is damaged, or has a newer format version (default: `false`).
    #[must_use]
    pub fn format(mut self, enabled: bool) -> Self {
        self.format = enabled;
        self
    }

    /// Largest object in bytes (default: a quarter of the cache).
    #[must_use]
    pub fn max_object(mut self, bytes: u64) -> Self {
        self.max_object = Some(bytes);
        self
    }

    /// Sets the expected mean object size in bytes, which determines how many objects the index of a new file can hold (default: 1.6
    /// million objects in a 1 GiB cache).
    #[must_use]
    pub fn average_object(mut self, bytes: u64) -> Self {
        self.average_object = Some(bytes);
        self
    }

    /// Sets the memory limit of the index, in bytes. The index grows on demand, by 17 to 24 bytes per object. At the limit, the oldest
    /// objects are evicted.
    ///
    /// The default is 512 MiB for each TiB of the file, up to a quarter of the system's memory. It is at least 64 MiB,
    /// enough for 2.8 million objects, and at least what the objects of an existing cache need.
    #[must_use]
    pub fn index_memory(mut self, bytes: u64) -> Self {
        self.index_memory = Some(bytes);
        self
    }

    /// Objects up to this many bytes are fully verified before their first byte is served (default 64 MiB). Larger objects are verified
    /// piece by piece as they are read.
    #[must_use]
    pub fn verify_ahead(mut self, bytes: u64) -> Self {
        self.verify_ahead = bytes;
        self
    }

    /// Bytes per second that the background scrubber verifies; 0 turns it off (default).
    #[must_use]
    pub fn scrub_rate(mut self, bytes_per_second: u64) -> Self {
        self.scrub_rate = bytes_per_second;
        self
    }

    /// Thresholds of the zero-copy paths; changeable later through [`RawDiskCache::zero_copy`](crate::RawDiskCache::zero_copy).
    #[must_use]
    pub fn zero_copy(mut self, config: ZeroCopyConfig) -> Self {
        self.zero_copy = config;
        self
    }

    /// Sets the memory for caching the metadata of recently used objects, in bytes (default 16 MiB).
    #[must_use]
    pub fn metadata_cache(mut self, bytes: u64) -> Self {
        self.metadata_cache = bytes;
        self
    }

    /// Sets how long a write waits for disk space that readers are still using (default 5 s).
    #[must_use]
    pub fn pin_wait(mut self, timeout: Duration) -> Self {
        self.pin_wait = timeout;
        self
    }

    /// The source of the time of day (default: the system's clock).
    #[must_use]
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// The observer that is notified of stored and removed objects (default: no observer).
    #[must_use]
    pub fn observer(mut self, observer: Arc<dyn Observer>) -> Self {
        self.observer = observer;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::entries_in;

    #[test]
    fn the_default_index_follows_the_file_as_far_as_memory_allows() {
        assert_eq!(index_memory_for(DEFAULT_SIZE, None), 64 << 20);
        let size = 4_000_000_000_000;
        let entries = entries_in(index_memory_for(size, Some(16 << 30))) / 16 * 15;
        assert!(entries > size / 100_000 * 2, "{entries}");
        assert_eq!(index_memory_for(size, Some(2 << 30)), 512 << 20);
        assert_eq!(index_memory_for(size, Some(128 << 20)), 64 << 20);
    }
}
