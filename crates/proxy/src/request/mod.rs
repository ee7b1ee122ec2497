//! [`ProxyRequest`]: a client's request, and its conversion into an origin request.
mod client;
pub(crate) mod coding;
pub(crate) mod listed;
pub(crate) mod mirrored;
mod own_fields;
mod placement;
mod public;
mod range_client;
mod ranged;
mod s3_signature;
mod settings;
mod signed;
pub(crate) mod stripe;

use std::borrow::Cow;
use std::sync::{Arc, LazyLock, OnceLock};

use futures_util::future::BoxFuture;
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, HOST, HeaderMap, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH,
    IF_UNMODIFIED_SINCE, RANGE,
};
use http::uri::{PathAndQuery, Scheme};
use http::{HeaderName, HeaderValue, Method, Request, Response, Uri};
use straightway_caching::{
    NotStored, Policy, RequestDirectives, RequestHead, ResponseHead, Stored,
};
use straightway_mirrors::{Family, Hasher, Preset};

pub use self::client::ClientInfo;
pub use self::range_client::RangeClient;
pub(crate) use self::signed::looks_signed;
use self::signed::{is_signed, signature_covers_headers};
use crate::redact::redacted;
use crate::request::mirrored::{
    MirrorRequest, MirrorStep, ONLY_VERIFIED_HEADER, REQUESTER_VERIFIES_HEADER,
};
use crate::request::own_fields::PerClientHeaders;
use crate::request::stripe::{MISS_EXPECTED_HEADER, STRIPE_ROLE_HEADER, StripeRole};
use crate::route::{BucketSettings, OriginAddress, Route, Target, has_host_characters};
use crate::upstream::{
    ForwardedFor, LastRedirect, OriginBody, OriginError, RequestBody, fields, no_body,
    uses_connection_auth,
};

/// The headers that make a request conditional.
pub(crate) static CONDITIONAL_HEADERS: [HeaderName; 4] =
    [IF_MATCH, IF_NONE_MATCH, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE];
/// The client request headers that are copied to a background revalidation. They do not identify the user.
const NON_IDENTIFYING_HEADERS: [&str; 5] =
    ["accept", "accept-encoding", "accept-language", "user-agent", "via"];
/// The request header that `warm` sends. It makes the cache store a large body even if that evicts frequently used responses.
pub const WARM_HEADER: &str = "straightway-warm";
/// The [`WARM_HEADER`] value that stores an npm document without rewriting its links, so that it can be served under any of the node's host
/// names.
pub const WARM_FOR_ANY_HOST: &str = "any-host";
/// Maximum length of a host with its port (RFC 1035 §2.3.4). The limit matters because the host is copied into every link of a rewritten
/// document.
const MAX_HOST_BYTES: usize = 260;

/// Handles the cache misses of a mirror's internal requests, which are not sent directly to the route's origins.
pub(crate) trait StepOrigin: std::fmt::Debug + Send + Sync {
    /// Derives or fetches the response to `outgoing`, and returns once its headers are known.
    fn make_entry(
        self: Arc<Self>,
        request: &ProxyRequest,
        outgoing: http::request::Parts,
    ) -> BoxFuture<'_, Result<Response<OriginBody>, OriginError>>;
}

