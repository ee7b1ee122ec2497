//! Serves a stored object: evaluates preconditions and ranges, and chooses the send method.
use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use http::header::{CONTENT_RANGE, CONTENT_TYPE, HeaderMap};
use http::{HeaderValue, Method, Response, StatusCode};
use straightway_cache::{CacheError, Object, ReadPath};
use straightway_proxy::ranges::{MultipartFraming, content_range};
use straightway_proxy::read_plan::ReadPlan;

use super::arriving::ArrivingBody;
use super::body::Body;
use super::cache_status::{CACHE_STATUS, HIT, MEMBER_HIT};
use super::exchange::Exchange;
use super::key;
use super::object_body::{BodyForm, BodyPiece, COPY_BYTES, ObjectBody, WINDOW_BYTES};
use super::object_headers::{self, DescribedObject, ObjectHeaders};
use super::plan;
use super::problem::Problem;
use super::protocol_rules::{may_serve, set_content_type};
use crate::clock::now_ms;
use crate::objects::{ArrivingObject, ObjectLocation, RemoteObject};

/// Number of lookups before giving up on an object that keeps disappearing while it is being fetched.
const MAX_LOOKUPS: usize = 3;

/// Serves the object stored under `key`. Returns `None` if there is no such object.
pub(super) async fn serve_key(
    exchange: &Arc<Exchange>,
    method: &Method,
    headers: &mut HeaderMap,
    mut key: Cow<'_, str>,
) -> Result<Option<Response<Body>>, Problem> {
    let objects = &exchange.node().objects;
    for _ in 0..MAX_LOOKUPS {
        // Repeat the protocol's check in every iteration, because the previous one may have replaced `key` with its normalized form.
        if let Some(future) = may_serve(exchange, &key)
            && !future.await?
        {
            return Err(Problem::not_found());
        }
        match objects.find(&key, headers).await? {
            ObjectLocation::Local(object, description) => {
                let described_object = (&object, description.as_ref());
                let plan = plan(method, headers, described_object);
                match serve_local(exchange, described_object, plan, method == Method::HEAD, headers)
                    .await
                {
                    Ok(mut response) => {
                        if object.meta().content_type.is_none() {
                            set_content_type(exchange.node(), &key, &mut response);
                        }
                        return Ok(Some(response));
                    }
                    Err(error) => objects.handle_read_error(description.as_ref(), error)?,
                }
            }
            ObjectLocation::Remote(remote) => {
                // Box this future, so that its state does not enlarge the future of every local cache hit.
                let future = Box::pin(serve_remote(exchange, &remote, method, headers));
                if let Some(mut response) = future.await? {
                    if remote.description().meta().content_type.is_none() {
                        set_content_type(exchange.node(), &key, &mut response);
                    }
                    return Ok(Some(response));
                }
            }
            ObjectLocation::NotFound => {
                let Some(normalized_key) = key::normalize(&key) else { return Ok(None) };
                key = Cow::Owned(normalized_key);
            }
        }
    }
    Err(Problem::busy(
        "the object was evicted or damaged each time it was fetched; enlarge the cache or check its disk",
    ))
}

/// Serves an object that only other cluster members hold. Conditions and ranges are evaluated on its metadata first, to avoid a needless
/// transfer. Returns `None` if the object is now stored locally, so the caller should look it up again.
async fn serve_remote(
    exchange: &Arc<Exchange>,
    remote: &RemoteObject,
    method: &Method,
    headers: &mut HeaderMap,
) -> Result<Option<Response<Body>>, Problem> {
    let len = remote.description().len();
    let mut head = ObjectHeaders::from_description(remote.description());
    let mut plan = plan::evaluate(method, headers, len, &head, now_ms());
    let body = match &plan {
        ReadPlan::Whole if method != Method::HEAD && len > 0 => {
            let Some(transfer) = remote.fetch_whole().await? else { return Ok(None) };
            arriving_body(exchange, 0..len, transfer)
        }
        ReadPlan::Single(range) => {
            arriving_body(exchange, range.clone(), remote.fetch_range(range.clone()).await?)
        }
        ReadPlan::Multi(..) => {
            if remote.copy_to_cache().await? {
                return Ok(None);
            }
            // A multi-range response needs a local copy, but the object could not be cached here. Send the whole object instead, which RFC
            // 9110 §14.2 allows.
            plan = ReadPlan::Whole;
            arriving_body(exchange, 0..len, remote.fetch_range(0..len).await?)
        }
        _ => Body::Empty,
    };
    headers.clear();
    headers.insert(CACHE_STATUS, MEMBER_HIT);
    Ok(Some(respond(&mut head, &plan, len, body, headers, now_ms())))
}

