//! Requests the rest of a body from the origin when the cached copy or the original response can no longer be read.
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, ETAG, HeaderMap, IF_RANGE, LAST_MODIFIED, RANGE,
};
use http::{Method, StatusCode};
use http_body::Body as _;
use straightway_caching::Stored;
use straightway_caching::etag::EntityTag;
use straightway_mirrors::Hasher;

use crate::body::service::BodyService;
use crate::extent::content_range_of;
use crate::origin::response::OriginResponse;
use crate::origin::service::FirstHop;
use crate::ranges::range_field;
use crate::request::mirrored::{DIGEST_HEADER, witnesses_agree};
use crate::request::{CONDITIONAL_HEADERS, ProxyRequest};
use crate::shared::collapse::hints::UrlHint;
use crate::store::stored_response::SlicedBody;
use crate::upstream::{OriginBody, OriginError, no_body};

/// Maximum number of times that a body is resumed at the same offset.
const MAX_ATTEMPTS: u32 = 3;
/// Maximum number of rounds in one attempt to resume a body. Each round tries every applicable kind of request ([`Way`]). Extra rounds help
/// behind a load balancer whose servers give one file different `ETag`s, because a retry may reach the original server. They run only after
/// a response with the original `Last-Modified` but another `ETag`.
const MAX_ROUNDS: usize = 3;
/// The retry delays while the origin is unavailable. The total covers an origin restart but stays below clients' read timeouts.
const RETRY_DELAYS_MS: [u64; 6] = [100, 400, 700, 1300, 2500, 3000];

/// Headers that may differ between two responses with the same content, and are ignored when comparing them.
const VOLATILE_HEADERS: [&str; 9] = [
    "age",
    "cache-control",
    "cache-status",
    "content-length",
    "content-range",
    "date",
    "expires",
    "set-cookie",
    "via",
];

/// Resumes a body from the origin after the cached copy or the original response has become unreadable. The remaining bytes must belong to
/// the same version of the response.
#[derive(Debug, Clone)]
pub(crate) struct OriginFallback {
    pub(crate) bodies: Arc<BodyService>,
    pub(crate) request: Arc<ProxyRequest>,
    pub(crate) head: Arc<Stored>,
    /// The length of the whole body, if it is known.
    len: Option<u64>,
    /// The offset at which the body was last resumed, and the number of resumes at that offset.
    attempts: (u64, u32),
}

/// A new response body from the origin that contains the next byte that a reader needs.
#[derive(Debug)]
pub(crate) struct ResumedBody {
    pub(crate) body: OriginBody,
    /// The offset of `body` within the whole file. It may be before the requested offset, in which case the caller skips bytes.
    pub(crate) start: u64,
    /// Whether the bytes may be stored and given to other clients.
    pub(crate) is_shareable: bool,
    /// Whether the new response's headers match the original response's. Compares `ETag` or `Last-Modified` if present, and otherwise the
    /// non-volatile headers that both responses have.
    pub(crate) has_same_head: bool,
}

/// What a reader does while the origin is unavailable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnOutage {
    /// Retry after a pause, because the reader has no other source.
    Wait,
    GiveUp,
}

/// The kinds of request that can resume a body, ordered from cheapest to most reliable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// Request only the missing bytes.
    Rest,
    /// Repeat the client's original `Range`. A load balancer may route by range, so a different range could reach a server with a different
    /// `ETag`.
    AsSent,
    Whole,
}

impl OriginFallback {
    pub(crate) fn new(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        head: Arc<Stored>,
        len: Option<u64>,
    ) -> Self {
        Self { bodies: bodies.clone(), request: request.clone(), head, len, attempts: (0, 0) }
    }

    /// The length of the whole body, if known from the first response or from a later `Content-Range`.
    pub(crate) fn complete_len(&self) -> Option<u64> {
        self.len
    }

    /// A new hasher that checks the whole body. `None` if the origin promised no digest.
    pub(crate) fn hasher(&self) -> Option<Box<Hasher>> {
        self.request.hasher(self.head.headers(), self.len)
    }

