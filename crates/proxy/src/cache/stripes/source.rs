//! [`StripeSource`]: gets the bytes of one slice of a striped body, from this member or from the one that owns the slice.
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::header::{ACCEPT_ENCODING, CACHE_CONTROL, IF_RANGE, PRAGMA, RANGE, VIA};
use http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode};
use straightway_caching::{CACHE_STATUS, CacheStatus, Forward, Stored};
use thiserror::Error;

use crate::body::delivery::stream::Delivery;
use crate::body::fallback::OriginFallback;
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::origin::response::OriginResponse;
use crate::ranges::range_header;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::stripe::{StripeLayout, StripeRole};
use crate::request::{CONDITIONAL_HEADERS, ProxyRequest};
use crate::shared::background::BackgroundTasks;

/// The `Cache-Control` request value that accepts a cached slice of any age. This is safe because the response's freshness has already been
/// checked, and each slice must have the same version as that response.
pub(super) const ACCEPT_ANY_AGE: HeaderValue = HeaderValue::from_static("max-stale=2147483647");
pub(super) const ONLY_IF_CACHED_ANY_AGE: HeaderValue =
    HeaderValue::from_static("only-if-cached, max-stale=2147483647");
const NO_CACHE: HeaderValue = HeaderValue::from_static("no-cache");

/// Fetches the slices of a striped body (one that is spread across members) on behalf of one client request.
pub(super) struct StripeSource {
    pub(super) cache: Arc<HttpCache>,
    /// Requests the rest of the body from the origin if the first source fails. Also holds the client's request, and the response's status
    /// and headers.
    pub(super) fallback: OriginFallback,
    pub(super) stripes: StripeLayout,
    /// Whether only already cached slices may be read, so that no member downloads a slice for this request.
    pub(super) is_read_only: bool,
    /// Whether memory-mapped bytes are acceptable, because they only go to a socket and are not read in user space.
    pub(super) takes_mapped: bool,
    /// Whether the body is being read only to verify its digest. Such reads do not count towards a slice's popularity.
    pub(super) is_digest_check: bool,
    /// Whether the body had passed its digest check when this read began, as far as this member knows. Such a read does not assign slices
    /// of busy owners to other members.
    pub(super) is_known_verified: AtomicBool,
    /// Whether this read has missed the cache for a slice, so that the body needs a new digest check. A miss that only copies a popular
    /// slice to this member sets `has_copied` instead.
    pub(super) has_fetched: AtomicBool,
    /// Whether a popular slice was fetched to store a copy on this member.
    pub(super) has_copied: AtomicBool,
}

/// Why no member has sent a slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum SliceFetchError {
    /// The file has changed or no longer exists at the origin.
    #[error("the origin no longer has this version")]
    Outdated,
    /// The origin or a member has failed, or has refused this request.
    #[error("no member sends a slice")]
    Unavailable,
}

impl StripeSource {
    pub(super) fn background(&self) -> &BackgroundTasks {
        &self.cache.background
    }

    /// Prefetches slice `index` on its owner by requesting the first byte. Returns whether the slice was already stored.
    pub(super) async fn fetch_ahead(self: Arc<Self>, index: u64) -> Result<bool, SliceFetchError> {
        let start = index * self.stripes.slice_len;
        let range = start..start + 1;
        let response =
            self.send_and_record_miss(self.request(&range, false, ACCEPT_ANY_AGE), false).await;
        let was_stored =
            response.as_ref().is_some_and(|response| response.result.served.is_from_cache());
        let mut body = self.extract_matching_body(response, &range)?;
        // Drain the body, because a connection can be reused only after its response has ended.
        while let Some(Ok(_)) = futures_util::StreamExt::next(&mut body).await {}
        Ok(was_stored)
    }

    /// Opens the range `range`, which must lie within one slice. `counts_as_hit` says whether the read counts as a cache hit. Pass `false`
    /// if the slice was only just prefetched for this reader.
    pub(super) async fn open(
        self: &Arc<Self>,
        range: &Range<u64>,
        counts_as_hit: bool,
    ) -> Result<Delivery, SliceFetchError> {
        let request = self.request(range, counts_as_hit, self.read_directive());
        if request.needs_verified {
            return Box::pin(self.open_if_verified(request, range)).await;
        }
        let is_hot = self.is_hot(&request, range) && !self.is_read_only;
        let mut result = self.open_once(request, range, is_hot).await;
        // Retry with `no-cache`, because the slice's owner may still have an earlier version cached.
        if matches!(result, Err(SliceFetchError::Outdated)) && !self.is_read_only {
            let request = self.request(range, counts_as_hit, NO_CACHE);
            result =
                self.extract_matching_body(self.send_and_record_miss(request, false).await, range);
        }
        result
    }

