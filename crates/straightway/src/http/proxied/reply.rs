//! Converts the proxy's responses and errors into HTTP responses for the client.
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::{Response, StatusCode};
use http_body::Body as _;
use straightway_artifacts::warm::TRANSIENT_HEADER;
use straightway_cache::{CacheError, Object, ReadPath};
use straightway_proxy::{
    DISK_TIMEOUT, Delivery, OriginError, ProxyBody, ProxyError, ProxyRequest, ProxyResponse,
    StoredBody, url_hash, use_public_links,
};

use crate::http::arriving::ArrivingBody;
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::object::single_range_body;
use crate::http::problem::Problem;
use crate::objects::{BodySource, ObjectError, ResumeFuture, SourceStep};
use crate::served::ProxyCacheOutcome;

/// Converts the proxy's result into the response for the client. Returns `None` if the cached body cannot be read.
pub(super) async fn respond(
    exchange: &Arc<Exchange>,
    request: &ProxyRequest,
    response: Result<ProxyResponse, ProxyError>,
) -> Result<Option<Response<Body>>, Problem> {
    exchange.interim_queue.close_and_drain().await;
    let ProxyResponse { head, body, result } = {
        let mut response = response.map_err(|error| record_failure(exchange, request, &error))?;
        use_public_links(&mut response, request);
        response
    };
    let response = match body {
        ProxyBody::Empty => head.map(|()| Body::Empty),
        ProxyBody::Unsatisfiable(len) => {
            let mut response = Problem::unsatisfiable(len).into_response();
            let mut headers = head.into_parts().0.headers;
            headers.remove(http::header::CONTENT_TYPE);
            response.headers_mut().extend(headers);
            response
        }
        ProxyBody::Stored(stored) => {
            match stored_body(exchange, &stored.object, stored.range.clone()).await {
                Ok(body) => head.map(|()| with_fallback(exchange, body, || Some(stored))),
                Err(error) => {
                    tracing::debug!(%error, "a stored response cannot be read");
                    return Ok(None);
                }
            }
        }
        ProxyBody::Bytes(bytes) => head.map(|()| body_in_memory(exchange, bytes)),
        ProxyBody::Stream(delivery) => {
            let len = delivery.content_length();
            exchange.start_body(ReadPath::Pread, len.unwrap_or_default(), None);
            let body = ArrivingBody::begin(exchange.clone(), 0, len, Box::new(delivery));
            head.map(|()| Body::Arriving(Box::new(body)))
        }
    };
    exchange.record_outcome(request.route().id(), result.served, result.reason);
    count_url(exchange, request, result.served, response.body().size_hint().exact());
    Ok(Some(response))
}

pub(super) fn body_in_memory(exchange: &Exchange, bytes: Bytes) -> Body {
    if !bytes.is_empty() {
        exchange.start_body(ReadPath::Pread, bytes.len() as u64, None);
    }
    Body::from(bytes)
}

/// Creates the body for `range` of a cached response. Times out if the disk stalls, so that the caller can fall back to the origin.
pub(super) fn stored_body<'a>(
    exchange: &'a Arc<Exchange>,
    object: &'a Object,
    range: Range<u64>,
) -> impl Future<Output = Result<Body, CacheError>> + 'a {
    exchange
        .node()
        .storage
        .disk_watch()
        .limit(DISK_TIMEOUT, || single_range_body(exchange, object, range))
}

/// Wraps a body that is streamed from the cache, so that the proxy fetches the rest if a read fails midway. Other bodies are returned
/// unchanged.
pub(super) fn with_fallback(
    exchange: &Arc<Exchange>,
    body: Body,
    make_stored_body: impl FnOnce() -> Option<StoredBody> + Send + 'static,
) -> Body {
    let Body::Object(body) = body else { return body };
    let fallback = Box::new(move |sent_bytes| {
        Some(Box::new(make_stored_body()?.resume_after(sent_bytes)?) as Box<dyn BodySource>)
    });
    Body::Arriving(Box::new(ArrivingBody::with_fallback(exchange.clone(), body, fallback)))
}

/// Adds the request to the hottest-URL statistics. `len` is the response body's length, if known.
fn count_url(
    exchange: &Exchange,
    request: &ProxyRequest,
    served: ProxyCacheOutcome,
    len: Option<u64>,
) {
    if let Some(sample) = exchange.sample(len, !served.is_from_cache()) {
        let (host, target) = request.client_url();
        let hash = url_hash(host.as_bytes(), target);
        exchange.count_url(sample, Some(request.route().id()), hash, || (host, target));
    }
}

fn record_failure(exchange: &Exchange, request: &ProxyRequest, error: &ProxyError) -> Problem {
    exchange.record_outcome(request.route().id(), ProxyCacheOutcome::Failed, Some(error.reason()));
    count_url(exchange, request, ProxyCacheOutcome::Failed, Some(0));
    tracing::debug!(%error, "a request behind a route failed");
    problem_from_error(error)
}

/// Converts a proxy error into an HTTP error response.
pub(crate) fn problem_from_error(error: &ProxyError) -> Problem {
    let status = match error {
        ProxyError::Origin(origin) => match **origin {
            OriginError::TimedOut | OriginError::Offline | OriginError::OwnName => {
                StatusCode::GATEWAY_TIMEOUT
            }
            OriginError::NotLinked(_) => StatusCode::NOT_FOUND,
            OriginError::Loop => StatusCode::LOOP_DETECTED,
            OriginError::Request(_) => StatusCode::BAD_REQUEST,
            OriginError::BucketBusy { pause_s, .. } => {
                return Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
                    .with(http::header::RETRY_AFTER, pause_s.into());
            }
            OriginError::PoolExhausted => return Problem::busy(error.to_string()),
            _ => StatusCode::BAD_GATEWAY,
        },
        ProxyError::NoMajority => return Problem::busy(error.to_string()),
        ProxyError::Unconfirmed(_) | ProxyError::NotStored => StatusCode::GATEWAY_TIMEOUT,
    };
    let problem = Problem::new(status, error.to_string());
    let (ProxyError::Origin(cause) | ProxyError::Unconfirmed(cause)) = error else {
        return problem;
    };
    match **cause {
        OriginError::Unreachable(_)
        | OriginError::TimedOut
        | OriginError::Broken(_)
        | OriginError::Replaced => problem.with(
            http::HeaderName::from_static(TRANSIENT_HEADER),
            http::HeaderValue::from_static("?1"),
        ),
        _ => problem,
    }
}

impl BodySource for Delivery {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<SourceStep, ObjectError>> {
        Poll::Ready(match ready!(self.poll_next_unpin(cx)) {
            Some(Ok(bytes)) => Ok(SourceStep::Bytes(bytes)),
            None => Ok(SourceStep::End),
            Some(Err(error)) => {
                tracing::debug!(%error, "a response broke off");
                Err(ObjectError::Truncated)
            }
        })
    }

    /// Always fails. This method is called only after `poll_next` returns `SourceStep::Interrupted`, which a `Delivery` never does because it
    /// switches sources internally.
    fn rest(self: Box<Self>, _range: Range<u64>) -> ResumeFuture {
        Box::pin(std::future::ready(Err(ObjectError::Truncated)))
    }
}

pub(super) fn unreadable_error() -> Problem {
    Problem::busy("the stored response cannot be read; check the cache's disk")
}
