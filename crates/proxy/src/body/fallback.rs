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
use crate::ranges::range_header;
use crate::request::mirrored::{DIGEST_HEADER, witnesses_agree};
use crate::request::{CONDITIONAL_HEADERS, ProxyRequest};
use crate::shared::collapse::hints::UrlHint;
use crate::store::stored_response::SlicedBody;
use crate::upstream::{OriginBody, OriginError, no_body};

/// Maximum number of times that a body is resumed at the same offset.
const MAX_ATTEMPTS: u32 = 3;
/// Maximum number of rounds in one attempt to resume a body. Each round tries every applicable kind of request ([`ResumeStrategy`]). Extra rounds help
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
enum ResumeStrategy {
    /// Request only the missing bytes.
    RemainingRange,
    /// Repeat the client's original `Range`. A load balancer may route by range, so a different range could reach a server with a different
    /// `ETag`.
    OriginalRange,
    WholeBody,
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

    /// Requests the range `wanted_range` of the body again. `offset` is the reader's current offset, which lies after `wanted_range.start`
    /// if earlier bytes must be reread. The returned body covers at least `wanted_range.start..=offset`.
    ///
    /// Without a [safe validator](Stored::has_safe_validator) the content may have changed, so the caller must compare the bytes.
    pub(crate) async fn resume(
        &mut self,
        wanted_range: Range<u64>,
        offset: u64,
        on_outage: OnOutage,
    ) -> Result<ResumedBody, OriginError> {
        let attempts = if self.attempts.0 == offset { self.attempts.1 } else { 0 };
        if attempts >= MAX_ATTEMPTS {
            return Err(OriginError::Broken("it breaks off at the same place each time".into()));
        }
        let is_signed = self.request.is_signed;
        let has_range = self.request.range().is_some();
        let can_use_ranges = self.head.status() == StatusCode::OK && self.head.has_safe_validator();
        let strategies = [
            (ResumeStrategy::RemainingRange, can_use_ranges && !is_signed),
            (ResumeStrategy::OriginalRange, has_range || is_signed),
            (ResumeStrategy::WholeBody, !is_signed),
        ];
        let mut retry_delays = RETRY_DELAYS_MS.into_iter().filter(|_| on_outage == OnOutage::Wait);
        let strategies = strategies
            .into_iter()
            .filter_map(|(strategy, is_applicable)| is_applicable.then_some(strategy));
        let mut has_other_servers = false;
        for (round, strategy) in (0..MAX_ROUNDS)
            .flat_map(|round| strategies.clone().map(move |strategy| (round, strategy)))
        {
            if round > 0 && !has_other_servers {
                break;
            }
            let response = loop {
                let error = match self
                    .send_request(self.request_headers(strategy, &wanted_range), FirstHop::Origin)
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
                tokio::time::sleep(Duration::from_millis(retry_delays.next().ok_or(error)?)).await;
            };
            // The origin may send a shorter range than requested, so check that it includes the reader's offset.
            let is_usable = |response_range: &Range<u64>| {
                response_range.start <= wanted_range.start && offset < response_range.end
            };
            if let Some(response_range) = self.range_in_response(&response).filter(is_usable) {
                if strategy != ResumeStrategy::RemainingRange && can_use_ranges {
                    self.bodies.hints.insert(self.request.key(), UrlHint::ForwardClientRange);
                }
                // Take the body's length from the total in `Content-Range`. The range itself may end early, because the origin may shorten
                // it.
                let content_range = response.range_and_total_len().0;
                self.len =
                    self.len.or(content_range.map(|content_range| content_range.complete_len()));
                let is_shareable = response.may_update(&self.request, &self.head);
                self.attempts = (offset, attempts + 1);
                let has_same_head = self.has_same_head(&response.head.headers);
                return Ok(ResumedBody {
                    body: response.body,
                    start: response_range.start,
                    is_shareable,
                    has_same_head,
                });
            }
            has_other_servers |= self.differs_only_in_etag(&response);
        }
        Err(OriginError::Replaced)
    }

    /// Sends one range request for `range`, without retries.
    pub(crate) async fn request_range(
        &self,
        range: &Range<u64>,
        first_hop: FirstHop,
    ) -> Result<OriginResponse, OriginError> {
        self.send_request(self.request_headers(ResumeStrategy::RemainingRange, range), first_hop)
            .await
    }

