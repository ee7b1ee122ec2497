//! [`ProxyResponse`]: the result of every request behind a route, and the one place where its head is changed for the client.
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{Entry, LOCATION};
use http::{Method, Response, StatusCode, Version};
use http_body::Body as _;
use straightway_cache::Object;
use straightway_caching::{CACHE_STATUS, CacheStatus, Forward, Stored, Timestamp};

use crate::body::delivery::reader::DeliveryReader;
use crate::body::delivery::stream::Delivery;
use crate::body::origin_stream::OriginStream;
use crate::body::service::BodyService;
use crate::origin::response::OriginResponse;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;

/// The name of this cache in `Cache-Status`.
pub(crate) const CACHE_NAME: &str = "straightway";

/// The response to send to a client. The request's conditional headers and `Range` have already been applied.
#[derive(Debug)]
pub struct ProxyResponse {
    /// The status and headers.
    pub head: Response<()>,
    /// The bytes to send.
    pub body: ProxyBody,
    /// Whether the response was a hit, and if not, why.
    pub result: CacheResult,
}

/// The bytes of a [`ProxyResponse`].
#[derive(Debug)]
pub enum ProxyBody {
    /// No body.
    Empty,
    /// A 416: no requested range overlaps the body, whose length is given. The server generates the error message.
    Unsatisfiable(u64),
    /// A range of an object in the cache, which the server can send without a copy.
    Stored(StoredBody),
    /// Bytes that are all in memory.
    Bytes(Bytes),
    /// Bytes from any source.
    Stream(Delivery),
}

/// A range of a stored body.
#[derive(Debug, Clone)]
pub struct StoredBody {
    /// The whole body.
    pub object: Object,
    /// The bytes to send.
    pub range: Range<u64>,
    pub(crate) bodies: Arc<BodyService>,
    /// The request that this body answers.
    pub(crate) request: Arc<ProxyRequest>,
}

/// Whether a response was a hit, and if not, why.
#[derive(Debug, Clone, Copy)]
pub struct CacheResult {
    /// The `Cache-Status` for the client.
    pub status: CacheStatus,
    /// The outcome that the operator sees in logs and metrics.
    pub served: ProxyCacheOutcome,
    /// Why the response is not a fresh hit. `None` for a fresh hit.
    pub reason: Option<Reason>,
}

impl CacheResult {
    /// The result for a response that is not a fresh hit.
    pub(crate) fn new(status: CacheStatus, served: ProxyCacheOutcome, reason: Reason) -> Self {
        let status = if reason.is_detail() { status.detail(reason.name()) } else { status };
        Self { status, served, reason: Some(reason) }
    }

    pub(crate) fn hit(head: &Stored, served: ProxyCacheOutcome, now: Timestamp) -> Self {
        let reason =
            if matches!(served, ProxyCacheOutcome::Hit) { None } else { Some(Reason::Expired) };
        Self { status: CacheStatus::hit(head.freshness().ttl_seconds(now)), served, reason }
    }

    /// Creates the result for a stale response that is served because the origin failed.
    pub(crate) fn origin_error(head: &Stored, now: Timestamp) -> Self {
        Self::new(
            Self::hit(head, ProxyCacheOutcome::Stale, now).status,
            ProxyCacheOutcome::Stale,
            Reason::OriginError,
        )
    }

    pub(crate) fn joined(status: CacheStatus, reason: Reason) -> Self {
        Self::new(status.collapsed(true), ProxyCacheOutcome::Joined, reason)
    }

    pub(crate) fn bypass(forward_reason: Forward, reason: Reason) -> Self {
        let status = CacheStatus::forwarded(forward_reason);
        let status =
            if forward_reason == Forward::Method { status } else { status.detail(reason.name()) };
        Self { status, served: ProxyCacheOutcome::Bypass, reason: Some(reason) }
    }
}

