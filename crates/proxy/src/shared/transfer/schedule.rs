//! Decides which slices of a body to request next, from the readers' positions, the slice states and the time. No I/O.
//!
//! The *stream* is the origin's first response, if that response contains the whole body. The stream delivers slices in order until range
//! requests overtake it. If the origin does not support ranges, the stream simply delivers every slice, so that case needs no separate
//! code.
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use super::connection_limit::{ConnectionLimit, FillProgress};

/// A download gives up on range requests after the origin has throttled this many in a row. A throttled request counts only if the download
/// had no other request running.
const MAX_THROTTLED_REQUESTS: u32 = 3;
/// Maximum `Retry-After` to wait for if giving up on range requests would cost little. It costs little if no slice has arrived yet. It also
/// costs little if the origin is already sending the whole body, and will soon reach the slices that readers need.
const MAX_RETRY_AFTER_IDLE: Duration = Duration::from_secs(5);
/// Maximum `Retry-After` to wait for in the middle of a download. It is long because giving up makes each reader contact the origin itself,
/// where it would be throttled too and fail.
const MAX_RETRY_AFTER_ACTIVE: Duration = Duration::from_mins(1);
/// Maximum number of retries for a failed slice request.
const MAX_RETRIES: u32 = 3;
/// The delay before a failed slice request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(400);
/// The number of recent slice download times whose median is used to detect a slow slice.
const SLICE_TIME_SAMPLES: usize = 15;
/// A slice must take at least this much longer than the median before it is retried on a new connection.
const MIN_STRAGGLER_LAG: Duration = Duration::from_millis(500);

/// The download state of one slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SliceState {
    Missing,
    Requested,
    Arriving,
    /// The slice has arrived, or was stored before.
    Complete,
    /// The download failed, and is not retried unless another client needs the slice.
    Failed,
}

/// The slices that one reader has yet to read.
#[derive(Debug, Clone)]
pub(crate) struct ReaderInterest {
    pub(crate) slices: Range<u64>,
    /// The slice at which the reader began.
    pub(crate) first_slice: u64,
    /// Whether the reader originally wanted the whole body.
    pub(crate) wants_whole_body: bool,
    /// True if the slices are downloaded in the background, without a client. `slices` then advances as slices complete, and this entry is
    /// removed at the first failure.
    pub(crate) is_background: bool,
}

impl ReaderInterest {
    /// Creates the entry for a client that is about to read `slices`. `wants_whole_body` is true if the client wants the whole body.
    pub(crate) fn new(slices: Range<u64>, wants_whole_body: bool) -> Self {
        Self { first_slice: slices.start, slices, wants_whole_body, is_background: false }
    }
}

/// What to do next with the origin's whole-body response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StreamAction {
    /// Skip to this slice, and receive it.
    Receive(u64),
    Wait,
    End,
}

/// Why a slice request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SliceFailure {
    /// The origin answered 429. Retry after this delay.
    Throttled(Duration),
    /// The origin answered 503, which may mean overload or a short outage. Retry after this delay.
    Overloaded(Duration),
    /// The origin or the cache has failed.
    Unavailable,
    /// The origin did not return a cacheable range of the version being downloaded, for example because the file has changed.
    OtherVersion,
}

#[derive(Debug)]
struct WholeBodyStream {
    /// The index of the next slice that the whole-body response will deliver, not counting a slice that is already arriving.
    next_slice: u64,
    /// Whether this response stays open, unread, after range requests take over. It is the fallback if ranges are rejected or return
    /// another version.
    is_fallback: bool,
}

