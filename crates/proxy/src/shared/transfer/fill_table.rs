//! The running fills (shared downloads of a body's missing slices), and the state that their readers and tasks share.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use straightway_arrival::MemoryRetentionGuard;
use straightway_cache::Object;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};
use tokio::time::Instant;

use super::schedule::{SliceSchedule, SliceState};
use super::seam::EarlyStopOffset;
use super::shared_body::SharedBody;
use crate::bounded_table::BoundedTable;
use crate::request::ProxyRequest;
use crate::store::attributes::SliceLayout;
use crate::store::stored_response::SlicedBody;
use crate::store::transient::TransientBodyGuard;

/// Node-wide limit on concurrent requests that prefetch slices.
const MAX_PREFETCH_REQUESTS: usize = 64;
/// How long new downloads use the reduced concurrency limit after an origin has throttled requests.
const THROTTLE_LIFETIME: Duration = Duration::from_mins(2);
/// Maximum number of routes whose reduced concurrency limit is remembered.
const MAX_THROTTLED_ROUTES: usize = 1024;

/// A fill: the download of one body's missing slices, shared by all its readers.
#[derive(Debug)]
pub(crate) struct SliceFill {
    pub(crate) body: SlicedBody,
    /// Set if the body is too large to cache. Each slice is then removed once all readers have passed it.
    pub(crate) transient: Option<TransientBodyGuard>,
    /// Maximum number of slices prefetched ahead of a reader. Also limits how far a reader may run ahead of the digest check.
    pub(crate) prefetch_window: u64,
    /// How many downloaded slices ahead of each reader are pinned, so that they cannot be evicted before they are read.
    pub(crate) pin_window: u64,
    pub(crate) state: Mutex<FillState>,
    /// Notified after each change of the state.
    pub(crate) changed: Notify,
}

#[derive(Debug)]
pub(crate) struct FillState {
    pub(crate) schedule: SliceSchedule,
    /// The request of each reader, by reader ID, together with the Tokio runtime that owns the reader's connections.
    pub(crate) requesters: BTreeMap<u64, (Arc<ProxyRequest>, Handle)>,
    pub(crate) next_reader_id: u64,
    /// The slices that this download has fetched, by index. An entry is dropped once the readers have passed it.
    pub(crate) fetched_slices: BTreeMap<u64, FetchedSlice>,
    /// Total bytes received for slices whose transfer has ended.
    pub(crate) received_bytes: u64,
    pub(crate) digest_check: DigestCheck,
    /// True if a slice was downloaded again after it was hashed. The digest result then does not cover the stored slices.
    pub(crate) has_unhashed_slice: bool,
    pub(crate) seam: EarlyStopOffset,
}

/// A slice that is being downloaded, or was downloaded recently.
#[derive(Debug)]
pub(crate) struct FetchedSlice {
    pub(crate) body: Arc<SharedBody>,
    /// The slice's bytes and their memory permit, if the slice is buffered so that readers need no disk read.
    pub(crate) buffer: Option<(MemoryRetentionGuard, OwnedSemaphorePermit)>,
    /// A handle that pins the stored slice against eviction, because fetching it again could return a different version of the file.
    pub(crate) pin: Option<Object>,
    /// Whether the attempt to store the slice has ended.
    pub(crate) has_store_ended: bool,
    /// When the slice's transfer started. `None` once the transfer has ended.
    pub(crate) started_at: Option<Instant>,
    /// Signals the slice's download task to fetch the remaining bytes on a new connection, because the transfer is slow. `None` once the
    /// signal has been sent.
    pub(crate) retry_signal: Option<Arc<Notify>>,
}

/// The state of a sliced body's digest check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DigestCheck {
    NotBegun,
    /// All slices before this index are hashed.
    HashedUpTo(u64),
    /// The digest matches. Holds the CRC-32C of the whole body, which each reader compares with the bytes it sent.
    Matched(u64),
    Mismatched,
    /// The check was abandoned, because a slice could not be fetched or read.
    Abandoned,
}

impl DigestCheck {
    pub(crate) fn is_over(self) -> bool {
        !matches!(self, Self::NotBegun | Self::HashedUpTo(_))
    }
}

impl FillState {
    /// Notes that the cache no longer has a slice, so that it is fetched again for the readers that need it.
    pub(crate) fn note_lost(&mut self, index: u64) {
        if self.schedule.known_state(index) == Some(SliceState::Complete)
            && !self.fetched_slices.contains_key(&index)
        {
            self.schedule.set(index, SliceState::Missing);
        }
    }
}

impl SliceFill {
    /// Applies `change` to the download's state, and wakes all waiting tasks.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut FillState) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    /// Waits until `check` returns `Some`, calling it after each state change.
    pub(crate) async fn wait_until<T>(
        &self,
        mut check: impl FnMut(&mut FillState) -> Option<T>,
    ) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(value) = check(&mut self.state.lock()) {
                return value;
            }
            changed.await;
        }
    }
}

/// All running slice downloads ([`SliceFill`]) of a node.
#[derive(Debug, Default)]
pub(crate) struct FillTable {
    /// The running downloads, by body ID ([`SliceLayout::body_id`]). Lock this before any [`SliceFill::state`].
    fills: Mutex<HashMap<u64, Arc<SliceFill>>>,
    /// The downloads that will start as soon as their response headers are stored, by body ID. Readers wait on the channel, which closes
    /// when the download starts.
    pending_fills: Mutex<HashMap<u64, watch::Receiver<()>>>,
    /// The number of [`SliceFill`]s with running requests.
    active_fills: AtomicUsize,
    /// The total number of running slice requests.
    running_requests: AtomicUsize,
    /// For each route whose origin has throttled requests, the number of concurrent requests that the origin accepted.
    throttled_routes: BoundedTable<usize, MAX_THROTTLED_ROUTES>,
}