/// A request that has been matched to a route.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct ProxyRequest {
    pub(crate) route: Arc<Route>,
    pub(crate) target: Target,
    pub(crate) original: OriginalTarget,
    pub(crate) method: Method,
    /// The request URI, used as the base for resolving relative URLs in the response.
    pub(crate) uri: Uri,
    /// The client's request headers, without proxy headers such as `X-Forwarded-For`, which the client could forge.
    pub(crate) headers: HeaderMap,
    pub(crate) client: ClientInfo,
    /// Whether the request is signed. If so, changing its `Range` or conditional headers could invalidate the signature.
    pub(crate) is_signed: bool,
    /// The `Set-Cookie` and rate-limit headers collected from all origin responses to this request.
    pub(crate) collected_headers: PerClientHeaders,
    /// The mirrored resource and the kind of cache entry wanted, if a mirror makes this request on behalf of a client.
    pub(crate) mirror_request: Option<Box<MirrorRequest>>,
    /// The request's role in reading a striped body (one spread across cluster members). Ordinary clients cannot set it.
    pub(crate) stripe_role: StripeRole,
    /// Whether the request may be served only from cached slices that have passed the digest check. Set if the requester does not verify
    /// the bytes itself.
    pub(crate) needs_verified: bool,
    /// Whether this range request can skip hashing the body. Set if the request is part of a download during which a cluster member reads
    /// and verifies the whole body anyway.
    pub(crate) can_skip_hashing: bool,
    /// Whether this request reads a slice that this member copies and passes on for its busy owner. Such a request fails instead of
    /// bypassing the cache, because the owner has the bytes.
    pub(crate) is_delegated: bool,
    /// The mirror that handles a cache miss for this request. If `None`, a miss goes directly to the route's origins.
    origin: Option<Arc<dyn StepOrigin>>,
    /// Where the origin has last redirected this request.
    pub(crate) last_redirect: LastRedirect,
    /// The headers to send to the origin. Built lazily, because most cache hits do not need them.
    upstream: OnceLock<UpstreamHeaders>,
}

/// The host, path and query that the client requested, before they were mapped to the origin.
#[derive(Debug, Clone)]
pub(crate) struct OriginalTarget {
    pub(crate) path_and_query: PathAndQuery,
    pub(crate) host: HeaderValue,
}

#[derive(Debug)]
struct UpstreamHeaders {
    forwarded: HeaderMap,
    /// A copy of `forwarded` with the route's `request_headers` setting applied. `None` if that setting is empty.
    with_route_changes: Option<HeaderMap>,
}

impl ProxyRequest {
    /// Creates a request for `host`, which includes the port. The caller must already have removed hop-by-hop headers and headers meant for
    /// the node.
    pub fn new(
        route: Arc<Route>,
        host: &str,
        method: Method,
        mut uri: Uri,
        mut headers: HeaderMap,
        mut client: ClientInfo,
    ) -> Self {
        if route.preset().is_some() && headers.contains_key(REQUESTER_VERIFIES_HEADER) {
            client.range_client = RangeClient::Verifier;
        }
        if route.family() == Some(Family::Hub) {
            s3_signature::remove(&route, &method, &mut uri, &mut headers);
        }
        let stripe_role =
            client.is_member.then(|| StripeRole::parse(&headers.remove(STRIPE_ROLE_HEADER)?));
        let target = route.target(host, &uri);
        if route.settings.bucket.is_some() {
            BucketSettings::retain_allowed_headers(&mut headers);
        }
        let is_query_keyed = route.settings.unkeyed_query.is_empty();
        let query = target
            .path_and_query
            .query()
            .filter(|query| is_query_keyed || signature_covers_headers(query));
        let is_signed = is_signed(&headers, query);
        fields::remove_untrusted(&mut headers, is_signed);
        if route.settings.immutable && !is_signed && fields::is_read_only(&method, &headers) {
            fields::remove_directives(&mut headers);
        }
        let original = OriginalTarget {
            path_and_query: uri.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/")),
            host: HeaderValue::from_str(host).unwrap_or(HeaderValue::from_static("")),
        };
        // Build the origin's URL only for methods other than `GET` and `HEAD`, because only the invalidations after a write use it.
        let uri = if matches!(method, Method::GET | Method::HEAD) {
            uri
        } else {
            Uri::try_from(&*route.url_of(&target.key)).unwrap_or(uri)
        };
        Self {
            route,
            target,
            original,
            method,
            uri,
            headers,
            client,
            is_signed,
            collected_headers: PerClientHeaders::default(),
            mirror_request: None,
            stripe_role: stripe_role.flatten().unwrap_or_default(),
            needs_verified: false,
            can_skip_hashing: false,
            is_delegated: false,
            origin: None,
            last_redirect: LastRedirect::default(),
            upstream: OnceLock::new(),
        }
    }

    /// The route that handles the request.
    pub fn route(&self) -> &Route {
        &self.route
    }

