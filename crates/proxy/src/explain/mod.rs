//! Predicts how a `GET` would be answered now, and why. Uses the same lookup and decision as a real request, but contacts no origin and
//! changes no counters or stored data.
pub(crate) mod check;
mod finding;
mod owner;
mod stored;
mod visit;

use std::sync::Arc;

use http::{HeaderMap, StatusCode};
use straightway_caching::structured::members;
use straightway_caching::{Answer, Failure, Forward};

pub use self::check::{CHECK_COMMAND, CacheSpace, CheckReport, CheckedResponse, WITH_SIZES_HEADER};
pub use self::finding::{OwnerInfo, RequestPrediction, SliceCount, StoredResponseInfo};
pub use self::owner::EXPLAIN_HEADER;
use crate::body::service::BodyService;
use crate::cache::decision::LookupDecision;
use crate::cache::lookup::LookupCandidate;
use crate::logged::LoggedResult as _;
use crate::mirror::serve::MirrorService;
use crate::origin::outages::are_all_failing;
use crate::reason::Reason;
pub use crate::reason::refusals::UnstoredResponse;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::shared::sharing::{CachedResponse, Grant};
use crate::upstream::OriginError;

/// Predicts how the proxy would answer a request, without asking an origin.
pub(crate) struct RequestExplainer<'a> {
    mirrors: &'a Arc<MirrorService>,
    bodies: &'a BodyService,
}

impl<'a> RequestExplainer<'a> {
    pub(crate) fn new(mirrors: &'a Arc<MirrorService>) -> Self {
        Self { mirrors, bodies: &mirrors.entries.bodies }
    }

    /// Predicts how this `GET` would be answered now.
    pub(crate) async fn explain(&self, request: &Arc<ProxyRequest>) -> RequestPrediction {
        let Some(preset) = request.preset() else {
            if !request.route.settings.cache {
                return self.bypass_prediction(request, Reason::CacheOff);
            }
            return self.explain_step(request).await;
        };
        visit::explain(self.mirrors, request, preset).await
    }

    /// Predicts the outcome of a single cache lookup. If this member has no copy and another member owns the key, returns the owner's
    /// prediction, because a real request would be relayed there.
    async fn explain_step(&self, request: &ProxyRequest) -> RequestPrediction {
        let local = self.explain_locally(request).await;
        let Some((members, name)) = self
            .bodies
            .origins
            .members_for(request)
            .and_then(|members| Some((members, members.owner_name(request.placement_key())?)))
        else {
            return local;
        };
        let remote: Option<RequestPrediction> = match local.stored {
            Some(_) => None,
            None => owner::ask(&self.bodies.origins, members, request, owner::EXPLAIN_COMMAND)
                .await
                .ok_or_log("the owner does not explain a request"),
        };
        let owner = Some(OwnerInfo { name, has_answered: remote.is_some() });
        match remote {
            Some(remote) if remote.served == ProxyCacheOutcome::Hit => RequestPrediction {
                served: ProxyCacheOutcome::Miss,
                reason: Some(Reason::OtherMember),
                owner,
                ..remote
            },
            remote => RequestPrediction { owner, ..remote.unwrap_or(local) },
        }
    }

