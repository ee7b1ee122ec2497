//! The adaptive concurrency limit for downloading one body's slices. It rises while that makes the route's downloads faster in total, and
//! stops rising once the origin throttles a request.
//!
//! Only a trial shows whether the link is full or the service limits each connection. A trial costs the bytes that are on their way in the
//! response that it overtakes, about those of one round trip. TCP needs about ten round trips to reach its rate. So a trial waits for a
//! steady rate, and is skipped unless the downloads last well longer than that took, or the link has carried twice as much before.
use std::time::Duration;

use tokio::time::Instant;

use crate::route::traffic::TrafficTotals;

/// Minimum duration of a throughput measurement.
const MIN_SAMPLE_TIME: Duration = Duration::from_millis(150);
/// How long to wait for added connections to improve throughput before undoing the increase. Allows for TCP slow start.
const MAX_SAMPLE_TIME: Duration = Duration::from_secs(2);
/// How long to wait before trying more connections again, after an increase did not improve throughput.
const GROWTH_RETRY_DELAY: Duration = Duration::from_secs(30);
/// A rate is steady if it has grown by at most this factor since the last measurement.
const MAX_STEADY_GROWTH: f64 = 1.25;
/// A trial needs downloads that will last this many times as long as the rate has taken to become steady.
const MIN_RAMPS_LEFT: f64 = 2.0;
/// The factor by which a trial raises the connection limit.
const GROWTH_FACTOR: usize = 4;
/// A trial is undone unless the total rate grows by this share of the download's own rate.
const MIN_GAIN: f64 = 0.5;
/// The initial concurrency for range requests. Two requests overlap, so the origin is not idle between slices.
const INITIAL_RANGE_REQUESTS: usize = 2;

/// A snapshot of a download's progress, used to measure throughput.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FillProgress {
    /// Bytes that have arrived.
    pub(crate) received_bytes: u64,
    /// Bytes that readers still need.
    pub(crate) remaining_bytes: u64,
    /// The number of origin responses whose bodies are being received.
    pub(crate) active_responses: usize,
    /// All downloads of the route, this one included.
    pub(crate) route: TrafficTotals,
}

/// The adaptive limit on concurrent origin requests for one body.
#[derive(Debug)]
pub(crate) struct ConnectionLimit {
    current: usize,
    ceiling: usize,
    phase: Phase,
    /// The most that the route has received in a second during this download.
    peak_rate: f64,
    /// The start of the current throughput measurement.
    sample_start: Option<(Instant, FillProgress)>,
}

/// Rates are the route's, in bytes per second.
#[derive(Debug, Clone, Copy)]
enum Phase {
    /// The connections have not reached their rate yet.
    Ramping {
        elapsed: Duration,
        last_rate: Option<f64>,
    },
    /// They have, after this time.
    Steady {
        ramp_time: Duration,
    },
    /// The limit is raised, and has to exceed `goal_rate`.
    Trial {
        old_limit: usize,
        goal_rate: f64,
        /// The responses of the route's other downloads when it began.
        others: usize,
    },
    Paused {
        until: Instant,
    },
}

impl Phase {
    const START: Self = Self::Ramping { elapsed: Duration::ZERO, last_rate: None };
}

impl ConnectionLimit {
    /// Creates a limit that can grow up to `ceiling`. It starts at 1 if one response is delivering the whole body (`has_whole_response`),
    /// and at [`INITIAL_RANGE_REQUESTS`] otherwise.
    pub(crate) fn new(ceiling: usize, has_whole_response: bool) -> Self {
        let current = if has_whole_response { 1 } else { INITIAL_RANGE_REQUESTS };
        Self {
            current,
            ceiling: ceiling.max(1),
            phase: Phase::START,
            peak_rate: 0.0,
            sample_start: None,
        }
    }

    /// The concurrency limit for prefetching slices that no client is waiting for yet.
    pub(crate) fn current(&self) -> usize {
        self.current.min(self.ceiling)
    }

