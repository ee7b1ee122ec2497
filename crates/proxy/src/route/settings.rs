//! Routes: which requests go to which origins, and how long the responses are used.
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use ipnet::IpNet;
use straightway_caching::Policy;
use straightway_mirrors::{Preset, SigningKey};

use super::hosts::{AllowedHost, HostPattern};
use super::name_rules::NameRules;
use super::pattern::PathPattern;
use super::protocol::Protocol;
use super::retention::Retention;
use super::transport::{NoProxy, OutgoingProxy, RouteTls};

/// The settings of a route: which requests it matches, and whether they are answered by an origin or from objects uploaded to the node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent switches")]
pub struct RouteSettings {
    /// The pattern that the request's host must match. `None` matches any host.
    pub host: Option<HostPattern>,
    /// The path prefix that a request must have. An empty prefix matches any path.
    pub path: String,
    /// The origins, in failover order. If empty, the route serves objects stored directly on the node.
    pub origins: Vec<OriginAddress>,
    /// Whether objects stored directly on the node are served as a static website (`--web`). `None` uses the node-wide setting. Applies
    /// only to routes without origins.
    pub web: Option<bool>,
    /// The build cache protocol for objects stored directly on the node. `None` uses the node-wide setting. Applies only to routes without
    /// origins.
    pub protocol: Option<Protocol>,
    /// Whether responses are stored and shared. If not, requests are only passed through.
    pub cache: bool,
    /// Whether a `Location` header that points to the origin is rewritten to point to this node.
    pub rewrite_location: bool,
    /// The caching policy, which decides how long responses stay usable.
    pub policy: Policy,
    /// The `Host` header to send to the origin.
    pub host_header: HostHeader,
    /// Which query parameters are part of the cache key.
    pub query: QueryRule,
    /// Changes to request headers, applied before the request is sent to the origin.
    pub request_headers: FieldChanges,
    /// Changes to response headers. They are applied on arrival, so the caching policy sees the changed headers.
    pub response_headers: FieldChanges,
    /// Maximum size in bytes of a cached body. Larger responses are served without being stored. `None` uses the node-wide limit.
    pub max_object: Option<u64>,
    /// Timeout for connecting to an origin.
    pub connect_timeout: Duration,
    /// How long an origin may take to begin its response.
    pub response_timeout: Duration,
    /// How long an origin may send nothing in the middle of a body.
    pub stall_timeout: Duration,
    /// The mirror settings, if this route mirrors a service.
    #[doc(hidden)]
    pub mirror: Option<MirrorSettings>,
    /// Whether the node follows the origin's redirects itself, and caches the final response under the requested URL.
    #[doc(hidden)]
    pub follow_redirects: bool,
    /// Hosts besides the origins that the node may contact for redirects, links and token requests.
    #[doc(hidden)]
    pub allow_hosts: Vec<AllowedHost>,
    /// The `Authorization` header to send to the origin if the client provides none.
    #[doc(hidden)]
    pub credentials: Option<HeaderValue>,
    /// Whether the route serves only from the cache and never contacts an origin.
    #[doc(hidden)]
    pub offline: bool,
    /// A wildcard pattern that the request path must match after [`Self::path`]. If set, `path` is empty or ends with a slash.
    #[doc(hidden)]
    pub pattern: Option<PathPattern>,
    /// Whether successful responses are treated as immutable and never revalidated.
    #[doc(hidden)]
    pub immutable: bool,
    /// Query parameters that are sent to the origin but left out of the cache key. A trailing `*` matches any suffix.
    #[doc(hidden)]
    pub unkeyed_query: Vec<String>,
    /// The route's TLS settings. `None` uses the node-wide settings.
    #[doc(hidden)]
    pub tls: Option<Arc<RouteTls>>,
    /// The HTTP proxy for the route's outgoing connections.
    #[doc(hidden)]
    pub proxy: Option<Arc<OutgoingProxy>>,
    /// The servers to connect to directly, bypassing the outgoing proxy. `None` uses the node-wide setting.
    #[doc(hidden)]
    pub no_proxy: Option<Vec<NoProxy>>,
    /// The response statuses that trigger a failover to the next origin.
    #[doc(hidden)]
    pub next_origin: FailoverPolicy,
    /// Maximum number of concurrent origin requests for the slices of one body. `None` uses the node-wide setting.
    #[doc(hidden)]
    pub fill_connections: Option<usize>,
    /// The client networks that may use this route without an access token. All other clients need a token. `None` uses the node-wide
    /// setting.
    #[doc(hidden)]
    pub allow_clients: Option<Vec<IpNet>>,
    /// The settings for signing requests, if the route's origins are S3 buckets.
    #[doc(hidden)]
    pub bucket: Option<BucketSettings>,
    /// The positions of the mirrors, among all routes, that some clients of this route may not read. The node fills it in.
    #[doc(hidden)]
    pub stricter_mirrors: Vec<usize>,
}