    async fn explain_locally(&self, request: &ProxyRequest) -> RequestPrediction {
        let candidate = self
            .mirrors
            .entries
            .cache
            .look_up_in(&self.bodies.store.uncounted(), request, true)
            .await;
        let last_unstored = self.bodies.refusals.last(request);
        let mut finding = match LookupDecision::decide(request, &candidate, |_| {}) {
            LookupDecision::Serve(_, result) => {
                match self.predict_miss_or_bypass(request, &candidate) {
                    Some((served, reason)) => self.prediction(request, served, Some(reason)),
                    None => self.prediction(request, result.served, result.reason),
                }
            }
            LookupDecision::Unavailable => RequestPrediction {
                error: Some(crate::error::ProxyError::NotStored.to_string()),
                ..self.prediction(request, ProxyCacheOutcome::Failed, Some(Reason::NotYetStored))
            },
            LookupDecision::Fetch(stale, _) if request.route.settings.offline => {
                match stale.and_then(|stale| {
                    self.mirrors.entries.cache.grant_in_outage(
                        request,
                        &stale,
                        Failure::Unreachable,
                    )
                }) {
                    Some(_) => self.prediction(
                        request,
                        ProxyCacheOutcome::Stale,
                        Some(Reason::OriginError),
                    ),
                    None => self.failure_prediction(request, &OriginError::Offline),
                }
            }
            LookupDecision::Fetch(Some(stale), _) if self.would_serve_stale(request, &stale) => {
                self.prediction(request, ProxyCacheOutcome::Stale, Some(Reason::OriginError))
            }
            LookupDecision::Fetch(stale, forward_reason) => {
                let (served, reason) = predict_outcome(
                    request,
                    stale.as_ref(),
                    forward_reason,
                    last_unstored.as_ref(),
                );
                self.prediction(request, served, Some(reason))
            }
        };
        finding.stored = (candidate.response.as_ref())
            .map(|response| stored::describe(&self.bodies.store, request, response, candidate.now));
        let entry = candidate.response.as_ref().and_then(CachedResponse::entry);
        if let Some(body) = entry.and_then(|entry| self.mirrors.entries.cache.striped_body(entry)) {
            let held_slices = self
                .mirrors
                .entries
                .cache
                .query_held_slices(request, &body.head, body.stripe_layout())
                .await;
            if let Some(slices) = finding.stored.as_mut().and_then(|stored| stored.slices.as_mut())
            {
                slices.stored = held_slices.count();
            }
            if held_slices.is_whole() && finding.reason == Some(Reason::MissingSlice) {
                finding.reason = Some(Reason::OtherMember);
            }
        }
        finding.fields =
            candidate.response.as_ref().map_or_default(|response| response.head.headers().clone());
        finding.varies_by = varies_by(&candidate);
        finding.was_evicted =
            stored::was_evicted(&self.bodies.store, request, candidate.response.as_ref());
        // Bodies of unknown length have a separate limit, and one that exceeds it is recorded as one byte longer. Report that limit in this
        // case.
        let unknown_len_limit = self.bodies.max_object_bytes(request, None);
        if last_unstored
            .as_ref()
            .is_some_and(|last_unstored| last_unstored.len == Some(unknown_len_limit + 1))
        {
            finding.max_object = unknown_len_limit;
        }
        RequestPrediction { last: last_unstored, ..finding }
    }

    /// Whether a mirror would serve `stale` because recent requests to its origin have failed.
    fn would_serve_stale(&self, request: &ProxyRequest, stale: &CachedResponse) -> bool {
        self.is_in_outage(request)
            && self
                .mirrors
                .entries
                .cache
                .grant_in_outage(request, stale, Failure::Unreachable)
                .is_some()
    }

    fn is_in_outage(&self, request: &ProxyRequest) -> bool {
        let mut servers = Vec::new();
        self.bodies.origins.add_counts_to(&mut servers);
        request.is_mirror_step() && are_all_failing(&request.route.settings, &servers)
    }

    /// Checks whether a request needs the origin although a cached response was found. Returns a miss if a requested slice is not stored.
    /// Returns a bypass if only the origin can evaluate the request. Otherwise returns `None`.
    fn predict_miss_or_bypass(
        &self,
        request: &ProxyRequest,
        candidate: &LookupCandidate,
    ) -> Option<(ProxyCacheOutcome, Reason)> {
        let response = candidate.response.as_ref()?;
        let entry = response.entry()?;
        let ranges = match response.head.answer(&request.client_head(), entry.len(), candidate.now)
        {
            Answer::Forward => return Some((ProxyCacheOutcome::Bypass, Reason::Unusable)),
            Answer::NotModified | Answer::Unsatisfiable => return None,
            Answer::Whole => std::iter::once(0..entry.len()).collect(),
            Answer::Part(range) => vec![range],
            Answer::Parts(ranges) => ranges,
        };
        let mut counts = ranges
            .iter()
            .filter_map(|range| stored::count_slices(&self.bodies.store, entry, range));
        counts
            .any(|count| count.stored < count.total)
            .then_some((ProxyCacheOutcome::Miss, Reason::MissingSlice))
    }