/// Decides which slices of a body to request next.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct SliceSchedule {
    /// The download state of each slice, by index. Slices that have not been looked up yet are absent.
    states: BTreeMap<u64, SliceState>,
    /// The slices that each reader has yet to read, by the reader's number.
    pub(crate) interests: BTreeMap<u64, ReaderInterest>,
    /// Maximum number of slices that are fetched ahead of a reader.
    prefetch_window: u64,
    limit: ConnectionLimit,
    stream: Option<WholeBodyStream>,
    /// The number of range requests in progress.
    range_requests: usize,
    /// Whether this download has given up on range requests to the origin.
    are_ranges_useless: bool,
    paused_until: Option<Instant>,
    throttle_count: u32,
    was_throttled: bool,
    /// The end of the backoff after the origin's first 503. Until then, further 503s count as the same short outage. Later ones count as
    /// throttling.
    outage_until: Option<Instant>,
    /// Whether the origin has sent a slice.
    has_received_slice: bool,
    /// The number of failed requests for each slice that is still missing.
    failure_counts: BTreeMap<u64, u32>,
    /// Whether waiting tasks must be woken, because slice states or reader positions have changed. Reset by [`Self::take_changed`].
    has_changed: bool,
    /// The download times of recent slices, each with the number of `link_sharers` at its end.
    slice_times: Vec<(Duration, usize)>,
    /// The number of responses that the route is receiving.
    link_sharers: usize,
}

impl SliceSchedule {
    pub(crate) fn new(max_connections: usize, prefetch_window: u64) -> Self {
        Self {
            states: BTreeMap::new(),
            interests: BTreeMap::new(),
            prefetch_window,
            limit: ConnectionLimit::new(max_connections, false),
            stream: None,
            range_requests: 0,
            are_ranges_useless: false,
            paused_until: None,
            throttle_count: 0,
            was_throttled: false,
            outage_until: None,
            has_received_slice: false,
            failure_counts: BTreeMap::new(),
            has_changed: false,
            slice_times: Vec::new(),
            link_sharers: 1,
        }
    }

    /// Registers an origin response that carries the whole body. With `is_fallback`, it stays open after range requests have overtaken it,
    /// which costs the bytes that fill the buffers on its way.
    pub(crate) fn begin_stream(&mut self, is_fallback: bool) {
        self.limit = ConnectionLimit::new(self.limit.ceiling(), true);
        self.stream = Some(WholeBodyStream { next_slice: 0, is_fallback });
    }

    pub(crate) fn end_stream(&mut self) {
        self.stream = None;
    }

    pub(crate) fn has_stream(&self) -> bool {
        self.stream.is_some()
    }

    pub(crate) fn are_ranges_useless(&self) -> bool {
        self.are_ranges_useless
    }

    pub(crate) fn give_up_ranges(&mut self) {
        self.are_ranges_useless = true;
    }

    /// The state of a slice, if it is known.
    pub(crate) fn known_state(&self, index: u64) -> Option<SliceState> {
        self.states.get(&index).copied()
    }

    fn state(&self, index: u64) -> SliceState {
        self.known_state(index).unwrap_or(SliceState::Missing)
    }

    pub(crate) fn set(&mut self, index: u64, state: SliceState) {
        self.states.insert(index, state);
        self.has_changed |= state == SliceState::Failed;
    }

    /// Returns whether a slice was found or failed, or a reader's range advanced, since the last call. If so, the caller must wake the
    /// waiting tasks.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Looks up which slices ahead of the readers are stored, and advances background downloads past complete slices.
    pub(crate) fn scan_stored_slices(&mut self, is_stored: impl Fn(u64) -> bool) {
        let progress = |schedule: &Self| {
            (
                schedule.states.len(),
                schedule.interests.values().map(|interest| interest.slices.start + 1).sum::<u64>(),
            )
        };
        let old_progress = progress(self);
        let states = &mut self.states;
        let window = self.prefetch_window;
        let mut state = |index| {
            let initial_state =
                || if is_stored(index) { SliceState::Complete } else { SliceState::Missing };
            *states.entry(index).or_insert_with(initial_state)
        };
        self.interests.retain(|_, interest| {
            let is_background = interest.is_background;
            let slices = &mut interest.slices;
            while is_background && !slices.is_empty() && state(slices.start) == SliceState::Complete
            {
                slices.start += 1;
            }
            let failed_slices =
                limit_to_window(slices, window).filter(|index| state(*index) == SliceState::Failed);
            let has_failed = failed_slices.count() > 0;
            !(is_background && (has_failed || slices.is_empty()))
        });
        self.has_changed |= progress(self) != old_progress;
    }