/// Settings for signing a route's requests to its S3 buckets.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketSettings {
    /// The region used in request signatures.
    pub region: String,
    /// Whether to use virtual-hosted-style addressing (bucket in the host name) rather than path-style. `None` enables it only for AWS
    /// bucket host names.
    pub is_virtual_host: Option<bool>,
    /// The access key for signing. `None`: the key comes from the node's environment.
    pub key: Option<BucketKey>,
}

impl BucketSettings {
    /// The defaults for buckets in this region.
    pub fn new(region: String) -> Self {
        Self { region, is_virtual_host: None, key: None }
    }
}

/// An S3 access key. Its `Debug` output omits all fields.
#[derive(Clone, PartialEq, Eq)]
pub struct BucketKey {
    pub(crate) id: Box<str>,
    pub(crate) secret: Box<str>,
    pub(crate) session_token: Option<Box<str>>,
}

impl BucketKey {
    /// Creates a key from an access key ID and a secret access key.
    pub fn new(id: &str, secret: &str) -> Self {
        Self { id: id.into(), secret: secret.into(), session_token: None }
    }

    /// Sets the session token, which temporary credentials require.
    #[must_use]
    pub fn with_session_token(self, session_token: Option<String>) -> Self {
        Self { session_token: session_token.map(Into::into), ..self }
    }
}

impl std::fmt::Debug for BucketKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BucketKey").finish_non_exhaustive()
    }
}

/// The response statuses that trigger a failover to a route's next origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct FailoverPolicy {
    /// Whether the next origin is asked after a 5xx or 429.
    pub after_failure: bool,
    /// Whether the next origin is asked after a 404 or 410.
    pub after_not_found: bool,
}

impl FailoverPolicy {
    pub(crate) fn fails_over_on(self, status: StatusCode) -> bool {
        match status.as_u16() {
            429 | 500..=599 => self.after_failure,
            404 | 410 => self.after_not_found,
            _ => false,
        }
    }
}

/// The settings that make a route a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorSettings {
    /// The type of service that is mirrored, such as `pypi` or `docker`.
    pub preset: &'static dyn Preset,
    /// The path of the first origin, as the operator wrote it.
    pub(super) origin_path: String,
    /// True if no origin was configured. The mirror then uses the built-in public address of its service, such as `pypi.org`, or a
    /// placeholder address if there is none.
    pub(super) has_default_origin: bool,
    /// The size in bytes above which a model hub's files are offered through Xet, Hugging Face's chunked download protocol. With `None`,
    /// only files that require Xet are offered that way.
    pub xet_from: Option<u64>,
    /// Whether the mirror fetches what an installing client is about to ask for. Only those of npm and Python do.
    pub fetch_ahead: bool,
    /// The key that signs the indexes which an offline node writes. Only a mirror of apt has one.
    pub signing_key: Option<SigningKey>,
    /// The `allow` and `deny` rules for repository names. With `None`, the mirror serves every repository, and forwards requests for any
    /// other path to the origin.
    pub rules: Option<NameRules>,
    /// Which builds of own images stay.
    #[doc(hidden)]
    pub retention: Retention,
}

/// The address of an origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OriginAddress {
    /// An HTTP or HTTPS server.
    Server {
        /// The server's scheme, `http` or `https`.
        scheme: Scheme,
        /// The server's host and port.
        authority: Authority,
        /// The base path that replaces the route's path prefix in requests to this server. `None` forwards paths unchanged.
        path: Option<String>,
    },
    /// A folder whose files are the responses.
    Folder(PathBuf),
}

/// The `Host` that an origin is sent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum HostHeader {
    /// The host in the origin's address.
    #[default]
    Origin,
    /// The host that the client asked for.
    Client,
    /// Always this host.
    Fixed(HeaderValue),
}