fn arriving_body(exchange: &Arc<Exchange>, range: Range<u64>, transfer: ArrivingObject) -> Body {
    exchange.start_body(ReadPath::Pread, range.end - range.start, None);
    Body::Arriving(Box::new(ArrivingBody::new(exchange.clone(), range, transfer)))
}

fn plan(method: &Method, headers: &HeaderMap, described_object: DescribedObject<'_>) -> ReadPlan {
    if plan::is_unconditional_full_read(headers) {
        return ReadPlan::Whole;
    }
    object_headers::with_cached(described_object, |head| {
        plan::evaluate(method, headers, described_object.0.len(), head, now_ms())
    })
}

/// Builds the response for a locally stored object. May clear or take the request's `headers` map, to reuse its allocation for the
/// response. On an error, `headers` is unchanged.
async fn serve_local(
    exchange: &Arc<Exchange>,
    described_object: DescribedObject<'_>,
    mut plan: ReadPlan,
    is_head: bool,
    headers: &mut HeaderMap,
) -> Result<Response<Body>, CacheError> {
    let object = described_object.0;
    let len = object.len();
    let body = match &mut plan {
        ReadPlan::Whole if !is_head && len > 0 => {
            single_range_body(exchange, object, 0..len).await?
        }
        ReadPlan::Single(range) => single_range_body(exchange, object, range.clone()).await?,
        ReadPlan::Multi(ranges, boundary) => {
            *boundary = exchange.node().next_boundary();
            let content_type =
                object_headers::with_cached(described_object, |head| head.content_type().clone());
            multipart_body(exchange, object, ranges, boundary, &content_type)
        }
        _ => Body::Empty,
    };
    let now_ms = now_ms();
    Ok(object_headers::with_cached(described_object, |head| {
        let is_whole = matches!(plan, ReadPlan::Whole) && !matches!(body, Body::Empty);
        if is_whole && let Some(cached_headers) = head.cached_hit_headers(now_ms) {
            let mut response = Response::new(body);
            *response.headers_mut() = cached_headers.clone();
            return response;
        }
        headers.clear();
        headers.insert(CACHE_STATUS, HIT);
        respond(head, &plan, len, body, headers, now_ms)
    }))
}