    /// Returns the `(host, path and query)` that the client requested.
    pub fn client_url(&self) -> (&str, &str) {
        (self.original.host.to_str().unwrap_or_default(), self.original.path_and_query.as_str())
    }

    /// The key of the request's responses in the cache.
    pub fn key(&self) -> &str {
        &self.target.key
    }

    /// Whether the request is part of connection-based authentication, and so needs a [`ConnectionAuthHandshake`](crate::ConnectionAuthHandshake).
    pub fn uses_connection_auth(&self) -> bool {
        uses_connection_auth(&self.headers)
    }

    /// Builds a `GET` that revalidates `stale` in the background. Copies only generic headers and those listed in `Vary`.
    pub(crate) fn for_background(&self, stale: &Stored) -> Self {
        let vary_headers = stale.selecting();
        let should_copy = |name: &HeaderName| {
            NON_IDENTIFYING_HEADERS.contains(&name.as_str()) || vary_headers.contains_key(name)
        };
        let copied_headers = self.headers.iter().filter(|(name, _)| should_copy(name));
        self.subrequest(
            Method::GET,
            copied_headers.map(|(name, value)| (name.clone(), value.clone())).collect(),
        )
    }

    /// Builds an internal request that a mirror sends through the cache while it serves this client. `path` locates the resource on this
    /// node, and `origin` handles a cache miss.
    pub(crate) fn for_mirror(
        &self,
        path: PathAndQuery,
        target: Target,
        (mirror_request, origin): (MirrorRequest, Arc<dyn StepOrigin>),
        method: Method,
        headers: HeaderMap,
    ) -> Self {
        let original = OriginalTarget { path_and_query: path, host: self.original.host.clone() };
        Self {
            target,
            original,
            mirror_request: Some(Box::new(mirror_request)),
            origin: Some(origin),
            ..self.subrequest(method, headers)
        }
    }

    /// Creates a request for the same URL and client, with the given `method` and `headers`.
    pub(crate) fn subrequest(&self, method: Method, headers: HeaderMap) -> Self {
        Self {
            route: self.route.clone(),
            target: self.target.clone(),
            original: self.original.clone(),
            method,
            uri: self.uri.clone(),
            headers,
            client: self.client.clone(),
            is_signed: false,
            collected_headers: PerClientHeaders::default(),
            mirror_request: self.mirror_request.clone(),
            stripe_role: StripeRole::None,
            needs_verified: false,
            can_skip_hashing: false,
            is_delegated: false,
            origin: self.origin.clone(),
            last_redirect: LastRedirect::default(),
            upstream: OnceLock::new(),
        }
    }

    /// Whether this request and `other` have the same origin path, query, credentials and [`StripeRole`].
    pub(crate) fn is_equivalent_to(&self, other: &Self) -> bool {
        let credentials = |request: &Self| {
            request
                .mirror_request
                .as_ref()
                .and_then(|mirror_request| mirror_request.credentials.clone())
        };
        self.target.path_and_query == other.target.path_and_query
            && credentials(self) == credentials(other)
            && self.stripe_role == other.stripe_role
            && self.head().has_same_credentials(&other.head())
    }

    /// The body's length, if a mirror already knows it from an earlier response.
    pub(crate) fn expected_len(&self) -> Option<u64> {
        match &self.mirror_request.as_ref()?.step {
            MirrorStep::Body(name) => name.len,
            _ => None,
        }
    }

    /// Whether the request has a signature or credentials that may expire soon. If so, continuing an open response is safer than making
    /// more range requests. Always false for a mirror, which refreshes its tokens and signed URLs itself.
    pub(crate) fn credentials_may_expire(&self) -> bool {
        let query = self.target.path_and_query.query();
        !self.is_mirror_step()
            && (self.is_signed || self.head().has_credentials() || query.is_some_and(looks_signed))
    }

    /// Returns the mirror that handles a cache miss for this request, or `None` if a miss goes directly to the route's origins.
    pub(crate) fn origin(&self) -> Option<Arc<dyn StepOrigin>> {
        self.origin.clone()
    }

