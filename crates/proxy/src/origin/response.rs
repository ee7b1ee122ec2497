//! [`OriginResponse`]: a response received from an origin or from another cluster member.
use http::header::CONTENT_LENGTH;
use http::response;
use http_body::Body as _;
use straightway_caching::{
    CACHE_STATUS, ContentRange, Stored, Times, Timestamp, remove_hop_by_hop,
};

use super::source::{ResponseSource, sender_reports};
use super::verdict::ResponseVerdict;
use crate::checksums::VerifiedChecksums;
use crate::extent::content_range_of;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::VERIFIED_HEADER;
use crate::request::stripe::{STRIPE_LAYOUT_HEADER, StripeLayout};
use crate::store::responses::now;
use crate::upstream::{AuthenticatedConnection, OriginBody};

/// A response extension that marks that the request had a body, and so cannot be retried.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestHadBody;

/// An origin's response, with the route's header changes applied and hop-by-hop headers removed.
#[derive(Debug)]
pub(crate) struct OriginResponse {
    pub(crate) head: response::Parts,
    pub(crate) body: OriginBody,
    pub(crate) times: Times,
    /// The ID of the member that sent the response as the owner of its key. `None` if it came from an origin, a replica holder or a
    /// previous owner.
    pub(crate) owner: Option<u64>,
    pub(crate) source: ResponseSource,
    /// Set if another member sent only the headers, because the body is split into slices across the cluster.
    pub(crate) stripes: Option<StripeLayout>,
    /// Checksums of the body, if it comes from a member that has verified it.
    pub(crate) checksums: Option<Box<VerifiedChecksums>>,
}

impl OriginResponse {
    /// Wraps a response from an origin or another member, and removes its hop-by-hop and internal headers.
    pub(super) fn new(
        request: &ProxyRequest,
        response: http::Response<OriginBody>,
        requested_at: Timestamp,
        owner: Option<u64>,
    ) -> Self {
        let (mut head, body) = response.into_parts();
        remove_hop_by_hop(&mut head.headers);
        if owner.is_some() {
            shorten_cache_status(&mut head.headers);
        }
        let source = ResponseSource::take_from(&mut head, owner.is_some());
        // Remove the verification header, because it describes the sender's copy. Trust its checksums only if the sender is a cluster
        // member.
        let verified_header =
            request.is_mirror_step().then(|| head.headers.remove(VERIFIED_HEADER)).flatten();
        let checksums =
            owner.and(verified_header).as_ref().and_then(VerifiedChecksums::parse).map(Box::new);
        if request.is_mirror_step() {
            request.collected_headers.take_rate_limits(&mut head.headers);
        }
        request.collected_headers.note_cookies(&head.headers);
        let stripes = head.headers.remove(STRIPE_LAYOUT_HEADER).filter(|_| owner.is_some());
        let stripes = stripes.as_ref().and_then(StripeLayout::parse);
        if let Some(stripes) = stripes {
            head.headers.insert(CONTENT_LENGTH, stripes.len.into());
        }
        let times = Times::new(requested_at, now());
        Self { head, body, times, owner, source, stripes, checksums }
    }

    /// Whether the response came over a connection authenticated with NTLM or Negotiate. Such a response is private to one client,
    /// regardless of its headers.
    pub(crate) fn has_connection_auth(&self) -> bool {
        self.head.extensions.get::<AuthenticatedConnection>().is_some()
    }

    /// Whether the sending member reports the response as too large to store there.
    pub(crate) fn is_too_large_for_sender(&self) -> bool {
        sender_reports(&self.head.headers, Reason::TooLarge)
    }

    /// Decides how this response affects the cached response for `request`.
    pub(crate) fn verdict(&self, request: &ProxyRequest) -> ResponseVerdict {
        ResponseVerdict::classify(request, Ok((self.head.status, &self.head.extensions)))
    }

    /// The range of a 206, and the length of the whole body if that is known.
    pub(crate) fn range_and_total_len(&self) -> (Option<ContentRange>, Option<u64>) {
        let content_range = content_range_of(self.head.status, &self.head.headers);
        (
            content_range,
            content_range.map_or(self.body.size_hint().exact(), |content_range| {
                Some(content_range.complete_len())
            }),
        )
    }

    /// Returns a cached response's headers, updated with the headers of this 304 or 206.
    pub(crate) fn updated_head(&self, request: &ProxyRequest, head: &Stored) -> Stored {
        head.updated(
            request.policy(),
            &request.head(),
            &(&self.head).into(),
            self.times.requested,
            self.times.received,
        )
    }

    /// Whether this 304 or 206 may update a cached response. True only if the updated response would be cacheable for `request`.
    pub(crate) fn may_update(&self, request: &ProxyRequest, head: &Stored) -> bool {
        !self.has_connection_auth() && request.may_store(&self.updated_head(request, head))
    }
}

/// In an outage, a member stores the owner's stale response, and a replication pass copies it back. Each such round adds a line.
fn shorten_cache_status(headers: &mut http::HeaderMap) {
    const MAX_LINES: usize = 6;
    let lines = headers.get_all(CACHE_STATUS);
    let surplus = lines.iter().count().saturating_sub(MAX_LINES);
    if surplus > 0 {
        let latest: http::HeaderMap =
            lines.iter().skip(surplus).map(|line| (CACHE_STATUS, line.clone())).collect();
        headers.extend(latest);
    }
}
