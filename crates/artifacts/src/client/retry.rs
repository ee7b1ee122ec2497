//! [`RetryState`]: repeats a request after a transient error, and waits out a quota.
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::error::WarmError;
use super::observer::WarmObserver;
use super::requests::{ClientRequest, OpenResponse, WarmClient, cause_of_wait};

/// The backoff before each retry, in milliseconds. Up to 25% of random jitter is added, so that concurrent requests do not retry in
/// lockstep.
const BACKOFFS_MS: [u64; 3] = [100, 400, 1600];
const DEFAULT_MAX_WAIT: Duration = Duration::from_mins(15);
/// The precision of `Retry-After`. A server that is briefly busy asks for this delay, which is no longer than a backoff.
const SHORT_DELAY: Duration = Duration::from_secs(1);
/// Number of consecutive requests that must exhaust their retries before the service is considered down. Retries are then disabled until a
/// request succeeds.
const MAX_EXHAUSTED_REQUESTS: usize = 4;

/// The retry state shared by all requests of one `warm` run.
pub(crate) struct RetryState<'a> {
    max_wait: Duration,
    observer: &'a dyn WarmObserver,
    exhausted_requests: AtomicUsize,
    successes: AtomicUsize,
    /// When the latest wait that the observer knows of ends.
    announced_until: Mutex<Option<Instant>>,
    /// The failure that has outlasted its retries behind a stored answer.
    hidden_failure: Mutex<Option<WarmError>>,
}

/// The failed attempts of one request.
#[derive(Default)]
struct FailedAttempts {
    /// The number of retries, not counting those after a wait for a quota.
    retry_count: usize,
    /// The run's number of successes at the last wait for a quota.
    successes: usize,
    /// The number and the total time of the waits for a quota since any request has succeeded.
    wait_count: usize,
    waited: Duration,
}

impl<'a> RetryState<'a> {
    pub(crate) fn new(max_wait: Option<Duration>, observer: &'a dyn WarmObserver) -> Self {
        Self {
            max_wait: max_wait.unwrap_or(DEFAULT_MAX_WAIT),
            observer,
            exhausted_requests: AtomicUsize::default(),
            successes: AtomicUsize::default(),
            announced_until: Mutex::default(),
            hidden_failure: Mutex::default(),
        }
    }

    pub(crate) async fn run<T, F: Future<Output = Result<T, WarmError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, WarmError> {
        let mut attempts = FailedAttempts::default();
        loop {
            let error = match attempt().await {
                Ok(value) => {
                    self.note_success();
                    return Ok(value);
                }
                Err(error) => error,
            };
            let Some(delay) = self.next_delay(&error, &mut attempts) else {
                return Err(self.with_advice(error));
            };
            self.sleep(delay, &error).await;
        }
    }

    /// Sends a request, and repeats it while the node hides a failure of the service. Such an answer may be outdated, and a substitute
    /// is not stored. It is accepted in the end, so that stored artifacts can be kept during an outage.
    pub(crate) async fn open(
        &self,
        requests: WarmClient<'_>,
        request: &ClientRequest,
    ) -> Result<OpenResponse, WarmError> {
        let mut attempts = FailedAttempts::default();
        loop {
            let response = requests.open(request).await?;
            let failure =
                response.hidden_failure().filter(|failure| !self.has_given_up_on(failure));
            let Some(failure) = failure else { return Ok(response) };
            let Some(delay) = self.next_delay(&failure, &mut attempts) else {
                self.observer.warn(&format!(
                    "{failure}, so warm goes on with stored answers, which may be outdated"
                ));
                *self.hidden_failure.lock() = Some(self.with_advice(failure));
                return Ok(response);
            };
            drop(response);
            self.sleep(delay, &failure).await;
        }
    }

    pub(crate) fn take_hidden_failure(&self) -> Option<WarmError> {
        self.hidden_failure.lock().take()
    }

    /// Whether the run accepts a stored answer that hides `failure` at once. An outage does not show that waiting for a quota is useless.
    fn has_given_up_on(&self, failure: &WarmError) -> bool {
        let earlier = self.hidden_failure.lock();
        earlier.as_ref().is_some_and(|earlier| earlier.is_over_quota() || !failure.is_over_quota())
    }

    fn note_success(&self) {
        self.exhausted_requests.store(0, Relaxed);
        self.successes.fetch_add(1, Relaxed);
    }

