//! [`RetryState`]: repeats a request after a transient error.
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, StatusCode};
use straightway_caching::CACHE_STATUS;

use super::error::WarmError;
use super::transport::TRANSIENT_HEADER;

/// The backoff before each retry, in milliseconds. Up to 25% of random jitter is added, so that concurrent requests do not retry in
/// lockstep.
const BACKOFFS_MS: [u64; 3] = [100, 400, 1600];
/// Maximum `Retry-After` delay. If a response asks for a longer delay, the request is not retried.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30);
/// Number of consecutive requests that must exhaust their retries before the service is considered down. Retries are then disabled until a
/// request succeeds.
const MAX_EXHAUSTED_REQUESTS: usize = 4;

/// The retry state shared by all requests of one `warm` run.
#[derive(Default)]
pub(super) struct RetryState {
    exhausted_requests: AtomicUsize,
}

impl RetryState {
    pub(super) async fn run<T, F: Future<Output = Result<T, WarmError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, WarmError> {
        let mut retry_count = 0;
        loop {
            let result = attempt().await;
            let Some(delay) = self.next_delay(result.as_ref().err(), retry_count) else {
                return result;
            };
            tokio::time::sleep(delay).await;
            retry_count += 1;
        }
    }

    /// Returns the delay before the next attempt, given that `retry_count` retries have been made. Returns `None` if the request succeeded
    /// or should not be retried.
    fn next_delay(&self, error: Option<&WarmError>, retry_count: usize) -> Option<Duration> {
        let requested_delay = match error {
            Some(WarmError::Refused { retry_after, .. }) => (*retry_after)?,
            // Retry a truncated body only once. A digest mismatch also truncates the body, and each attempt would then download the whole
            // file again.
            Some(WarmError::IncompleteResponse { .. }) if retry_count == 0 => Duration::ZERO,
            Some(_) => return None,
            None => {
                self.exhausted_requests.store(0, Relaxed);
                return None;
            }
        };
        let Some(backoff_ms) = BACKOFFS_MS.get(retry_count) else {
            self.exhausted_requests.fetch_add(1, Relaxed);
            return None;
        };
        let backoff = Duration::from_millis(
            backoff_ms + getrandom::u64().unwrap_or_default() % (backoff_ms / 4),
        );
        (requested_delay <= MAX_RETRY_AFTER
            && self.exhausted_requests.load(Relaxed) < MAX_EXHAUSTED_REQUESTS)
            .then(|| backoff.max(requested_delay))
    }
}

/// Returns the minimum delay before retrying after this response, or `None` if the error is not transient.
pub(super) fn retry_after(
    status: StatusCode,
    headers: &HeaderMap,
    now: SystemTime,
) -> Option<Duration> {
    let is_node_error =
        headers.get(CONTENT_TYPE).is_some_and(|value| value == "application/problem+json");
    let is_transient = match status.as_u16() {
        // Retry only an upstream 429, which has a `Cache-Status` header. `send` has already retried any 429 from the node's own rate limit.
        429 => headers.contains_key(CACHE_STATUS),
        408 | 503 => true,
        500 | 502 | 504 | 520..=524 => !is_node_error || headers.contains_key(TRANSIENT_HEADER),
        _ => false,
    };
    let requested_delay =
        headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()).and_then(|text| {
            let until_date = || httpdate::parse_http_date(text).ok()?.duration_since(now).ok();
            text.parse().ok().map(Duration::from_secs).or_else(until_date)
        });
    is_transient.then(|| requested_delay.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(status: u16, name: &'static str, value: &str) -> WarmError {
        let status = StatusCode::from_u16(status).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());
        let retry_after = retry_after(status, &headers, SystemTime::UNIX_EPOCH);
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
            let pause = RetryState::default().next_delay(Some(&refusal(status, name, value)), 0);
            assert_eq!(pause.map(|pause| pause.as_secs()), seconds, "{status} {value}");
        }
    }

    #[test]
    fn a_service_that_is_down_gets_no_retries_until_it_answers() {
        let retries = RetryState::default();
        let error = refusal(503, "retry-after", "0");
        let count = || (0..9).map_while(|done| retries.next_delay(Some(&error), done)).count();
        assert_eq!([(); 6].map(|()| count()), [3, 3, 3, 3, 0, 0]);
        assert_eq!((retries.next_delay(None, 0), count()), (None, 3));
    }
}
