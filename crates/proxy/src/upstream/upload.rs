//! The body of a request on its way to an origin.
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty};
use parking_lot::Mutex;

use super::error::ErrorCause;

/// The body of a request to an origin.
pub type RequestBody = UnsyncBoxBody<Bytes, ErrorCause>;

/// A body without bytes.
pub(crate) fn no_body() -> RequestBody {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// A request body that records its upload progress. Holds `None` if the request has no body.
#[derive(Debug, Default)]
pub(super) struct UploadBody(Option<TrackedUpload>);

#[derive(Debug)]
struct TrackedUpload {
    body: RequestBody,
    progress: Arc<UploadProgress>,
}

/// The progress of an upload. The response timeout does not expire while the origin is still receiving the body.
#[derive(Debug)]
pub(super) struct UploadProgress {
    /// When the last body chunk was handed to the origin connection. `None` while waiting for the client's next chunk.
    last_chunk_at: Mutex<Option<Instant>>,
}

impl UploadBody {
    pub(super) fn new(body: RequestBody) -> Self {
        if body.is_end_stream() {
            return Self(None);
        }
        Self(Some(TrackedUpload {
            body,
            progress: Arc::new(UploadProgress::started_at(Instant::now())),
        }))
    }

    /// The progress of the upload; `None` if there is no body.
    pub(super) fn progress(&self) -> Option<Arc<UploadProgress>> {
        self.0.as_ref().map(|sending| sending.progress.clone())
    }
}

impl UploadProgress {
    /// Completes once the origin has accepted no body data for `timeout`. Time spent waiting for the client does not count.
    pub(super) async fn wait_for_stall(&self, timeout: Duration) {
        let started_at = Instant::now();
        while let Some(remaining) = self.time_until_stall(started_at, Instant::now(), timeout) {
            tokio::time::sleep(remaining).await;
        }
    }

    fn started_at(now: Instant) -> Self {
        Self { last_chunk_at: Mutex::new(Some(now)) }
    }

    /// Returns the time remaining until an upload running since `started_at` counts as stalled, or `None` if it has stalled already.
    fn time_until_stall(
        &self,
        started_at: Instant,
        now: Instant,
        timeout: Duration,
    ) -> Option<Duration> {
        let idle_since =
            self.last_chunk_at.lock().map_or(now, |last_chunk_at| last_chunk_at.max(started_at));
        let remaining = timeout.saturating_sub(now.saturating_duration_since(idle_since));
        (!remaining.is_zero()).then_some(remaining)
    }
}

impl Body for UploadBody {
    type Data = Bytes;
    type Error = ErrorCause;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ErrorCause>>> {
        let Some(TrackedUpload { body, progress }) = &mut self.get_mut().0 else {
            return Poll::Ready(None);
        };
        let frame = Pin::new(body).poll_frame(cx);
        *progress.last_chunk_at.lock() = frame.is_ready().then(Instant::now);
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|sending| sending.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(|| SizeHint::with_exact(0), |sending| sending.body.size_hint())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_limit_begins_with_the_last_piece() {
        let start = Instant::now();
        let limit = Duration::from_secs(10);
        let at = |second| start + Duration::from_secs(second);
        let pace = UploadProgress::started_at(start);
        for (taken, sent, now, left) in [
            (Some(0), 0, 9, Some(1)),
            (Some(0), 0, 10, None),
            (Some(9), 0, 10, Some(9)),
            (Some(9), 0, 19, None),
            // The connection took its time.
            (Some(0), 8, 10, Some(8)),
            // The client does.
            (None, 0, 100, Some(10)),
        ] {
            *pace.last_chunk_at.lock() = taken.map(at);
            let found = pace.time_until_stall(at(sent), at(now), limit);
            assert_eq!(found, left.map(Duration::from_secs), "{taken:?} {sent} {now}");
        }
    }
}
