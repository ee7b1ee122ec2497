//! The fills in progress, and the state that the readers and tasks of one fill share.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use straightway_arrival::KeptBytes;
use straightway_cache::Object;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, watch};
use tokio::time::Instant;

use super::schedule::{SliceSchedule, SliceState};
use super::shared_body::SharedBody;
use crate::bounded_table::BoundedTable;
use crate::request::ProxyRequest;
use crate::store::attributes::SliceLayout;
use crate::store::stored_response::SlicedBody;
use crate::store::transient::TransientBody;

/// Maximum number of requests of the node for slices at which no client waits.
const MAX_AHEAD: usize = 64;
/// How long new fills keep to the number of requests that an origin has accepted.
const THROTTLE_LIFETIME: Duration = Duration::from_mins(2);
/// Maximum number of routes for which that number is kept.
const MAX_THROTTLED: usize = 1024;

/// The work on the missing slices of one body.
#[derive(Debug)]
pub(crate) struct SliceFill {
    pub(crate) body: SlicedBody,
    /// Set if the body is not kept, so that each slice is removed once the readers have passed it.
    pub(crate) transient: Option<TransientBody>,
    /// Maximum number of slices that are fetched ahead of a reader, and by which a reader may be ahead of the check of
    /// the digest.
    pub(crate) window: u64,
    /// Maximum number of slices that stay pinned ahead of a reader. A faster reader may have had more fetched.
    pub(crate) reach: u64,
    pub(crate) state: Mutex<FillState>,
    /// Notified after each change of the state.
    pub(crate) changed: Notify,
}

#[derive(Debug)]
pub(crate) struct FillState {
    pub(crate) schedule: SliceSchedule,
    /// The request of each interest, and the thread on which its connections live.
    pub(crate) requesters: BTreeMap<u64, (Arc<ProxyRequest>, Handle)>,
    pub(crate) next_reader: u64,
    /// The slices that this fill has fetched, until the readers have passed them.
    pub(crate) fetched: BTreeMap<u64, FetchedSlice>,
    /// Bytes of the slices that are no longer arriving.
    pub(crate) received: u64,
    pub(crate) check: DigestCheck,
    /// Whether a slice was fetched again after it was hashed, so that the verdict is not one on the stored slices.
    pub(crate) has_unhashed_slice: bool,
}

/// A slice that a fill has fetched, or is fetching.
#[derive(Debug)]
pub(crate) struct FetchedSlice {
    pub(crate) body: Arc<SharedBody>,
    /// The slice's bytes, if there was memory to spare the readers the disk.
    pub(crate) kept: Option<(KeptBytes, OwnedSemaphorePermit)>,
    /// Pins the slice once it is stored, because the origin may have another version by the time that a reader is
    /// there.
    pub(crate) object: Option<Object>,
    /// Whether the attempt to store the slice has ended.
    pub(crate) is_settled: bool,
    /// When the slice began to arrive. `None` once it no longer arrives.
    pub(crate) began: Option<Instant>,
    /// The signal that makes the slice's rest be requested on a new connection. `None` after it was used.
    pub(crate) repeat: Option<Arc<Notify>>,
}

/// How far the check of a sliced body against its digest is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DigestCheck {
    NotBegun,
    /// The slices before this one are hashed.
    At(u64),
    /// The slices have the digest. They have this CRC-32C together, by which a reader knows that it got the same bytes.
    Right(u64),
    Wrong,
    /// The check was abandoned, because a slice could not be fetched or read.
    GivenUp,
}

impl FillState {
    /// Notes that the cache no longer has a slice, so that it is fetched again for the readers that need it.
    pub(crate) fn note_lost(&mut self, index: u64) {
        if self.schedule.known(index) == Some(SliceState::Complete)
            && !self.fetched.contains_key(&index)
        {
            self.schedule.set(index, SliceState::Missing);
        }
    }
}