impl ProxyResponse {
    pub(crate) fn new(
        request: &ProxyRequest,
        mut head: Response<()>,
        body: ProxyBody,
        result: CacheResult,
    ) -> Self {
        // Rewrite `Location` only for clients. Another member stores the origin's value, and rewrites it for its own clients.
        if !request.client.is_member
            && let Some(location) = head.headers_mut().get_mut(LOCATION)
            && let Some(mapped) = request.route.map_location(
                location,
                &request.original.host,
                &request.target,
                &request.scheme(),
            )
        {
            *location = mapped;
        }
        request.collected_headers.add_to(head.headers_mut());
        // Append this node's entry, so that it follows the entries of upstream caches.
        head.headers_mut().append(CACHE_STATUS, result.status.to_value(CACHE_NAME));
        Self { head, body, result }
    }

    /// Creates an empty, uncacheable 204 response.
    pub(crate) fn no_content(request: &ProxyRequest) -> Self {
        let mut head = Response::new(());
        *head.status_mut() = StatusCode::NO_CONTENT;
        // Set `no-store`, because a member on an older release would cache this response as if it came from the origin.
        head.headers_mut()
            .insert(http::header::CACHE_CONTROL, http::HeaderValue::from_static("no-store"));
        let result = CacheResult::bypass(Forward::Bypass, Reason::OwnAnswer);
        Self::new(request, head, ProxyBody::Empty, result)
    }

    /// Overwrites the cache result and this node's `Cache-Status` entry. Used when a hit was only one step of a request with a different
    /// overall outcome.
    pub(crate) fn override_result(&mut self, served: ProxyCacheOutcome, reason: Reason) {
        self.result = CacheResult::new(self.result.status, served, reason);
        if let Entry::Occupied(mut lines) = self.head.headers_mut().entry(CACHE_STATUS)
            && let Some(last_line) = lines.iter_mut().last()
        {
            *last_line = self.result.status.to_value(CACHE_NAME);
        }
    }

    /// Wraps an origin response that is streamed to a single client without being cached.
    pub(crate) fn pass_through(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        response: OriginResponse,
        result: CacheResult,
    ) -> Self {
        let OriginResponse { mut head, body, times, owner, checksums: sums, .. } = response;
        // Answer with HTTP/1.1 even if the origin uses HTTP/1.0. There, closing the connection ends a body of unknown length, so the client
        // could not detect truncation.
        head.version = Version::HTTP_11;
        let body = if request.method == Method::HEAD || body.is_end_stream() {
            ProxyBody::Empty
        } else {
            let len = body.size_hint().exact();
            ProxyBody::Stream(Delivery::from_origin(
                OriginStream::for_pass_through(bodies, request, &head, times, body, owner, sums),
                len,
            ))
        };
        Self::new(request, Response::from_parts(head, ()), body, result)
    }
}

impl ProxyBody {
    /// The length in bytes, if there is a body and it is known. The head of a hit does not state it.
    pub(crate) fn content_length(&self) -> Option<u64> {
        match self {
            Self::Empty | Self::Unsatisfiable(_) => None,
            Self::Stored(body) => Some(body.range.end - body.range.start),
            Self::Bytes(bytes) => Some(bytes.len() as u64),
            Self::Stream(body) => body.content_length(),
        }
    }

    /// The bytes as a stream; `None` if there are none.
    pub fn into_delivery(self) -> Option<Delivery> {
        match self {
            Self::Empty | Self::Unsatisfiable(_) => None,
            Self::Stored(body) => body.resume_after(0),
            Self::Bytes(bytes) => Some(Delivery::from_bytes(bytes)),
            Self::Stream(delivery) => Some(delivery),
        }
    }
}

impl StoredBody {
    /// Returns a stream of the range after its first `sent_bytes` bytes. The stream falls back to the origin if the object is corrupt or
    /// the cache reclaims its space. `None` if the object is not an origin response.
    pub fn resume_after(self, sent_bytes: u64) -> Option<Delivery> {
        let Self { object, range, bodies, request } = self;
        let len = range.end - range.start - sent_bytes;
        Some(Delivery::new(
            DeliveryReader::resume_stored(&bodies, &request, object, range, sent_bytes)?,
            Some(len),
        ))
    }
}
