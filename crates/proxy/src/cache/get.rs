//! Handles a proxied `GET` or `HEAD`: looks it up in the cache, and on a miss relays it to another member, joins a running fetch or starts
//! a fetch.
//!
//! Futures of rare cases are boxed, because every request allocates and copies as much state as its largest case needs.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Extensions, Method};
use straightway_caching::{CacheStatus, Forward, Occasion};
use tokio::time::{Instant, timeout_at};

use crate::boxed;
use crate::cache::decision::LookupDecision;
use crate::cache::fetch::{OriginFetch, OwnerRole, to_proxy_error};
use crate::cache::hot::{self, FreshResponseHandle};
use crate::cache::lookup::LookupCandidate;
use crate::cache::plan::FetchPlan;
use crate::cache::respond::respond;
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::origin::accounts::BACKGROUND_HEADER;
use crate::origin::verdict::ResponseVerdict;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::shared::background::DetachableFuture;
use crate::shared::collapse::in_flight::{CollapseRole, FetchState, InFlightFetch, LeaderGuard};
use crate::shared::sharing::{CachedResponse, Grant};
use crate::store::responses::now;
use crate::upstream::OriginError;

/// Maximum time that a collapsed request waits for the response headers of another client's fetch. The wait must be bounded because that
/// fetch may be a long poll, which looks just like a slow origin.
const MAX_COLLAPSE_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of times that a request waits for another client's fetch without getting a usable response. It then fetches on its own.
const MAX_COLLAPSE_ATTEMPTS: u32 = 3;

type ResponseResult = Result<ProxyResponse, ProxyError>;

/// Handles a request that the cache cannot answer by itself, for example by starting an origin fetch or joining a running one.
struct MissHandler {
    cache: Arc<HttpCache>,
    request: Arc<ProxyRequest>,
    /// The extensions for the first request to the origin.
    extensions: Extensions,
    /// The number of other clients' fetches that this request has waited for.
    wait_count: u32,
    deadline: Instant,
    /// Whether the request has stopped waiting for other clients' fetches.
    skips_collapsing: bool,
    owner_role: OwnerRole,
}

impl HttpCache {
    /// Answers a `GET` or `HEAD` request that has no request body, from the cache or the origin. `extensions` creates the HTTP extensions
    /// for the origin request.
    pub(crate) async fn get(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        extensions: impl FnOnce() -> Extensions,
    ) -> ResponseResult {
        // A plain route to a mirror's origin has the same keys, and would replace an own file by the origin's answer.
        if !request.route.settings.cache
            || request.route.preset().is_none() && self.has_own_file_at(request.key())
        {
            return self.bypass(request, Forward::Bypass, extensions()).await;
        }
        if request.stripe_role.is_control() {
            return Ok(self.handle_stripe_call(request).await);
        }
        if Self::is_for_delegate(request) {
            return self.answer_as_delegate(request).await;
        }
        let mut candidate = self.look_up(request, true).await;

        let mut decision = self.decide(request, &candidate);
        if let LookupDecision::Serve(grant, result) = &decision {
            if result.served == ProxyCacheOutcome::Hit {
                hot::insert_response(self, request, candidate.variants.as_ref(), grant);
            }
            if let Ok(mut response) = respond(self, request, grant, *result).await {
                if response.head.status().as_u16() >= 400 && self.members().is_some() {
                    return self.fall_back_to_holders(request, Ok(response)).await;
                }
                if request.is_mirror_step()
                    && let Some(source) = FreshResponseHandle::from_grant(&candidate, grant)
                {
                    response.head.extensions_mut().insert(source);
                }
                return Ok(response);
            }
            // The stored response was unusable, so look again. A slice request may have removed it on finding a new version at the origin,
            // and that version can be stored.
            candidate = Box::pin(self.look_up(request, false)).await;
            if let Some(stored) = &candidate.response {
                // Relay a request for verified bytes to the owner. The local copy lacks a slice, and such a request is not allowed to fetch
                // it.
                if request.needs_verified
                    && !request.stripe_role.is_slice()
                    && stored.entry().is_some_and(|entry| !entry.is_striped())
                    && let Some(relayed) = self
                        .relay(request, Forward::Partial, candidate.purge_count, &Extensions::new())
                        .await
                {
                    return relayed;
                }
                let bypass_result = self.bypass(request, Forward::Miss, extensions()).await;
                return self.fall_back_to_holders(request, bypass_result).await;
            }
            decision = self.decide(request, &candidate);
        }
        // Mirror requests wait for the full response timeout. They are never long polls, and giving up early would download a large file
        // twice.
        let settings = &request.route.settings;
        let max_wait =
            if request.is_mirror_step() { settings.response_timeout } else { MAX_COLLAPSE_WAIT };
        // Do not collapse a request that has looped back to this node, because it would wait for itself.
        let skips_collapsing =
            !request.client.is_member && self.origins.client_for(request).is_loop(&request.headers);
        let cache = self.clone();
        let request = request.clone();
        let deadline = Instant::now() + max_wait;
        let miss = MissHandler {
            cache,
            request,
            extensions: extensions(),
            wait_count: 0,
            deadline,
            skips_collapsing,
            owner_role: OwnerRole::Supplies,
        };
        miss.answer(candidate, decision).await
    }