/// A guard that makes readers wait for a [`SliceFill`] that is about to start.
pub(crate) struct PendingFillGuard<'a> {
    table: &'a FillTable,
    body_id: u64,
    _sender: watch::Sender<()>,
}

impl Drop for PendingFillGuard<'_> {
    fn drop(&mut self) {
        self.table.pending_fills.lock().remove(&self.body_id);
    }
}

impl FillTable {
    /// Makes readers wait for the download of the body `body_id`. Call this before storing the response headers, and drop the guard once
    /// the download has started. Otherwise a client could find the headers and request slices that the origin is already sending.
    pub(crate) fn register_pending(&self, body_id: u64) -> PendingFillGuard<'_> {
        let (sender, receiver) = watch::channel(());
        self.pending_fills.lock().insert(body_id, receiver);
        PendingFillGuard { table: self, body_id, _sender: sender }
    }

    /// Returns the running download of the body `body_id`. If the download is about to start, waits for it.
    pub(crate) async fn find(&self, body_id: u64) -> Option<Arc<SliceFill>> {
        let start_signal = self.pending_fills.lock().get(&body_id).cloned();
        if let Some(mut start_signal) = start_signal {
            drop(start_signal.changed().await);
        }
        self.fills.lock().get(&body_id).cloned()
    }

    /// Calls `join` with the state of the download of the body `body_id`, which `start` creates if none is running. The table stays
    /// locked meanwhile, so that the download cannot be removed as idle before it has its new reader.
    pub(crate) fn join_or_start<T>(
        &self,
        body_id: u64,
        start: impl FnOnce() -> Arc<SliceFill>,
        join: impl FnOnce(&mut FillState) -> T,
    ) -> (Arc<SliceFill>, T) {
        let mut fills = self.fills.lock();
        let fill = fills.entry(body_id).or_insert_with(start);
        (fill.clone(), fill.update(join))
    }

    /// Removes `fill` if its state meets `condition`, and returns whether it did. No reader can join between the check and the removal.
    pub(crate) fn remove_if(
        &self,
        fill: &SliceFill,
        condition: impl FnOnce(&FillState) -> bool,
    ) -> bool {
        let mut fills = self.fills.lock();
        condition(&fill.state.lock()) && fills.remove(&fill.body.id()).is_some()
    }

    /// Removes `fill`, but not a later download of the same body.
    pub(crate) fn remove(&self, fill: &Arc<SliceFill>) {
        self.fills.lock().retain(|_, running_fill| !Arc::ptr_eq(running_fill, fill));
    }

    /// Whether `request` is barred from joining the running download of the body that `layout` identifies. This happens only if the body is
    /// too large to cache, so that its slices are stored temporarily. A cache-warming request is then barred, because it needs a lasting
    /// copy. Once the download's readers have left, all requests are barred.
    pub(crate) fn is_unjoinable_for(
        &self,
        request: &ProxyRequest,
        layout: Option<SliceLayout>,
    ) -> bool {
        let fill = layout.and_then(|layout| self.fills.lock().get(&layout.body_id).cloned());
        fill.filter(|fill| fill.transient.is_some()).is_some_and(|fill| {
            request.is_warming() || fill.state.lock().schedule.interests.is_empty()
        })
    }

    /// Updates the totals when one download's number of running requests changes from `old_count` to `new_count`.
    pub(crate) fn update_request_count(&self, old_count: usize, new_count: usize) {
        for (total, old_count, new_count) in [
            (&self.running_requests, old_count, new_count),
            (&self.active_fills, old_count.min(1), new_count.min(1)),
        ] {
            total.fetch_add(new_count, Ordering::Relaxed);
            total.fetch_sub(old_count, Ordering::Relaxed);
        }
    }

    /// Returns how many concurrent prefetch requests one download may have. Active downloads share [`MAX_PREFETCH_REQUESTS`] equally.
    /// `own_requests` is the number of requests that this download is already running.
    pub(crate) fn prefetch_limit(&self, own_requests: usize) -> usize {
        let other_requests =
            self.running_requests.load(Ordering::Relaxed).saturating_sub(own_requests);
        let fair_share =
            MAX_PREFETCH_REQUESTS.div_ceil(self.active_fills.load(Ordering::Relaxed).max(1));
        fair_share.min(MAX_PREFETCH_REQUESTS.saturating_sub(other_requests))
    }

    /// Returns the concurrency limit for a new download: the route's setting, lowered if the origin has recently throttled requests.
    pub(crate) fn connections_for(&self, request: &ProxyRequest) -> usize {
        let configured_limit = request.route.settings.fill_connections();
        let throttle = self.throttled_routes.get(request.route.id());
        let recent_throttle = throttle.filter(|(_, age)| *age < THROTTLE_LIFETIME);
        recent_throttle.map_or(configured_limit, |(accepted_requests, _)| {
            accepted_requests.min(configured_limit)
        })
    }

    pub(crate) fn note_throttled(&self, request: &ProxyRequest, accepted_requests: usize) {
        self.throttled_routes.insert(request.route.id(), accepted_requests);
    }
}