/// Selects the query parameters that are part of the cache key and are sent to the origin. Other parameters are dropped, unless the route
/// lists them in `unkeyed_query`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum QueryRule {
    /// All parameters, unchanged.
    #[default]
    All,
    /// No parameter.
    Ignore,
    /// Only the parameters with these names.
    Only(Vec<String>),
    /// All parameters except those with these names.
    Without(Vec<String>),
}

/// Headers to remove from, or set on, a request or response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FieldChanges {
    /// The names of the headers to remove.
    pub remove: Vec<HeaderName>,
    /// The headers to set, replacing any existing headers with the same name.
    pub set: Vec<(HeaderName, HeaderValue)>,
}

impl FieldChanges {
    /// Applies these changes to `headers`.
    pub fn apply(&self, headers: &mut HeaderMap) {
        for name in self.remove.iter().chain(self.set.iter().map(|(name, _)| name)) {
            headers.remove(name);
        }
        for (name, value) in &self.set {
            headers.append(name, value.clone());
        }
    }
}

/// Which hosts can appear in a route's cache keys.
enum KeyHosts {
    /// Only the origin's address.
    Origin,
    /// Keys contain both the origin's address and a `Host` that matches this pattern. `None` matches any host.
    Named(Option<HostPattern>),
}

/// Whether at least one host matches both patterns. `None` matches every host.
fn hosts_overlap(first: Option<&HostPattern>, other: Option<&HostPattern>) -> bool {
    match (first, other) {
        (None, _) | (_, None) => true,
        (Some(pattern), Some(HostPattern::Exact(host)))
        | (Some(HostPattern::Exact(host)), Some(pattern)) => pattern.fits(host),
        (Some(HostPattern::Below(first)), Some(HostPattern::Below(other))) => {
            first.ends_with(other.as_str()) || other.ends_with(first.as_str())
        }
    }
}

/// The default caching policy for a route.
fn default_policy() -> Policy {
    let mut policy = Policy::default();
    policy.match_language = true;
    policy.match_encoding = true;
    policy
}

impl RouteSettings {
    /// Maximum number of concurrent origin requests for the slices of one body.
    pub(crate) fn fill_connections(&self) -> usize {
        self.fill_connections.unwrap_or(16)
    }

    /// Whether the `client` address is in the route's `allow_clients` networks. Returns `None` if that setting is absent.
    #[doc(hidden)]
    pub fn lists_client(&self, client: Option<IpAddr>) -> Option<bool> {
        let networks = self.allow_clients.as_ref()?;
        Some(client.is_some_and(|address| {
            networks.iter().any(|network| network.contains(&address.to_canonical()))
        }))
    }

    /// Whether the route matches `host`, which must have no port and no trailing dot.
    pub fn is_for(&self, host: &str) -> bool {
        self.host.as_ref().is_none_or(|pattern| pattern.fits(host))
    }

    /// Whether the route matches a request for `host` and `path`.
    pub fn takes(&self, host: &str, path: &str) -> bool {
        path.starts_with(&self.path)
            && self.is_for(host)
            && self.matches_pattern(path.as_bytes(), self.path.len())
    }

    /// Whether `path` matches the route's wildcard pattern after its first `prefix_len` bytes. True if the route has no pattern.
    pub(super) fn matches_pattern(&self, path: &[u8], prefix_len: usize) -> bool {
        let Some(pattern) = &self.pattern else { return true };
        path.starts_with(b"/")
            && path.get(prefix_len.max(1)..).is_some_and(|rest| pattern.fits(rest))
    }

    /// Whether the route has a setting that rewrites the cache directives of responses: `follow_redirects`, `immutable` or `unkeyed_query`.
    /// The `response_headers` setting does not count. Always false for a mirror.
    pub(crate) fn changes_caching(&self) -> bool {
        (self.follow_redirects || self.immutable || !self.unkeyed_query.is_empty())
            && self.mirror.is_none()
    }

    /// Whether this is a mirror that identifies itself to the origin with credentials, a client certificate or custom headers. Its cache
    /// keys then include the route, so that other routes cannot share its responses.
    pub(crate) fn has_route_scoped_keys(&self) -> bool {
        self.mirror.is_some()
            && (self.credentials.is_some()
                || self.tls.as_ref().is_some_and(|tls| tls.identity.is_some())
                || !self.request_headers.set.is_empty())
    }

