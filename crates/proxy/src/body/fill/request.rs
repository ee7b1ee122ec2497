//! The origin requests that download slices: one whole-body response, and range requests for single slices.
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::Instant;

use crate::body::fallback::OriginFallback;
use crate::body::origin_stream::OriginStream;
use crate::body::service::BodyService;
use crate::body::writer::{BodyWriter, StoreFailure, warn_store_failed};
use crate::origin::response::OriginResponse;
use crate::origin::service::FirstHop;
use crate::origin::verdict::ResponseVerdict;
use crate::request::ProxyRequest;
use crate::shared::collapse::hints::UrlHint;
use crate::shared::collapse::in_flight::CollapseRole;
use crate::shared::transfer::fill_table::{DigestCheck, FetchedSlice, SliceFill};
use crate::shared::transfer::schedule::{SliceFailure, SliceState, StreamAction};
use crate::shared::transfer::shared_body::SharedBody;
use crate::store::responses::now;
use crate::upstream::StatusClass;
use crate::upstream::quota::retry_after_secs;

/// The pause after the origin throttles a request without saying how long to wait.
const DEFAULT_THROTTLE_DELAY: Duration = Duration::from_secs(1);
const MAX_THROTTLE_DELAY: Duration = Duration::from_mins(5);
/// The minimum wait for a response head before a second request is sent in parallel.
const MIN_HEDGE_DELAY: Duration = Duration::from_secs(4);
/// A downloaded slice stays in memory if a reader is at most this many slices behind it.
const MAX_IN_MEMORY_DISTANCE: u64 = 8;

/// Downloads slices for a [`SliceFill`], using the URL and headers of one reader's request.
#[derive(Clone)]
pub(super) struct SliceDownloader {
    bodies: Arc<BodyService>,
    request: Arc<ProxyRequest>,
    fill: Arc<SliceFill>,
}

impl SliceDownloader {
    pub(super) fn new(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        fill: &Arc<SliceFill>,
    ) -> Self {
        Self { bodies: bodies.clone(), request: request.clone(), fill: fill.clone() }
    }

    /// Splits a whole-body `response` into slices and stores them in order. Stops when a slice fails, or when the schedule assigns no
    /// further slice to this response.
    pub(super) async fn download_whole(self, response: OriginResponse) {
        let mut stream = OriginStream::for_slices(self.fallback(), response, 0..self.fill.body.len);
        loop {
            let turn = self.fill.wait_until(|state| {
                Some(state.schedule.next_stream_action()).filter(|turn| *turn != StreamAction::Wait)
            });
            let StreamAction::Receive(index) = turn.await else { break };
            stream.skip_to(self.fill.body.slice_range(index).start);
            let memory_permit = self.reserve_memory(index).await;
            match self.receive(index, stream, memory_permit, false).await {
                Some(remaining_stream) => stream = remaining_stream,
                None => break,
            }
        }
        self.fill.update(|state| state.schedule.end_stream());
    }

    /// Downloads slice `index`. Reads it from `response` if given, and otherwise requests it. The caller must already have counted the
    /// request as running in the download's schedule.
    pub(super) async fn download_slice(self, index: u64, response: Option<OriginResponse>) {
        let result = self.fetch(index, response).await;
        self.fill.update(|state| {
            state.schedule.end_request();
            if let Err(failure) = result {
                state.schedule.fail(index, failure, Instant::now());
            }
        });
        let concurrency_limit = self.fill.state.lock().schedule.tolerated_concurrency();
        if let (
            Err(SliceFailure::Throttled(_) | SliceFailure::Overloaded(_)),
            Some(concurrency_limit),
        ) = (result, concurrency_limit)
        {
            self.bodies.fills.note_throttled(&self.request, concurrency_limit);
        }
    }

    async fn fetch(
        &self,
        index: u64,
        response: Option<OriginResponse>,
    ) -> Result<(), SliceFailure> {
        let range = self.fill.body.slice_range(index);
        // Reserve memory before sending the request, because the response cannot be received without that memory.
        let memory_permit = self.reserve_memory(index).await.ok_or(SliceFailure::Unavailable)?;
        let response = match response {
            Some(response) => response,
            None => self.request_slice_hedged(index).await?,
        };
        if self.fill.update(|state| state.schedule.claim(index)) {
            let stream = OriginStream::for_slices(self.fallback(), response, range);
            self.receive(index, stream, Some(memory_permit), true).await;
        }
        Ok(())
    }

