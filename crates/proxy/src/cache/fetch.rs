//! Sends one client's request to the origin, and updates the cache from the response.
//!
//! An [`OriginFetch`] sends the request with the modifications in its [`FetchPlan`]. The response either revalidates the stale response,
//! is stored whole or in slices, or is forwarded uncached. If a modification made the response useless to the client, the request is
//! repeated unmodified.
mod excess;
mod overtaken;
mod refused;
mod send;
mod sliced;
mod stale;
mod stand_in;
mod step;
mod store_decision;
mod striped;

use std::ops::ControlFlow;
use std::sync::Arc;

use http::header::HeaderMap;
use http::{Extensions, Method, StatusCode};
use straightway_caching::{
    CacheStatus, Failure, Forward, NotStored, Outcome, Storable, Stored, Timestamp,
};

use self::refused::StoreObstacle;
use self::step::{FetchStep, FirstBytesGuard, ObtainedResponse};
use self::store_decision::StoreDecision;
use crate::body::fallback::OriginFallback;
use crate::body::service::BodyService;
use crate::body::writer::{BodyWriter, StoreFailure, warn_store_failed};
use crate::cache::plan::FetchPlan;
use crate::cache::respond::respond;
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::origin::response::OriginResponse;
use crate::origin::source::ResponseSource;
use crate::origin::verdict::{ResponseVerdict, may_be_about_signature};
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::shared::collapse::hints::UrlHint;
use crate::shared::collapse::in_flight::{CollapseRole, FetchState, LeaderGuard};
use crate::shared::sharing::{CachedResponse, Grant};
use crate::store::stored_response::StoredResponse;
use crate::upstream::OriginError;

/// Sends one client's request to the origin, and updates the cache from the response.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct OriginFetch {
    cache: Arc<HttpCache>,
    bodies: Arc<BodyService>,
    request: Arc<ProxyRequest>,
    plan: FetchPlan,
    /// The cached response for this request, if it cannot be served without contacting the origin.
    stale: Option<CachedResponse>,
    /// The receive time of the response that the lookup found. It identifies that response, even after a revalidation.
    seen_response_time: Option<Timestamp>,
    forward_reason: Forward,
    /// This fetch's entry in the in-flight table. A fetch that other clients cannot join registers only when it has a response to store.
    guard: Option<LeaderGuard>,
    /// The node's purge counter before the cache lookup, used to detect purges that race with this fetch.
    purge_count: u64,
    is_for_client: bool,
    /// Set if a change that the node made to the request may have caused an origin error. If the unchanged retry succeeds, this hint is
    /// saved, and disables the change for the URL.
    pending_hint: Option<UrlHint>,
    /// Why the previous response was not stored, if the request is being repeated.
    not_stored_reason: Option<Reason>,
    /// How the origin's latest response affects the stale response, for example whether it replaces it or counts as an outage.
    verdict: ResponseVerdict,
    /// The source of the latest response.
    source: ResponseSource,
    pub(crate) extensions: Extensions,
    /// Whether the client has already waited for another client's fetch without getting a response.
    pub(crate) has_waited: bool,
    pub(crate) owner_role: OwnerRole,
    /// Whether the latest response came from a member that previously owned the key, instead of from the origin.
    from_former_owner: bool,
    /// Whether the origin has refused the whole body, and was then asked for a slice.
    has_retried_in_slices: bool,
}

/// How a fetch uses the key's owner, if that is another cluster member. The owner is the member responsible for fetching and storing the
/// URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnerRole {
    /// Send a shareable request to the owning member first, and store a local copy of the response.
    Supplies,
    /// The response is relayed from another member. Store a successful response locally only if it is small.
    Relays,
    /// The request to the owning member has failed, so contact the origin directly.
    Failed,
}