impl SliceFill {
    /// Changes the state, and wakes all that wait for a change.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut FillState) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    /// Waits until `look` finds something in the state.
    pub(crate) async fn until<T>(&self, mut look: impl FnMut(&mut FillState) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = look(&mut self.state.lock()) {
                return found;
            }
            changed.await;
        }
    }
}

/// The fills of a node.
#[derive(Debug, Default)]
pub(crate) struct FillTable {
    /// The running fills, by the number in their slices' keys. Locked before the state of a fill.
    pub(crate) fills: Mutex<HashMap<u64, Arc<SliceFill>>>,
    /// The fills whose heads are being stored, by the same number. Each channel closes once its fill has begun.
    announced: Mutex<HashMap<u64, watch::Receiver<()>>>,
    /// The number of fills that have requests running.
    busy: AtomicUsize,
    /// The number of running requests of all fills.
    running: AtomicUsize,
    /// The routes whose origins have refused requests: how many they accepted.
    throttled: BoundedTable<usize, MAX_THROTTLED>,
}

/// Makes readers wait for a fill that is about to begin.
pub(crate) struct FillAnnouncement<'a> {
    table: &'a FillTable,
    number: u64,
    _open: watch::Sender<()>,
}

impl Drop for FillAnnouncement<'_> {
    fn drop(&mut self) {
        self.table.announced.lock().remove(&self.number);
    }
}

impl FillTable {
    /// Announces a fill. Hold the result from before a head is stored until its fill has begun. A client that finds the
    /// head meanwhile would otherwise ask for the slices of the response that has brought it.
    pub(crate) fn announce(&self, number: u64) -> FillAnnouncement<'_> {
        let (open, closed) = watch::channel(());
        self.announced.lock().insert(number, closed);
        FillAnnouncement { table: self, number, _open: open }
    }

    /// The fill of the slices with this number, if one runs.
    pub(crate) async fn find(&self, number: u64) -> Option<Arc<SliceFill>> {
        let announced = self.announced.lock().get(&number).cloned();
        if let Some(mut announced) = announced {
            drop(announced.changed().await);
        }
        self.fills.lock().get(&number).cloned()
    }

    /// Whether a request should not join the fill of a body that is not kept: it has no reader left, or the request may store the body.
    pub(crate) fn is_useless_to(
        &self,
        request: &ProxyRequest,
        slices: Option<SliceLayout>,
    ) -> bool {
        let fill = slices.and_then(|slices| self.fills.lock().get(&slices.number).cloned());
        fill.filter(|fill| fill.transient.is_some()).is_some_and(|fill| {
            request.is_warming() || fill.state.lock().schedule.interests.is_empty()
        })
    }

    /// Notes that a fill has `now` requests running in place of `before`.
    pub(crate) fn count(&self, before: usize, now: usize) {
        for (total, before, now) in
            [(&self.running, before, now), (&self.busy, before.min(1), now.min(1))]
        {
            total.fetch_add(now, Ordering::Relaxed);
            total.fetch_sub(before, Ordering::Relaxed);
        }
    }

    /// The most requests for a fill that has `of_this_fill` running, beyond those for which clients wait. Busy fills get equal shares.
    pub(crate) fn share(&self, of_this_fill: usize) -> usize {
        let of_others = self.running.load(Ordering::Relaxed).saturating_sub(of_this_fill);
        let equal = MAX_AHEAD.div_ceil(self.busy.load(Ordering::Relaxed).max(1));
        equal.min(MAX_AHEAD.saturating_sub(of_others))
    }

    /// The most requests at a time for a new fill.
    pub(crate) fn connections_for(&self, request: &ProxyRequest) -> usize {
        let wanted = request.route.settings.fill_connections();
        let throttled = self.throttled.get(request.route.id());
        let recent = throttled.filter(|(_, age)| *age < THROTTLE_LIFETIME);
        recent.map_or(wanted, |(accepted, _)| accepted.min(wanted))
    }

    pub(crate) fn note_throttled(&self, request: &ProxyRequest, accepted: usize) {
        self.throttled.insert(request.route.id(), accepted);
    }
}