    /// Requests a slice, and sends a second request if the response head is unusually late. The first answer wins.
    async fn request_slice_hedged(&self, index: u64) -> Result<OriginResponse, SliceFailure> {
        let started_at = Instant::now();
        let second = async {
            loop {
                tokio::time::sleep(MIN_HEDGE_DELAY).await;
                if self.fill.state.lock().schedule.is_straggler(started_at.elapsed(), 0.0) {
                    return Box::pin(self.request_slice(index)).await;
                }
            }
        };
        tokio::select! {
            answer = self.request_slice(index) => answer,
            answer = second => answer,
        }
    }

    /// Requests slice `index`. Fails unless the response starts at that slice and may be cached for all clients.
    async fn request_slice(&self, index: u64) -> Result<OriginResponse, SliceFailure> {
        let body = &self.fill.body;
        let fallback = self.fallback();
        let slice_range = body.slice_range(index);
        if let Some(response) = Box::pin(fallback.ask_previous_owners(&slice_range)).await {
            return Ok(response);
        }
        let response = fallback
            .request_range(&slice_range, FirstHop::Owner)
            .await
            .map_err(|_| SliceFailure::Unavailable)?;
        let status = response.head.status;
        let response_range = fallback.range_in_response(&response);
        if status == StatusCode::PARTIAL_CONTENT
            && response_range
                .as_ref()
                .is_some_and(|response_range| response_range.start == slice_range.start)
        {
            let may_store = response.may_update(&self.request, &body.head);
            return may_store.then_some(response).ok_or(SliceFailure::OtherVersion);
        }
        let (other_requests, has_stream) = {
            let schedule = &self.fill.state.lock().schedule;
            (schedule.running_requests() - 1, schedule.has_stream())
        };
        // Treat a 503 as throttling only if other requests are running. Otherwise it indicates an outage.
        if status == StatusCode::TOO_MANY_REQUESTS
            || status == StatusCode::SERVICE_UNAVAILABLE && other_requests > 0
        {
            let retry_after =
                retry_after_secs(&response.head.headers, now()).map(Duration::from_secs);
            let delay = retry_after.unwrap_or(DEFAULT_THROTTLE_DELAY).min(MAX_THROTTLE_DELAY);
            return Err(if status.is_server_error() {
                SliceFailure::Overloaded(delay)
            } else {
                SliceFailure::Throttled(delay)
            });
        }
        let is_gone = match response.verdict(&self.request) {
            _ if status == StatusCode::RANGE_NOT_SATISFIABLE => true,
            // A body that several URLs share has only one version. A 200 with other content may just be one reader's login page, so it does
            // not show that the body is gone.
            _ if status == StatusCode::OK => {
                response_range.is_some() || !self.request.is_for_shared_body()
            }
            _ if status.is_success() => true,
            ResponseVerdict::Superseded => StatusClass::from_status(status) == StatusClass::Missing,
            // A refusal does not show that the body is gone. The origin may only be rejecting the range, or an extra connection.
            ResponseVerdict::Withdrawn
            | ResponseVerdict::Outage(_)
            | ResponseVerdict::Unrelated => false,
        };
        if !is_gone {
            return Err(SliceFailure::Unavailable);
        }
        if response_range.is_some() {
            self.bodies.hints.insert(self.request.key(), UrlHint::ForwardClientRange);
        }
        // Notify the readers before removing the stored head, because on a slow disk they would time out during the removal.
        self.fill.update(|state| state.schedule.give_up_ranges());
        // The origin has another version or no longer serves ranges, so give up the stored slices unless a running whole-body response can
        // complete them. Give up a kept body only if the origin sends the same version whole, because its missing slices may be on a disk
        // that comes back.
        let is_sent_whole = status == StatusCode::OK
            && response_range.is_some()
            && response.may_update(&self.request, &body.head);
        if !has_stream && (is_sent_whole || !self.bodies.store.is_kept(&body.head_key)) {
            self.bodies.store.give_up_body(body).await;
        }
        Err(SliceFailure::OtherVersion)
    }