    /// Requests the range `wanted` of the body again. `at` is the reader's current offset, which lies after `wanted.start` if earlier bytes
    /// must be reread. The returned body covers at least `wanted.start..=at`.
    ///
    /// Without a [safe validator](Stored::has_safe_validator) the content may have changed, so the caller must compare the bytes.
    pub(crate) async fn resume(
        &mut self,
        wanted: Range<u64>,
        at: u64,
        on_outage: OnOutage,
    ) -> Result<ResumedBody, OriginError> {
        let attempts = if self.attempts.0 == at { self.attempts.1 } else { 0 };
        if attempts >= MAX_ATTEMPTS {
            return Err(OriginError::Broken("it breaks off at the same place each time".into()));
        }
        let is_signed = self.request.is_signed;
        let has_range = self.request.range().is_some();
        let has_ranges = self.head.status() == StatusCode::OK && self.head.has_safe_validator();
        let ways = [
            (Way::Rest, has_ranges && !is_signed),
            (Way::AsSent, has_range || is_signed),
            (Way::Whole, !is_signed),
        ];
        let mut pauses = RETRY_DELAYS_MS.into_iter().filter(|_| on_outage == OnOutage::Wait);
        let ways = ways.into_iter().filter_map(|(way, is_open)| is_open.then_some(way));
        let mut has_other_servers = false;
        for (round, way) in
            (0..MAX_ROUNDS).flat_map(|round| ways.clone().map(move |way| (round, way)))
        {
            if round > 0 && !has_other_servers {
                break;
            }
            let response = loop {
                let error = match self
                    .send_request(self.request_headers(way, &wanted), FirstHop::Origin)
                    .await
                {
                    Ok(response) if !is_unavailable(response.head.status) => break response,
                    Ok(response) => {
                        OriginError::Broken(format!("it answers {}", response.head.status).into())
                    }
                    Err(error @ OriginError::TimedOut) => return Err(error),
                    Err(error) if error.is_permanent() => return Err(error),
                    Err(error) => error,
                };
                tokio::time::sleep(Duration::from_millis(pauses.next().ok_or(error)?)).await;
            };
            // The origin may send a shorter range than requested, so check that it includes the reader's offset.
            let is_of_use = |bytes: &Range<u64>| bytes.start <= wanted.start && at < bytes.end;
            if let Some(bytes) = self.range_in_response(&response).filter(is_of_use) {
                if way != Way::Rest && has_ranges {
                    self.bodies.hints.insert(self.request.key(), UrlHint::KeepRange);
                }
                // Take the body's length from the total in `Content-Range`. The range itself may end early, because the origin may shorten
                // it.
                let range = response.range_and_total_len().0;
                self.len = self.len.or(range.map(|range| range.complete_len()));
                let is_shareable = response.may_update(&self.request, &self.head);
                self.attempts = (at, attempts + 1);
                let has_same_head = self.has_same_head(&response.head.headers);
                return Ok(ResumedBody {
                    body: response.body,
                    start: bytes.start,
                    is_shareable,
                    has_same_head,
                });
            }
            has_other_servers |= self.differs_only_in_etag(&response);
        }
        Err(OriginError::Replaced)
    }

    /// Sends one range request for `wanted`, without retries.
    pub(crate) async fn request_range(
        &self,
        wanted: &Range<u64>,
        via: FirstHop,
    ) -> Result<OriginResponse, OriginError> {
        self.send_request(self.request_headers(Way::Rest, wanted), via).await
    }

    /// Requests the range `wanted` from the cluster members that previously owned the key. Returns `None` unless the reply is exactly that
    /// range of the same file version.
    pub(crate) async fn ask_previous_owners(&self, wanted: &Range<u64>) -> Option<OriginResponse> {
        let asked = self.bodies.origins.ask_former_owners(&self.request, false, || {
            self.request.to_origin(Method::GET, self.request_headers(Way::Rest, wanted), no_body())
        });
        asked.await.filter(|response| {
            response.head.status == StatusCode::PARTIAL_CONTENT
                && self.range_in_response(response).as_ref() == Some(wanted)
                && self.has_witness_in(&response.head.headers)
                && response.may_update(&self.request, &self.head)
        })
    }

    async fn send_request(
        &self,
        fields: HeaderMap,
        via: FirstHop,
    ) -> Result<OriginResponse, OriginError> {
        // Ask the members that store a copy first, because the origin may no longer have this version.
        if self.bodies.may_ask_holders(&self.request)
            && self.request.method == Method::GET
            && let Some(held) = Box::pin(self.bodies.origins.ask_holders(
                &self.request,
                Method::GET,
                fields.clone(),
            ))
            .await
            && self.range_in_response(&held).is_some()
        {
            return Ok(held);
        }
        // Always use `GET`, because the original request may have been a `POST`.
        self.bodies
            .origins
            .send(&self.request, self.request.to_origin(Method::GET, fields, no_body()), via)
            .await
    }

    fn request_headers(&self, way: Way, wanted: &Range<u64>) -> HeaderMap {
        let mut fields = self.request.forwarded_headers();
        if self.request.is_signed {
            return fields;
        }
        for name in CONDITIONAL_HEADERS.iter().chain([&IF_RANGE, &http::header::CONTENT_LENGTH]) {
            fields.remove(name);
        }
        // Send the `Accept-Encoding` with which the response was first fetched. This client's own list could make the origin choose another
        // encoding.
        if let Some(codings) = self.head.selecting().remove(ACCEPT_ENCODING) {
            fields.insert(ACCEPT_ENCODING, codings);
        }
        match way {
            Way::Rest => {
                fields.insert(RANGE, range_field(wanted));
                // Send `If-Range` only with an `ETag`, because many origins ignore `Range` if `If-Range` is a date. The date is compared
                // when the response arrives.
                if let Some(tag) = self
                    .head
                    .headers()
                    .get(ETAG)
                    .filter(|_| self.has_strong_etag() && self.digest().is_none())
                {
                    fields.insert(IF_RANGE, tag.clone());
                }
            }
            Way::AsSent => {}
            Way::Whole => drop(fields.remove(RANGE)),
        }
        fields
    }

