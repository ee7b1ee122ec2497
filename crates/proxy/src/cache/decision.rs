//! [`LookupDecision`]: whether to serve a cached response or contact the origin.
use straightway_caching::{CacheStatus, Forward, Lookup, Occasion};

use crate::cache::lookup::LookupCandidate;
use crate::cache::response::CacheResult;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::listed::IndexComparison;
use crate::shared::sharing::{CachedResponse, Grant};

/// How to proceed after a cache lookup: serve the response, contact the origin, or fail.
pub(crate) enum LookupDecision {
    Serve(Grant, CacheResult),
    /// Send a request to the origin, revalidating the stale response if there is one.
    Fetch(Option<CachedResponse>, Forward),
    /// The request has `only-if-cached`, and no stored response is usable.
    Unavailable,
}

impl LookupDecision {
    /// Applies the HTTP caching rules to the lookup result `candidate`. Calls `revalidate` if a stale response is to be served while it is
    /// revalidated in the background.
    pub(crate) fn decide(
        request: &ProxyRequest,
        candidate: &LookupCandidate,
        revalidate: impl FnOnce(&CachedResponse),
    ) -> Self {
        let now = candidate.now;
        let head = candidate
            .response
            .as_ref()
            .map_or_else(|| request.client_head(), |response| request.head_for(&response.head));
        let (response, served) =
            match request.policy().look_up(&head, candidate.response.as_slice(), now) {
                Lookup::Serve(response) => (response, ProxyCacheOutcome::Hit),
                Lookup::ServeAndValidate(response) => (response, ProxyCacheOutcome::Stale),
                Lookup::Validate(response, Forward::Stale)
                    if request.compare_with_index(&response.head)
                        == Some(IndexComparison::Matches) =>
                {
                    (response, ProxyCacheOutcome::Hit)
                }
                Lookup::Validate(response, forward_reason) => {
                    return Self::Fetch(Some(response.clone()), forward_reason);
                }
                Lookup::Forward(_) if candidate.variants.is_some() => {
                    return Self::Fetch(None, Forward::VaryMiss);
                }
                Lookup::Forward(forward_reason) => return Self::Fetch(None, forward_reason),
                Lookup::Unavailable => return Self::Unavailable,
            };
        let only_if_cached = || request.directives().only_if_cached;
        match Grant::for_shared(response, request, Occasion::Later, now) {
            Some(_) if response.is_arriving() && only_if_cached() => Self::Unavailable,
            Some(grant) if response.is_arriving() => Self::Serve(
                grant,
                CacheResult::joined(
                    CacheStatus::forwarded(Forward::UriMiss),
                    Reason::for_fetched(request, Forward::UriMiss, &response.head),
                ),
            ),
            Some(grant) => {
                if served == ProxyCacheOutcome::Stale {
                    revalidate(response);
                }
                Self::Serve(grant, CacheResult::hit(&response.head, served, now))
            }
            None if only_if_cached() => Self::Unavailable,
            None => Self::Fetch(Some(response.clone()), Forward::Stale),
        }
    }
}