    /// Requests `range` from the cluster members that previously owned the key. Returns `None` unless the reply is exactly that range of
    /// the same file version.
    pub(crate) async fn ask_previous_owners(&self, range: &Range<u64>) -> Option<OriginResponse> {
        let pending_response = self.bodies.origins.ask_former_owners(&self.request, false, || {
            self.request.to_origin(
                Method::GET,
                self.request_headers(ResumeStrategy::RemainingRange, range),
                no_body(),
            )
        });
        pending_response.await.filter(|response| {
            response.head.status == StatusCode::PARTIAL_CONTENT
                && self.range_in_response(response).as_ref() == Some(range)
                && self.has_witness_in(&response.head.headers)
                && response.may_update(&self.request, &self.head)
        })
    }

    async fn send_request(
        &self,
        headers: HeaderMap,
        first_hop: FirstHop,
    ) -> Result<OriginResponse, OriginError> {
        // Ask the members that store a copy first, because the origin may no longer have this version.
        if self.bodies.may_ask_holders(&self.request)
            && self.request.method == Method::GET
            && let Some(holder_response) = Box::pin(self.bodies.origins.ask_holders(
                &self.request,
                Method::GET,
                headers.clone(),
            ))
            .await
            && self.range_in_response(&holder_response).is_some()
        {
            return Ok(holder_response);
        }
        // Always use `GET`, because the original request may have been a `POST`.
        self.bodies
            .origins
            .send(&self.request, self.request.to_origin(Method::GET, headers, no_body()), first_hop)
            .await
    }

    fn request_headers(&self, strategy: ResumeStrategy, range: &Range<u64>) -> HeaderMap {
        let mut headers = self.request.forwarded_headers();
        if self.request.is_signed {
            return headers;
        }
        for name in CONDITIONAL_HEADERS.iter().chain([&IF_RANGE, &http::header::CONTENT_LENGTH]) {
            headers.remove(name);
        }
        // Send the `Accept-Encoding` with which the response was first fetched. This client's own list could make the origin choose another
        // encoding.
        if let Some(codings) = self.head.selecting().remove(ACCEPT_ENCODING) {
            headers.insert(ACCEPT_ENCODING, codings);
        }
        // A document must go on in the coding in which it began.
        if self.request.is_document_step() {
            let coding = self.head.headers().get(CONTENT_ENCODING).cloned();
            headers.insert(
                ACCEPT_ENCODING,
                coding.unwrap_or(http::HeaderValue::from_static("identity")),
            );
        }
        match strategy {
            ResumeStrategy::RemainingRange => {
                headers.insert(RANGE, range_header(range));
                // Send `If-Range` only with an `ETag`, because many origins ignore `Range` if `If-Range` is a date. The date is compared
                // when the response arrives.
                if let Some(etag) = self
                    .head
                    .headers()
                    .get(ETAG)
                    .filter(|_| self.has_strong_etag() && self.digest().is_none())
                {
                    headers.insert(IF_RANGE, etag.clone());
                }
            }
            ResumeStrategy::OriginalRange => {}
            ResumeStrategy::WholeBody => drop(headers.remove(RANGE)),
        }
        headers
    }

    /// Returns the byte range that `response` contains (`0..u64::MAX` for a whole body). Returns `None` if the response has an unexpected
    /// status or a different version of the body.
    pub(crate) fn range_in_response(&self, response: &OriginResponse) -> Option<Range<u64>> {
        let OriginResponse { head, body, .. } = response;
        self.range_in_message(head.status, &head.headers, body.size_hint().exact())
    }

