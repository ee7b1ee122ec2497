//! [`CacheBuilder`], the settings of a cache.
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Clock, SystemClock};
use crate::frames::pools::MemoryPools;
use crate::io::IoMode;
use crate::memory::system::usable_memory;
use crate::observe::{NoObserver, Observer};
use crate::zero_copy::ZeroCopyConfig;

/// Settings of a cache; see each method for its default.
#[derive(Debug, Clone)]
pub struct CacheBuilder {
    pub(crate) path: PathBuf,
    /// The size of the file in bytes. `None`: the size of the existing file, or [`DEFAULT_SIZE`] for a new one.
    pub(crate) size: Option<u64>,
    /// The size as a percentage of the free space. Used only if `size` is `None`.
    pub(crate) size_share: Option<u8>,
    pub(crate) block_size: u32,
    pub(crate) ttl: Duration,
    pub(crate) io: IoMode,
    pub(crate) format: bool,
    /// Whether the file is formatted even if it holds a sound cache.
    pub(crate) erase: bool,
    pub(crate) max_object: Option<u64>,
    pub(crate) average_object: Option<u64>,
    /// The limit on the index's memory, in bytes. `None`: [`default_index_memory`], or as much as the objects of an
    /// existing cache need.
    pub(crate) index_memory: Option<u64>,
    pub(crate) verify_ahead: u64,
    pub(crate) scrub_rate: u64,
    pub(crate) zero_copy: ZeroCopyConfig,
    pub(crate) metadata_cache: u64,
    pub(crate) pin_wait: Duration,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) observer: Arc<dyn Observer>,
    /// The memory pools that the cache shares with the other disks of its set. `None`: it creates its own.
    pub(crate) memory: Option<MemoryPools>,
}

/// The least memory that the index may take where no limit is given.
pub(crate) const LEAST_INDEX_MEMORY: u64 = 64 << 20;
/// Size of a new cache for which none is given.
pub(crate) const DEFAULT_SIZE: u64 = 1 << 30;

/// Memory that the index of a file of `size` bytes may take where no limit is given.
pub(crate) fn default_index_memory(size: u64) -> u64 {
    index_memory_for(size, usable_memory())
}

/// The default memory of the index in bytes, which is enough for a file that is full of objects of 80 KB, which take
/// two entries each. A small machine with a large disk should evict objects rather than run out of memory.
fn index_memory_for(size: u64, system_memory: Option<u64>) -> u64 {
    (size / 2048).min(system_memory.unwrap_or(u64::MAX) / 4).max(LEAST_INDEX_MEMORY)
}

impl CacheBuilder {
    pub(crate) fn new(path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            size: None,
            size_share: None,
            block_size: 4096,
            ttl: Duration::ZERO,
            io: IoMode::Auto,
            format: false,
            erase: false,
            max_object: None,
            average_object: None,
            index_memory: None,
            memory: None,
            verify_ahead: 64 << 20,
            scrub_rate: 0,
            zero_copy: ZeroCopyConfig::default(),
            metadata_cache: 16 << 20,
            pin_wait: Duration::from_secs(5),
            clock: Arc::new(SystemClock),
            observer: Arc::new(NoObserver),
        }
    }

    /// Size of the file in bytes, metadata included (default: that of an existing cache, and 1 GiB for a new one). A size
    /// above that of an existing cache makes it larger and keeps its objects; a smaller one is refused. For a block
    /// device: at most the device's size. The limit is 16 TiB.
    #[must_use]
    pub fn size(mut self, bytes: u64) -> Self {
        self.size = Some(bytes);
        self
    }

    /// Replaces [`Self::size`] by `percent` of a block device, or of the file system's free space, to which the file's
    /// own blocks count. An existing cache grows to that size as far as it can, and is never refused or erased for its
    /// size.
    #[doc(hidden)]
    #[must_use]
    pub fn size_share(mut self, percent: u8) -> Self {
        self.size_share = Some(percent.min(100));
        self
    }

    /// Alignment of large objects: a power of two from 512 B to 1 MiB (default 4096).
    #[must_use]
    pub fn block_size(mut self, bytes: u32) -> Self {
        self.block_size = bytes;
        self
    }

    /// Lifetime of objects stored without one of their own (default: none, they do not expire).
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// The I/O backend (default [`IoMode::Auto`]).
    #[must_use]
    pub fn io(mut self, mode: IoMode) -> Self {
        self.io = mode;
        self
    }

    /// Whether a file that is not a cache, or a newer or damaged one, may be overwritten (default: no).
    #[must_use]
    pub fn format(mut self, yes: bool) -> Self {
        self.format = yes;
        self
    }

    /// Largest object in bytes (default: a quarter of the cache).
    #[must_use]
    pub fn max_object(mut self, bytes: u64) -> Self {
        self.max_object = Some(bytes);
        self
    }

    /// Expected mean object size in bytes: fixes for how many objects a new file has room in its index (default: room
    /// for 1.6 million in a cache of 1 GiB).
    #[must_use]
    pub fn average_object(mut self, bytes: u64) -> Self {
        self.average_object = Some(bytes);
        self
    }

    /// Memory that the index may take, in bytes. It takes 17 to 24 bytes for each object, and no more than it needs. When
    /// it is full, the oldest objects are evicted.
    ///
    /// The default is 512 MiB for each TiB of the file, up to a quarter of the system's memory. It is at least 64 MiB,
    /// enough for 2.8 million objects, and at least what the objects of an existing cache need.
    #[must_use]
    pub fn index_memory(mut self, bytes: u64) -> Self {
        self.index_memory = Some(bytes);
        self
    }

    /// Objects up to this many bytes are verified whole before their first byte is served; larger ones window by
    /// window (default 64 MiB).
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

    /// Memory for descriptions of recently used objects, in bytes (default 16 MiB).
    #[must_use]
    pub fn metadata_cache(mut self, bytes: u64) -> Self {
        self.metadata_cache = bytes;
        self
    }

    /// How long a store may wait until readers release the space that it needs (default 5 s).
    #[must_use]
    pub fn pin_wait(mut self, wait: Duration) -> Self {
        self.pin_wait = wait;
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
