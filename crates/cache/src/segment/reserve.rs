//! Space for writers: reservations, the pins that hold them, and the writers that wait for space.
//!
//! Lock order: the lock of [`SpaceWaitQueue`] is taken before that of [`AllocatorState`]. `AllocatorState` is a leaf: nothing is locked,
//! awaited or read from the device while it is held.
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::io::IoGuard;
use crate::segment::last_hits::LastHits;
use crate::segment::pin::PinTable;
use crate::segment::space::{ExtentReservation, SegmentClass, SegmentOpening, SpaceMap};

/// Allocates disk space in segments. Tracks which segments exist, which are pinned, and which writers are waiting for space.
#[derive(Debug)]
pub(crate) struct SegmentAllocator {
    pub(crate) pins: PinTable,
    pub(crate) space: Mutex<AllocatorState>,
    pub(crate) demand: SpaceWaitQueue,
    pub(crate) last_hits: LastHits,
    /// The number of unfinished write reservations in each segment. The index is the segment's position in the file (the number of its
    /// first region). Incremented only while `space` is locked.
    writer_counts: Box<[AtomicU32]>,
    /// The number of regions (fixed-size allocation units) in the cache file.
    region_count: u32,
}

/// The map of the data area, and the newly opened segments that are not in the journal yet.
#[derive(Debug)]
pub(crate) struct AllocatorState {
    pub(crate) map: SpaceMap,
    /// The newly opened or extended segments that are not in the journal yet, oldest first. The commit thread journals them before any
    /// object stored in them.
    pub(crate) pending_openings: Vec<SegmentOpening>,
}

/// A disk space reservation that pins its segment. The segment cannot be reused until this value and all guards from [`Self::io_guard`] are
/// dropped.
#[derive(Debug)]
pub(crate) struct PinnedReservation {
    pin: Arc<WritePin>,
    pub(crate) reservation: ExtentReservation,
}

#[derive(Debug)]
struct WritePin {
    segments: Arc<SegmentAllocator>,
    first_region: u32,
}

/// The space that a writer asks for.
#[derive(Debug, Clone)]
pub(crate) struct SpaceRequest {
    pub(crate) kind: SegmentClass,
    pub(crate) len: u64,
    pub(crate) align: u64,
    pub(crate) lane: Option<Arc<Lane>>,
    /// The ranges of the file in which the space must not lie. A lane ignores them.
    pub(crate) avoided: Vec<Range<u64>>,
}

/// A guard that gives one large body its own segments, so that removing the body frees whole segments. Once the guard is dropped, other
/// writers may use the free space in the body's last segment. See [`crate::segment::space`].
#[derive(Debug)]
pub(crate) struct Lane {
    segments: Arc<SegmentAllocator>,
    body_id: u64,
}

/// The queue of writers waiting for space, and the state used to wake the eviction thread. It is cache-line aligned to avoid false sharing:
/// every unpin reads this struct, and every hit writes to fields next to it.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct SpaceWaitQueue {
    state: Mutex<DemandState>,
    state_changed: Condvar,
    /// Whether any writer is waiting for space. Written while `state` is locked, but readable without the lock.
    has_waiters: AtomicBool,
    /// Whether writers are waiting and no space can be freed. Readers should then release long-held pins.
    is_starved: AtomicBool,
}

#[derive(Debug, Default)]
struct DemandState {
    requests: VecDeque<SpaceWaiter>,
    is_woken: bool,
    is_stopped: bool,
}

#[derive(Debug)]
struct SpaceWaiter {
    need: SpaceRequest,
    /// When the request times out, or `None` if that time would overflow an `Instant`.
    deadline: Option<Instant>,
    reply: oneshot::Sender<PinnedReservation>,
}

/// A task for the reclaimer (the eviction thread).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReclaimWork {
    /// A writer waits for this many bytes.
    Reserve(u64),
    /// Free space in advance, while no writer is waiting.
    FreeAhead,
}

/// Limit on the writers that wait for space. Further ones are rejected.
const MAX_WAITING: usize = 1024;
/// How often the reclaimer (the eviction thread) rechecks a segment that is waiting for its pins to be released, if no unpin wakes the
/// thread.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns how many regions to keep free for eviction, out of `region_count` in total. Eviction needs somewhere to copy a segment's
/// surviving objects before it can free the segment.
fn spare_regions(region_count: u32) -> u32 {
    ((region_count + 10) / 20).min(3)
}