    fn bypass_prediction(&self, request: &ProxyRequest, reason: Reason) -> RequestPrediction {
        if request.route.settings.offline {
            return self.failure_prediction(request, &OriginError::Offline);
        }
        self.prediction(request, ProxyCacheOutcome::Bypass, Some(reason))
    }

    fn failure_prediction(
        &self,
        request: &ProxyRequest,
        error: &dyn std::error::Error,
    ) -> RequestPrediction {
        let finding =
            self.prediction(request, ProxyCacheOutcome::Failed, Some(Reason::OriginError));
        RequestPrediction { error: Some(error.to_string()), ..finding }
    }

    fn prediction(
        &self,
        request: &ProxyRequest,
        served: ProxyCacheOutcome,
        reason: Option<Reason>,
    ) -> RequestPrediction {
        RequestPrediction {
            served,
            reason,
            stored: None,
            varies_by: Vec::new(),
            fields: HeaderMap::new(),
            last: None,
            error: None,
            owner: None,
            max_object: self.bodies.max_object_bytes(request, Some(0)),
            was_evicted: false,
            largest_possible: self.bodies.store.max_storable_bytes(),
        }
    }
}

/// Predicts the outcome of a request that goes to the origin, assuming that the origin responds as it did last time.
fn predict_outcome(
    request: &ProxyRequest,
    stale: Option<&CachedResponse>,
    forward_reason: Forward,
    last_unstored: Option<&UnstoredResponse>,
) -> (ProxyCacheOutcome, Reason) {
    let would_recur = |last_unstored: &&UnstoredResponse| match last_unstored.reason {
        _ if last_unstored.is_outdated => false,
        Reason::Credentials => request.head().has_credentials(),
        Reason::Range => request.range().is_some(),
        Reason::RequestNoStore | Reason::Superseded => false,
        _ => true,
    };
    if let Some(last_unstored) = last_unstored.filter(would_recur) {
        let status = last_unstored.status.and_then(|status| StatusCode::from_u16(status).ok());
        let failure = status.map_or(Failure::Unreachable, Failure::Status);
        let stale_grant = stale.and_then(|stale| Grant::on_error(stale, request, failure));
        if last_unstored.reason == Reason::OriginError && stale_grant.is_some() {
            return (ProxyCacheOutcome::Stale, last_unstored.reason);
        }
        return (
            if last_unstored.status.is_some() {
                ProxyCacheOutcome::Bypass
            } else {
                ProxyCacheOutcome::Failed
            },
            last_unstored.reason,
        );
    }
    if request.directives().no_store {
        return (ProxyCacheOutcome::Bypass, Reason::RequestNoStore);
    }
    let Some(head) = stale.map(|stale| &*stale.head) else {
        return (ProxyCacheOutcome::Miss, Reason::from_forward(forward_reason));
    };
    let has_validator =
        ["etag", "last-modified"].iter().any(|name| head.headers().contains_key(*name));
    let served = if has_validator && head.status().as_u16() < 400 {
        ProxyCacheOutcome::Revalidated
    } else {
        ProxyCacheOutcome::Miss
    };
    // Do not derive the reason from a head that was invalidated or stored under older settings, because its replacement may be fresh.
    if head.times().validated.is_none() || stored::has_outdated_lifetime(request, head) {
        return (served, Reason::from_forward(forward_reason));
    }
    (served, Reason::for_fetched(request, forward_reason, head))
}

fn varies_by(candidate: &LookupCandidate) -> Vec<String> {
    let sets = candidate.variants.iter().flat_map(|(variants, _)| &variants.vary_sets);
    let names = sets.flat_map(HeaderMap::values).flat_map(|line| members(line.as_bytes()));
    let mut names: Vec<_> =
        names.map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
    names.sort();
    names.dedup();
    names
}
