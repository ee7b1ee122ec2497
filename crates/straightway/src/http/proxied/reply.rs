//! Makes the answer to a client from a stored response, an arriving one, or one for this client only.
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderMap};
use http::{HeaderValue, Method, Response, StatusCode, Version};
use http_body::Body as _;
use straightway_cache::ReadPath;
use straightway_caching::{Answer, CACHE_STATUS, CacheStatus, Stored};

use super::source;
use crate::http::arriving::ArrivingBody;
use crate::http::body::Body;
use crate::http::exchange::Exchange;
use crate::http::object::{content_range, several, single, text};
use crate::http::problem::Problem;
use crate::objects::{Finding, Next, ObjectError, Source};
use crate::served::Served;
use straightway_proxy::{
    CacheResult, OriginBody, OriginError, Proxy, ProxyError, ProxyRequest, ProxyResponse,
    SharedBody, StoredResponse, Unread, now,
};

/// The name of this cache in `Cache-Status`.
pub(super) const NAME: &str = "straightway";

/// The result of turning a reply into a response.
pub(super) enum Responded {
    With(Box<Response<Body>>),
    /// The request has a condition that only the origin can judge, or the cache has no room for what is missing.
    OnlyOrigin,
    /// The stored response could not be read, and is not stored any more.
    Unreadable,
}

/// Turns a reply into an answer.
pub(super) async fn respond(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    question: &ProxyRequest,
    reply: Result<ProxyResponse, ProxyError>,
) -> Result<Responded, Problem> {
    let response = match reply.map_err(|error| failed(exchange, &error))? {
        ProxyResponse::Stored(entry, account) => {
            match stored(exchange, origins, question, &entry, account).await {
                Ok(response) => response,
                Err(Unread::Missing(error)) => return Err(failed(exchange, &error)),
                Err(Unread::NoRoom) => None,
                Err(error) => {
                    tracing::debug!(%error, "a stored response cannot be read");
                    return Ok(Responded::Unreadable);
                }
            }
        }
        ProxyResponse::Arriving(reader, own, account) => {
            // `reader` stays until the client has its own.
            arriving(exchange, question, reader.arrival(), own, account)
        }
        ProxyResponse::Passing(response, account) => {
            Some(passing(exchange, &question.method, *response, account))
        }
    };
    Ok(response.map_or(Responded::OnlyOrigin, |response| Responded::With(Box::new(response))))
}

/// The answer from a stored response; `None`: only the origin can judge the request.
async fn stored(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    question: &ProxyRequest,
    entry: &StoredResponse,
    mut account: CacheResult,
) -> Result<Option<Response<Body>>, Unread> {
    let (head, object, now) = (&entry.head, &entry.object, now());
    let len = entry.len();
    let is_head = question.method == Method::HEAD;
    let mut response = match head.answer(&question.head(), len, now) {
        Answer::NotModified => return Ok(Some(not_modified(exchange, head, account))),
        Answer::Unsatisfiable => return Ok(Some(unsatisfiable(exchange, len, account))),
        Answer::Forward => return Ok(None),
        Answer::Part(range) => {
            let body =
                body(exchange, origins, question, entry, range.clone(), &mut account).await?;
            let mut response = Response::new(body);
            *response.headers_mut() = head.headers_at(now);
            into_part(&mut response, content_range(&range, len));
            response
        }
        Answer::Parts(ranges) if entry.pieces.is_none() => {
            let boundary = exchange.node().next_boundary();
            let mut headers = head.headers_at(now);
            let octets = HeaderValue::from_static("application/octet-stream");
            let content_type = headers.get(CONTENT_TYPE).cloned().unwrap_or(octets);
            headers.remove(CONTENT_LENGTH);
            headers
                .insert(CONTENT_TYPE, text(format!("multipart/byteranges; boundary={boundary}")));
            let mut response =
                Response::new(several(exchange, object, &ranges, &boundary, &content_type));
            *response.headers_mut() = headers;
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            response
        }
        // Several ranges may be ignored (RFC 9110 §14.2).
        Answer::Whole | Answer::Parts(_) => {
            let body = if is_head || len == 0 {
                Body::Empty
            } else {
                body(exchange, origins, question, entry, 0..len, &mut account).await?
            };
            let mut response = Response::new(body);
            *response.headers_mut() = head.headers_at(now);
            *response.status_mut() = head.status();
            if head.status() != StatusCode::NO_CONTENT {
                response.headers_mut().insert(CONTENT_LENGTH, len.into());
            }
            response
        }
    };
    response = accounted(exchange, response, account);
    Ok(Some(response))
}

/// A range of a stored body. If pieces of it are missing, they are fetched, and `account` says so.
async fn body(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    question: &ProxyRequest,
    entry: &StoredResponse,
    range: Range<u64>,
    account: &mut CacheResult,
) -> Result<Body, Unread> {
    let Some(pieces) = entry.pieces else {
        return Ok(single(exchange, &entry.object, range).await?);
    };
    let (start, end) = (range.start, range.end);
    let (worker, is_bare) = (exchange.worker(), !exchange.copies());
    let mut question = question.clone();
    let client = source(exchange, &question);
    question.extensions.insert(client);
    // Boxed: most bodies do not lie in pieces.
    let reading = Box::pin(origins.read_pieces(worker, question, entry, pieces, range, is_bare));
    let (reader, fetched) = reading.await?;
    if let Some(fetched) = fetched.filter(|_| account.served.is_from_cache()) {
        *account = fetched;
    }
    exchange.start_body(ReadPath::Pread, end - start, None);
    let body = ArrivingBody::begin(exchange.clone(), start, Some(end), Box::new(reader));
    Ok(Body::Arriving(Box::new(body)))
}

