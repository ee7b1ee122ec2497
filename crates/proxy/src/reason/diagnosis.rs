//! Converts the decisions of the caching rules and the proxy into a [`Reason`].
use http::{Method, StatusCode};
use straightway_caching::{
    DirectiveScope, Forward, LifetimeSource, NotStored, ResponseDirectives, ResponseHead, Stored,
};

use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::route::OriginAddress;
use crate::upstream::StatusClass;

impl Reason {
    /// Returns the miss reason for a response that was fetched and then stored. `forward_reason` is the outcome of the cache lookup, and
    /// `head` holds the stored status and headers.
    pub(crate) fn for_fetched(
        request: &ProxyRequest,
        forward_reason: Forward,
        head: &Stored,
    ) -> Self {
        if !head.is_never_fresh() || forward_reason == Forward::Method {
            return Self::from_forward(forward_reason);
        }
        Self::for_never_fresh(
            request,
            &ResponseHead { status: head.status(), headers: head.headers() },
        )
    }

    /// Converts the outcome of a cache lookup into a miss reason, without considering the origin's response.
    pub(crate) fn from_forward(forward_reason: Forward) -> Self {
        match forward_reason {
            Forward::UriMiss => Self::NotYetStored,
            Forward::VaryMiss => Self::NewVariant,
            Forward::Partial => Self::MissingSlice,
            Forward::Stale => Self::Expired,
            Forward::Request => Self::RequestNoCache,
            Forward::Method => Self::Method,
            Forward::Bypass => Self::CacheOff,
            Forward::Miss => Self::Unusable,
        }
    }

    /// Returns the reason for a request that bypasses the cache.
    pub(crate) fn for_bypass(request: &ProxyRequest, forward_reason: Forward) -> Self {
        match forward_reason {
            Forward::Bypass if request.preset().is_some() => Self::PassedOn,
            Forward::Bypass => Self::CacheOff,
            _ => Self::Unusable,
        }
    }

    /// Returns the reason for a response that the caching rule `rule` forbids storing.
    pub(crate) fn for_uncacheable(
        request: &ProxyRequest,
        rule: NotStored,
        response: &ResponseHead<'_>,
    ) -> Self {
        let settings = &request.route.settings;
        let is_success = response.status.is_success();
        // Check whether the node added the directive itself. A mirror adds `no-store`, and `unkeyed_query` adds `private` to errors that
        // may be caused by a URL signature.
        let is_added_by_node = match rule {
            NotStored::NoStore => {
                let route_headers = &settings.response_headers.set;
                settings.mirror.is_some()
                    && !route_headers
                        .iter()
                        .any(|(name, _)| name.as_str().ends_with("cache-control"))
            }
            NotStored::Private => !settings.unkeyed_query.is_empty() && !is_success,
            _ => false,
        };
        match rule {
            _ if is_added_by_node && matches!(response.status.as_u16(), 200 | 206) => {
                Self::Unverified
            }
            _ if is_added_by_node => Self::for_status_or_method(request, response.status),
            NotStored::NoStore => Self::NoStore,
            NotStored::Private => Self::Private,
            NotStored::RequestNoStore => Self::RequestNoStore,
            NotStored::Authorization | NotStored::Credentials => Self::Credentials,
            NotStored::Varies => Self::VaryAll,
            NotStored::Stream => Self::Stream,
            NotStored::Part => Self::Range,
            NotStored::Useless if !response.status.is_server_error() => {
                Self::for_never_fresh(request, response)
            }
            _ => Self::for_status_or_method(request, response.status),
        }
    }

    /// Returns the reason for a response that is uncacheable because of its status or the request method.
    pub(crate) fn for_status_or_method(request: &ProxyRequest, status: StatusCode) -> Self {
        match status.as_u16() {
            // Another member answers `only-if-cached` with a 504 if it has no cached response.
            504 if request.directives().only_if_cached => Self::NotYetStored,
            _ if StatusClass::from_status(status) == StatusClass::Outage => Self::OriginError,
            304 | 412 => Self::Conditional,
            _ if request.method == Method::HEAD => Self::Head,
            206 | 416 => Self::Range,
            _ => Self::Status,
        }
    }

    /// The reason for a response that must be revalidated before its first use.
    fn for_never_fresh(request: &ProxyRequest, response: &ResponseHead<'_>) -> Self {
        let policy = request.policy();
        let directives = ResponseDirectives::of(response.headers, &policy.targeted);
        // A folder origin sends `no-cache` only because the route has no `ttl`, so do not report `no-cache` as the reason.
        let is_folder = policy.default_lifetime.is_none()
            && matches!(request.route.settings.origins.first(), Some(OriginAddress::Folder(_)));
        if directives.no_cache == DirectiveScope::Everything && !is_folder {
            return Self::NoCache;
        }
        match policy.lifetime_source(response.status, response.headers) {
            LifetimeSource::Heuristic => Self::NoLifetime,
            _ => Self::StaleOnArrival,
        }
    }
}