/// Builds the response that `plan` calls for (200, 206, 304, 412 or 416). Moves `headers` into the response.
fn respond(
    head: &mut ObjectHeaders,
    plan: &ReadPlan,
    len: u64,
    body: Body,
    headers: &mut HeaderMap,
    now_ms: u64,
) -> Response<Body> {
    let status = match plan {
        ReadPlan::Whole => {
            head.add_representation(headers, now_ms);
            if matches!(body, Body::Empty) {
                head.set_full_length(headers);
            }
            StatusCode::OK
        }
        ReadPlan::Single(range) => {
            head.add_representation(headers, now_ms);
            headers.insert(CONTENT_RANGE, content_range(range, len));
            StatusCode::PARTIAL_CONTENT
        }
        ReadPlan::Multi(_, boundary) => {
            head.add_representation(headers, now_ms);
            headers.insert(CONTENT_TYPE, MultipartFraming::content_type(boundary));
            StatusCode::PARTIAL_CONTENT
        }
        ReadPlan::NotModified => {
            head.add_validators(headers, now_ms);
            StatusCode::NOT_MODIFIED
        }
        ReadPlan::PreconditionFailed => return error_response(Problem::precondition(), headers),
        ReadPlan::Unsatisfiable => return error_response(Problem::unsatisfiable(len), headers),
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = std::mem::take(headers);
    response
}

fn error_response(problem: Problem, headers: &mut HeaderMap) -> Response<Body> {
    let mut response = problem.into_response();
    headers.extend(std::mem::take(response.headers_mut()));
    *response.headers_mut() = std::mem::take(headers);
    response
}

/// Creates the response body for one byte range of `object`, and prepares its first bytes for sending.
pub(super) async fn single_range_body(
    exchange: &Arc<Exchange>,
    object: &Object,
    range: Range<u64>,
) -> Result<Body, CacheError> {
    let len = range.end - range.start;
    let (read_path, form) = choose_read_path(exchange, object, len);
    // Read the first bytes before sending the response headers, so that a damaged object can still be treated as a cache miss.
    let (first_chunk, is_cold) = match &form {
        BodyForm::Copied => {
            exchange.start_body(read_path, len, None);
            if len <= COPY_BYTES {
                return Ok(Body::Once(object.read(range, exchange.copy_reason()).await?));
            }
            let body = ObjectBody::single_range(exchange.clone(), object.clone(), form, range);
            return Ok(Body::Object(Box::new(body)));
        }
        BodyForm::Framed => match object.try_next_bytes(&range) {
            Some(first_chunk) => (Some(first_chunk), false),
            None => (Some(Box::pin(object.next_bytes(range.clone())).await?), true),
        },
        BodyForm::Mapped(slices) => {
            let first_chunk = range.start..range.end.min(range.start.saturating_add(WINDOW_BYTES));
            let is_cold = !object.is_ready(first_chunk.clone());
            if is_cold {
                object.prepare(first_chunk).await?;
            }
            let fits_one_window = range.end <= object.window_at(range.start).end;
            (fits_one_window.then(|| slices.slice(range.clone())).flatten(), is_cold)
        }
    };
    let is_whole = first_chunk.as_ref().is_some_and(|first_chunk| first_chunk.len() as u64 == len);
    let needs_pin = !is_whole || matches!(form, BodyForm::Mapped(_));
    exchange.start_body(read_path, len, needs_pin.then(|| object.clone()));
    if is_cold {
        exchange.mark_cold();
    }
    Ok(match first_chunk {
        Some(bytes) if is_whole => {
            if matches!(form, BodyForm::Framed) {
                exchange.mark_copied_unless_framed(&bytes);
            }
            Body::Once(bytes)
        }
        first_chunk => {
            let body = ObjectBody::single_range(exchange.clone(), object.clone(), form, range);
            Body::Object(Box::new(body.starting_with(first_chunk)))
        }
    })
}

/// Creates a `multipart/byteranges` body for several ranges of `object` (RFC 9110 §14.6).
fn multipart_body(
    exchange: &Arc<Exchange>,
    object: &Object,
    ranges: &[Range<u64>],
    boundary: &str,
    content_type: &HeaderValue,
) -> Body {
    let mut pieces = VecDeque::with_capacity(2 * ranges.len() + 1);
    let framing = MultipartFraming::new(boundary, content_type.clone(), object.len());
    for range in ranges {
        pieces.push_back(BodyPiece::Framing(framing.part_header(range)));
        pieces.push_back(BodyPiece::Range(range.clone()));
    }
    pieces.push_back(BodyPiece::Framing(framing.closing_boundary()));
    let len = ranges.iter().map(|range| range.end - range.start).sum();
    let (read_path, form) = choose_read_path(exchange, object, len);
    exchange.start_body(read_path, len, Some(object.clone()));
    Body::Object(Box::new(ObjectBody::multipart(exchange.clone(), object.clone(), form, pieces)))
}

/// Chooses how to send `len` bytes of `object`, preferring a zero-copy method.
fn choose_read_path(exchange: &Exchange, object: &Object, len: u64) -> (ReadPath, BodyForm) {
    let copy_fallback = (ReadPath::Pread, BodyForm::Copied);
    if exchange.must_copy() || object.is_better_copied() {
        return copy_fallback;
    }
    match object.way_to_send(len, false) {
        ReadPath::Pread if object.uses_frame_cache() => (ReadPath::Mapped, BodyForm::Framed),
        ReadPath::Pread => copy_fallback,
        read_path if object.uses_frame_cache() => (read_path, BodyForm::Framed),
        read_path => {
            object.slices().map_or(copy_fallback, |slices| (read_path, BodyForm::Mapped(slices)))
        }
    }
}
