//! The task that drives a fill (the shared download of a body's missing slices). It starts scheduled requests and releases slices that all
//! readers have passed.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::digest;
use super::request::SliceJob;
use crate::body::service::BodyService;
use crate::request::ProxyRequest;
use crate::shared::transfer::fill_table::{DigestCheck, FillState, SliceFill};
use crate::shared::transfer::schedule::SliceFailure;

/// The interval at which the driver checks the download speed, starts due retries, and releases slices whose space the cache needs back.
const TICK: Duration = Duration::from_millis(50);

struct Driver {
    bodies: Arc<BodyService>,
    /// The client request that started this download. It determines the body's expected digest.
    cause: Arc<ProxyRequest>,
    fill: Arc<SliceFill>,
    /// The number of active requests that this driver last reported to the node-wide `FillTable`.
    counted: usize,
    has_fetched: bool,
}

/// Downloads missing slices until `fill` has no readers and no running requests.
pub(super) async fn drive(
    bodies: Arc<BodyService>,
    cause: Arc<ProxyRequest>,
    fill: Arc<SliceFill>,
) {
    let mut driver = Driver { bodies, cause, fill: fill.clone(), counted: 0, has_fetched: false };
    loop {
        let changed = fill.changed.notified();
        let passed = driver.step(&mut fill.state.lock());
        if fill.transient.is_some() && !passed.is_empty() {
            driver.bodies.store.discard_slices(&fill.body, passed.iter().copied()).await;
            fill.update(|state| {
                for index in passed {
                    state.note_lost(index);
                }
            });
        }
        if driver.unregister_if_idle() {
            break;
        }
        drop(timeout(TICK, changed).await);
    }
    let store = &driver.bodies.store;
    if fill.transient.is_some() {
        store.remove_sliced(&fill.body).await;
    } else if driver.has_fetched && store.is_orphan(&fill.body).await {
        // Discard the slices that were stored after the response was purged, because no request can find them.
        store.discard_slices(&fill.body, 0..fill.body.slice_count()).await;
    }
}

impl Driver {
    /// Starts the requests that are due, and releases the slices that no reader needs. Returns the indices of the
    /// released slices.
    fn step(&mut self, state: &mut FillState) -> BTreeSet<u64> {
        let now = Instant::now();
        let body = &self.fill.body;
        state
            .schedule
            .scan_stored_slices(|index| self.bodies.store.may_hold(&body.slice_key(index)));
        state.requesters.retain(|reader, _| state.schedule.interests.contains_key(reader));
        self.has_fetched |= !state.fetched.is_empty();
        self.watch_speed(state, now);
        let share = self.bodies.fills.prefetch_limit(self.counted);
        for (index, reader) in state.schedule.next_requests(now, share) {
            // Prefer the oldest client request if it is equivalent, because it already knows where the origin redirects to. A reader with a
            // signed request has no entry in `requesters`, because such a request cannot ask for a slice.
            let requester = state.requesters.get(&reader);
            let oldest = state.requesters.values().next();
            let is_alike = |(other, _): &&(Arc<ProxyRequest>, _)| {
                requester.is_none_or(|(of_reader, _)| of_reader.is_equivalent_to(other))
            };
            if let Some((request, thread)) = oldest.filter(is_alike).or(requester) {
                let job = SliceJob::new(&self.bodies, request, &self.fill);
                thread.spawn(Box::pin(job.download_slice(index, None)));
            } else {
                state.schedule.end_request();
                state.schedule.fail(index, SliceFailure::Unavailable, now);
            }
        }
        if state.schedule.take_changed() {
            self.fill.changed.notify_waiters();
        }
        let active = state.schedule.active_requests();
        self.bodies
            .fills
            .update_request_count(std::mem::replace(&mut self.counted, active), active);
        if state.check == DigestCheck::NotBegun
            && digest::is_due(&self.bodies, &self.cause, &self.fill, state)
        {
            state.check = DigestCheck::At(0);
            let check = digest::check(self.bodies.clone(), self.cause.clone(), self.fill.clone());
            tokio::spawn(Box::pin(check));
        }
        self.release(state)
    }

    /// Adapts the number of connections to the download speed, and retries unusually slow requests.
    fn watch_speed(&self, state: &mut FillState, now: Instant) {
        let FillState { schedule, fetched, received, .. } = state;
        let mut received = *received;
        let mut responses = 0;
        for slice in fetched.values_mut() {
            let Some(began) = slice.began else { continue };
            let arrived = slice.body.received_bytes();
            received += arrived;
            responses += 1;
            let share = arrived as f64 / slice.body.len.unwrap_or(1) as f64;
            if let Some(repeat) =
                slice.repeat.take_if(|_| schedule.is_straggler(now - began, share))
            {
                repeat.notify_one();
            }
        }
        schedule.observe(now, received, responses, self.fill.body.slices.len);
    }

    /// Frees the buffers and cache pins of the slices that no reader needs soon. Returns the indices of those slices.
    fn release(&self, state: &mut FillState) -> BTreeSet<u64> {
        let FillState { schedule, fetched, check, .. } = state;
        let body = &self.fill.body;
        let reach = self.fill.reach;
        let clients = schedule.interests.values().filter(|interest| !interest.is_background);
        let mut places: Vec<_> = clients.map(|interest| interest.slices.clone()).collect();
        if let DigestCheck::At(index) = *check {
            places.push(index..body.slice_count());
        }
        let mut passed = BTreeSet::new();
        fetched.retain(|index, slice| {
            let is_near =
                places.iter().any(|place| place.contains(index) && index - place.start < reach);
            let is_revoked =
                slice.object.as_ref().is_some_and(straightway_cache::Object::is_revoked);
            let stays = !slice.is_settled || is_near && !is_revoked;
            if !stays {
                passed.insert(*index);
            }
            stays
        });
        passed
    }

    /// Removes the download from the `FillTable` if it is idle, and returns whether it did. A later reader starts a new download.
    fn unregister_if_idle(&self) -> bool {
        let is_idle = |state: &FillState| {
            state.schedule.interests.is_empty()
                && state.schedule.running_requests() == 0
                && !state.schedule.has_stream()
                && state.fetched.is_empty()
                && !matches!(state.check, DigestCheck::At(_))
        };
        if !is_idle(&self.fill.state.lock()) {
            return false;
        }
        let mut fills = self.bodies.fills.fills.lock();
        is_idle(&self.fill.state.lock()) && fills.remove(&self.fill.body.slices.number).is_some()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.bodies.fills.update_request_count(self.counted, 0);
        // Unregister the fill here too, because the task is dropped before it finishes if its thread stops.
        self.bodies.fills.fills.lock().retain(|_, fill| !Arc::ptr_eq(fill, &self.fill));
    }
}