impl OriginFetch {
    pub(crate) fn new(
        cache: &Arc<HttpCache>,
        request: &Arc<ProxyRequest>,
        plan: FetchPlan,
        stale: Option<CachedResponse>,
        forward_reason: Forward,
        purge_count: u64,
    ) -> Self {
        Self {
            cache: cache.clone(),
            bodies: cache.bodies.clone(),
            request: request.clone(),
            plan,
            seen_response_time: stale.as_ref().map(|stale| stale.head.times().received),
            stale,
            forward_reason,
            guard: None,
            purge_count,
            is_for_client: true,
            pending_hint: None,
            not_stored_reason: None,
            verdict: ResponseVerdict::Unrelated,
            source: ResponseSource::Origin,
            extensions: Extensions::new(),
            has_waited: false,
            owner_role: OwnerRole::Supplies,
            from_former_owner: false,
            has_retried_in_slices: false,
        }
    }

    /// Makes this fetch the leader, whose response other clients may wait for.
    pub(crate) fn with_leader_guard(self, guard: LeaderGuard) -> Self {
        Self { guard: Some(guard), ..self }
    }

    /// Runs the fetch only to update the cache, without building a client response.
    pub(crate) async fn run_in_background(mut self) {
        self.is_for_client = false;
        drop(self.send_until_usable().await);
    }

    /// Asks the origin and answers the client.
    pub(crate) async fn fetch_and_respond(mut self) -> Result<ProxyResponse, ProxyError> {
        let obtained = self.send_until_usable().await?;
        self.finish(obtained).await
    }

    /// Sends the request, and retries until the response is usable. Each retry undoes one of the node's changes to the client's request, so
    /// the number of retries is bounded.
    async fn send_until_usable(&mut self) -> Result<ObtainedResponse, ProxyError> {
        let mut first_result = None;
        if self.expects_stripes() {
            match Box::pin(self.stripe_by_first_byte()).await {
                ControlFlow::Break(obtained) => return Ok(obtained),
                ControlFlow::Continue(origin_result) => first_result = origin_result,
            }
        }
        loop {
            let origin_result = match first_result.take() {
                Some(origin_result) => *origin_result,
                None => self.ask_next_hop().await,
            };
            let head = origin_result
                .as_ref()
                .map(|response| (response.head.status, &response.head.extensions));
            self.verdict = ResponseVerdict::classify(&self.request, head);
            if self.may_be_superseded()
                && let Some(obtained) = Box::pin(self.repeat_lookup()).await
            {
                return Ok(obtained);
            }
            self.set_source(origin_result.as_ref().map_or(ResponseSource::Origin, |it| it.source));
            if let (Ok(OriginResponse { head, .. }), Some(stale)) = (&origin_result, &self.stale)
                && !matches!(self.verdict, ResponseVerdict::Outage(_))
                && self.cache.withdraws_kept(&self.request, stale, (head.status, &head.headers))
            {
                self.verdict = ResponseVerdict::Outage(Failure::Unreachable);
            }
            if self.verdict == ResponseVerdict::Withdrawn && self.should_remove_on_denial() {
                self.cache.invalidate_stale(self.request.key(), self.request.is_private()).await;
            }
            let step = match origin_result {
                Ok(response) if response.stripes.is_some() => Box::pin(self.store(response)).await,
                Ok(response) => self.handle_response(response).await,
                Err(error) => self.handle_origin_error(error)?,
            };
            match step {
                FetchStep::Done(obtained) => return Ok(obtained),
                FetchStep::Retry(plan) => self.plan = plan,
            }
        }
    }

    /// Whether an "access denied" from the origin should remove the stored response. False if the stored response is itself a 403. Also
    /// false for a public file if the node changed the request's `Range`, because that change may have caused the denial.
    fn should_remove_on_denial(&self) -> bool {
        self.stale.as_ref().is_none_or(|stale| stale.head.status() != StatusCode::FORBIDDEN)
            && (self.request.is_private() || !self.plan.changes_range(&self.request))
    }