    /// Chooses the slices to request now, marks them as requested, and returns them as `(slice index, reader ID)` pairs. `prefetch_limit`
    /// is the concurrency limit for prefetching slices that no client is waiting for.
    pub(crate) fn next_requests(&mut self, now: Instant, prefetch_limit: usize) -> Vec<(u64, u64)> {
        let is_long_pause =
            self.paused_until.is_some_and(|until| until > now + self.max_retry_after());
        self.are_ranges_useless |= is_long_pause && self.running_requests() == 0;
        let mut candidates = Vec::new();
        for (reader_id, interest) in &self.interests {
            let background_penalty = if interest.is_background { self.prefetch_window } else { 0 };
            let missing_slices = limit_to_window(&interest.slices, self.prefetch_window)
                .filter(|index| self.state(*index) == SliceState::Missing);
            candidates.extend(missing_slices.map(|index| {
                (
                    index - interest.slices.start + background_penalty,
                    index,
                    *reader_id,
                    interest.wants_whole_body,
                )
            }));
        }
        candidates.sort_unstable();
        let mut requests = Vec::new();
        for (distance, index, reader_id, wants_whole_body) in candidates {
            let next_streamed = self.stream.as_ref().map(|stream| stream.next_slice);
            if self.state(index) != SliceState::Missing {
                continue;
            }
            if self.are_ranges_useless {
                // A client that wants a range waits for the whole-body response only if that response is about to reach the slice.
                // Otherwise its own origin request is faster.
                let will_be_streamed = next_streamed.is_some_and(|next_streamed| {
                    next_streamed <= index && (wants_whole_body || index <= next_streamed + 1)
                });
                if distance == 0 && !will_be_streamed || next_streamed.is_none() {
                    self.set(index, SliceState::Failed);
                }
                continue;
            }
            let is_streamed = next_streamed == Some(index) && self.is_streaming();
            let has_capacity = if distance == 0 && !is_streamed {
                self.range_requests == 0 || self.running_requests() < self.limit.ceiling()
            } else if distance == 0 && self.begins_ahead_of_stream(reader_id, index) {
                self.running_requests() < self.limit.ceiling()
            } else {
                self.running_requests() < self.limit.current().min(prefetch_limit)
            };
            if has_capacity && self.paused_until.is_none_or(|until| until <= now) {
                self.begin_request(index);
                requests.push((index, reader_id));
            }
        }
        requests
    }

    /// Whether `reader_id` needs its own range request to avoid waiting for bytes that it does not want. That is the case if its first
    /// slice is `index`, and the origin's whole-body response is still delivering slice `index - 1`. A reader that started earlier does not
    /// qualify. It has already read slice `index - 1`, even if that slice is not yet marked as complete.
    fn begins_ahead_of_stream(&self, reader_id: u64, index: u64) -> bool {
        self.is_stream_receiving()
            && self.interests.get(&reader_id).is_some_and(|interest| interest.first_slice == index)
    }

    /// Returns the longest `Retry-After` worth waiting for. Beyond it, readers are better served by giving up on range requests.
    fn max_retry_after(&self) -> Duration {
        let Some(stream) = &self.stream else {
            return if self.has_received_slice {
                MAX_RETRY_AFTER_ACTIVE
            } else {
                MAX_RETRY_AFTER_IDLE
            };
        };
        // Estimate how long the whole-body response needs to reach the furthest reader. That is the cost of giving up on range requests.
        let furthest_slice =
            self.interests.values().map(|interest| interest.slices.start).max().unwrap_or(0);
        let slices_behind =
            u32::try_from(furthest_slice.saturating_sub(stream.next_slice)).unwrap_or(u32::MAX);
        let time_per_slice = self.slice_times.last().map_or(Duration::ZERO, |(time, _)| *time);
        time_per_slice
            .saturating_mul(slices_behind)
            .clamp(MAX_RETRY_AFTER_IDLE, MAX_RETRY_AFTER_ACTIVE)
    }

