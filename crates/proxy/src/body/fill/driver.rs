//! The task that drives a fill (the shared download of a body's missing slices). It starts scheduled requests and releases slices that all
//! readers have passed.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::digest;
use super::request::SliceDownloader;
use crate::body::service::BodyService;
use crate::request::ProxyRequest;
use crate::shared::transfer::connection_limit::FillProgress;
use crate::shared::transfer::fill_table::{DigestCheck, FillState, SliceFill};
use crate::shared::transfer::schedule::SliceFailure;

/// The interval at which the driver checks the download speed, starts due retries, and releases slices whose space the cache needs back.
const TICK: Duration = Duration::from_millis(50);

struct Driver {
    bodies: Arc<BodyService>,
    /// The client request that started this download. It determines the body's expected digest.
    initial_request: Arc<ProxyRequest>,
    fill: Arc<SliceFill>,
    /// The number of active requests that this driver last reported to the node-wide `FillTable`.
    reported_requests: usize,
    /// The bytes that this driver last reported to its route as still needed.
    reported_remaining_bytes: u64,
    has_fetched: bool,
}

/// Downloads missing slices until `fill` has no readers and no running requests.
pub(super) async fn drive(
    bodies: Arc<BodyService>,
    initial_request: Arc<ProxyRequest>,
    fill: Arc<SliceFill>,
) {
    let mut driver = Driver {
        bodies,
        initial_request,
        fill: fill.clone(),
        reported_requests: 0,
        reported_remaining_bytes: 0,
        has_fetched: false,
    };
    loop {
        let changed = fill.changed.notified();
        let released_slices = driver.step(&mut fill.state.lock());
        if fill.transient.is_some() && !released_slices.is_empty() {
            driver.bodies.store.discard_slices(&fill.body, released_slices.iter().copied()).await;
            fill.update(|state| {
                for index in released_slices {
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
            .scan_stored_slices(|index| self.bodies.store.may_contain(&body.slice_key(index)));
        state.requesters.retain(|reader, _| state.schedule.interests.contains_key(reader));
        self.has_fetched |= !state.fetched_slices.is_empty();
        self.adapt_to_speed(state, now);
        let prefetch_limit = self.bodies.fills.prefetch_limit(self.reported_requests);
        for (index, reader) in state.schedule.next_requests(now, prefetch_limit) {
            // Prefer the oldest client request if it is equivalent, because it already knows where the origin redirects to. A reader with a
            // signed request has no entry in `requesters`, because such a request cannot ask for a slice.
            let requester = state.requesters.get(&reader);
            let oldest_requester = state.requesters.values().next();
            let is_equivalent = |(other, _): &&(Arc<ProxyRequest>, _)| {
                requester.is_none_or(|(reader_request, _)| reader_request.is_equivalent_to(other))
            };
            if let Some((request, runtime)) = oldest_requester.filter(is_equivalent).or(requester) {
                let job = SliceDownloader::new(&self.bodies, request, &self.fill);
                runtime.spawn(Box::pin(job.download_slice(index, None)));
            } else {
                state.schedule.end_request();
                state.schedule.fail(index, SliceFailure::Unavailable, now);
            }
        }
        if state.schedule.take_changed() {
            self.fill.changed.notify_waiters();
        }
        let active_requests = state.schedule.active_requests();
        self.bodies.fills.update_request_count(
            std::mem::replace(&mut self.reported_requests, active_requests),
            active_requests,
        );
        if state.digest_check == DigestCheck::NotBegun
            && digest::is_due(&self.bodies, &self.initial_request, &self.fill, state)
        {
            state.digest_check = DigestCheck::HashedUpTo(0);
            let check =
                digest::check(self.bodies.clone(), self.initial_request.clone(), self.fill.clone());
            tokio::spawn(Box::pin(check));
        }
        self.release(state)
    }

    /// Adapts the number of connections to the download speed, and retries unusually slow requests.
    fn adapt_to_speed(&mut self, state: &mut FillState, now: Instant) {
        let FillState { schedule, fetched_slices: fetched, received_bytes: received, .. } = state;
        let mut received = *received;
        let mut response_count = 0;
        for slice in fetched.values_mut() {
            let Some(started_at) = slice.started_at else { continue };
            let slice_bytes = slice.body.received_bytes();
            received += slice_bytes;
            response_count += 1;
            let received_fraction = slice_bytes as f64 / slice.body.len.unwrap_or(1) as f64;
            if let Some(retry_signal) = slice
                .retry_signal
                .take_if(|_| schedule.is_straggler(now - started_at, received_fraction))
            {
                retry_signal.notify_one();
            }
        }
        let body = &self.fill.body;
        let unread_bytes = schedule.unread_slices().saturating_mul(body.slice_len());
        let remaining_bytes = unread_bytes.min(body.len.saturating_sub(received));
        self.report_remaining(remaining_bytes);
        let route = self.initial_request.route.traffic.totals();
        schedule.observe(
            now,
            FillProgress {
                received_bytes: received,
                remaining_bytes,
                active_responses: response_count,
                route,
            },
        );
    }

    fn report_remaining(&mut self, bytes: u64) {
        let old_bytes = std::mem::replace(&mut self.reported_remaining_bytes, bytes);
        self.initial_request.route.traffic.update_remaining(old_bytes, bytes);
    }

    /// Frees the buffers and cache pins of the slices that no reader needs soon. Returns the indices of those slices.
    fn release(&self, state: &mut FillState) -> BTreeSet<u64> {
        let FillState { schedule, fetched_slices: fetched, digest_check: check, .. } = state;
        let body = &self.fill.body;
        let pin_distance = self.fill.pin_window;
        let clients = schedule.interests.values().filter(|interest| !interest.is_background);
        let mut needed_ranges: Vec<_> = clients.map(|interest| interest.slices.clone()).collect();
        if let DigestCheck::HashedUpTo(index) = *check {
            needed_ranges.push(index..body.slice_count());
        }
        let mut released_slices = BTreeSet::new();
        fetched.retain(|index, slice| {
            let is_near = needed_ranges
                .iter()
                .any(|range| range.contains(index) && index - range.start < pin_distance);
            let is_revoked = slice.pin.as_ref().is_some_and(straightway_cache::Object::is_revoked);
            let should_retain = !slice.has_store_ended || is_near && !is_revoked;
            if !should_retain {
                released_slices.insert(*index);
            }
            should_retain
        });
        released_slices
    }

    /// Removes the download from the `FillTable` if it is idle, and returns whether it did. A later reader starts a new download.
    fn unregister_if_idle(&self) -> bool {
        let is_idle = |state: &FillState| {
            state.schedule.interests.is_empty()
                && state.schedule.running_requests() == 0
                && !state.schedule.has_stream()
                && state.fetched_slices.is_empty()
                && !matches!(state.digest_check, DigestCheck::HashedUpTo(_))
        };
        if !is_idle(&self.fill.state.lock()) {
            return false;
        }
        self.bodies.fills.remove_if(&self.fill, is_idle)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.bodies.fills.update_request_count(self.reported_requests, 0);
        self.report_remaining(0);
        // Unregister the fill here too, because the task is dropped before it finishes if its thread stops.
        self.bodies.fills.remove(&self.fill);
    }
}