    /// Stores `response` if allowed, and builds the client's response from it. `response` must answer the client's unmodified request.
    pub(crate) async fn answer_with(
        mut self,
        response: OriginResponse,
    ) -> Result<ProxyResponse, ProxyError> {
        self.set_source(response.source);
        match self.store(response).await {
            FetchStep::Done(obtained) => self.finish(obtained).await,
            // This case does not occur, because only a modified request is ever repeated.
            FetchStep::Retry(_) => Err(OriginError::Replaced.into()),
        }
    }

    /// Builds the client's response from `obtained`. Asks the origin again, bypassing the cache, if a cached response turns out unusable.
    async fn finish(&mut self, obtained: ObtainedResponse) -> Result<ProxyResponse, ProxyError> {
        // Leave the in-flight table now. The waiting clients already have the result, and later clients must not wait for this fetch.
        self.guard = None;
        match obtained {
            ObtainedResponse::Cached(grant, result, _first_bytes) => {
                match respond(&self.cache, &self.request, &grant, result).await {
                    Ok(response) => Ok(self.with_source(response)),
                    Err(_) => {
                        self.cache
                            .bypass(&self.request, self.forward_reason, self.extensions.clone())
                            .await
                    }
                }
            }
            ObtainedResponse::Unshared(response, reason) => {
                let is_miss =
                    self.request.method == Method::HEAD || self.owner_role == OwnerRole::Relays;
                let served =
                    if is_miss { ProxyCacheOutcome::Miss } else { ProxyCacheOutcome::Bypass };
                let result =
                    CacheResult::new(self.cache_status(response.head.status), served, reason);
                let response =
                    ProxyResponse::pass_through(&self.bodies, &self.request, *response, result);
                Ok(self.with_source(response))
            }
        }
    }

    /// Handles an origin response: serves or refreshes the stale response, stores or forwards the new response, or retries.
    async fn handle_response(&mut self, response: OriginResponse) -> FetchStep {
        let request = self.request.clone();
        let status = response.head.status;
        if let Some(step) = self.serve_stale(None) {
            return step;
        }
        if let Some(plan) =
            self.plan.for_sliced_retry(&request, status, self.cache.store.slice_len())
            && !std::mem::replace(&mut self.has_retried_in_slices, true)
        {
            return FetchStep::Retry(plan);
        }
        if let Some(hint) = self.plan.hint_for_error(&request, status) {
            self.pending_hint = Some(hint);
            return FetchStep::Retry(FetchPlan::AS_SENT);
        }
        if let Some(hint) = self.pending_hint.take().filter(|_| status.as_u16() < 400) {
            self.bodies.hints.insert(request.key(), hint);
        }
        let validated_responses =
            self.stale.as_ref().filter(|_| self.plan.revalidates() || status.as_u16() >= 400);
        let validated_responses = validated_responses.map_or_default(std::slice::from_ref);
        match request.policy().reconcile(
            &request.head(),
            validated_responses,
            &(&response.head).into(),
            response.times.received,
        ) {
            Outcome::Unchanged(stale) | Outcome::Extended(stale, _) => {
                let stale = stale.clone();
                Box::pin(self.handle_revalidated(stale, response)).await
            }
            // Do not store a backup origin's error, because it would hide the file after the primary origin recovers.
            Outcome::Replaced if self.verdict != ResponseVerdict::Outage(Failure::Unreachable) => {
                self.store(response).await
            }
            Outcome::Repeat if self.plan.revalidates() => {
                FetchStep::Retry(self.plan.without_revalidation())
            }
            Outcome::Outdated(_) => {
                self.remove_stale(status, false).await;
                self.forward_uncached(response, StoreObstacle::Unrelated)
            }
            _ => {
                if status.as_u16() >= 400 && !request.is_mirror_step() {
                    self.disable_collapsing(status);
                }
                self.forward_uncached(response, StoreObstacle::Unrelated)
            }
        }
    }