    /// Returns the byte range that `response` contains (`0..u64::MAX` for a whole body). Returns `None` if the response has an unexpected
    /// status or a different version of the body.
    pub(crate) fn range_in_response(&self, response: &OriginResponse) -> Option<Range<u64>> {
        let OriginResponse { head, body, .. } = response;
        self.range_in_message(head.status, &head.headers, body.size_hint().exact())
    }

    /// Returns which bytes of the body a new response contains, given its `status`, its headers (`new`) and its content length (`own_len`).
    /// A whole body gives `0..u64::MAX`. Returns `None` for an unexpected status or a different version of the body.
    pub(crate) fn range_in_message(
        &self,
        status: StatusCode,
        new: &HeaderMap,
        own_len: Option<u64>,
    ) -> Option<Range<u64>> {
        let known = self.head.headers();
        let is_part = status == StatusCode::PARTIAL_CONTENT;
        let (bytes, len) = if is_part && self.head.status() == StatusCode::OK {
            content_range_of(status, new).map(|part| (part.bytes(), Some(part.complete_len())))?
        } else {
            (status == self.head.status()).then_some((0..u64::MAX, own_len))?
        };
        let is_equal = |name| known.get(&name) == new.get(&name);
        // A response to `If-Range` may omit headers that the client already has, such as `Content-Encoding` (RFC 9110 §15.3.7). Accept that
        // only if the body's length is known, because nothing else distinguishes two encodings with the same `ETag`.
        let is_left_out = is_part
            && self.has_strong_etag()
            && self.len.is_some()
            && !new.contains_key(CONTENT_ENCODING);
        // Compare the lengths too. Without a validator, a body that begins with the same bytes could still be longer or shorter.
        let is_as_long = match (self.len, len) {
            (Some(known), Some(new)) => known == new,
            // Any `ETag` suffices for a mirror, because filtering a document hides its length and makes its `ETag` weak.
            (Some(_), None) => {
                self.head.has_safe_validator()
                    || self.request.is_mirror_step() && known.contains_key(ETAG)
            }
            (None, _) => true,
        };
        // A matching digest overrides the `ETag`, because each server of a CDN may have its own `ETag` for the same file.
        let has_digest = self.digest().is_some() && is_equal(DIGEST_HEADER);
        let is_same = (has_digest
            || is_equal(ETAG) && (self.has_strong_etag() || is_equal(LAST_MODIFIED)))
            && (is_left_out || is_equal(CONTENT_ENCODING))
            && is_as_long
            && (!self.request.stripe.is_slice() || self.has_witness_in(new));
        is_same.then_some(bytes)
    }

    /// Whether `fields`, the headers stored by another member, have the same origin `ETag` or length (the *witness*) as this body. Without
    /// this check, a URL could claim another file's digest and so read that file's slices. Always true if either body was imported.
    pub(crate) fn has_witness_in(&self, fields: &HeaderMap) -> bool {
        witnesses_agree(self.head.headers(), fields)
    }

    /// Whether `body` is the same version of the file as this response.
    pub(crate) fn is_version_of(&self, body: &SlicedBody) -> bool {
        self.range_in_message(body.head.status(), body.head.headers(), Some(body.len)).is_some()
            && self.has_witness_in(body.head.headers())
    }

    /// Whether the headers `new` match the original response's, apart from [`VOLATILE_HEADERS`]. Always true if the original has an `ETag`
    /// or `Last-Modified`. The caller must already have checked those validators by calling [`Self::range_in_response`].
    fn has_same_head(&self, new: &HeaderMap) -> bool {
        let known = self.head.headers();
        let mut shared = known
            .keys()
            .filter(|name| new.contains_key(*name) && !VOLATILE_HEADERS.contains(&name.as_str()));
        known.contains_key(ETAG)
            || known.contains_key(LAST_MODIFIED)
            || shared.all(|name| known.get_all(name) == new.get_all(name))
    }

    /// Whether `response` has the original `Last-Modified` but a different `ETag`. This suggests the same file on a different server.
    fn differs_only_in_etag(&self, response: &OriginResponse) -> bool {
        let known = self.head.headers();
        let new = &response.head.headers;
        known.get(ETAG) != new.get(ETAG)
            && known.get(LAST_MODIFIED).is_some_and(|date| Some(date) == new.get(LAST_MODIFIED))
    }

    /// Returns the header value with the digest that the body must match. `None` if there is no digest, or a mismatch is tolerated.
    pub(crate) fn digest(&self) -> Option<&http::HeaderValue> {
        self.head
            .headers()
            .get(DIGEST_HEADER)
            .filter(|_| self.hasher().is_some_and(|hasher| hasher.is_binding()))
    }

    fn has_strong_etag(&self) -> bool {
        let tag = self.head.headers().get(ETAG);
        tag.and_then(|tag| EntityTag::parse(tag.as_bytes())).is_some_and(|tag| !tag.weak)
    }
}

/// Whether `status` indicates a temporary failure that is worth a retry.
fn is_unavailable(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502 | 503 | 504)
}