    /// Reads slice `index` from `stream` into the cache, without waiting for the commit. The caller must have reserved the slice in the
    /// schedule. `is_range` is true if `stream` comes from a range request. Returns the stream, positioned after the slice, or `None` on
    /// failure.
    async fn receive(
        &self,
        index: u64,
        mut stream: OriginStream,
        memory_permit: Option<OwnedSemaphorePermit>,
        is_range: bool,
    ) -> Option<OriginStream> {
        let opened = self.open_writer(index, memory_permit).await;
        let Ok(Some(writer)) =
            opened.inspect_err(|reason| warn_store_failed(&self.bodies, &self.request, reason))
        else {
            self.fill.update(|state| state.schedule.set(index, SliceState::Failed));
            return None;
        };
        let body = writer.shared().clone();
        let retry_signal = Arc::new(Notify::new());
        stream.set_retry_signal(retry_signal.clone());
        let len = body.len.unwrap_or_default();
        self.fill.update(|state| {
            // Keep the slice in memory if the digest check or a client will reach it soon. Clients need this only for range requests, which
            // arrive in parallel. They read a whole-body response as it arrives.
            let is_near = |start: u64| {
                index.checked_sub(start).is_some_and(|distance| distance <= MAX_IN_MEMORY_DISTANCE)
            };
            let mut clients =
                state.schedule.interests.values().filter(|interest| !interest.is_background);
            let stays_in_memory = matches!(state.digest_check, DigestCheck::HashedUpTo(check_index) if is_near(check_index))
                || is_range
                    && clients.any(|interest| {
                        interest.slices.start < index && is_near(interest.slices.start)
                    });
            let memory_permit = stays_in_memory.then(|| self.bodies.memory.reserve_prefetch(len)).flatten();
            let slice = FetchedSlice {
                buffer: memory_permit.map(|memory_permit| (body.retain_bytes(), memory_permit)),
                body: body.clone(),
                pin: None,
                has_store_ended: false,
                started_at: Some(Instant::now()),
                retry_signal: Some(retry_signal),
            };
            state.fetched_slices.insert(index, slice);
            state.has_unhashed_slice |= matches!(state.digest_check, DigestCheck::HashedUpTo(check_index) if index < check_index);
        });
        let (remaining_stream, write_done) = writer.start_slice(stream);
        let remaining_stream = remaining_stream.await.ok();
        self.fill.update(|state| {
            state.received_bytes += body.received_bytes();
            let started_at =
                state.fetched_slices.get_mut(&index).and_then(|slice| slice.started_at.take());
            if let Some(started_at) = started_at
                .filter(|_| remaining_stream.is_some() && len == self.fill.body.slice_len())
            {
                state.schedule.record_slice_time(started_at.elapsed());
            }
            if remaining_stream.is_some() {
                state.schedule.set(index, SliceState::Complete);
            } else {
                state.fetched_slices.remove(&index);
                state.schedule.set(index, SliceState::Failed);
            }
        });
        if remaining_stream.is_some() {
            tokio::spawn(self.clone().pin_when_stored(index, body, write_done));
        }
        remaining_stream
    }

    /// Waits until a downloaded slice has been written to the cache. Then holds the cached object open, so that its disk space cannot be
    /// reused.
    async fn pin_when_stored(self, index: u64, body: Arc<SharedBody>, write_done: impl Future) {
        write_done.await;
        let store = &self.bodies.store;
        let sliced_body = &self.fill.body;
        let object = store.uncounted().open_slice(sliced_body, index).await;
        // Looking up the head also marks it as used. It is older than its slices, so it would otherwise be evicted first.
        let is_usable = store.has_head_of(sliced_body).await && object.is_some();
        self.fill.update(|state| {
            if !is_usable {
                state.schedule.interests.retain(|_, interest| !interest.is_background);
            }
            let slice = state.fetched_slices.get_mut(&index);
            if let Some(slice) = slice.filter(|slice| Arc::ptr_eq(&slice.body, &body)) {
                slice.pin = object;
                slice.has_store_ended = true;
            }
        });
    }

    async fn reserve_memory(&self, index: u64) -> Option<OwnedSemaphorePermit> {
        let range = self.fill.body.slice_range(index);
        if self.bodies.store.is_stalled() {
            return None;
        }
        self.bodies.memory.reserve(Some(range.end - range.start)).await
    }

    /// Opens the writer of slice `index`. Returns `None` if another fetch is already storing the slice.
    async fn open_writer(
        &self,
        index: u64,
        memory_permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Option<BodyWriter>, StoreFailure> {
        let body = &self.fill.body;
        let key = body.slice_key(index);
        let range = body.slice_range(index);
        let len = range.end - range.start;
        // Ignore earlier purges, because a client that has begun to read a response is allowed to finish.
        let CollapseRole::Leader(guard) =
            self.bodies.in_flight.join_or_lead(&key, &self.request, None, |_| false)
        else {
            return Ok(None);
        };
        guard.record_tags(&body.head);
        let memory_permit = memory_permit.ok_or(StoreFailure::Busy)?;
        let writer = self.bodies.store.begin_slice(&key, &body.head, len).await?;
        Ok(Some(BodyWriter::new(guard, self.fallback(), Some(len), (writer, key), memory_permit)))
    }

    fn fallback(&self) -> OriginFallback {
        let body = &self.fill.body;
        OriginFallback::new(&self.bodies, &self.request, body.head.clone(), Some(body.len))
    }
}