    /// Handles a successful revalidation of `stale`. The updated headers are stored and shared only if the origin's response is itself
    /// cacheable.
    async fn handle_revalidated(
        &mut self,
        stale: CachedResponse,
        response: OriginResponse,
    ) -> FetchStep {
        let cache_status = self.cache_status(response.head.status);
        let may_update = response.may_update(&self.request, &stale.head);
        let head = response.updated_head(&self.request, &stale.head);
        let old_head = stale.head.clone();
        let revalidated = stale.with_head(head);
        let reason = if may_update {
            for hint in self.bypass_hints() {
                self.bodies.hints.forget(self.request.key(), hint);
            }
            self.bodies.refusals.forget(&self.request);
            if let Some(guard) = &self.guard {
                guard.record_renewed_tags(&old_head, &revalidated.head);
            }
            if let Some(entry) = revalidated.entry() {
                self.update_stored_head(entry, &revalidated.head).await;
            }
            self.publish(FetchState::Stored(revalidated.clone(), cache_status));
            Reason::for_fetched(&self.request, self.forward_reason, &revalidated.head)
        } else {
            self.disable_collapsing(StatusCode::OK);
            self.publish(FetchState::Unshared);
            self.record_not_updated(&revalidated.head)
        };
        let result = CacheResult::new(cache_status, ProxyCacheOutcome::Revalidated, reason);
        FetchStep::cached(Grant::for_fetcher(revalidated, response.head.headers), result, None)
    }

    /// Replaces the stored headers of `entry` with `head` after a revalidation. If the purge tags have changed and one of the new tags may
    /// have been purged meanwhile, removes the entry.
    async fn update_stored_head(&mut self, entry: &StoredResponse, head: &Stored) {
        if entry.has_tags_of(head) {
            return self.cache.store.update_head(entry, head).await;
        }
        // The new tags may have been purged since the origin answered. Only the in-flight table can detect that, so register there first.
        if self.register_as_writer(head).is_some() {
            self.cache.store.update_head(entry, head).await;
        }
        if self.guard.as_ref().is_none_or(LeaderGuard::is_purged) {
            self.cache.store.remove(&entry.object.meta().key).await;
        }
    }

    /// Stores a new response, if that is allowed and possible.
    async fn store(&mut self, response: OriginResponse) -> FetchStep {
        self.yield_to_later_response(response.times.requested).await;
        if let Some(stripes) = response.stripes {
            return Box::pin(self.adopt_striped_head(response, stripes)).await;
        }
        let request = self.request.clone();
        let status = response.head.status;
        // A slice request is sent without `If-Range`. Remove it here too, because the caching rules depend on whether it was sent.
        let slice_headers: Option<HeaderMap> = self.plan.requests_slice().then(|| {
            let mut sent_headers = request.origin_headers().clone();
            sent_headers.remove(http::header::IF_RANGE);
            sent_headers
        });
        let head = request
            .client_head()
            .sent_as(slice_headers.as_ref().unwrap_or(request.origin_headers()));
        let storable = if response.has_connection_auth() {
            Err(NotStored::Credentials)
        } else {
            request.policy().store(
                &head,
                &(&response.head).into(),
                response.times.requested,
                response.times.received,
            )
        };
        let may_be_range = storable.is_ok() && self.plan.may_be_range(&request, &response.head);
        // Striping is tried before the decision, because only the other members and test requests to the origin show whether it works.
        if !may_be_range
            && let Ok(Storable::Whole(head) | Storable::Part(head, _)) = &storable
            && let Some(stripes) = self.stripes_for(head, &response)
            && let message = (status, response.head.headers.clone())
            && let Some(step) = Box::pin(self.stripe(head.clone(), stripes, message))
                .await
                .ok_or_log("the head of a striped body cannot be stored")
                .flatten()
        {
            return step;
        }
        let facts = self.store_decision_inputs(storable.as_ref().ok(), &response, may_be_range);
        let storable = storable.map(|(Storable::Whole(head) | Storable::Part(head, _))| head);
        let (response, obstacle) = match facts.decide(storable) {
            StoreDecision::Sliced(head) => {
                match Box::pin(self.store_sliced(head, response, facts.oversize_reason)).await {
                    Ok(step) => return step,
                    Err(response) => (*response, StoreObstacle::Cache),
                }
            }
            StoreDecision::Whole(head) => {
                match self.store_whole(head, facts.len, response, facts.oversize_reason).await {
                    Ok(step) => return step,
                    Err(response) => (*response, StoreObstacle::Cache),
                }
            }
            StoreDecision::RetryWithoutRange => {
                return FetchStep::Retry(self.plan.without_range());
            }
            StoreDecision::Pass(obstacle) => (response, obstacle),
            StoreDecision::PassAndStopCollapsing(obstacle) => {
                self.disable_collapsing(status);
                (response, obstacle)
            }
        };
        let is_forbidden = matches!(obstacle, StoreObstacle::Rule(rule) if rule != NotStored::Part);
        self.remove_stale(status, is_forbidden).await;
        self.forward_uncached(response, obstacle)
    }