    /// Returns the outgoing proxy to use for `authority`, or `None` to connect directly.
    pub(crate) fn proxy_for(&self, authority: &Authority) -> Option<&Arc<OutgoingProxy>> {
        let is_direct =
            || self.no_proxy.iter().flatten().any(|pattern| pattern.matches(authority.host()));
        self.proxy.as_ref().filter(|_| !is_direct())
    }

    /// Whether this route matches every request that `other` matches.
    pub fn takes_all_of(&self, other: &Self) -> bool {
        let covers_hosts = match (&self.host, &other.host) {
            (None, _) => true,
            (Some(pattern), Some(HostPattern::Exact(host))) => pattern.fits(host),
            (Some(HostPattern::Below(pattern)), Some(HostPattern::Below(suffix))) => {
                suffix.ends_with(pattern)
            }
            (Some(_), _) => false,
        };
        let is_root_pattern = other.pattern.is_some() && other.path.is_empty();
        let other_path = if is_root_pattern { "/" } else { &other.path };
        let covers_pattern = self.pattern.as_ref().is_none_or(|pattern| {
            let is_deeper = other_path.len() > self.path.len().max(1);
            other.pattern.as_ref().is_some_and(|other| pattern.covers(other, is_deeper))
        });
        covers_hosts && other_path.starts_with(&self.path) && covers_pattern
    }

    /// Whether the two routes would share cached responses even though they send different headers or credentials to the origin. This can
    /// happen because a cache key includes the origin URL, but no header except `Host`.
    pub fn mixes_with(&self, other: &Self) -> bool {
        // Two mirrors may safely use different credentials, because their cache keys then differ.
        let are_mirrors = self.mirror.is_some() && other.mirror.is_some();
        let identity = |route: &Self| route.tls.as_ref().and_then(|tls| tls.identity.clone());
        let sends_same_requests = self.request_headers == other.request_headers
            && self.bucket == other.bucket
            && (are_mirrors
                || self.credentials == other.credentials
                    && identity(self) == identity(other)
                    && self.mirror == other.mirror);
        if sends_same_requests || !self.cache || !other.cache {
            return false;
        }
        let (Some((origin, path)), Some((other_origin, other_path))) =
            (self.first_origin_parts(), other.first_origin_parts())
        else {
            return false;
        };
        if origin != other_origin || !(path.starts_with(other_path) || other_path.starts_with(path))
        {
            return false;
        }
        let share_hosts = match (self.hosts_in_keys(), other.hosts_in_keys()) {
            (KeyHosts::Origin, KeyHosts::Origin) => true,
            (KeyHosts::Named(hosts), KeyHosts::Named(other_hosts)) => {
                hosts_overlap(hosts.as_ref(), other_hosts.as_ref())
            }
            _ => false,
        };
        // If both routes map hosts and paths to the origin in the same way, each URL is reached only through the first matching route. They
        // then share no responses.
        let keeps_path = |route: &Self, path: &str| path == route.path.trim_end_matches('/');
        let are_disjoint = (self.host == other.host
            || self.forwards_client_host() && other.forwards_client_host())
            && (keeps_path(self, path) && keeps_path(other, other_path)
                || self.path == other.path && path == other_path);
        share_hosts && !are_disjoint
    }

    /// Whether the origin is sent the host that the client asked for.
    fn forwards_client_host(&self) -> bool {
        self.host_header == HostHeader::Client
    }

    /// Returns `((scheme, address), path)` of the first origin, if that origin is a server rather than a folder.
    fn first_origin_parts(&self) -> Option<((&Scheme, &Authority), &str)> {
        let OriginAddress::Server { scheme, authority, path } = self.origins.first()? else {
            return None;
        };
        Some(((scheme, authority), path.as_ref().unwrap_or(&self.path).trim_end_matches('/')))
    }

    fn hosts_in_keys(&self) -> KeyHosts {
        match (&self.host_header, self.first_origin_parts()) {
            (HostHeader::Client, _) => KeyHosts::Named(self.host.clone()),
            (HostHeader::Fixed(host), Some(((_, authority), _)))
                if !host.as_bytes().eq_ignore_ascii_case(authority.as_str().as_bytes()) =>
            {
                let host = String::from_utf8_lossy(host.as_bytes()).to_ascii_lowercase();
                KeyHosts::Named(Some(HostPattern::Exact(host)))
            }
            _ => KeyHosts::Origin,
        }
    }