/// The answer from a response that is still arriving; `None`: only the origin can judge the request. `own` are the fields that the
/// origin sent to this client, with those that are not stored.
fn arriving(
    exchange: &Arc<Exchange>,
    question: &ProxyRequest,
    arrival: &Arc<SharedBody>,
    own: Option<HeaderMap>,
    account: CacheResult,
) -> Option<Response<Body>> {
    let (head, now) = (&arrival.head, now());
    // Without a length there are no ranges: they may be ignored (RFC 9110 §14.2).
    let range = match head.answer(&question.head(), arrival.len.unwrap_or(u64::MAX), now) {
        Answer::NotModified => return Some(not_modified(exchange, head, account)),
        Answer::Forward => return None,
        Answer::Unsatisfiable if let Some(len) = arrival.len => {
            return Some(unsatisfiable(exchange, len, account));
        }
        Answer::Part(range) => arrival.len.map(|len| (range, len)),
        _ => None,
    };
    let (start, end) =
        range.as_ref().map_or((0, arrival.len), |(range, _)| (range.start, Some(range.end)));
    if arrival.is_far(start) {
        return None;
    }
    let reader = Box::new(arrival.reader(start, end));
    exchange.start_body(ReadPath::Pread, end.map_or(0, |end| end - start), None);
    let body = ArrivingBody::begin(exchange.clone(), start, end, reader);
    let mut response = Response::new(Body::Arriving(Box::new(body)));
    *response.status_mut() = head.status();
    *response.headers_mut() = own.unwrap_or_else(|| head.headers_at(now));
    if let Some((range, len)) = range {
        into_part(&mut response, content_range(&range, len));
    }
    Some(accounted(exchange, response, account))
}

fn not_modified(exchange: &Exchange, head: &Stored, account: CacheResult) -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::NOT_MODIFIED;
    *response.headers_mut() = head.not_modified_headers_at(now());
    accounted(exchange, response, account)
}

fn unsatisfiable(exchange: &Exchange, len: u64, account: CacheResult) -> Response<Body> {
    exchange.served(account.served);
    let detail = format!("the object has {len} bytes and none of the ranges lies inside it");
    Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, detail)
        .with(CONTENT_RANGE, text(format!("bytes */{len}")))
        .into_response()
}

fn into_part(response: &mut Response<Body>, range: HeaderValue) {
    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    response.headers_mut().remove(CONTENT_LENGTH);
    response.headers_mut().insert(CONTENT_RANGE, range);
}

/// A response that goes from the origin to the client at the client's pace.
fn passing(
    exchange: &Arc<Exchange>,
    method: &Method,
    response: Response<OriginBody>,
    account: CacheResult,
) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    // With the version of an older origin, the end of the connection would end a body of unknown length, whole or not.
    parts.version = Version::HTTP_11;
    let len = body.size_hint().exact();
    let has_body = method != Method::HEAD && !body.is_end_stream();
    let body = if has_body {
        exchange.start_body(ReadPath::Pread, len.unwrap_or_default(), None);
        let source = Box::new(Passing(body));
        Body::Arriving(Box::new(ArrivingBody::begin(exchange.clone(), 0, len, source)))
    } else {
        Body::Empty
    };
    accounted(exchange, Response::from_parts(parts, body), account)
}

/// Adds how this cache handled the request, after the entries of upstream caches.
fn accounted(
    exchange: &Exchange,
    mut response: Response<Body>,
    account: CacheResult,
) -> Response<Body> {
    let CacheResult { status, served } = account;
    exchange.served(served);
    response.headers_mut().append(CACHE_STATUS, CacheStatus::to_value(&status, NAME));
    response
}

fn failed(exchange: &Exchange, error: &ProxyError) -> Problem {
    exchange.served(Served::Failed);
    tracing::debug!(%error, "a request behind a route failed");
    match error {
        ProxyError::Origin(origin) => {
            let status = match **origin {
                OriginError::TimedOut => StatusCode::GATEWAY_TIMEOUT,
                OriginError::Loop => StatusCode::LOOP_DETECTED,
                OriginError::Request(_) => StatusCode::BAD_REQUEST,
                OriginError::Crowded => return Problem::busy(error.to_string()),
                _ => StatusCode::BAD_GATEWAY,
            };
            Problem::new(status, error.to_string())
        }
        ProxyError::Ending => Problem::busy(error.to_string()),
        ProxyError::Unconfirmed(_) | ProxyError::NotStored => {
            Problem::new(StatusCode::GATEWAY_TIMEOUT, error.to_string())
        }
        ProxyError::Cache(error) => Problem::from_cache(error),
    }
}

/// The body of a response that is not stored.
struct Passing(OriginBody);

impl Source for Passing {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Next, ObjectError>> {
        loop {
            match ready!(Pin::new(&mut self.0).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    // Trailers are not sent on.
                    if let Ok(chunk) = frame.into_data() {
                        return Poll::Ready(Ok(Next::Bytes(chunk)));
                    }
                }
                Some(Err(error)) => {
                    tracing::debug!(%error, "a response broke off");
                    return Poll::Ready(Err(ObjectError::BrokeOff));
                }
                None => return Poll::Ready(Ok(Next::End)),
            }
        }
    }

    fn rest(self: Box<Self>, _range: Range<u64>) -> Finding {
        Box::pin(std::future::ready(Err(ObjectError::BrokeOff)))
    }
}