    /// Starts storing a whole body while clients read it. Returns the response as `Err` if the cache cannot accept it now. If
    /// `oversize_reason` is set, the body is too large to cache and is only shared among current clients.
    async fn store_whole(
        &mut self,
        head: Stored,
        len: Option<u64>,
        mut response: OriginResponse,
        oversize_reason: Option<Reason>,
    ) -> Result<FetchStep, Box<OriginResponse>> {
        let begin_result = self.begin_body(head, len, oversize_reason.is_none()).await;
        let Ok(Some(writer)) =
            begin_result.inspect_err(|error| warn_store_failed(&self.bodies, &self.request, error))
        else {
            return Err(Box::new(response));
        };
        let shared_body = writer.shared().clone();
        let headers = std::mem::take(&mut response.head.headers);
        let first_bytes = FirstBytesGuard::Whole(shared_body.reader(0, None));
        let cache_status = self.cache_status(response.head.status);
        let previous_reason = self.bodies.refusals.forget(&self.request);
        let bodies = &self.bodies;
        let mut max_bytes = bodies.max_object_bytes(&self.request, len);
        let result = if let Some(reason) = oversize_reason {
            max_bytes = bodies.store.joinable_bytes();
            bodies.refusals.record(&self.request, reason, response.head.status, &headers, len);
            CacheResult::new(cache_status, ProxyCacheOutcome::Miss, reason)
        } else if len.is_none() && previous_reason == Some(Reason::TooLarge) {
            // The length is unknown, but the previous response exceeded the limit, so report this response as too large as well.
            CacheResult::new(cache_status, ProxyCacheOutcome::Miss, Reason::TooLarge)
        } else {
            let reason = Reason::for_fetched(&self.request, self.forward_reason, &shared_body.head);
            CacheResult::new(cache_status.stored(), ProxyCacheOutcome::Miss, reason)
        };
        writer.start(response, max_bytes, self.is_for_client);
        Ok(FetchStep::cached(
            Grant::for_fetcher(shared_body.into(), headers),
            result,
            Some(first_bytes),
        ))
    }

    /// Opens the writer of the body. Returns `None` if a purge may apply, or another fetch is already storing the response.
    async fn begin_body(
        &mut self,
        head: Stored,
        len: Option<u64>,
        is_admitted: bool,
    ) -> Result<Option<BodyWriter>, StoreFailure> {
        if self.register_as_writer(&head).is_none() {
            return Ok(None);
        }
        if self.cache.store.is_stalled() {
            return Err(StoreFailure::Stalled);
        }
        let memory_permit =
            self.bodies.memory.reserve_initial(len).await.ok_or(StoreFailure::NoMemory)?;
        let (writer, object_key) =
            self.cache.store.begin_write(&self.request, &head, len.filter(|_| is_admitted)).await?;
        self.replace_stale(&object_key).await;
        let fallback = OriginFallback::new(&self.bodies, &self.request, Arc::new(head), len);
        let Some(guard) = self.guard.take() else { return Ok(None) };
        let writer = BodyWriter::new(guard, fallback, len, (writer, object_key), memory_permit);
        Ok(Some(writer.replacing(self.seen_response_time)))
    }