    pub(super) fn read_directive(&self) -> HeaderValue {
        if self.is_read_only { ONLY_IF_CACHED_ANY_AGE } else { ACCEPT_ANY_AGE }
    }

    async fn open_once(
        self: &Arc<Self>,
        request: Arc<ProxyRequest>,
        range: &Range<u64>,
        is_hot: bool,
    ) -> Result<Delivery, SliceFetchError> {
        if !is_hot && let Some(slice) = Box::pin(self.open_at_delegate(&request, range)).await {
            return Ok(slice);
        }
        self.extract_matching_body(self.send_and_record_miss(request, is_hot).await, range)
    }

    /// Opens a `range` of a slice, but only if the slice has passed the digest check. If the slice is popular, also copies it to this
    /// member in the background. Only a successful open counts towards popularity, so that a retried read does not count twice.
    async fn open_if_verified(
        self: &Arc<Self>,
        request: Arc<ProxyRequest>,
        range: &Range<u64>,
    ) -> Result<Delivery, SliceFetchError> {
        let slice = self.open_once(request.clone(), range, false).await?;
        if self.is_hot(&request, range)
            && !self.should_read_locally(&request, false).await
            && self.should_read_locally(&request, true).await
        {
            let start = range.start - range.start % self.stripes.slice_len;
            self.cache.copy_in_background(self.request(&(start..start + 1), false, ACCEPT_ANY_AGE));
        }
        Ok(slice)
    }

    /// Opens a range of a slice that is stored and verified locally. The stream fails instead of falling back to another source.
    pub(super) async fn open_verified(&self, range: &Range<u64>) -> Option<Delivery> {
        let mut request = Arc::into_inner(self.request(range, true, ONLY_IF_CACHED_ANY_AGE))?;
        let client_request = &self.fallback.request;
        request.client.takes_mapped = client_request.client.takes_mapped;
        request.needs_verified = true;
        let response = self
            .cache
            .get(&Arc::new(request), Extensions::new)
            .await
            .ok_or_log("a verified slice cannot be read");
        self.extract_matching_body(
            response.filter(|response| response.result.served == ProxyCacheOutcome::Hit),
            range,
        )
        .ok()
    }

    pub(super) fn request(
        &self,
        range: &Range<u64>,
        counts_as_hit: bool,
        directive: HeaderValue,
    ) -> Arc<ProxyRequest> {
        let OriginFallback { request, head, .. } = &self.fallback;
        let mut headers = slice_request_headers(request, head);
        let needs_verified = request.needs_verified && directive == ONLY_IF_CACHED_ANY_AGE;
        headers.extend([(RANGE, range_header(range)), (CACHE_CONTROL, directive)]);
        let mut subrequest = request.subrequest(Method::GET, headers);
        subrequest.stripe_role = StripeRole::Slice {
            index: range.start / self.stripes.slice_len,
            is_use: counts_as_hit,
        };
        subrequest.client.is_member = false;
        subrequest.client.takes_mapped = self.takes_mapped;
        subrequest.needs_verified = needs_verified;
        Arc::new(subrequest)
    }

    /// Counts a read of a slice, and returns whether the slice is worth a copy on this member.
    fn is_hot(&self, request: &ProxyRequest, range: &Range<u64>) -> bool {
        // Do not copy slices of a kept body. The copies could not be evicted, so this member would store more than its share.
        if self.is_digest_check
            || request.is_warming()
            || self.cache.store.is_kept(request.key())
            || !self.cache.origins.has_other_owner(request)
        {
            return false;
        }
        let relay_heat = &self.cache.relay_heat;
        let key = request.owner_key();
        let len = range.end - range.start;
        let is_hot = relay_heat.record_request(&key, false);
        relay_heat.record_response(&key, len, Some(self.stripes.slice_len));
        is_hot
    }

    pub(super) async fn send_and_record_miss(
        &self,
        request: Arc<ProxyRequest>,
        is_hot: bool,
    ) -> Option<ProxyResponse> {
        let response = self.send(request, is_hot).await.ok_or_log("a slice cannot be fetched")?;
        if response.head.status().is_success() && !response.result.served.is_from_cache() {
            (if is_hot { &self.has_copied } else { &self.has_fetched })
                .store(true, Ordering::Relaxed);
        }
        Some(response)
    }

