//! Decides whether the slices of a new body are spread over the members, and stores the head of such a body.
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use http_body_util::BodyExt as _;
use straightway_cache::CacheError;
use straightway_caching::{Storable, Stored};
use tokio::time::timeout;

use super::step::{FetchStep, ObtainedResponse};
use super::{OriginFetch, OwnerRole};
use crate::body::fallback::OriginFallback;
use crate::cache::response::CacheResult;
use crate::logged::LoggedResult as _;
use crate::origin::response::OriginResponse;
use crate::origin::service::FirstHop;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::stripe::StripeLayout;
use crate::shared::collapse::hints::UrlHint;
use crate::shared::collapse::in_flight::FetchState;
use crate::shared::sharing::{CachedResponse, Grant};
use crate::store::attributes::SliceLayout;
use crate::store::stored_response::StoredResponse;
use crate::upstream::OriginError;

/// A body is striped (spread across members) only if it is longer than this many slices. A shorter body is not worth the extra requests.
const MAX_UNSTRIPED_SLICES: u64 = 4;
/// The number of test range requests that are sent before a body is spread across members. All must return the same version. Each uses its
/// own connection, so that they can reach different servers of the origin.
const RANGE_PROBE_COUNT: u64 = 3;
/// Timeout for the range requests that test the origin before a body is spread across members. The origin's first response stays unread in
/// the meantime.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

impl OriginFetch {
    /// Whether the body is likely to be striped across members, judging by the length that the mirror knows in advance.
    pub(super) fn expects_stripes(&self) -> bool {
        let request = &self.request;
        let bodies = &self.bodies;
        request.expected_len().is_some_and(|len| self.may_stripe(len))
            && self.stale.is_none()
            && !bodies.origins.has_other_owner(request)
            && !bodies.hints.has(request.key(), UrlHint::ForwardClientRange)
    }

    /// Requests only the first byte, to get the headers of a body that will probably be striped (spread across members). Each member
    /// downloads its own slices, so any further bytes would be fetched twice.
    ///
    /// Returns `Break` if the body was striped, `Continue(Some(_))` with a result that the caller can use as it is, or `Continue(None)` if
    /// the caller must send the original request.
    pub(super) async fn stripe_by_first_byte(
        &mut self,
    ) -> ControlFlow<ObtainedResponse, Option<Box<Result<OriginResponse, OriginError>>>> {
        let original_plan = self.plan.clone();
        self.plan = original_plan.for_first_byte();
        let origin_result = self.ask_next_hop().await;
        let flow = match origin_result {
            Ok(response) if !self.is_range_independent(&response) => {
                match self.stripe_part(response).await {
                    Some(FetchStep::Done(obtained)) => ControlFlow::Break(obtained),
                    _ => ControlFlow::Continue(None),
                }
            }
            Err(OriginError::Broken(_)) => ControlFlow::Continue(None),
            origin_result => ControlFlow::Continue(Some(Box::new(origin_result))),
        };
        self.plan = original_plan;
        flow
    }

    fn is_range_independent(&self, response: &OriginResponse) -> bool {
        match response.head.status.as_u16() {
            200 => {
                response.stripes.is_some()
                    || response.range_and_total_len().1 == self.request.expected_len()
            }
            status => matches!(status, 404 | 409 | 410 | 429),
        }
    }

    async fn stripe_part(&mut self, response: OriginResponse) -> Option<FetchStep> {
        let request = self.request.clone();
        let times = response.times;
        let mut sent_headers = request.origin_headers().clone();
        self.plan.apply(&mut sent_headers, &request, None);
        let storable = request.policy().store(
            &request.client_head().sent_as(&sent_headers),
            &(&response.head).into(),
            times.requested,
            times.received,
        );
        let Ok(Storable::Part(head, _)) = storable else { return None };
        let stripes =
            self.stripes_for(&head, &response).filter(|_| !response.has_connection_auth())?;
        self.stripe(head, stripes, (response.head.status, response.head.headers))
            .await
            .ok_or_log("the head of a striped body cannot be stored")?
    }

    /// Whether the request and the settings allow a body of `len` bytes to be striped across members.
    fn may_stripe(&self, len: u64) -> bool {
        let request = &self.request;
        let bodies = &self.bodies;
        bodies.members().is_some()
            && len > MAX_UNSTRIPED_SLICES * bodies.store.slice_len()
            && self.guard.is_some()
            && !request.stripe_role.is_slice()
            && !request.is_private()
            && !request.credentials_may_expire()
            && bodies.configured_limit(&request.route).is_none_or(|limit| len <= limit)
            && bodies.fills.connections_for(request) > 1
            && !bodies.hints.has(request.key(), UrlHint::NoStripes)
    }

    /// Decides how to stripe a cacheable response, that is, how to spread the slices of its body across cluster members. Returns `None` if
    /// the response is not eligible.
    pub(super) fn stripes_for(
        &self,
        head: &Stored,
        response: &OriginResponse,
    ) -> Option<StripeLayout> {
        let len = response.range_and_total_len().1.filter(|len| self.may_stripe(*len))?;
        let slice_len = self.cache.store.slice_len();
        let hasher = self.request.hasher(head.headers(), Some(len));
        let is_from_origin = response.owner.is_none() && !self.from_former_owner;
        (hasher.is_none_or(|hasher| hasher.is_mandatory())
            && is_from_origin
            && !head.is_never_fresh()
            && self.should_slice(head, response, false))
        .then_some(StripeLayout { len, slice_len, is_new: true })
    }