    /// Registers this fetch in the in-flight table as the writer of the response. Returns `None` if the response may have been purged since
    /// the lookup, or if another fetch is already storing it.
    fn register_as_writer(&mut self, head: &Stored) -> Option<&LeaderGuard> {
        if self.guard.is_none() {
            let request = &self.request;
            let has_same_variant = |flight: &crate::shared::collapse::in_flight::InFlightFetch| {
                flight.arriving_body().is_some_and(|body| request.matches_variant(&body.head))
            };
            let CollapseRole::Leader(guard) = self.bodies.in_flight.join_or_lead_at(
                None,
                request.key(),
                request,
                Some(self.purge_count),
                has_same_variant,
            ) else {
                return None;
            };
            self.guard = Some(guard);
        }
        self.guard
            .as_ref()
            .inspect(|guard| guard.record_tags(head))
            .filter(|guard| !guard.is_purged())
    }

    /// Forwards an uncached response to this client only. Retries with the original request if the node's modifications made the response
    /// unsuitable.
    fn forward_uncached(&mut self, response: OriginResponse, obstacle: StoreObstacle) -> FetchStep {
        let status = response.head.status;
        let reason = self.record_not_stored(&response, obstacle);
        let is_request_specific = matches!(status.as_u16(), 206 | 304 | 412 | 416);
        let is_outdated = self.guard.as_ref().is_some_and(LeaderGuard::is_purged);
        self.publish(if is_request_specific || is_outdated {
            FetchState::Retry
        } else {
            FetchState::Unshared
        });
        self.guard = None;
        if self.plan == FetchPlan::AS_SENT || self.plan.can_forward_response(&self.request, status)
        {
            return FetchStep::unshared(response, reason);
        }
        let has_hint = |hint| self.bodies.hints.has(self.request.key(), hint);
        if !is_outdated
            && self.plan.changes_range(&self.request)
            && !self.bypass_hints().into_iter().any(has_hint)
        {
            self.bodies.hints.insert(self.request.key(), UrlHint::ForwardClientRange);
        }
        FetchStep::Retry(FetchPlan::AS_SENT)
    }

    fn publish(&self, state: FetchState) {
        if let Some(guard) = &self.guard {
            guard.publish(state);
        }
    }

    /// Disables request collapsing for this key after an unshareable response. If this request's own range, conditions or signature may
    /// have caused `status`, does nothing. Other clients may then still get a shareable response.
    fn disable_collapsing(&self, status: StatusCode) {
        if !matches!(status.as_u16(), 304 | 412 | 416)
            && self.request.method == Method::GET
            && !may_be_about_signature(&self.request, status)
        {
            let [after_success, after_error] = self.bypass_hints();
            let hint = if status.as_u16() < 400 { after_success } else { after_error };
            self.bodies.hints.insert(self.request.key(), hint);
        }
    }

    fn bypass_hints(&self) -> [UrlHint; 2] {
        UrlHint::for_bypass(self.request.head().has_credentials())
    }

    fn cache_status(&self, origin_status: StatusCode) -> CacheStatus {
        let mut status = CacheStatus::forwarded(self.forward_reason);
        if self.has_waited {
            status = status.collapsed(false);
        }
        if matches!(self.forward_reason, Forward::Stale | Forward::Request) {
            status.status(origin_status)
        } else {
            status
        }
    }
}

/// Converts an origin failure into the client's error. `has_stale` is true if a stale response is stored but could not be revalidated.
pub(crate) fn to_proxy_error(error: Arc<OriginError>, has_stale: bool) -> ProxyError {
    if has_stale { ProxyError::Unconfirmed(error) } else { ProxyError::Origin(error) }
}