/// Returns the amount of free space below which background eviction starts. `regions` is the total space. Both are counted in regions, the
/// fixed-size units of the cache file.
pub(crate) fn low_watermark(regions: u32) -> u32 {
    let target = (regions / 32).clamp(2, 8).max((regions / 128).min(16));
    target.max(spare_regions(regions) + 1).min(regions / 4)
}

impl SegmentAllocator {
    /// Creates the allocator. `region_count` is the size of the cache file's data area, counted in regions (the fixed-size units that make
    /// up segments).
    pub(crate) fn new(map: SpaceMap, pins: PinTable, region_count: u32) -> Arc<Self> {
        let space = Mutex::new(AllocatorState { map, pending_openings: Vec::new() });
        let writer_counts = (0..region_count).map(|_| AtomicU32::new(0)).collect();
        let last_hits = LastHits::new(region_count);
        Arc::new(Self {
            pins,
            space,
            demand: SpaceWaitQueue::default(),
            last_hits,
            writer_counts,
            region_count,
        })
    }

    /// Whether the bytes in the file range are guaranteed to stay the same until their segment is freed. The range must lie in the filled
    /// portion of a segment for large objects, and that segment must have no write in progress.
    pub(crate) fn is_immutable(&self, range: &Range<u64>) -> bool {
        let space = self.space.lock();
        let first_region = space.map.filled_segment(range);
        first_region.is_some_and(|first_region| {
            self.writer_counts[first_region as usize].load(Ordering::Acquire) == 0
        })
    }

    /// Reserves and pins space if some is free.
    pub(crate) fn try_reserve(
        self: &Arc<Self>,
        kind: SegmentClass,
        len: u64,
        align: u64,
    ) -> Option<PinnedReservation> {
        self.try_allocate(&SpaceRequest::shared(kind, len, align))
    }

    /// Reserves and pins the space described by `need` without waiting. Returns `None` if too little space is free.
    pub(crate) fn try_allocate(self: &Arc<Self>, need: &SpaceRequest) -> Option<PinnedReservation> {
        self.try_allocate_leaving(spare_regions(self.region_count), need)
    }

    /// Creates a [`Lane`], which gives the body `body_id` dedicated segments.
    pub(crate) fn open_lane(self: &Arc<Self>, body_id: u64) -> Arc<Lane> {
        Arc::new(Lane { segments: self.clone(), body_id })
    }

    /// Reserves and pins `len` bytes without waiting. The last `min_free_regions` free regions (fixed-size units of the cache file) are
    /// left untouched. Returns `None` if there is no room.
    pub(crate) fn try_reserve_leaving(
        self: &Arc<Self>,
        min_free_regions: u32,
        kind: SegmentClass,
        len: u64,
        align: u64,
    ) -> Option<PinnedReservation> {
        self.try_allocate_leaving(min_free_regions, &SpaceRequest::shared(kind, len, align))
    }

    pub(crate) fn try_allocate_leaving(
        self: &Arc<Self>,
        min_free_regions: u32,
        need: &SpaceRequest,
    ) -> Option<PinnedReservation> {
        let SpaceRequest { kind, len, align, .. } = *need;
        let body_id = need.lane.as_ref().map(|lane| lane.body_id);
        let mut space = self.space.lock();
        if !body_id.is_some_and(|body_id| space.map.has_lane(body_id))
            && let Some(closed_segment) = space.map.continue_ended_lane(kind, len, align)
        {
            self.pins.seal(closed_segment);
        }
        if let Some(closed_segment) = space.map.close_stale_lane() {
            self.pins.seal(closed_segment);
        }
        let (reservation, opening) = match body_id {
            Some(body_id) => {
                space.map.reserve_in_lane(body_id, kind, len, align, min_free_regions)?
            }
            None if need.avoided.is_empty() => {
                space.map.reserve(kind, len, align, min_free_regions)?
            }
            None => space.map.reserve_apart(&need.avoided, kind, len, align, min_free_regions)?,
        };
        if let Some(opening) = opening {
            self.install_pins(&opening);
            space.pending_openings.push(opening);
        }
        if !self.pins.pin_segment(reservation.first_region) {
            space.map.shrink(&reservation, 0);
            return None;
        }
        self.writer_counts[reservation.first_region as usize].fetch_add(1, Ordering::Relaxed);
        drop(space);
        let pin = WritePin { segments: self.clone(), first_region: reservation.first_region };
        Some(PinnedReservation { pin: Arc::new(pin), reservation })
    }

