//! Stores a large response in slices: writes its head, then starts the shared download of the slices.
use http::Method;
use http::StatusCode;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH};
use straightway_caching::{Failure, Stored};

use super::OriginFetch;
use super::step::{FetchStep, FirstBytesGuard};
use crate::body::fill;
use crate::cache::response::CacheResult;
use crate::logged::LoggedResult as _;
use crate::origin::response::OriginResponse;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::mirrored::parse_header;
use crate::shared::collapse::hints::UrlHint;
use crate::shared::collapse::in_flight::FetchState;
use crate::shared::sharing::Grant;
use crate::store::stored_response::StoredResponse;

/// A whole body is sliced if it is longer than this many slices.
const MAX_WHOLE_SLICES: u64 = 2;

impl OriginFetch {
    /// Whether to store a cacheable response in slices. `is_oversized` means that the body is too large to cache, so the slices would only
    /// be shared among current readers.
    pub(super) fn should_slice(
        &self,
        head: &Stored,
        response: &OriginResponse,
        is_oversized: bool,
    ) -> bool {
        let request = &self.request;
        let store = &self.cache.store;
        let (content_range, Some(len)) = response.range_and_total_len() else { return false };
        // Slicing needs a safe validator, or a slice that is fetched later could belong to another version.
        if !head.has_safe_validator() {
            return false;
        }
        let node_added_range = content_range.is_some() && request.range().is_none();
        let shares_slices = || self.may_share_oversized() && fill::has_space_for_transient(store);
        if is_oversized && !node_added_range && !shares_slices() {
            return false;
        }
        if content_range.is_some() {
            return self.plan.requests_slice();
        }
        len > MAX_WHOLE_SLICES * store.slice_len()
            && request.method == Method::GET
            && head.status() == StatusCode::OK
            && head.headers().get(ACCEPT_RANGES).is_some_and(|unit| unit == "bytes")
            && parse_header(head.headers(), &CONTENT_LENGTH) == Some(len)
            // If the origin answered a range request with the whole body, it would ignore slice requests too.
            && request.range().is_none()
            && !request.credentials_may_expire()
            && !self.bodies.hints.has(request.key(), UrlHint::ForwardClientRange)
            // Preserve a stale copy that could serve in an outage. A sliced response replaces it at once, whereas a whole body replaces it
            // only when complete.
            && (is_oversized || !self.has_copy_for_outage())
    }

    /// Whether the stale response is a complete file that would be served if the origin failed.
    fn has_copy_for_outage(&self) -> bool {
        let Some(stale) = self.stale.as_ref().filter(|stale| stale.head.status() == StatusCode::OK)
        else {
            return false;
        };
        let store = &self.cache.store;
        let is_complete = stale.entry().and_then(StoredResponse::sliced_body).is_none_or(|body| {
            (0..body.slice_count()).all(|index| store.may_contain(&body.slice_key(index)))
        });
        is_complete && Grant::on_error(stale, &self.request, Failure::Unreachable).is_some()
    }

    /// Stores the response's status and headers, and starts downloading its body in slices. If the body is too large to cache,
    /// `oversize_reason` gives the reason, and the slices are stored only while the current readers need them. If the cache cannot accept
    /// the response now, hands it back as `Err`.
    pub(super) async fn store_sliced(
        &mut self,
        head: Stored,
        response: OriginResponse,
        oversize_reason: Option<Reason>,
    ) -> Result<FetchStep, Box<OriginResponse>> {
        let cache = &self.cache.clone();
        let Ok(layout) = cache.store.new_slice_layout(self.request.stripe_role.is_slice()) else {
            return Err(Box::new(response));
        };
        let _announcement = cache.bodies.fills.register_pending(layout.body_id);
        let transient = oversize_reason.map(|_| cache.store.transient_bodies.add(layout));
        let stored_entry = self
            .store_head(&head, layout)
            .await
            .ok_or_log("the head of a sliced body cannot be stored")
            .flatten();
        let Some((body, entry)) =
            stored_entry.and_then(|entry| Some((entry.sliced_body()?, entry)))
        else {
            return Err(Box::new(response));
        };
        let request = &self.request;
        let headers = response.head.headers.clone();
        if request.is_warming() {
            cache.store.favor(&body.head_key);
        }
        let content_range = response.range_and_total_len().0;
        let cache_status = match content_range {
            Some(_) => self.cache_status(response.head.status).status(response.head.status),
            None => self.cache_status(response.head.status),
        };
        let (cache_status, reason) = if let Some(reason) = oversize_reason {
            cache.bodies.refusals.record(request, reason, head.status(), &headers, Some(body.len));
            (cache_status, reason)
        } else {
            cache.bodies.refusals.forget(request);
            (cache_status.stored(), Reason::for_fetched(request, self.forward_reason, &head))
        };
        let response_range =
            content_range.map_or(0..body.len, |content_range| content_range.bytes());
        let slice_range = body.slice_range(response_range.start / body.slices.len);
        let is_pass_through = !self.plan.changes_range(request)
            && (response_range.start != slice_range.start
                || response_range.end < slice_range.end
                    && request.range().is_some_and(|range| range != "bytes=0-"));
        let (fill_response, unused_response) =
            if response_range.start == slice_range.start && !is_pass_through {
                (Some(response), None)
            } else {
                (None, Some(response))
            };
        // Start the fill before publishing the result, so that the waiting clients find the fill.
        let enrolment =
            fill::begin(&cache.bodies, request, &body, response_range, fill_response, transient);
        self.publish(FetchState::Stored(entry.clone().into(), cache_status));
        Ok(match unused_response {
            Some(range) if self.plan.can_forward_response(request, range.head.status) => {
                FetchStep::unshared(range, Reason::Range)
            }
            _ => FetchStep::cached(
                Grant::for_fetcher(entry.into(), headers),
                CacheResult::new(cache_status, ProxyCacheOutcome::Miss, reason),
                Some(FirstBytesGuard::Sliced(enrolment)),
            ),
        })
    }
}