    /// Spreads a body's slices across the members, and stores only its head here. `status` and `headers` come from the origin's response.
    /// Returns `None` if the members lack space or the origin fails the test range requests. The caller must then read the body itself.
    pub(super) async fn stripe(
        &mut self,
        head: Stored,
        stripes: StripeLayout,
        (status, headers): (StatusCode, http::HeaderMap),
    ) -> Result<Option<FetchStep>, CacheError> {
        let bodies = self.bodies.clone();
        let request = self.request.clone();
        let Some(peers) = bodies.members() else { return Ok(None) };
        let Some((member_count, member_capacity)) = peers.stripe_capacity(stripes.slice_len).await
        else {
            return Ok(None);
        };
        let bytes_per_member = stripes.len.div_ceil(member_count);
        let has_room = peers.has_slice_reservation(request.placement_key())
            || bytes_per_member <= member_capacity.min(bodies.store.max_storable_bytes());
        if !has_room || !bodies.store.admits(&request, bytes_per_member, 0) {
            return Ok(None);
        }
        let fallback = OriginFallback::new(&bodies, &request, Arc::new(head), Some(stripes.len));
        let probes = (1..=RANGE_PROBE_COUNT)
            .map(|index| probe_range_support(&fallback, index * stripes.slice_len));
        let probe_results = timeout(PROBE_TIMEOUT, join_all(probes)).await;
        let probe_results = probe_results.ok_or_log("the origin does not answer the test ranges");
        if probe_results.is_none_or(|results| results.contains(&false)) {
            return Ok(None);
        }
        let Some(entry) = self.store_striped_head(&fallback.head, stripes).await? else {
            return Ok(None);
        };
        let status = self.cache_status(status);
        let reason = Reason::for_fetched(&request, self.forward_reason, &entry.head);
        self.publish(FetchState::Stored(entry.clone().into(), status));
        let result = CacheResult::new(status.stored(), ProxyCacheOutcome::Miss, reason);
        Ok(Some(FetchStep::cached(Grant::for_fetcher(entry.into(), headers), result, None)))
    }

    /// Handles a response in which another member sent only the headers, because the body's slices are spread across the cluster.
    pub(super) async fn adopt_striped_head(
        &mut self,
        response: OriginResponse,
        stripes: StripeLayout,
    ) -> FetchStep {
        let request = self.request.clone();
        let times = response.times;
        let policy = request.policy();
        let cache_status = self.cache_status(response.head.status);
        let storable = policy.store(
            &request.as_get(),
            &(&response.head).into(),
            times.requested,
            times.received,
        );
        let headers = response.head.headers;
        // Store the head only if this fetch is the leader for its key. Any other fetch might overwrite a head that a slice request has just
        // stored.
        let entry = match storable {
            Ok(Storable::Whole(head))
                if self.guard.is_some() && self.owner_role != OwnerRole::Relays =>
            {
                self.store_striped_head(&head, stripes)
                    .await
                    .ok_or_log("the head of a striped body cannot be stored")
                    .flatten()
            }
            _ => None,
        };
        let response = if let Some(entry) = entry {
            self.publish(FetchState::Stored(entry.clone().into(), cache_status));
            entry.into()
        } else {
            let head = Stored::restore(
                policy,
                StatusCode::OK,
                headers.clone(),
                request.origin_headers(),
                times,
            );
            CachedResponse::striped(head, stripes)
        };
        let result = CacheResult::new(cache_status, ProxyCacheOutcome::Miss, Reason::OtherMember);
        FetchStep::cached(Grant::for_fetcher(response, headers), result, None)
    }

    async fn store_striped_head(
        &mut self,
        head: &Stored,
        stripes: StripeLayout,
    ) -> Result<Option<StoredResponse>, CacheError> {
        let bodies = self.bodies.clone();
        let layout = SliceLayout { len: stripes.slice_len, ..bodies.store.new_slice_layout(true)? };
        let Some(entry) = self.store_head(head, layout).await? else { return Ok(None) };
        bodies.refusals.forget(&self.request);
        Ok(Some(entry))
    }
}

/// Tests range support by requesting the single byte at `offset`. True if the origin returns a cacheable 206 of the same version.
async fn probe_range_support(fallback: &OriginFallback, offset: u64) -> bool {
    let range = offset..offset + 1;
    let response = fallback.request_range(&range, FirstHop::Origin).await;
    let Some(response) = response.ok_or_log("a test range cannot be fetched") else {
        return false;
    };
    let is_valid_range = response.head.status == StatusCode::PARTIAL_CONTENT
        && fallback.range_in_response(&response) == Some(range)
        && fallback.has_witness_in(&response.head.headers)
        && response.may_update(&fallback.request, &fallback.head);
    is_valid_range && response.body.collect().await.is_ok()
}