    /// Records the start of a range request for slice `index`.
    pub(crate) fn begin_request(&mut self, index: u64) {
        self.set(index, SliceState::Requested);
        self.range_requests += 1;
    }

    /// Records the end of a range request.
    pub(crate) fn end_request(&mut self) {
        self.range_requests -= 1;
    }

    /// Reserves slice `index` for a response that is about to deliver it. Returns `false` if the slice is already arriving or complete.
    pub(crate) fn claim(&mut self, index: u64) -> bool {
        let is_free = !matches!(self.state(index), SliceState::Arriving | SliceState::Complete);
        if is_free {
            self.set(index, SliceState::Arriving);
            self.throttle_count = 0;
            self.has_received_slice = true;
            self.failure_counts.remove(&index);
        }
        is_free
    }

    /// Records a failed slice request and decides whether to retry. Call it after [`Self::end_request`].
    pub(crate) fn fail(&mut self, index: u64, failure: SliceFailure, now: Instant) {
        let running_requests = self.running_requests();
        let should_retry = match failure {
            SliceFailure::Overloaded(pause) if self.outage_until.is_none_or(|end| now < end) => {
                self.outage_until.get_or_insert(now + pause);
                self.paused_until = self.paused_until.max(Some(now + pause));
                true
            }
            SliceFailure::Throttled(pause) | SliceFailure::Overloaded(pause) => {
                self.limit.lower_to(running_requests);
                self.paused_until = Some(now + pause);
                self.throttle_count += u32::from(running_requests == 0);
                if let Some(stream) = &mut self.stream {
                    // Stop keeping the whole-body response as a fallback, because it uses one of the few connections that the origin
                    // allows. Keep it only if the pause blocks other requests for a long time.
                    stream.is_fallback &= pause > MAX_RETRY_AFTER_IDLE;
                }
                self.was_throttled = true;
                let should_retry =
                    running_requests > 0 || self.throttle_count < MAX_THROTTLED_REQUESTS;
                self.are_ranges_useless |= !should_retry;
                should_retry
            }
            // Retry only once a slice has arrived. Before that, the readers have sent nothing and can forward their clients' requests to
            // the origin.
            SliceFailure::Unavailable
                if self.has_received_slice && self.count_failure(index) <= MAX_RETRIES =>
            {
                self.paused_until = self.paused_until.max(Some(now + RETRY_DELAY));
                true
            }
            _ => {
                self.are_ranges_useless |=
                    failure == SliceFailure::OtherVersion || self.has_stream();
                self.has_stream()
            }
        };
        if self.state(index) == SliceState::Requested {
            self.set(index, if should_retry { SliceState::Missing } else { SliceState::Failed });
        }
    }

    /// Counts a failed request for a slice, and returns how many have failed.
    fn count_failure(&mut self, index: u64) -> u32 {
        let failures = self.failure_counts.entry(index).or_default();
        *failures += 1;
        *failures
    }

    /// Decides whether the whole-body response reads another slice, waits or ends. Marks a chosen slice as arriving.
    pub(crate) fn next_stream_action(&mut self) -> StreamAction {
        let Some(WholeBodyStream { next_slice, is_fallback }) = self.stream else {
            return StreamAction::End;
        };
        let is_overtaken = !self.is_streaming();
        let is_incomplete = |index: &u64| self.state(*index) != SliceState::Complete;
        let remaining_ranges = self
            .interests
            .values()
            .map(|interest| interest.slices.start.max(next_slice)..interest.slices.end);
        if is_overtaken && !is_fallback && !self.are_ranges_useless
            || !remaining_ranges.flatten().any(|index| is_incomplete(&index))
        {
            return StreamAction::End;
        }
        let wanted_slices = self
            .interests
            .values()
            .flat_map(|interest| limit_to_window(&interest.slices, self.prefetch_window));
        let mut unclaimed_slices = wanted_slices
            .filter(|index| is_incomplete(index) && self.state(*index) != SliceState::Arriving);
        let chosen_slice = if self.are_ranges_useless {
            unclaimed_slices.filter(|index| *index >= next_slice).min()
        } else {
            unclaimed_slices.find(|index| *index == next_slice)
        };
        let Some(index) = chosen_slice else { return StreamAction::Wait };
        self.claim(index);
        self.stream = Some(WholeBodyStream { next_slice: index + 1, is_fallback });
        StreamAction::Receive(index)
    }