    /// Returns which bytes of the body a new response contains, given its `status`, its headers (`new`) and its content length
    /// (`content_len`). A whole body gives `0..u64::MAX`. Returns `None` for an unexpected status or a different version of the body.
    pub(crate) fn range_in_message(
        &self,
        status: StatusCode,
        new: &HeaderMap,
        content_len: Option<u64>,
    ) -> Option<Range<u64>> {
        let original = self.head.headers();
        let is_partial = status == StatusCode::PARTIAL_CONTENT;
        let (range, len) = if is_partial && self.head.status() == StatusCode::OK {
            content_range_of(status, new)
                .map(|content_range| (content_range.bytes(), Some(content_range.complete_len())))?
        } else {
            (status == self.head.status()).then_some((0..u64::MAX, content_len))?
        };
        let is_equal = |name| original.get(&name) == new.get(&name);
        // A response to `If-Range` may omit headers that the client already has, such as `Content-Encoding` (RFC 9110 §15.3.7). Accept that
        // only if the body's length is known, because nothing else distinguishes two encodings with the same `ETag`.
        let omits_encoding = is_partial
            && self.has_strong_etag()
            && self.len.is_some()
            && !new.contains_key(CONTENT_ENCODING);
        // Compare the lengths too. Without a validator, a body that begins with the same bytes could still be longer or shorter.
        let has_same_len = match (self.len, len) {
            (Some(original), Some(new)) => original == new,
            // Any `ETag` suffices for a mirror, because filtering a document hides its length and makes its `ETag` weak.
            (Some(_), None) => {
                self.head.has_safe_validator()
                    || self.request.is_mirror_step() && original.contains_key(ETAG)
            }
            (None, _) => true,
        };
        // A matching digest overrides the `ETag`, because each server of a CDN may have its own `ETag` for the same file.
        let has_same_digest = self.digest().is_some() && is_equal(DIGEST_HEADER);
        let is_same_version = (has_same_digest
            || is_equal(ETAG) && (self.has_strong_etag() || is_equal(LAST_MODIFIED)))
            && (omits_encoding || is_equal(CONTENT_ENCODING))
            && has_same_len
            && (!self.request.stripe_role.is_slice() || self.has_witness_in(new));
        is_same_version.then_some(range)
    }

    /// Whether the `headers` stored by another member have the same origin `ETag` or length (the *witness*) as this body. Without this
    /// check, a URL could claim another file's digest and so read that file's slices. Always true if either body was imported.
    pub(crate) fn has_witness_in(&self, headers: &HeaderMap) -> bool {
        witnesses_agree(self.head.headers(), headers)
    }

    /// Whether `body` is the same version of the file as this response.
    pub(crate) fn is_version_of(&self, body: &SlicedBody) -> bool {
        self.range_in_message(body.head.status(), body.head.headers(), Some(body.len)).is_some()
            && self.has_witness_in(body.head.headers())
    }

    /// Whether the headers `new_headers` match the original response's, apart from [`VOLATILE_HEADERS`]. Always true if the original has an
    /// `ETag` or `Last-Modified`. The caller must already have checked those validators by calling [`Self::range_in_response`].
    fn has_same_head(&self, new_headers: &HeaderMap) -> bool {
        let original_headers = self.head.headers();
        let mut common_names = original_headers.keys().filter(|name| {
            new_headers.contains_key(*name) && !VOLATILE_HEADERS.contains(&name.as_str())
        });
        original_headers.contains_key(ETAG)
            || original_headers.contains_key(LAST_MODIFIED)
            || common_names.all(|name| original_headers.get_all(name) == new_headers.get_all(name))
    }

    /// Whether `response` has the original `Last-Modified` but a different `ETag`. This suggests the same file on a different server.
    fn differs_only_in_etag(&self, response: &OriginResponse) -> bool {
        let original_headers = self.head.headers();
        let new_headers = &response.head.headers;
        original_headers.get(ETAG) != new_headers.get(ETAG)
            && original_headers
                .get(LAST_MODIFIED)
                .is_some_and(|date| Some(date) == new_headers.get(LAST_MODIFIED))
    }

    /// Returns the header value with the digest that the body must match. `None` if there is no digest, or a mismatch is tolerated.
    pub(crate) fn digest(&self) -> Option<&http::HeaderValue> {
        self.head
            .headers()
            .get(DIGEST_HEADER)
            .filter(|_| self.hasher().is_some_and(|hasher| hasher.is_mandatory()))
    }

    fn has_strong_etag(&self) -> bool {
        let etag = self.head.headers().get(ETAG);
        etag.and_then(|etag| EntityTag::parse(etag.as_bytes())).is_some_and(|etag| !etag.weak)
    }
}

/// Whether `status` indicates a temporary failure that is worth a retry.
fn is_unavailable(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502 | 503 | 504)
}