    /// Creates a route that sends all requests to `origins`, with default settings.
    pub fn new(origins: Vec<OriginAddress>) -> Self {
        Self {
            host: None,
            path: String::new(),
            origins,
            web: None,
            protocol: None,
            cache: true,
            rewrite_location: true,
            policy: default_policy(),
            host_header: HostHeader::default(),
            query: QueryRule::default(),
            request_headers: FieldChanges::default(),
            response_headers: FieldChanges::default(),
            max_object: None,
            connect_timeout: Duration::from_secs(5),
            response_timeout: Duration::from_mins(1),
            stall_timeout: Duration::from_secs(30),
            mirror: None,
            follow_redirects: false,
            allow_hosts: Vec::new(),
            credentials: None,
            offline: false,
            pattern: None,
            immutable: false,
            unkeyed_query: Vec::new(),
            tls: None,
            proxy: None,
            no_proxy: None,
            fill_connections: None,
            allow_clients: None,
            bucket: None,
            stricter_mirrors: Vec::new(),
            next_origin: FailoverPolicy { after_failure: true, after_not_found: false },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_mix_responses_if_only_their_request_headers_differ() {
        let route = |host: &str, path: &str, origin: &str, value: &'static str| {
            let mut route = RouteSettings::new(vec![origin.parse().expect("an origin")]);
            route.host = host.parse().ok();
            route.path = path.into();
            let name = HeaderName::from_static("x-site");
            route.request_headers.set.push((name, HeaderValue::from_static(value)));
            route
        };
        let first = route("a.example", "", "http://backend", "a");
        for (other, expected) in [
            (route("b.example", "", "http://backend", "b"), true),
            (route("b.example", "", "http://backend", "a"), false),
            (route("b.example", "", "http://other", "b"), false),
            (route("a.example", "/x/", "http://backend", "b"), false),
            (route("a.example", "/x/", "http://backend/", "b"), true),
        ] {
            assert_eq!(first.mixes_with(&other), expected, "{other:?}");
        }
        let mut named = route("b.example", "", "http://backend", "b");
        named.host_header = HostHeader::Client;
        assert!(!first.mixes_with(&named));

        let named = |host: &str, path: &str, origin: &str, value: &'static str| {
            let mut route = route(host, path, origin, value);
            route.host_header = HostHeader::Client;
            route
        };
        let first = named("a.example", "/a/", "http://backend/x/", "a");
        for (other, expected) in [
            (named("a.example", "/b/", "http://backend/x/", "b"), true),
            (named("a.example", "/b/", "http://backend/x/", "a"), false),
            (named("*.example", "/b/", "http://backend/x/", "b"), true),
            (named("", "/b/", "http://backend/x/y/", "b"), true),
            (named("b.example", "/b/", "http://backend/x/", "b"), false),
            (named("a.example", "/b/", "http://backend/y/", "b"), false),
            (named("a.example", "/b/", "http://other/x/", "b"), false),
            (route("a.example", "/b/", "http://backend/x/", "b"), false),
        ] {
            assert_eq!(first.mixes_with(&other), expected, "{other:?}");
            assert_eq!(other.mixes_with(&first), expected, "{other:?}");
        }
        let with_host = named("a.example", "/a/", "http://backend", "a");
        assert!(
            !with_host.mixes_with(&named("", "", "http://backend", "b")),
            "they keep their paths"
        );
    }

    #[test]
    fn a_route_hides_later_ones_that_are_not_wider() {
        let route = |host: &str, path: &str| RouteSettings {
            host: host.parse().ok(),
            path: path.into(),
            ..RouteSettings::new(Vec::new())
        };
        for (earlier, later, expected) in [
            (("", ""), ("a.example", "/x"), true),
            (("a.example", ""), ("", ""), false),
            (("a.example", "/x"), ("a.example", "/x/y"), true),
            (("a.example", "/x/"), ("a.example", "/x"), false),
            (("*.example", ""), ("a.example", ""), true),
            (("*.example", ""), ("example", ""), false),
            (("*.example", ""), ("*.a.example", ""), true),
            (("*.a.example", ""), ("*.example", ""), false),
            (("a.example", ""), ("*.a.example", ""), false),
        ] {
            let earlier = route(earlier.0, earlier.1);
            let later = route(later.0, later.1);
            assert_eq!(earlier.takes_all_of(&later), expected, "{earlier:?} {later:?}");
        }
    }
}
