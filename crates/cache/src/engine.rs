//! The storage engine: the state that all parts of an open cache share, and the operations that several of them need.
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use straightway_buffer::{LargeBufferPool, PooledBuffer};
use tokio::sync::oneshot;

use crate::clock::Clock;
use crate::device::{CacheFile, Device};
use crate::durable::commit::queue::Committer;
use crate::error::CacheError;
use crate::format::hash::hash_key;
use crate::format::layout::Layout;
use crate::format::location::{Location, Role};
use crate::format::units::{BLOCK, UNIT_BYTES};
use crate::io::IoEngine;
use crate::io::pool::BlockingPool;
use crate::keys::KeyIndex;
use crate::meta::Version;
use crate::observe::{Observer, Removal};
use crate::read::joined::JoinedMaps;
use crate::read::kept::Kept;
use crate::read::pressure::Pressure;
use crate::segment::reserve::{Held, Segments};
use crate::segment::space::Kind;
use crate::state::description::{Description, Descriptions};
use crate::state::orphans::{Orphan, Orphans};
use crate::state::rules::Rules;
use crate::stats::Counters;
use crate::table::Table;
use crate::write::pack::queue::PackQueue;
use crate::zero_copy::ZeroCopyManager;

/// The state of an open cache.
pub(crate) struct Engine {
    pub(crate) path: PathBuf,
    pub(crate) device: Arc<dyn Device>,
    pub(crate) io: Arc<dyn IoEngine>,
    pub(crate) blocking: Arc<BlockingPool>,
    pub(crate) buffers: LargeBufferPool,
    pub(crate) layout: Layout,
    pub(crate) secret: [u8; 16],
    pub(crate) align: u64,
    pub(crate) index: Table,
    /// Limit on the entries of the index, set by its memory and by the space for a checkpoint.
    pub(crate) max_entries: u64,
    pub(crate) segments: Arc<Segments>,
    pub(crate) committer: Committer,
    pub(crate) rules: Arc<Rules>,
    pub(crate) packer: PackQueue,
    pub(crate) descriptions: Descriptions,
    pub(crate) kept: Kept,
    pub(crate) pressure: Pressure,
    pub(crate) counters: Counters,
    pub(crate) zero_copy: ZeroCopyManager,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) ttl: Duration,
    pub(crate) max_object: u64,
    pub(crate) verify_ahead: u64,
    pub(crate) pin_wait: Duration,
    pub(crate) scrub_rate: u64,
    pub(crate) orphans: Arc<Orphans>,
    pub(crate) joined: JoinedMaps,
    pub(crate) keys: KeyIndex,
    /// Held while a checkpoint is written.
    pub(crate) checkpointing: Mutex<()>,
    /// When the cache was opened.
    pub(crate) opened: Instant,
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Engine {
    /// The keyed hash that stands for a key.
    pub(crate) fn hash(&self, key: &str) -> u64 {
        hash_key(&self.secret, key)
    }

    /// Reserves space, waiting for the reclaimer (at most `pin_wait`) when none is free.
    pub(crate) async fn reserve(
        &self,
        kind: Kind,
        len: u64,
        align: u64,
    ) -> Result<Held, CacheError> {
        match self.reserve_now_or_ask(self.pin_wait, kind, len, align)? {
            Ok(held) => Ok(held),
            Err(asked) => match tokio::time::timeout(self.pin_wait, asked).await {
                Ok(Ok(held)) => Ok(held),
                _ => Err(self.no_space(len)),
            },
        }
    }

    /// As [`Self::reserve`], for threads that may block. Waits no longer than `at_most`.
    pub(crate) fn reserve_blocking(
        &self,
        at_most: Duration,
        kind: Kind,
        len: u64,
        align: u64,
    ) -> Result<Held, CacheError> {
        match self.reserve_now_or_ask(at_most, kind, len, align)? {
            Ok(held) => Ok(held),
            Err(asked) => asked.blocking_recv().map_err(|_| self.no_space(len)),
        }
    }

    /// Reserves free space at once. If there is none, or other writers wait already, it returns a place in their queue.
    fn reserve_now_or_ask(
        &self,
        at_most: Duration,
        kind: Kind,
        len: u64,
        align: u64,
    ) -> Result<Result<Held, oneshot::Receiver<Held>>, CacheError> {
        let segments = &self.segments;
        let now =
            segments.demand.is_empty().then(|| segments.try_reserve(kind, len, align)).flatten();
        if let Some(held) = now {
            self.free_ahead_if_low();
            return Ok(Ok(held));
        }
        let asked = segments.demand.ask(at_most, kind, len, align);
        asked.map(Err).ok_or_else(|| self.no_space(len))
    }

    /// Wakes the reclaimer when free regions or room in the index run low.
    pub(crate) fn free_ahead_if_low(&self) {
        if self.segments.is_low() || self.index_is_crowded() {
            self.segments.demand.free_ahead();
        }
    }

    fn no_space(&self, len: u64) -> CacheError {
        self.counters.no_space.add(1);
        CacheError::NoSpace { len }
    }

    /// Accounts for an extent that has left the index, and has its parts removed.
    pub(crate) fn replaced(&self, previous: Option<Location>) {
        self.gone(previous);
        if let Some(location) = previous {
            self.orphan(location);
        }
    }

    /// Whether the index is so full that the oldest objects must be evicted.
    pub(crate) fn index_is_crowded(&self) -> bool {
        self.index.len() > self.max_entries / 16 * 15
    }

    /// Subtracts an extent from the live bytes of its segment.
    pub(crate) fn gone(&self, location: Option<Location>) {
        let Some(location) = location else { return };
        let mut space = self.segments.space.lock();
        if let Some(segment) = space.map.segment_of_mut(location) {
            segment.live_bytes =
                segment.live_bytes.saturating_sub(location.size_units() * UNIT_BYTES);
        }
    }

    /// Whether a location's segment has been freed since.
    pub(crate) fn is_stale(&self, location: Location) -> bool {
        self.region_of(location)
            .is_none_or(|region| !self.segments.pins.is_current(region, location.seq_bits()))
    }

    pub(crate) fn region_of(&self, location: Location) -> Option<u32> {
        let offset = (location.unit() * UNIT_BYTES).checked_sub(self.layout.data_offset)?;
        u32::try_from(offset / self.layout.region_size)
            .ok()
            .filter(|region| *region < self.layout.regions)
    }

    /// Pins the segment of a location, as [`PinTable::try_pin`](crate::segment::pin::PinTable::try_pin).
    pub(crate) fn try_pin(&self, location: Location) -> Option<(u32, u64)> {
        self.segments.pins.try_pin(self.region_of(location)?, location.seq_bits())
    }

    /// Drops an object that was found expired or damaged. This is not journaled, because a reader finds it again after
    /// a restart. `false`: the index no longer has the object.
    pub(crate) fn drop_found(
        &self,
        description: &Description,
        location: Location,
        why: Removal,
    ) -> bool {
        if !self.index.remove_if(description.hash, location) {
            return false;
        }
        self.replaced(Some(location));
        self.descriptions.remove(description.version);
        if location.is_internal() {
            // The removal of the object that it belongs to is reported instead.
            return true;
        }
        match why {
            Removal::Expired => self.counters.expired.add(1),
            Removal::Corrupt => {
                self.counters.checksum_failures.add(1);
                tracing::warn!(key = %description.meta.key, offset = description.body, "stored bytes fail their checksum; the object is dropped");
            }
            Removal::Evicted => self.counters.evictions.add(1),
            Removal::Removed => {}
        }
        self.observer.removed(&description.meta.key, why);
        true
    }

    /// The time at which an object with this lifetime expires. `ttl`: the cache's own lifetime if `None`.
    pub(crate) fn expires_ms(&self, now_ms: u64, ttl: Option<Duration>) -> Option<u64> {
        let lifetime = ttl.or((!self.ttl.is_zero()).then_some(self.ttl))?;
        let millis = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        Some(now_ms.saturating_add(millis).max(1))
    }

    /// The cache file if it is mapped.
    pub(crate) fn mapped_file(&self) -> Option<&CacheFile> {
        self.device.file().filter(|file| file.is_mapped())
    }

    /// Milliseconds from the opening of the cache to `then`.
    pub(crate) fn up_ms(&self, then: Instant) -> u64 {
        u64::try_from(then.saturating_duration_since(self.opened).as_millis()).unwrap_or(u64::MAX)
    }

    /// A buffer of one journal block.
    pub(crate) fn journal_block(&self) -> io::Result<PooledBuffer> {
        self.aligned(BLOCK)
    }

    /// An aligned buffer from the pool.
    pub(crate) fn aligned(&self, len: usize) -> io::Result<PooledBuffer> {
        self.buffers.acquire(len).map_err(|error| io::Error::new(io::ErrorKind::OutOfMemory, error))
    }

    pub(crate) fn io_error(&self, what: &'static str, source: io::Error) -> CacheError {
        self.counters.io_errors.add(1);
        CacheError::Io { what, path: self.path.clone(), source }
    }

    /// Has the parts removed of a record that has just left the index.
    pub(crate) fn orphan(&self, location: Location) {
        if location.role() != Role::Divided {
            return;
        }
        // If its segment is freed already, the reclaimer finds the parts without an owner.
        let Some((leader, seq)) = self.try_pin(location) else { return };
        self.orphans
            .push(Orphan::Record { leader, version: Version { unit: location.unit(), seq } });
    }
}