    fn decide(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        candidate: &LookupCandidate,
    ) -> LookupDecision {
        LookupDecision::decide(request, candidate, |stale| {
            self.revalidate_in_background(request, stale, candidate);
        })
    }

    /// Starts a background revalidation of `stale`, unless a matching fetch is already running.
    fn revalidate_in_background(
        self: &Arc<Self>,
        request: &ProxyRequest,
        stale: &CachedResponse,
        candidate: &LookupCandidate,
    ) {
        let request = Arc::new(request.for_background(&stale.head));
        let can_join = |flight: &InFlightFetch| {
            flight.arriving_body().is_some() || is_same_variant(candidate, flight, &request)
        };
        if let CollapseRole::Leader(guard) = self.in_flight.join_or_lead(
            request.key(),
            &request,
            Some(candidate.purge_count),
            can_join,
        ) {
            let plan = FetchPlan::new(self, &request, Some(stale), false);
            let fetch = OriginFetch::new(
                self,
                &request,
                plan,
                Some(stale.clone()),
                Forward::Stale,
                candidate.purge_count,
            );
            self.bodies.background.spawn(fetch.with_leader_guard(guard).run_in_background());
        }
    }
}

/// Whether `request` is likely to get the same variant as the running fetch `flight`. The fetch must still be waiting for response headers.
/// Both requests must use the same scheme (HTTP or HTTPS), and agree in all `Vary` headers known from `candidate`.
fn is_same_variant(
    candidate: &LookupCandidate,
    flight: &InFlightFetch,
    request: &ProxyRequest,
) -> bool {
    let variants = candidate.variants.as_ref();
    flight.is_waiting()
        && flight.leader_request.client.is_https == request.client.is_https
        && variants.is_none_or(|(variants, _)| {
            variants.select_same_variant(
                request.origin_headers(),
                flight.leader_request.origin_headers(),
            )
        })
}

