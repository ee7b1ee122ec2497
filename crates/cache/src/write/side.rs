//! [`WriteContext`], the state shared by all writers, with the methods that reserve disk space.
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tokio::sync::oneshot;

use super::budget::UploadBudget;
use super::queue::PackQueue;
use crate::clock::Clock;
use crate::durable::queue::Committer;
use crate::error::CacheError;
use crate::format::part::{self, DividedBody};
use crate::io::IoEngine;
use crate::read::ReadContext;
use crate::segment::reserve::{PinnedReservation, SegmentAllocator, SpaceRequest};
use crate::segment::space::SegmentClass;
use crate::state::catalog::Catalog;
use crate::state::disk::Disk;

/// The state shared by all writers. Written objects become visible only when the commit thread adds them to the index.
pub(crate) struct WriteContext {
    pub(crate) io: Arc<dyn IoEngine>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) segments: Arc<SegmentAllocator>,
    pub(crate) disk: Arc<Disk>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) reads: Arc<ReadContext>,
    pub(crate) committer: Arc<Committer>,
    pub(crate) packer: PackQueue,
    pub(crate) budget: Arc<UploadBudget>,
    /// The separate space budget for uploads that are covered by keeps (eviction exemptions).
    pub(crate) kept_budget: Arc<UploadBudget>,
    /// Number of parts allocated by all uploads. An upload uses it to detect that other uploads are interleaved with it.
    pub(crate) parts_placed: AtomicU64,
    /// The default time to live for objects. Zero means no expiry.
    pub(crate) default_ttl: Duration,
    pub(crate) max_object: u64,
    /// The upper bound for the `max_object` setting.
    pub(crate) max_storable_bytes: u64,
    /// How long a writer waits for space.
    pub(crate) pin_wait: Duration,
}

impl fmt::Debug for WriteContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteContext").field("disk", &self.disk).finish_non_exhaustive()
    }
}

impl WriteContext {
    /// Reserves disk space. If none is free, waits up to `pin_wait` for eviction to free some.
    pub(crate) async fn reserve(
        &self,
        need: SpaceRequest,
    ) -> Result<PinnedReservation, CacheError> {
        let len = need.len;
        match self.reserve_or_enqueue(self.pin_wait, need)? {
            Ok(space) => Ok(space),
            Err(receiver) => match tokio::time::timeout(self.pin_wait, receiver).await {
                Ok(Ok(space)) => Ok(space),
                _ => Err(self.no_space_error(len)),
            },
        }
    }

    /// Reserves `len` bytes of disk space. If none is free, blocks for up to `timeout` while eviction frees some.
    pub(crate) fn reserve_blocking(
        &self,
        timeout: Duration,
        kind: SegmentClass,
        len: u64,
        align: u64,
    ) -> Result<PinnedReservation, CacheError> {
        match self.reserve_or_enqueue(timeout, SpaceRequest::shared(kind, len, align))? {
            Ok(space) => Ok(space),
            Err(receiver) => receiver.blocking_recv().map_err(|_| self.no_space_error(len)),
        }
    }

    /// Reserves space immediately if some is free and no other writer is waiting. Otherwise queues a request, and returns its receiver as
    /// the inner `Err`.
    pub(super) fn reserve_or_enqueue(
        &self,
        timeout: Duration,
        need: SpaceRequest,
    ) -> Result<Result<PinnedReservation, oneshot::Receiver<PinnedReservation>>, CacheError> {
        let segments = &self.catalog.segments;
        let free_space = segments.demand.is_empty().then(|| segments.try_allocate(&need)).flatten();
        if let Some(space) = free_space {
            self.catalog.free_ahead_if_low();
            return Ok(Ok(space));
        }
        let len = need.len;
        let receiver = segments.demand.enqueue(timeout, need);
        receiver.map(Err).ok_or_else(|| self.no_space_error(len))
    }

    /// Rejects a multi-part body of `len` bytes up front if the uploads in progress leave no room for it.
    pub(super) fn check_budget(&self, len: u64, is_kept: bool) -> Result<(), CacheError> {
        let layout =
            DividedBody { body_id: 0, part_bytes: part::choose_size(self.disk.layout.region_size) };
        let (budget, kept_bytes) = self.budget_for(is_kept);
        if layout.part_count(len) == 1
            || budget.has_capacity_for(len, self.catalog.clock.now_ms(), kept_bytes)
        {
            return Ok(());
        }
        Err(self.no_space_error(len))
    }

    /// Returns `(upload budget, unavailable bytes)` for a body. A body that is exempt from eviction (`is_kept`) uses a separate budget, all
    /// of which is available. Other bodies use the ordinary budget, minus the bytes reserved for exempt objects.
    pub(super) fn budget_for(&self, is_kept: bool) -> (&Arc<UploadBudget>, u64) {
        if is_kept { (&self.kept_budget, 0) } else { (&self.budget, self.catalog.kept_bytes()) }
    }

    pub(super) fn no_space_error(&self, len: u64) -> CacheError {
        self.catalog.counters.no_space.add(1);
        CacheError::NoSpace { len }
    }

    /// Computes the expiry time as `now_ms + ttl`, using the cache's default if `ttl` is `None`. Returns `None` if the object never
    /// expires.
    pub(crate) fn expires_ms(&self, now_ms: u64, ttl: Option<Duration>) -> Option<u64> {
        let lifetime = ttl.or((!self.default_ttl.is_zero()).then_some(self.default_ttl))?;
        let millis = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
        Some(now_ms.saturating_add(millis).max(1))
    }
}
