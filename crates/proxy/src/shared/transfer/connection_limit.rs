//! The adaptive concurrency limit for downloading one body's slices. It rises while throughput improves, and stops rising once the origin
//! throttles a request.
use std::time::Duration;

use tokio::time::Instant;

/// Minimum duration of a throughput measurement.
const MIN_SAMPLE_TIME: Duration = Duration::from_millis(200);
/// How long to wait for added connections to improve throughput before undoing the increase. Allows for TCP slow start.
const MAX_SAMPLE_TIME: Duration = Duration::from_secs(2);
/// How long to wait before trying more connections again, after an increase did not improve throughput.
const GROWTH_RETRY_DELAY: Duration = Duration::from_secs(30);
/// No connections are added to a download that is expected to finish within this time.
const MIN_TIME_LEFT: Duration = Duration::from_secs(1);
/// The factor by which the connection limit is raised. The increase is undone unless throughput grows by the factor [`MIN_GAIN`].
const GROWTH_FACTOR: usize = 4;
/// The factor by which throughput must grow for an increase of the connection limit to be retained.
const MIN_GAIN: f64 = 1.5;
/// The initial concurrency for range requests. Two requests overlap, so the origin is not idle between slices.
const INITIAL_RANGE_REQUESTS: usize = 2;

/// A snapshot of a download's progress, used to measure throughput.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FillProgress {
    /// Bytes that have arrived.
    pub(crate) received_bytes: u64,
    /// The number of bytes that the download's readers still need.
    pub(crate) remaining_bytes: u64,
    /// The number of origin responses whose bodies are being received.
    pub(crate) active_responses: usize,
}

/// The adaptive limit on concurrent origin requests for one body.
#[derive(Debug)]
pub(crate) struct ConnectionLimit {
    current: usize,
    ceiling: usize,
    /// The limit and throughput (bytes per second) before the last increase. `None` if no increase is being evaluated.
    baseline: Option<(usize, f64)>,
    /// The start time of the current throughput measurement, and the number of bytes received by then.
    sample_start: Option<(Instant, u64)>,
    paused_until: Option<Instant>,
}

impl ConnectionLimit {
    /// Creates a limit that can grow up to `ceiling`. It starts at 1 if one response is delivering the whole body (`has_whole_response`),
    /// and at [`INITIAL_RANGE_REQUESTS`] otherwise.
    pub(crate) fn new(ceiling: usize, has_whole_response: bool) -> Self {
        let current = if has_whole_response { 1 } else { INITIAL_RANGE_REQUESTS };
        Self {
            current,
            ceiling: ceiling.max(1),
            baseline: None,
            sample_start: None,
            paused_until: None,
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
        let is_settled = self.baseline.is_none() && self.current >= self.ceiling;
        if is_settled || self.paused_until.is_some_and(|until| now < until) {
            return;
        }
        let Some((started_at, start_bytes)) =
            self.sample_start.filter(|_| progress.active_responses > 0)
        else {
            self.sample_start = (progress.active_responses >= self.current())
                .then_some((now, progress.received_bytes));
            return;
        };
        let elapsed = now - started_at;
        if elapsed < MIN_SAMPLE_TIME {
            return;
        }
        let throughput = (progress.received_bytes - start_bytes) as f64 / elapsed.as_secs_f64();
        match self.baseline {
            Some((old_limit, old_throughput)) if throughput <= old_throughput * MIN_GAIN => {
                if elapsed < MAX_SAMPLE_TIME {
                    return;
                }
                self.current = old_limit.max(INITIAL_RANGE_REQUESTS);
                self.baseline = None;
                self.paused_until = Some(now + GROWTH_RETRY_DELAY);
            }
            _ if self.current >= self.ceiling
                || progress.remaining_bytes as f64 <= throughput * MIN_TIME_LEFT.as_secs_f64() =>
            {
                self.baseline = None;
            }
            _ => {
                self.baseline = Some((self.current, throughput));
                self.current = (self.current * GROWTH_FACTOR).min(self.ceiling);
            }
        }
        self.sample_start = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limits that follow each other in ten seconds, if `speed` gives the MiB a second for a number of connections.
    fn limits(mut limit: ConnectionLimit, len: u64, speed: impl Fn(usize) -> usize) -> Vec<usize> {
        let start = Instant::now();
        let mut received = 0;
        let mut seen = vec![limit.current()];
        for tick in 0..200 {
            let responses = limit.current();
            let progress = FillProgress {
                received_bytes: received,
                remaining_bytes: len.saturating_sub(received),
                active_responses: responses,
            };
            limit.observe(start + Duration::from_millis(50) * tick, progress);
            received += ((speed(responses) as u64) << 20) / 20;
            seen.push(limit.current());
        }
        seen.dedup();
        seen
    }

    #[test]
    fn connections_are_added_only_while_they_raise_the_speed() {
        let new = |ceiling| ConnectionLimit::new(ceiling, true);
        assert_eq!(limits(new(16), 1 << 40, |connections| 4 * connections), [1, 4, 16]);
        assert_eq!(limits(new(16), 1 << 40, |connections| 4 * connections.min(4)), [1, 4, 16, 4]);
        assert_eq!(limits(new(16), 1 << 40, |_| 100), [1, 4, 2]);
        assert_eq!(limits(new(1), 1 << 40, |connections| 4 * connections), [1]);
    }

    #[test]
    fn a_body_that_is_nearly_here_keeps_its_one_connection() {
        assert_eq!(limits(ConnectionLimit::new(16, true), 1 << 30, |_| 1000), [1]);
    }

    #[test]
    fn a_refusal_ends_the_growth() {
        let mut limit = ConnectionLimit::new(16, true);
        limit.lower_to(3);
        assert_eq!(limits(limit, 1 << 40, |connections| 4 * connections), [1, 3]);
    }
}
