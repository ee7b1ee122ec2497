//! Handles a proxied `GET` or `HEAD`: looks it up in the cache, and on a miss relays it to another member, joins a running fetch or starts
//! a fetch.
//!
//! Futures of rare cases are boxed, because every request allocates and copies as much state as its largest case needs.
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Extensions, Method};
use straightway_caching::{CacheStatus, Forward, Occasion};
use tokio::time::{Instant, timeout_at};

use crate::boxed;
use crate::cache::decision::LookupDecision;
use crate::cache::fetch::{OriginFetch, OwnerRole, to_proxy_error};
use crate::cache::hot::{self, FreshSource};
use crate::cache::lookup::LookupCandidate;
use crate::cache::plan::FetchPlan;
use crate::cache::respond::respond;
use crate::cache::response::{CacheResult, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::origin::verdict::AnswerVerdict;
use crate::reason::Reason;
use crate::reason::served::Served;
use crate::request::ProxyRequest;
use crate::shared::background::DetachableFuture;
use crate::shared::collapse::in_flight::{CollapseRole, FetchState, InFlight, LeaderGuard};
use crate::shared::sharing::{CachedResponse, Grant};
use crate::store::responses::now;
use crate::upstream::OriginError;

/// Maximum time that a collapsed request waits for the response headers of another client's fetch. The wait must be bounded because that
/// fetch may be a long poll, which looks just like a slow origin.
const MAX_COLLAPSE_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of times that a request waits for another client's fetch without getting a usable response. It then fetches on its own.
const MAX_COLLAPSE_ATTEMPTS: u32 = 3;

type Answer = Result<ProxyResponse, ProxyError>;

/// A request that the cache cannot answer by itself.
struct Miss {
    cache: Arc<HttpCache>,
    request: Arc<ProxyRequest>,
    /// The extensions for the first request to the origin.
    extensions: Extensions,
    /// The number of other clients' fetches that this request has waited for.
    waits: u32,
    deadline: Instant,
    /// Whether the request has stopped waiting for other clients' fetches.
    is_alone: bool,
    owner: OwnerRole,
}

impl HttpCache {
    /// Answers a `GET` or `HEAD` request that has no request body, from the cache or the origin. `extensions` creates the HTTP extensions
    /// for the origin request.
    pub(crate) async fn get(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        extensions: impl FnOnce() -> Extensions,
    ) -> Answer {
        if !request.route.settings.cache {
            return self.bypass(request, Forward::Bypass, extensions()).await;
        }
        if request.stripe.is_control() {
            return Ok(self.answer_call(request).await);
        }
        let mut found = self.look_up(request, true).await;

        let mut decision = self.decide(request, &found);
        if let LookupDecision::Serve(grant, result) = &decision {
            if result.served == Served::Hit {
                hot::insert_response(self, request, found.variants.as_ref(), grant);
            }
            if let Ok(mut response) = respond(self, request, grant, *result).await {
                if response.head.status().as_u16() >= 400 && self.origins.members.is_some() {
                    return self.fall_back_to_holders(request, Ok(response)).await;
                }
                if request.is_mirror_step()
                    && let Some(source) = FreshSource::from_grant(&found, grant)
                {
                    response.head.extensions_mut().insert(source);
                }
                return Ok(response);
            }
            // The stored response was unusable, so look again. A slice request may have removed it on finding a new version at the origin,
            // and that version can be stored.
            found = Box::pin(self.look_up(request, false)).await;
            if let Some(stored) = &found.response {
                // Relay a request for verified bytes to the owner. The local copy lacks a slice, and such a request is not allowed to fetch
                // it.
                if request.needs_verified
                    && !request.stripe.is_slice()
                    && stored.entry().is_some_and(|entry| !entry.is_striped())
                    && let Some(relayed) = self
                        .relay(request, Forward::Partial, found.purges, &Extensions::new())
                        .await
                {
                    return relayed;
                }
                let passed = self.bypass(request, Forward::Miss, extensions()).await;
                return self.fall_back_to_holders(request, passed).await;
            }
            decision = self.decide(request, &found);
        }
        // Mirror requests wait for the full response timeout. They are never long polls, and giving up early would download a large file
        // twice.
        let settings = &request.route.settings;
        let max_wait =
            if request.is_mirror_step() { settings.response_timeout } else { MAX_COLLAPSE_WAIT };
        // Do not collapse a request that has looped back to this node, because it would wait for itself.
        let is_alone =
            !request.client.is_member && self.origins.client_for(request).is_loop(&request.headers);
        let cache = self.clone();
        let request = request.clone();
        let deadline = Instant::now() + max_wait;
        let miss = Miss {
            cache,
            request,
            extensions: extensions(),
            waits: 0,
            deadline,
            is_alone,
            owner: OwnerRole::Supplies,
        };
        miss.answer(found, decision).await
    }

    fn decide(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        found: &LookupCandidate,
    ) -> LookupDecision {
        LookupDecision::decide(request, found, |stale| {
            self.revalidate_in_background(request, stale, found);
        })
    }

    /// Starts a background revalidation of `stale`, unless a matching fetch is already running.
    fn revalidate_in_background(
        self: &Arc<Self>,
        request: &ProxyRequest,
        stale: &CachedResponse,
        found: &LookupCandidate,
    ) {
        let request = Arc::new(request.for_background(&stale.head));
        let is_same = |flight: &InFlight| {
            flight.arriving_body().is_some() || is_same_variant(found, flight, &request)
        };
        if let CollapseRole::Leader(guard) =
            self.bodies.in_flight.join_or_lead(request.key(), &request, Some(found.purges), is_same)
        {
            let plan = FetchPlan::new(self, &request, Some(stale), false);
            let fetch = OriginFetch::new(
                self,
                &request,
                plan,
                Some(stale.clone()),
                Forward::Stale,
                found.purges,
            );
            self.bodies.background.spawn(fetch.with_leader_guard(guard).run_in_background());
        }
    }
}

/// Whether `request` is likely to get the same variant as the running fetch `flight`. The fetch must still be waiting for response headers.
/// Both requests must use the same scheme (HTTP or HTTPS), and agree in all `Vary` headers known from `found`.
fn is_same_variant(found: &LookupCandidate, flight: &InFlight, request: &ProxyRequest) -> bool {
    let variants = found.variants.as_ref();
    flight.is_waiting()
        && flight.cause.client.is_https == request.client.is_https
        && variants.is_none_or(|(variants, _)| {
            variants.select_same_variant(request.origin_headers(), flight.cause.origin_headers())
        })
}

impl Miss {
    /// Returns [`Self::run`] as a boxed future, so that the code for a miss is compiled only in this crate and not again in its callers'
    /// crates.
    fn answer(
        self,
        found: LookupCandidate,
        decision: LookupDecision,
    ) -> BoxFuture<'static, Answer> {
        boxed::in_place(|| self.run(found, decision))
    }

    async fn run(mut self, mut found: LookupCandidate, mut decision: LookupDecision) -> Answer {
        loop {
            let answer = match decision {
                LookupDecision::Serve(grant, result) => {
                    Some(Box::pin(self.serve(&grant, result)).await)
                }
                // Nothing usable is stored here, but the key's owner may have the response.
                LookupDecision::Unavailable => Some(
                    self.relay(&found, Forward::UriMiss)
                        .await
                        .unwrap_or(Err(ProxyError::NotStored)),
                ),
                LookupDecision::Fetch(stale, why) => self.collapse(&found, stale, why).await,
            };
            if let Some(answer) = answer {
                if self.cache.origins.members.is_some() {
                    return self.cache.fall_back_to_holders(&self.request, answer).await;
                }
                return answer;
            }
            self.is_alone |= self.waits >= MAX_COLLAPSE_ATTEMPTS || Instant::now() >= self.deadline;
            found = Box::pin(self.cache.look_up(&self.request, true)).await;
            decision = self.cache.decide(&self.request, &found);
        }
    }

    async fn relay(&self, found: &LookupCandidate, why: Forward) -> Option<Answer> {
        self.cache.relay(&self.request, why, found.purges, &self.extensions).await
    }

    /// Handles a miss: relays it to the owning member, starts a shared fetch, joins one, or fetches alone. Returns `None` if the caller
    /// must repeat the lookup.
    async fn collapse(
        &mut self,
        found: &LookupCandidate,
        stale: Option<CachedResponse>,
        why: Forward,
    ) -> Option<Answer> {
        let cache = self.cache.clone();
        let request = self.request.clone();
        // Fetch the body even if this client would accept a 304. After an unsuccessful wait, other clients may join this fetch and need the
        // body. A mirror needs the body to serve it in an outage.
        let for_others = self.waits > 0 && !self.is_alone || request.is_mirror_step();
        let plan = FetchPlan::new(&cache, &request, stale.as_ref(), for_others);
        let is_first_try = self.waits == 0 && self.owner == OwnerRole::Supplies;
        if is_first_try && stale.is_none() && plan.is_shareable() && cache.should_relay(&request) {
            if let Some(answer) = self.relay(found, why).await {
                return Some(answer);
            }
            self.owner = OwnerRole::Failed;
        }
        let guard = if self.is_alone || request.method == Method::HEAD || !plan.is_shareable() {
            None
        } else {
            let is_personal = stale.as_ref().is_some_and(|stale| stale.head.is_never_fresh());
            let fits = |flight: &InFlight| {
                is_same_variant(found, flight, &request)
                    && found.may_join(flight)
                    && (!is_personal || flight.cause.head().has_same_credentials(&request.head()))
            };
            match cache.bodies.in_flight.join_or_lead(
                request.key(),
                &request,
                Some(found.purges),
                fits,
            ) {
                CollapseRole::Leader(guard) => {
                    Some(self.confirm_lead(guard, stale.as_ref()).await?)
                }
                CollapseRole::Follower(flight) => {
                    return Box::pin(self.follow(&flight, stale, why)).await;
                }
                CollapseRole::Outdated => return None,
            }
        };
        let mut fetch = OriginFetch::new(&cache, &request, plan, stale, why, found.purges);
        fetch.extensions = std::mem::take(&mut self.extensions);
        fetch.owner = self.owner;
        let Some(guard) = guard else {
            fetch.has_waited = self.waits > 0;
            return Some(boxed::in_place(|| fetch.run()).await);
        };
        let flight = guard.flight.clone();
        let leading = DetachableFuture::new(
            boxed::in_place(|| fetch.with_leader_guard(guard).run()),
            move |fetch| {
                if flight.has_followers() {
                    cache.bodies.background.spawn(async move {
                        tokio::select! {
                            _ = fetch => {}
                            () = flight.wait_until_abandoned() => {}
                        }
                    });
                }
            },
        );
        Some(leading.await)
    }

    /// Repeats the lookup after this request became the fetch leader. Returns `guard`, or `None` if another fetch has produced a response
    /// in the meantime.
    async fn confirm_lead(
        &self,
        guard: LeaderGuard,
        stale: Option<&CachedResponse>,
    ) -> Option<LeaderGuard> {
        if !self.cache.store.may_hold(self.request.key()) {
            return Some(guard);
        }
        let again = Box::pin(self.cache.look_up(&self.request, false)).await;
        let asked_at = |response: &CachedResponse| response.head.times().requested;
        let is_newer = again.response.is_some_and(|response| {
            stale.is_none_or(|stale| {
                asked_at(&response) > asked_at(stale) && !response.head.is_never_fresh()
            })
        });
        (!is_newer).then_some(guard)
    }

    /// Waits for another client's fetch and answers from its response. Returns `None` if this client cannot use that response.
    async fn follow(
        &mut self,
        flight: &InFlight,
        stale: Option<CachedResponse>,
        why: Forward,
    ) -> Option<Answer> {
        self.waits += 1;
        let (response, status) =
            match timeout_at(self.deadline, flight.wait_for_response()).await.ok()? {
                FetchState::Arriving(body) => (body.into(), CacheStatus::forwarded(why)),
                FetchState::Stored(response, status) => (response, status),
                FetchState::Waiting | FetchState::Retry => return None,
                FetchState::Unshared => {
                    // The leader's credentials may have made the response unshareable, so clients without credentials try again to share a
                    // fetch.
                    self.is_alone = self.request.head().has_credentials()
                        || !flight.cause.head().has_credentials();
                    return None;
                }
                FetchState::Failed(how, error) => {
                    let is_refusal = |error: &Arc<OriginError>| {
                        AnswerVerdict::classify(&self.request, Err(error)) == AnswerVerdict::Refusal
                    };
                    let stale = stale.filter(|_| !error.as_ref().is_some_and(is_refusal));
                    if let Some(grant) = stale
                        .as_ref()
                        .and_then(|stale| self.cache.grant_in_outage(&self.request, stale, how))
                    {
                        let status = CacheResult::origin_error(grant.head(), now()).status;
                        let result = CacheResult::joined(status, Reason::OriginError);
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
            Occasion::Waited(flight.cause.head()),
            now(),
        ) else {
            // A client that needs another variant can still share a new fetch. If the variant matches, the credentials differ, so the
            // client fetches alone.
            self.is_alone |= self.request.matches_variant(&response.head);
            return None;
        };
        let reason = Reason::for_fetched(&self.request, why, &response.head);
        Some(self.serve(&grant, CacheResult::joined(status, reason)).await)
    }

    async fn serve(&mut self, grant: &Grant, result: CacheResult) -> Answer {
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