    /// Whether a mirror made this request internally. Such a request is never a long poll, and its response always has an explicit
    /// freshness lifetime. An error response to it does not imply that the next request will fail.
    pub(crate) fn is_mirror_step(&self) -> bool {
        self.origin.is_some()
    }

    /// Returns the identifiers of a mirror request's body: its URL and its digest, if that is verifiable.
    pub(crate) fn body_identifiers(&self) -> impl Iterator<Item = String> {
        self.mirror_request.iter().flat_map(|mirror_request| {
            let digest = mirror_request.step.digest().filter(|digest| digest.is_verifiable());
            [mirror_request.located.target.key.clone()]
                .into_iter()
                .chain(digest.map(ToString::to_string))
        })
    }

    /// The preset of the request's route, if that is a mirror.
    pub(crate) fn preset(&self) -> Option<&'static dyn Preset> {
        self.route.settings.mirror.as_ref().map(|mirror| mirror.preset)
    }

    /// The family of [`Self::preset`].
    pub(crate) fn family(&self) -> Option<Family> {
        self.route.family()
    }

    /// Whether this is a mirror's request for a body that several URLs or users may share.
    pub fn is_for_shared_body(&self) -> bool {
        self.mirror_request
            .as_ref()
            .is_some_and(|mirror_request| matches!(mirror_request.step, MirrorStep::Body(_)))
    }

    /// Whether this is a mirror request whose response is private to the client's credentials.
    pub(crate) fn is_private(&self) -> bool {
        self.mirror_request.as_ref().is_some_and(|mirror_request| mirror_request.is_private())
    }

    /// The URL for the log: without the query, which may hold a signature.
    pub(crate) fn logged_url(&self) -> Cow<'_, str> {
        let url = self
            .mirror_request
            .as_ref()
            .map_or(self.key(), |mirror_request| &mirror_request.located.target.key);
        redacted(url.split('?').next().unwrap_or(url))
    }

    /// The node's base URL according to this request, such as `http://cache:8080`. Links in cached documents are stored with this URL. If
    /// the node has a public address, that address replaces the URL when the response is sent.
    pub(crate) fn node_url(&self) -> String {
        let host =
            self.original.host.to_str().ok().filter(|host| {
                (1..=MAX_HOST_BYTES).contains(&host.len()) && has_host_characters(host)
            });
        format!("{}://{}", self.scheme(), host.unwrap_or("localhost").to_ascii_lowercase())
    }

    /// Creates a hasher that verifies a whole body against the digest in `headers`. Returns `None` unless this is a mirror's request for a
    /// body with a known digest.
    pub(crate) fn hasher(&self, headers: &HeaderMap, len: Option<u64>) -> Option<Box<Hasher>> {
        // Do not hash a name entry. It has no body, and its digest describes the shared body that it points to.
        self.mirror_request
            .as_ref()
            .filter(|mirror_request| !matches!(mirror_request.step, MirrorStep::Name))?;
        mirrored::hasher(headers, len)
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.route.settings.policy
    }

    /// The request head to pass to the caching policy. It includes both the client's headers and those sent to the origin.
    pub(crate) fn head(&self) -> RequestHead<'_> {
        self.client_head().sent_as(self.origin_headers())
    }

    /// Returns the request head for the caching policy, with the method replaced by `GET`.
    pub(crate) fn as_get(&self) -> RequestHead<'_> {
        RequestHead::new(&Method::GET, &self.uri, &self.headers).sent_as(self.origin_headers())
    }

    /// Returns the client's method, URI and headers, without the headers added for the origin.
    pub(crate) fn client_head(&self) -> RequestHead<'_> {
        RequestHead::new(&self.method, &self.uri, &self.headers)
    }

    /// Whether the stored response `head` matches this request's scheme and the headers listed in `Vary`.
    pub(crate) fn matches_variant(&self, head: &Stored) -> bool {
        self.policy().select(self.origin_headers_for(head), &[head]).is_some()
    }

    /// Returns this request's method, URI and headers, for matching against the cached response `head`. Headers that the node would add for
    /// the origin may be omitted if they cannot affect the match.
    pub(crate) fn head_for(&self, head: &Stored) -> RequestHead<'_> {
        self.client_head().sent_as(self.origin_headers_for(head))
    }

    /// Returns the origin request headers needed to match the cached response `head`. Usually only `X-Forwarded-Proto` is needed, so most
    /// cache hits avoid building the full set.
    fn origin_headers_for(&self, head: &Stored) -> &HeaderMap {
        static SCHEMES: LazyLock<[HeaderMap; 2]> = LazyLock::new(|| {
            ["http", "https"].map(|scheme| {
                HeaderMap::from_iter([(
                    fields::X_FORWARDED_PROTO,
                    HeaderValue::from_static(scheme),
                )])
            })
        });
        if self.route_changes_headers() || head.is_never_fresh() || head.varies() {
            return self.origin_headers();
        }
        &SCHEMES[usize::from(self.client.is_https)]
    }

    fn route_changes_headers(&self) -> bool {
        let changes = &self.route.settings.request_headers;
        !changes.set.is_empty() || !changes.remove.is_empty()
    }

    /// Whether the caching policy would allow storing `head` as the full response to a `GET` with this request's headers.
    pub(crate) fn may_store(&self, head: &Stored) -> bool {
        self.uncacheable_reason(head).is_none()
    }

    /// Returns why the caching policy forbids storing `head` as the response to a `GET`, or `None` if storing is allowed.
    pub(crate) fn uncacheable_reason(&self, head: &Stored) -> Option<NotStored> {
        let response = ResponseHead { status: head.status(), headers: head.headers() };
        let requested_at = head.times().requested;
        self.policy().store(&self.as_get(), &response, requested_at, requested_at).err()
    }

    /// Returns the headers to send to the origin, with the route's `request_headers` applied.
    pub(crate) fn origin_headers(&self) -> &HeaderMap {
        let upstream = self.upstream_headers();
        upstream.with_route_changes.as_ref().unwrap_or(&upstream.forwarded)
    }

    /// The base headers for a request to an origin or another member. They exclude the route's `request_headers`, which the node that
    /// contacts the origin applies last.
    pub(crate) fn forwarded_headers(&self) -> HeaderMap {
        self.upstream_headers().forwarded.clone()
    }

    fn upstream_headers(&self) -> &UpstreamHeaders {
        self.upstream.get_or_init(|| {
            let settings = &self.route.settings;
            let mut forwarded = self.headers.clone();
            forwarded.insert(HOST, self.target.host.clone());
            // Omit the `X-Forwarded-*` headers for folders and mirrors. A folder has the same files for all clients, and a registry would
            // build its links from these headers.
            if settings.mirror.is_none()
                && settings
                    .origins
                    .iter()
                    .any(|origin| matches!(origin, OriginAddress::Server { .. }))
            {
                self.add_forwarded_headers(&mut forwarded);
            }
            let with_route_changes = self.route_changes_headers().then(|| {
                let mut with_route_changes = forwarded.clone();
                settings.request_headers.apply(&mut with_route_changes);
                with_route_changes
            });
            UpstreamHeaders { forwarded, with_route_changes }
        })
    }

    fn add_forwarded_headers(&self, headers: &mut HeaderMap) {
        let host = &self.original.host;
        let forwards_host =
            !self.method.is_safe() || fields::is_host_in_key(host, &self.route.settings);
        let forwarded_for = ForwardedFor {
            peer: self.client.address,
            scheme: self.scheme(),
            host: (forwards_host && !host.is_empty()).then(|| host.clone()),
        };
        fields::add_forwarded(headers, &forwarded_for);
    }

    /// Whether the client's `Host` is safe from cache poisoning. It is safe if it is one of the node's listen addresses, or if it is part
    /// of the cache key. The check is needed because requests such as `POST` always pass the host to the origin, which may echo it in the
    /// response.
    pub(crate) fn has_trusted_host(&self) -> bool {
        self.client.names_listener
            || fields::is_host_in_key(&self.original.host, &self.route.settings)
    }

    /// The scheme that the client uses.
    pub(crate) fn scheme(&self) -> Scheme {
        if self.client.is_https { Scheme::HTTPS } else { Scheme::HTTP }
    }

    pub(crate) fn directives(&self) -> RequestDirectives {
        if self.headers.contains_key(CACHE_CONTROL) {
            RequestDirectives::of(&self.headers)
        } else {
            RequestDirectives::default()
        }
    }

    /// Returns the `Range` header to send to the origin. Always `None` for methods other than `GET`.
    pub(crate) fn range(&self) -> Option<&HeaderValue> {
        self.origin_headers().get(RANGE).filter(|_| self.method == Method::GET)
    }

    /// Whether the request asks for all of a body.
    pub(crate) fn wants_whole(&self) -> bool {
        self.range().is_none_or(|range| range == "bytes=0-")
    }

    /// Whether the request comes from the `warm` command, whose purpose is to cache the response.
    pub(crate) fn is_warming(&self) -> bool {
        self.headers.contains_key(WARM_HEADER)
    }

    /// Builds a request for the origin's path and query, with the given method, headers and body.
    pub(crate) fn to_origin(
        &self,
        method: Method,
        headers: HeaderMap,
        body: RequestBody,
    ) -> Request<RequestBody> {
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = Uri::from(self.target.path_and_query.clone());
        *request.headers_mut() = headers;
        request
    }

    /// Builds a bodiless origin request with the client's method and the forwarded headers.
    pub(crate) fn as_outgoing(&self) -> Request<RequestBody> {
        self.to_origin(self.method.clone(), self.forwarded_headers(), no_body())
    }

    /// Converts the origin request `request` into a bodiless request to another cluster member, using the client's original URL.
    pub(crate) fn to_member(&self, request: &Request<RequestBody>) -> Request<RequestBody> {
        let mut member_request =
            self.to_origin(request.method().clone(), request.headers().clone(), no_body());
        *member_request.uri_mut() = Uri::from(self.original.path_and_query.clone());
        *member_request.extensions_mut() = request.extensions().clone();
        member_request.headers_mut().insert(HOST, self.original.host.clone());
        // Remove these internal headers first, because a client may have forged them.
        for name in [STRIPE_ROLE_HEADER, MISS_EXPECTED_HEADER] {
            member_request.headers_mut().remove(name);
        }
        if let Some(role) =
            self.stripe_role.to_value().filter(|_| self.stripe_role != StripeRole::AcceptsHeadOnly)
        {
            member_request.headers_mut().insert(STRIPE_ROLE_HEADER, role);
        }
        if let Some(mirror_request) = &self.mirror_request {
            self.add_forwarded_headers(member_request.headers_mut());
            mirror_request.add_member_headers(member_request.headers_mut());
            if self.needs_verified {
                member_request.headers_mut().extend(
                    [ONLY_VERIFIED_HEADER, MISS_EXPECTED_HEADER]
                        .map(|name| (name, HeaderValue::from_static("1"))),
                );
            }
            if self.stripe_role.is_slice() || self.client.checks_no_digest {
                member_request
                    .headers_mut()
                    .insert(REQUESTER_VERIFIES_HEADER, HeaderValue::from_static("1"));
            }
        }
        if let Some(token) = &self.client.token {
            member_request.headers_mut().insert(AUTHORIZATION, token.clone());
        }
        member_request
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::RouteSettings;

    #[test]
    fn an_origin_learns_the_host_if_the_response_is_not_stored_for_others() {
        let route = Arc::new(Route::new(RouteSettings::new(vec!["http://app".parse().unwrap()])));
        for (method, is_forwarded) in [(Method::GET, false), (Method::POST, true)] {
            let uri = Uri::from_static("/");
            let client = ClientInfo { is_https: true, ..ClientInfo::default() };
            let request = ProxyRequest::new(
                route.clone(),
                "any.example",
                method,
                uri,
                HeaderMap::new(),
                client,
            );
            assert_eq!(request.origin_headers()["x-forwarded-proto"], "https");
            assert_eq!(request.origin_headers().contains_key("x-forwarded-host"), is_forwarded);
        }
    }
}