    async fn send(
        &self,
        request: Arc<ProxyRequest>,
        is_hot: bool,
    ) -> Result<ProxyResponse, ProxyError> {
        let origins = &self.cache.origins;
        let get_locally = async || self.cache.get(&request, Extensions::new).await;
        if self.cache.bodies.may_ask_holders(&request) && !is_hot && !request.directives().no_cache
        {
            // Ask the other members if the local read fails, because the replica may have moved since the lookup.
            if self.should_read_locally(&request, false).await
                && let Some(replica) = get_locally().await.ok_or_log("a replica cannot be read")
                && replica.head.status().is_success()
            {
                return Ok(replica);
            }
            let pending_response =
                origins.ask_holders(&request, Method::GET, request.forwarded_headers());
            if let Some(holder_response) = pending_response.await {
                return Ok(self.relayed_response(&request, holder_response));
            }
        }
        if origins.has_other_owner(&request) && !self.should_read_locally(&request, is_hot).await {
            let pending_response = origins.send_to_owner(&request, &request.as_outgoing(), false);
            if let Some(response) = pending_response.await {
                return Ok(self.relayed_response(&request, response));
            }
        }
        // Handle the request locally. This is also the fallback if the slice's owner has failed.
        get_locally().await
    }

    /// Whether to read the slice on this member. Two conditions must hold. First, the response's headers are stored here, because members
    /// that fetch headers from each other could deadlock. Second, the slice is stored here or is popular enough for a local copy
    /// (`is_hot`). A slice that is still being replicated does not count as stored, because readers cannot share that transfer.
    pub(super) async fn should_read_locally(&self, request: &ProxyRequest, is_hot: bool) -> bool {
        let StripeRole::Slice { index, .. } = request.stripe_role else { return false };
        self.cache.local_sliced_body(request).await.is_some_and(|body| {
            self.fallback.is_version_of(&body)
                && (is_hot || self.cache.store.has_slice(&body, index))
        })
    }

    fn relayed_response(
        &self,
        request: &Arc<ProxyRequest>,
        response: OriginResponse,
    ) -> ProxyResponse {
        let served = if is_hit_at_sender(&response) {
            ProxyCacheOutcome::Hit
        } else {
            ProxyCacheOutcome::Miss
        };
        let status = CacheStatus::forwarded(Forward::UriMiss);
        let result = CacheResult::new(status, served, Reason::OtherMember);
        ProxyResponse::pass_through(&self.cache.bodies, request, response, result)
    }

    /// Returns the body of `response` if it contains exactly `range` of the expected version.
    pub(super) fn extract_matching_body(
        &self,
        response: Option<ProxyResponse>,
        range: &Range<u64>,
    ) -> Result<Delivery, SliceFetchError> {
        let ProxyResponse { head, body, .. } = response.ok_or(SliceFetchError::Unavailable)?;
        let status = head.status();
        let headers = head.headers();
        let body = body.into_delivery();
        self.fallback.request.collected_headers.note_cookies(headers);
        let len = body.as_ref().and_then(Delivery::content_length);
        match self.fallback.range_in_message(status, headers, len) {
            Some(response_range) if self.fallback.has_witness_in(headers) => body
                .filter(|_| status == StatusCode::PARTIAL_CONTENT && response_range == *range)
                .ok_or(SliceFetchError::Unavailable),
            // A body that several URLs share has only one version. A 200 with other content may just be one reader's login page, so it does
            // not show that the body is outdated.
            None if status == StatusCode::OK && self.fallback.request.is_for_shared_body() => {
                Err(SliceFetchError::Unavailable)
            }
            _ if matches!(status.as_u16(), 200 | 206 | 404 | 409 | 410 | 416) => {
                Err(SliceFetchError::Outdated)
            }
            _ => Err(SliceFetchError::Unavailable),
        }
    }
}

/// Whether the member that sent `response` had the bytes stored.
pub(super) fn is_hit_at_sender(response: &OriginResponse) -> bool {
    let status = response.head.headers.get_all(CACHE_STATUS).iter().next_back();
    status.and_then(|status| status.to_str().ok()).is_some_and(|status| status.contains("; hit"))
}

/// Builds the headers for a slice request from the client's headers. Drops the range, conditions and cache directives, which were already
/// evaluated against `head`.
pub(super) fn slice_request_headers(request: &ProxyRequest, head: &Stored) -> HeaderMap {
    let mut headers = request.headers.clone();
    for name in CONDITIONAL_HEADERS.iter().chain(&[RANGE, IF_RANGE, CACHE_CONTROL, PRAGMA]) {
        headers.remove(name);
    }
    // Remove `Via`, because the requesting member may own a slice, and would mistake its own name there for a forwarding loop.
    if request.client.is_member {
        headers.remove(VIA);
    }
    // Send the `Accept-Encoding` with which the response was first fetched. This client's own list could make the origin choose another
    // encoding.
    if let Some(codings) = head.selecting().remove(ACCEPT_ENCODING) {
        headers.insert(ACCEPT_ENCODING, codings);
    }
    headers
}