impl MissHandler {
    /// Returns [`Self::serve_or_fetch`] as a boxed future, so that the code for a miss is compiled only in this crate and not again in its callers'
    /// crates.
    fn answer(
        self,
        candidate: LookupCandidate,
        decision: LookupDecision,
    ) -> BoxFuture<'static, ResponseResult> {
        boxed::in_place(|| self.serve_or_fetch(candidate, decision))
    }

    async fn serve_or_fetch(
        mut self,
        mut candidate: LookupCandidate,
        mut decision: LookupDecision,
    ) -> ResponseResult {
        loop {
            let response = match decision {
                LookupDecision::Serve(grant, result) => {
                    Some(Box::pin(self.serve(&grant, result)).await)
                }
                // Nothing usable is stored here, but the key's owner may have the response.
                LookupDecision::Unavailable => Some(
                    self.relay(&candidate, Forward::UriMiss)
                        .await
                        .unwrap_or(Err(ProxyError::NotStored)),
                ),
                LookupDecision::Fetch(stale, forward_reason) => {
                    self.collapse(&candidate, stale, forward_reason).await
                }
            };
            if let Some(response) = response {
                if self.cache.members().is_some() {
                    return self.cache.fall_back_to_holders(&self.request, response).await;
                }
                return response;
            }
            self.skips_collapsing |=
                self.wait_count >= MAX_COLLAPSE_ATTEMPTS || Instant::now() >= self.deadline;
            candidate = Box::pin(self.cache.look_up(&self.request, true)).await;
            decision = self.cache.decide(&self.request, &candidate);
        }
    }

    async fn relay(
        &self,
        candidate: &LookupCandidate,
        forward_reason: Forward,
    ) -> Option<ResponseResult> {
        self.cache
            .relay(&self.request, forward_reason, candidate.purge_count, &self.extensions)
            .await
    }

    /// Handles a miss: relays it to the owning member, starts a shared fetch, joins one, or fetches alone. Returns `None` if the caller
    /// must repeat the lookup.
    async fn collapse(
        &mut self,
        candidate: &LookupCandidate,
        stale: Option<CachedResponse>,
        forward_reason: Forward,
    ) -> Option<ResponseResult> {
        let cache = self.cache.clone();
        let request = self.request.clone();
        // Fetch the body even if this client would accept a 304. After an unsuccessful wait, other clients may join this fetch and need the
        // body. A mirror needs the body to serve it in an outage.
        let needs_body = self.wait_count > 0 && !self.skips_collapsing || request.is_mirror_step();
        let plan = FetchPlan::new(&cache, &request, stale.as_ref(), needs_body);
        let is_first_try = self.wait_count == 0 && self.owner_role == OwnerRole::Supplies;
        if is_first_try && stale.is_none() && plan.is_shareable() && cache.should_relay(&request) {
            if let Some(response) = self.relay(candidate, forward_reason).await {
                return Some(response);
            }
            self.owner_role = OwnerRole::Failed;
        }
        let guard =
            if self.skips_collapsing || request.method == Method::HEAD || !plan.is_shareable() {
                None
            } else {
                let is_personal = stale.as_ref().is_some_and(|stale| stale.head.is_never_fresh());
                let can_join = |flight: &InFlightFetch| {
                    is_same_variant(candidate, flight, &request)
                        && candidate.may_join(flight)
                        && (!is_personal
                            || flight.leader_request.head().has_same_credentials(&request.head()))
                };
                match cache.in_flight.join_or_lead(
                    request.key(),
                    &request,
                    Some(candidate.purge_count),
                    can_join,
                ) {
                    CollapseRole::Leader(guard) => {
                        Some(self.confirm_lead(guard, stale.as_ref()).await?)
                    }
                    CollapseRole::Follower(flight) => {
                        return Box::pin(self.follow(&flight, stale, forward_reason)).await;
                    }
                    CollapseRole::Outdated => return None,
                }
            };
        let mut fetch =
            OriginFetch::new(&cache, &request, plan, stale, forward_reason, candidate.purge_count);
        fetch.extensions = std::mem::take(&mut self.extensions);
        fetch.owner_role = self.owner_role;
        let Some(guard) = guard else {
            fetch.has_waited = self.wait_count > 0;
            return Some(boxed::in_place(|| fetch.fetch_and_respond()).await);
        };
        let flight = guard.flight.clone();
        let leader_fetch = DetachableFuture::new(
            boxed::in_place(|| fetch.with_leader_guard(guard).fetch_and_respond()),
            move |fetch| {
                if flight.has_followers() {
                    cache.background.spawn(async move {
                        tokio::select! {
                            _ = fetch => {}
                            () = flight.wait_until_abandoned() => {}
                        }
                    });
                }
            },
        );
        Some(leader_fetch.await)
    }

    /// Repeats the lookup after this request became the fetch leader. Returns `guard`, or `None` if another fetch has produced a response
    /// in the meantime.
    async fn confirm_lead(
        &self,
        guard: LeaderGuard,
        stale: Option<&CachedResponse>,
    ) -> Option<LeaderGuard> {
        if !self.cache.store.may_contain(self.request.key()) {
            return Some(guard);
        }
        let second_lookup = Box::pin(self.cache.look_up(&self.request, false)).await;
        let requested_at = |response: &CachedResponse| response.head.times().requested;
        let is_newer = second_lookup.response.is_some_and(|response| {
            stale.is_none_or(|stale| {
                requested_at(&response) > requested_at(stale) && !response.head.is_never_fresh()
            })
        });
        (!is_newer).then_some(guard)
    }

    /// Waits for another client's fetch and answers from its response. Returns `None` if this client cannot use that response.
    async fn follow(
        &mut self,
        flight: &InFlightFetch,
        stale: Option<CachedResponse>,
        forward_reason: Forward,
    ) -> Option<ResponseResult> {
        self.wait_count += 1;
        let (response, cache_status) =
            match timeout_at(self.deadline, flight.wait_for_response()).await.ok()? {
                FetchState::Arriving(body) => (body.into(), CacheStatus::forwarded(forward_reason)),
                FetchState::Stored(response, cache_status) => (response, cache_status),
                FetchState::Waiting | FetchState::Retry => return None,
                FetchState::Unshared => {
                    // The leader's credentials may have made the response unshareable, so clients without credentials try again to share a
                    // fetch.
                    self.skips_collapsing = self.request.head().has_credentials()
                        || !flight.leader_request.head().has_credentials();
                    return None;
                }
                // The status may be the 429 with which a node holds back its background work. That is no outage for a client.
                FetchState::Failed(_, None)
                    if flight.leader_request.headers.contains_key(BACKGROUND_HEADER) =>
                {
                    return None;
                }
                FetchState::Failed(failure, error) => {
                    let is_refusal = |error: &Arc<OriginError>| {
                        ResponseVerdict::classify(&self.request, Err(error))
                            == ResponseVerdict::Withdrawn
                    };
                    let stale = stale.filter(|_| !error.as_ref().is_some_and(is_refusal));
                    if let Some(grant) = stale
                        .as_ref()
                        .and_then(|stale| self.cache.grant_in_outage(&self.request, stale, failure))
                    {
                        let cache_status = CacheResult::origin_error(grant.head(), now()).status;
                        let result = CacheResult::joined(cache_status, Reason::OriginError);
                        return Some(self.serve(&grant, result).await);
                    }
                    // Fail after a timeout, because the client has waited long enough. Retry after any other error, which may have affected
                    // only the leader's connection.
                    let is_final =
                        |error: &Arc<OriginError>| matches!(**error, OriginError::TimedOut);
                    return error
                        .filter(is_final)
                        .map(|error| Err(to_proxy_error(error, stale.is_some())));
                }
            };
        let Some(grant) = Grant::for_shared(
            &response,
            &self.request,
            Occasion::Waited(flight.leader_request.head()),
            now(),
        ) else {
            // A client that needs another variant can still share a new fetch. If the variant matches, the credentials differ, so the
            // client fetches alone.
            self.skips_collapsing |= self.request.matches_variant(&response.head);
            return None;
        };
        let reason = if flight.is_stand_in.load(Ordering::Acquire) {
            Reason::OriginError
        } else {
            Reason::for_fetched(&self.request, forward_reason, &response.head)
        };
        Some(self.serve(&grant, CacheResult::joined(cache_status, reason)).await)
    }

    async fn serve(&mut self, grant: &Grant, result: CacheResult) -> ResponseResult {
        match respond(&self.cache, &self.request, grant, result).await {
            Ok(response) => Ok(response),
            Err(_) => {
                self.cache
                    .bypass(&self.request, Forward::Miss, std::mem::take(&mut self.extensions))
                    .await
            }
        }
    }
}