    fn install_pins(&self, opening: &SegmentOpening) {
        if let Some(sealed_segment) = opening.sealed_segment {
            self.pins.seal(sealed_segment);
        }
        if opening.first_new_region == opening.first_region {
            self.pins.open(opening.first_region, opening.region_count, opening.seq);
        } else {
            self.pins.extend(
                opening.first_region,
                opening.first_new_region..opening.first_region + opening.region_count,
            );
        }
    }

    /// Marks the segment that starts at `first_region` as the newest, so that it is evicted last.
    pub(crate) fn mark_newest(&self, first_region: u32) {
        self.space.lock().map.mark_newest(first_region);
    }

    /// Whether free space has fallen below the level at which background eviction starts.
    pub(crate) fn is_low_on_space(&self) -> bool {
        self.space.lock().map.free_regions() < low_watermark(self.region_count)
    }

    /// Releases a reader's pin, and wakes the reclaimer (the eviction thread) if writers are waiting for space.
    pub(crate) fn unpin(&self, first_region: u32) {
        self.pins.unpin(first_region);
        self.demand.notify_unpinned();
    }

    /// Tries to reserve free space for the first waiting writer. Returns `true` on success, or if no writer is waiting.
    pub(crate) fn serve_first_waiter(self: &Arc<Self>) -> bool {
        let mut state = self.demand.state.lock();
        let Some(request) = state.requests.front() else { return true };
        let Some(space) = self.try_allocate(&request.need) else {
            return false;
        };
        let unclaimed_space =
            state.requests.pop_front().and_then(|request| request.reply.send(space).err());
        self.demand.update_has_waiters(&state);
        state.is_woken = true;
        drop(state);
        self.demand.set_starved(false);
        if let Some(space) = unclaimed_space {
            space.shrink(0);
        }
        true
    }
}

impl SpaceRequest {
    /// A request for space in the segment that all writers share.
    pub(crate) fn shared(kind: SegmentClass, len: u64, align: u64) -> Self {
        Self { kind, len, align, lane: None, avoided: Vec::new() }
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.segments.space.lock().map.end_lane(self.body_id);
    }
}

impl Drop for WritePin {
    fn drop(&mut self) {
        self.segments.writer_counts[self.first_region as usize].fetch_sub(1, Ordering::Release);
        self.segments.unpin(self.first_region);
    }
}

impl PinnedReservation {
    /// Returns a guard that pins the segment during a write. Without the guard, the write of an abandoned upload could land in a segment
    /// that has been reused.
    pub(crate) fn io_guard(&self) -> IoGuard {
        self.pin.clone()
    }

    /// Whether a disk write may still be using this space, because a guard from [`Self::io_guard`] is still alive.
    pub(crate) fn has_io_guard(&self) -> bool {
        Arc::strong_count(&self.pin) > 1
    }

    /// Shrinks the reservation to its first `used_bytes` bytes. Pass 0 to release all of it.
    pub(crate) fn shrink(&self, used_bytes: u64) {
        self.pin.segments.space.lock().map.shrink(&self.reservation, used_bytes);
    }
}

impl SpaceWaitQueue {
    /// Whether writers are waiting for space and eviction cannot free any.
    pub(crate) fn is_starved(&self) -> bool {
        self.is_starved.load(Ordering::Relaxed)
    }

    pub(crate) fn set_starved(&self, is_starved: bool) {
        self.is_starved.store(is_starved, Ordering::Relaxed);
    }