    /// The hard concurrency limit, which also applies to slices that clients are waiting for.
    pub(crate) fn ceiling(&self) -> usize {
        self.ceiling
    }

    /// Permanently lowers the hard concurrency limit after the origin has throttled a request. The new limit is `running_requests`, the
    /// number of requests still in progress, but at least 1.
    pub(crate) fn lower_to(&mut self, running_requests: usize) {
        self.ceiling = running_requests.clamp(1, self.ceiling);
    }

    /// Measures throughput, then raises the limit or undoes an increase that did not help.
    pub(crate) fn observe(&mut self, now: Instant, progress: FillProgress) {
        if progress.active_responses == 0 {
            self.sample_start = None;
        }
        let Some((started_at, start)) = self.sample_start else {
            self.sample_start =
                (progress.active_responses >= self.current()).then_some((now, progress));
            return;
        };
        let sample_time = now - started_at;
        if sample_time < MIN_SAMPLE_TIME {
            return;
        }
        let rate_of = |bytes: u64| bytes as f64 / sample_time.as_secs_f64();
        let own_rate = rate_of(progress.received_bytes.saturating_sub(start.received_bytes));
        // The route does not count slices that come from other members.
        let rate =
            own_rate.max(rate_of(progress.route.received_bytes - start.route.received_bytes));
        let others = progress.route.responses.saturating_sub(progress.active_responses);
        self.phase = match self.phase {
            Phase::Ramping { elapsed, last_rate }
                if last_rate.is_none_or(|last_rate| rate > last_rate * MAX_STEADY_GROWTH) =>
            {
                Phase::Ramping { elapsed: elapsed + sample_time, last_rate: Some(rate) }
            }
            Phase::Ramping { elapsed, .. } => {
                Phase::Steady { ramp_time: (elapsed + sample_time).min(MAX_SAMPLE_TIME) }
            }
            Phase::Trial { goal_rate, .. } if rate > goal_rate => Phase::START,
            Phase::Trial { .. } if sample_time < MAX_SAMPLE_TIME => return,
            Phase::Trial { old_limit, others: others_before, .. } => {
                self.current = old_limit.max(INITIAL_RANGE_REQUESTS);
                // The end of other downloads may have hidden a gain.
                if others < others_before {
                    Phase::START
                } else {
                    Phase::Paused { until: now + GROWTH_RETRY_DELAY }
                }
            }
            Phase::Paused { until } if until <= now => Phase::START,
            phase @ (Phase::Paused { .. } | Phase::Steady { .. }) => phase,
        };
        self.sample_start = Some((now, progress));
        self.peak_rate = self.peak_rate.max(rate);
        let has_room = rate < self.peak_rate / 2.0;
        if let Phase::Steady { ramp_time } = self.phase
            && self.current < self.ceiling
            && (has_room
                || will_last(progress.remaining_bytes, own_rate, ramp_time)
                    && will_last(progress.route.remaining_bytes, rate, ramp_time))
        {
            let goal_rate = rate + own_rate * MIN_GAIN;
            self.phase = Phase::Trial { old_limit: self.current, goal_rate, others };
            self.current = (self.current * GROWTH_FACTOR).min(self.ceiling);
            self.sample_start = None;
        }
    }
}