    /// Whether a whole-body response is open, and no range request has fetched its next slice.
    fn is_streaming(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| {
            !matches!(self.state(stream.next_slice), SliceState::Arriving | SliceState::Complete)
        })
    }

    /// Returns the number of origin requests in progress: all range requests, plus the whole-body response if it is still delivering
    /// slices.
    pub(crate) fn running_requests(&self) -> usize {
        self.range_requests + usize::from(self.is_streaming() || self.is_stream_receiving())
    }

    /// Returns the number of requests that count against the node-wide concurrency limit. Excludes a whole-body response that is paused,
    /// for example for a slow client.
    pub(crate) fn active_requests(&self) -> usize {
        self.range_requests + usize::from(self.is_stream_receiving())
    }

    fn is_stream_receiving(&self) -> bool {
        let streamed_slice =
            self.stream.as_ref().and_then(|stream| stream.next_slice.checked_sub(1));
        streamed_slice
            .is_some_and(|streamed_slice| self.state(streamed_slice) == SliceState::Arriving)
    }

    /// Returns the number of slices from the position of the reader that has most left to its end.
    pub(crate) fn unread_slices(&self) -> u64 {
        let slices = self.interests.values().map(|interest| &interest.slices);
        slices.map(|slices| slices.end.saturating_sub(slices.start)).max().unwrap_or(0)
    }

    /// Adapts the concurrency limit to the measured throughput.
    pub(crate) fn observe(&mut self, now: Instant, progress: FillProgress) {
        self.link_sharers = progress.route.responses.max(1);
        self.limit.observe(now, progress);
    }

    /// The number of concurrent requests that the origin tolerates. `None` if it has not throttled any.
    pub(crate) fn tolerated_concurrency(&self) -> Option<usize> {
        self.was_throttled.then(|| self.limit.ceiling())
    }

    /// Records the download time of a full-length slice, for detecting unusually slow slices.
    pub(crate) fn record_slice_time(&mut self, time: Duration) {
        if self.slice_times.len() == SLICE_TIME_SAMPLES {
            self.slice_times.remove(0);
        }
        self.slice_times.push((time, self.link_sharers));
    }

    /// Whether a slice is slow enough to retry on a new connection. `received_fraction` is the fraction (0 to 1) received after `elapsed`.
    pub(crate) fn is_straggler(&self, elapsed: Duration, received_fraction: f64) -> bool {
        // On a full link, a slice takes longer in step with the responses that have joined since.
        let expected_time = |(time, sharers): &(Duration, usize)| {
            time.mul_f64((self.link_sharers as f64 / *sharers as f64).max(1.0))
        };
        let mut times: Vec<_> = self.slice_times.iter().map(expected_time).collect();
        times.sort_unstable();
        let Some(median) = times.get(times.len() / 2) else { return false };
        let has_capacity = !self.was_throttled && self.limit.ceiling() > 1;
        has_capacity
            && !self.are_ranges_useless
            && elapsed >= median.mul_f64(1.5).max(*median + MIN_STRAGGLER_LAG)
            // The slice is arriving at less than half the median speed.
            && received_fraction * 2.0 < elapsed.div_duration_f64(*median)
            && received_fraction < 0.9
    }
}

/// Truncates the range `slices` to at most `window` slices.
fn limit_to_window(slices: &Range<u64>, window: u64) -> Range<u64> {
    slices.start..slices.end.min(slices.start.saturating_add(window))
}

#[cfg(test)]
mod tests;
