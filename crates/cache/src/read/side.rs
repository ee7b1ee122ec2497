//! [`ReadContext`], the state shared by all readers of a cache.
use std::any::Any;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;

use super::bad_sectors::BadSectors;
use super::joined::JoinedMappings;
use super::kept::SmallBodyCache;
use super::pressure::MemoryPressure;
use crate::device::{CacheFile, Device};
use crate::io::pool::BlockingPool;
use crate::segment::reserve::SegmentAllocator;
use crate::state::catalog::Catalog;
use crate::state::description::DescriptionCache;
use crate::state::disk::Disk;
use crate::state::pack_tail::PackTail;
use crate::zero_copy::{FileRange, ZeroCopyManager};

/// The state for finding and reading objects. It has no access to the journal, so readers cannot make persistent changes.
pub(crate) struct ReadContext {
    pub(crate) device: Arc<dyn Device>,
    pub(crate) blocking_pool: Arc<BlockingPool>,
    pub(crate) pack_tail: Arc<PackTail>,
    pub(crate) segments: Arc<SegmentAllocator>,
    pub(crate) descriptions: Arc<DescriptionCache>,
    pub(crate) disk: Arc<Disk>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) zero_copy: ZeroCopyManager,
    pub(crate) joined_maps: JoinedMappings,
    /// The open objects that have handed out memory-mapped slices (see `lent.rs`). Stored as `dyn Any` to avoid a circular import.
    pub(super) lent_objects: Mutex<Vec<Weak<dyn Any + Send + Sync>>>,
    pub(super) small_bodies: SmallBodyCache,
    pub(super) pressure: MemoryPressure,
    pub(super) bad_sectors: Mutex<BadSectors>,
    /// File offset of the last body part whose header was read from disk. Used to detect sequential reads (see `folios.rs`).
    pub(super) last_cold_part: AtomicU64,
    /// Objects of up to this many bytes are verified whole when they are opened.
    pub(super) verify_ahead_bytes: u64,
    /// When the cache was opened.
    opened_at: Instant,
}

impl fmt::Debug for ReadContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadContext").field("disk", &self.disk).finish_non_exhaustive()
    }
}

impl ReadContext {
    pub(crate) fn new(
        disk: Arc<Disk>,
        catalog: Arc<Catalog>,
        zero_copy: ZeroCopyManager,
        verify_ahead_bytes: u64,
        opened_at: Instant,
    ) -> Self {
        Self {
            device: disk.device.clone(),
            blocking_pool: disk.blocking_pool.clone(),
            pack_tail: disk.pack_tail.clone(),
            segments: catalog.segments.clone(),
            descriptions: catalog.descriptions.clone(),
            disk,
            catalog,
            zero_copy,
            joined_maps: JoinedMappings::default(),
            lent_objects: Mutex::default(),
            small_bodies: SmallBodyCache::default(),
            pressure: MemoryPressure::default(),
            bad_sectors: Mutex::default(),
            last_cold_part: AtomicU64::default(),
            verify_ahead_bytes,
            opened_at,
        }
    }

    /// Whether the file range needs no further checksum check before it is sent, because its mapped pages are verified. Always true if the
    /// file is not memory-mapped, since each read then verifies its own copy.
    pub(crate) fn is_sendable(&self, range: FileRange) -> bool {
        self.disk.mapped_file().is_none_or(|file| file.is_verified(range))
    }

    /// Whether the file is memory-mapped and the cache can detect when the OS evicts a verified page. Without that detection, pages cannot
    /// be trusted to stay verified.
    pub(crate) fn tracks_pages(&self) -> bool {
        self.disk.mapped_file().is_some_and(CacheFile::tracks_pages)
    }

    /// Whether there is memory pressure, meaning that the OS evicted an in-use page of the cache file within the last minute.
    pub(crate) fn has_memory_pressure(&self) -> bool {
        self.pressure.is_active(|| self.uptime_ms(Instant::now()))
    }

    /// Milliseconds from the opening of the cache to `instant`.
    pub(crate) fn uptime_ms(&self, instant: Instant) -> u64 {
        u64::try_from(instant.saturating_duration_since(self.opened_at).as_millis())
            .unwrap_or(u64::MAX)
    }
}