    /// Whether no writer is waiting for space, so that a new writer can allocate without jumping the queue.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_waiters.load(Ordering::Relaxed)
    }

    /// Updates the lock-free `has_waiters` flag to show whether any writer is waiting. Call it with `state` locked, after each change to
    /// the request queue.
    fn update_has_waiters(&self, state: &DemandState) {
        self.has_waiters.store(!state.requests.is_empty(), Ordering::Relaxed);
    }

    /// Queues a request for space, which waits for at most `timeout`. Returns `None` if the queue is full or stopped.
    pub(crate) fn enqueue(
        &self,
        timeout: Duration,
        need: SpaceRequest,
    ) -> Option<oneshot::Receiver<PinnedReservation>> {
        let (reply, receiver) = oneshot::channel();
        let mut state = self.state.lock();
        if state.is_stopped || state.requests.len() >= MAX_WAITING {
            return None;
        }
        let deadline = Instant::now().checked_add(timeout);
        state.requests.push_back(SpaceWaiter { need, deadline, reply });
        self.update_has_waiters(&state);
        self.state_changed.notify_all();
        Some(receiver)
    }

    /// Wakes the reclaimer (the eviction thread) after an unpin, if writers are waiting. Every hit calls this, so it takes the lock only in
    /// that case.
    ///
    /// A relaxed load cannot lose a wake-up. After seeing a request, the reclaimer does a read-modify-write on the pin count of each
    /// segment that it is freeing ([`PinTable::try_free`]). If the unpin came first, the reclaimer frees the segment. If the unpin comes
    /// later, it synchronizes with that operation, so this load sees the request. A loom test in `segment/pin.rs` checks this. The
    /// reclaimer polls other pinned segments at least every [`DRAIN_POLL_INTERVAL`].
    pub(crate) fn notify_unpinned(&self) {
        if !self.has_waiters.load(Ordering::Relaxed) {
            return;
        }
        let mut state = self.state.lock();
        if !state.requests.is_empty() {
            state.is_woken = true;
            self.state_changed.notify_all();
        }
    }

    /// Wakes the eviction thread to free space before writers run out of it.
    pub(crate) fn request_free_ahead(&self) {
        self.state.lock().is_woken = true;
        self.state_changed.notify_all();
    }

    /// Whether any writer is waiting for space. If so, also makes the eviction thread's next [`Self::wait`] return immediately.
    pub(crate) fn wake_if_writers_wait(&self) -> bool {
        let mut state = self.state.lock();
        let is_urgent = !state.requests.is_empty();
        state.is_woken |= is_urgent;
        is_urgent
    }

    /// If `has_more_work` is true (eviction has work left), makes the eviction thread's next [`Self::wait`] return immediately.
    pub(crate) fn wake_again_if(&self, has_more_work: bool) {
        self.state.lock().is_woken |= has_more_work;
    }

    /// Blocks the eviction thread until there is work. If a segment is waiting for its pins to be released (`is_draining`), blocks for at
    /// most [`DRAIN_POLL_INTERVAL`]. Returns `None` on shutdown.
    pub(crate) fn wait(&self, is_draining: bool) -> Option<ReclaimWork> {
        let mut state = self.state.lock();
        let is_idle = state.requests.is_empty() && !state.is_woken && !state.is_stopped;
        if is_idle && !is_draining {
            self.state_changed.wait(&mut state);
        } else if !state.is_woken && !state.is_stopped {
            self.state_changed.wait_for(&mut state, DRAIN_POLL_INTERVAL);
        }
        if state.is_stopped {
            return None;
        }
        state.is_woken = false;
        let now = Instant::now();
        state.requests.retain(|request| {
            !request.reply.is_closed() && request.deadline.is_none_or(|deadline| deadline > now)
        });
        self.update_has_waiters(&state);
        if state.requests.is_empty() {
            // Clear the flag, because the last waiting writer may have given up. Readers then no longer need to release long-held pins.
            self.set_starved(false);
        }
        Some(
            state
                .requests
                .front()
                .map_or(ReclaimWork::FreeAhead, |request| ReclaimWork::Reserve(request.need.len)),
        )
    }

    /// Tells the eviction thread to stop, and rejects the writers that are waiting for space.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        state.requests.clear();
        self.update_has_waiters(&state);
        self.state_changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_are_not_pressed_any_more_once_the_last_writer_gave_up() {
        let demand = SpaceWaitQueue::default();
        let asked = demand
            .enqueue(Duration::ZERO, SpaceRequest::shared(SegmentClass::SmallMain, 1, 1))
            .expect("a place in the queue");
        demand.set_starved(true);
        assert_eq!(demand.wait(false), Some(ReclaimWork::FreeAhead), "its time is over");
        assert!(!demand.is_starved());
        drop(asked);
    }
}