    /// Returns the delay before the next attempt, or `None` if the request should not be retried.
    fn next_delay(&self, error: &WarmError, attempts: &mut FailedAttempts) -> Option<Duration> {
        let requested_delay = match error {
            WarmError::Refused { retry_after, .. } => (*retry_after)?,
            // Retry a truncated body only once. A digest mismatch also truncates the body, and each attempt would then download the whole
            // file again.
            WarmError::IncompleteResponse { .. } if attempts.retry_count == 0 => Duration::ZERO,
            _ => return None,
        };
        if self.exhausted_requests.load(Relaxed) >= MAX_EXHAUSTED_REQUESTS {
            return None;
        }
        let delay = if error.is_over_quota() && !requested_delay.is_zero() {
            if requested_delay > self.max_wait {
                return None;
            }
            attempts.add_wait(requested_delay, self.successes.load(Relaxed), self.max_wait)
        } else {
            if requested_delay > self.max_wait.max(SHORT_DELAY) {
                return None;
            }
            attempts.add_retry().map(|backoff| backoff.max(requested_delay))
        };
        self.exhausted_requests.fetch_add(usize::from(delay.is_none()), Relaxed);
        delay
    }

    /// Sleeps before a retry. Concurrent requests meet the same quota, so the observer learns only of the first one.
    async fn sleep(&self, delay: Duration, error: &WarmError) {
        if let WarmError::Refused { status, retry_after: Some(requested_delay), .. } = error
            && *requested_delay >= SHORT_DELAY
        {
            let now = Instant::now();
            let mut announced_until = self.announced_until.lock();
            let announced =
                announced_until.map_or(Duration::ZERO, |end| end.saturating_duration_since(now));
            if announced.is_zero() || delay > announced + 2 * SHORT_DELAY {
                *announced_until = now.checked_add(delay);
                self.observer.wait(delay, cause_of_wait(*status));
            }
        }
        tokio::time::sleep(delay).await;
    }

    fn with_advice(&self, mut error: WarmError) -> WarmError {
        let is_over_quota = error.is_over_quota();
        if let WarmError::Refused { detail, retry_after: Some(delay), .. } = &mut error
            && !delay.is_zero()
            && (is_over_quota || *delay > self.max_wait)
        {
            *detail = format!(
                "{detail}; repeat the command in {} s to fetch the rest, or raise --max-wait",
                delay.as_secs()
            );
        }
        error
    }
}

impl FailedAttempts {
    /// Returns the next backoff, unless the retries are used up.
    fn add_retry(&mut self) -> Option<Duration> {
        let backoff_ms = BACKOFFS_MS.get(self.retry_count)?;
        self.retry_count += 1;
        Some(Duration::from_millis(
            backoff_ms + getrandom::u64().unwrap_or_default() % (backoff_ms / 4),
        ))
    }

    /// Returns `delay`, unless several waits have together passed `max_wait` without any success of the run.
    fn add_wait(
        &mut self,
        delay: Duration,
        successes: usize,
        max_wait: Duration,
    ) -> Option<Duration> {
        if self.successes != successes {
            *self = Self { retry_count: self.retry_count, successes, ..Self::default() };
        }
        self.wait_count += 1;
        self.waited = self.waited.saturating_add(delay);
        (self.wait_count <= BACKOFFS_MS.len() || self.waited <= max_wait).then_some(delay)
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, StatusCode};
    use straightway_caching::Timestamp;

    use super::*;
    use crate::client::requests::retry_after;

    struct Silent;

    impl WarmObserver for Silent {
        fn begin(&self, _: usize, _: Option<u64>) {}
        fn advance(&self, _: u64) {}
        fn fail(&self, _: &WarmError) {}
        fn warn(&self, _: &str) {}
    }

    fn refusal(status: u16, name: &'static str, value: &str) -> WarmError {
        let status = StatusCode::from_u16(status).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());
        let retry_after = retry_after(status, &headers, Timestamp::from_unix_ms(0));
        WarmError::Refused { path: String::new(), status, detail: String::new(), retry_after }
    }

    #[test]
    fn the_answer_decides_on_the_pause() {
        for (status, name, value, seconds) in [
            (500, "retry-after", "soon", Some(0)),
            (503, "retry-after", "7", Some(7)),
            (503, "retry-after", "Thu, 01 Jan 1970 00:00:09 GMT", Some(9)),
            (503, "retry-after", "3600", None),
            (404, "retry-after", "1", None),
            (504, "content-type", "application/problem+json", None),
        ] {
            let pause = RetryState::new(None, &Silent)
                .next_delay(&refusal(status, name, value), &mut FailedAttempts::default());
            assert_eq!(pause.map(|pause| pause.as_secs()), seconds, "{status} {value}");
        }
    }

    #[test]
    fn a_service_that_is_down_gets_no_retries_until_it_answers() {
        let retries = RetryState::new(None, &Silent);
        let error = refusal(503, "retry-after", "0");
        let count = || {
            let mut attempts = FailedAttempts::default();
            (0..9).map_while(|_| retries.next_delay(&error, &mut attempts)).count()
        };
        assert_eq!([(); 6].map(|()| count()), [3, 3, 3, 3, 0, 0]);
        retries.note_success();
        assert_eq!(count(), 3);
    }
}
