//! Counters of the cache and of its zero-copy paths.
use std::sync::atomic::{AtomicU64, Ordering};

/// Counters of a cache since it was opened, and its current size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// Number of objects in the index. Includes expired objects that no lookup or eviction has removed yet.
    pub objects: u64,
    /// Disk space used by the stored objects in bytes, including their headers.
    pub bytes: u64,
    /// Total size in bytes of the cache file's data area, where objects are stored.
    pub capacity: u64,
    /// Lookups that found a live object.
    pub hits: u64,
    /// Lookups that found no live object.
    pub misses: u64,
    /// Objects stored.
    pub stores: u64,
    /// Objects removed on request.
    pub removes: u64,
    /// Objects removed by purges.
    pub purged: u64,
    /// Objects dropped to make room.
    pub evictions: u64,
    /// The part of `evictions` that happened because the index had reached its limit.
    pub index_evictions: u64,
    /// Objects dropped because a reader found them expired.
    pub expired: u64,
    /// Objects that were copied to a new location instead of being evicted, because they had been used.
    pub reinsertions: u64,
    /// Objects dropped because they failed their checksum or could not be read.
    pub checksum_failures: u64,
    /// Disk operations that failed with an I/O error.
    pub io_errors: u64,
    /// Stores that found no space.
    pub no_space: u64,
    /// Index checkpoints written.
    pub checkpoints: u64,
    /// Times that journaled changes were flushed to the medium.
    pub journal_flushes: u64,
    /// Bytes verified by the background scrubber.
    pub scrubbed_bytes: u64,
}

/// Counts reads and bytes per serving method (`mmap`, `sendfile`, `pread`), and the bytes copied in user space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZeroCopyStats {
    /// Reads served without a copy, from the memory-mapped file or the RAM cache.
    pub mmap_reads: u64,
    /// Bytes of the reads in `mmap_reads`.
    pub mmap_bytes: u64,
    /// Transfers by `sendfile`, or by `vmsplice` from the RAM cache.
    pub sendfile_transfers: u64,
    /// Bytes of the transfers in `sendfile_transfers`.
    pub sendfile_bytes: u64,
    /// Reads that used `pread` instead of the memory mapping, because the object is smaller than `mmap_threshold`, cannot be mapped, or
    /// would pin too much space.
    pub mmap_skipped: u64,
    /// Transfers by `writev` from the memory-mapped file or the RAM cache.
    pub writev_transfers: u64,
    /// Bytes of the transfers in `writev_transfers`.
    pub writev_bytes: u64,
    /// Reads by `pread` into a pooled buffer.
    pub pread_reads: u64,
    /// Bytes of the reads in `pread_reads`.
    pub pread_bytes: u64,
    /// Bytes copied in user space on their way to a reader.
    pub bytes_copied: u64,
    /// Bytes handed to readers by any path.
    pub bytes_served: u64,
    /// Number of body ranges that had to be read from disk before they could be served.
    pub cold_reads: u64,
    /// Number of pins currently held. A pin stops disk space from being reused while it is read or written.
    pub pins_held: u64,
}

/// The raw counters behind [`CacheStats`].
#[derive(Debug, Default)]
pub(crate) struct CacheCounters {
    pub(crate) hits: Counter,
    pub(crate) misses: Counter,
    pub(crate) stores: Counter,
    pub(crate) removes: Counter,
    pub(crate) purged: Counter,
    pub(crate) evictions: Counter,
    pub(crate) index_evictions: Counter,
    pub(crate) expired: Counter,
    pub(crate) reinsertions: Counter,
    pub(crate) checksum_failures: Counter,
    pub(crate) io_errors: Counter,
    /// Number of failed reads that could not be attributed to a bad sector, so the data may still be intact.
    pub(crate) inconclusive_reads: Counter,
    pub(crate) no_space: Counter,
    pub(crate) checkpoints: Counter,
    pub(crate) journal_flushes: Counter,
    pub(crate) scrubbed_bytes: Counter,
}

impl CacheCounters {
    /// Copies the counters into a [`CacheStats`]. Fields that have no counter here are zero.
    pub(crate) fn snapshot(&self) -> CacheStats {
        CacheStats {
            hits: self.hits.read(),
            misses: self.misses.read(),
            stores: self.stores.read(),
            removes: self.removes.read(),
            purged: self.purged.read(),
            evictions: self.evictions.read(),
            index_evictions: self.index_evictions.read(),
            expired: self.expired.read(),
            reinsertions: self.reinsertions.read(),
            checksum_failures: self.checksum_failures.read(),
            io_errors: self.io_errors.read(),
            no_space: self.no_space.read(),
            checkpoints: self.checkpoints.read(),
            journal_flushes: self.journal_flushes.read(),
            scrubbed_bytes: self.scrubbed_bytes.read(),
            ..CacheStats::default()
        }
    }
}

/// A number that only grows.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, n: u64) {
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