/// Whether downloads last long enough at their `rate` for new connections to pay.
fn will_last(remaining_bytes: u64, rate: f64, ramp_time: Duration) -> bool {
    remaining_bytes as f64 > rate * ramp_time.as_secs_f64() * MIN_RAMPS_LEFT
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(10);

    /// A link, in MB a second. Each connection begins with 15 KB in a round trip, and doubles that up to its limit or its share.
    #[derive(Clone, Copy)]
    struct Link {
        rate: f64,
        connection_rate: f64,
        round_trip_ms: f64,
        /// The connections of the route's other downloads, which are in full flow.
        others: usize,
        /// When those end.
        others_end: Duration,
    }

    const FULL: Link = Link {
        rate: 100.0,
        connection_rate: 100.0,
        round_trip_ms: 40.0,
        others: 0,
        others_end: Duration::MAX,
    };
    const LIMITED: Link = Link { connection_rate: 4.0, ..FULL };

    /// The limits that follow each other in the first twenty seconds of a download of `megabytes`.
    fn limits(mut limit: ConnectionLimit, megabytes: u64, link: Link) -> Vec<usize> {
        let start = Instant::now();
        let mut opened_at = Vec::new();
        let mut own_bytes = 0;
        let mut route_bytes = 0;
        let mut seen = vec![limit.current()];
        for tick in 0..2000 {
            let Some(remaining_bytes) = (megabytes * 1_000_000).checked_sub(own_bytes) else {
                break;
            };
            opened_at.resize(limit.current(), tick);
            let others = if TICK * tick < link.others_end { link.others } else { 0 };
            let responses = others + opened_at.len();
            let route = TrafficTotals { received_bytes: route_bytes, remaining_bytes, responses };
            let progress = FillProgress {
                received_bytes: own_bytes,
                remaining_bytes,
                active_responses: opened_at.len(),
                route,
            };
            limit.observe(start + TICK * tick, progress);
            seen.push(limit.current());
            let rate_after = |ticks: u32| {
                let round_trips = (TICK * ticks).as_secs_f64() * 1e3 / link.round_trip_ms;
                (round_trips.floor().exp2() * 15.0 / link.round_trip_ms).min(link.connection_rate)
            };
            let own: f64 = opened_at.iter().map(|opened| rate_after(tick - opened)).sum();
            let wanted = own + others as f64 * link.connection_rate;
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "a small count"
            )]
            let bytes = |rate: f64| {
                (rate * (link.rate / wanted).min(1.0) * 1e6 * TICK.as_secs_f64()) as u64
            };
            own_bytes += bytes(own);
            route_bytes += bytes(wanted);
        }
        seen.dedup();
        seen
    }

    #[test]
    fn connections_are_added_only_while_they_raise_the_rate_of_the_route() {
        let new = || ConnectionLimit::new(16, true);
        for (link, expected) in [
            (LIMITED, &[1, 4, 16][..]),
            (Link { others: 8, ..LIMITED }, &[1, 4, 16]),
            (Link { connection_rate: 25.0, ..FULL }, &[1, 4, 16, 4]),
            (FULL, &[1, 4, 2]),
            (Link { round_trip_ms: 120.0, ..FULL }, &[1, 4, 2]),
            // They would only take from the others.
            (Link { others: 5, ..FULL }, &[1, 4, 2]),
        ] {
            assert_eq!(limits(new(), 1_000_000, link), expected);
        }
        assert_eq!(limits(ConnectionLimit::new(1, true), 1_000_000, LIMITED), [1]);
    }

    #[test]
    fn a_body_that_ends_soon_after_slow_start_keeps_its_one_connection() {
        let far = Link { rate: 33.0, connection_rate: 33.0, round_trip_ms: 120.0, ..FULL };
        for link in [FULL, far] {
            assert_eq!(limits(ConnectionLimit::new(16, true), 100, link), [1]);
        }
        assert_eq!(limits(ConnectionLimit::new(16, true), 20, LIMITED)[..2], [1, 4]);
    }

    #[test]
    fn the_end_of_other_downloads_hides_no_gain() {
        let link = Link { others: 16, others_end: Duration::from_millis(400), ..LIMITED };
        assert_eq!(limits(ConnectionLimit::new(16, true), 1_000_000, link).last(), Some(&16));
    }

    #[test]
    fn the_last_download_takes_the_room_that_the_others_have_left() {
        let others_end = Duration::from_millis(600);
        let link = Link { connection_rate: 25.0, others: 5, others_end, ..FULL };
        assert_eq!(limits(ConnectionLimit::new(16, true), 20, link), [1, 4]);
    }

    #[test]
    fn a_refusal_ends_the_growth() {
        let mut limit = ConnectionLimit::new(16, true);
        limit.lower_to(3);
        assert_eq!(limits(limit, 1_000_000, LIMITED), [1, 3]);
    }
}
