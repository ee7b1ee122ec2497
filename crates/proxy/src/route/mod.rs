//! Matches requests to routes, and computes their origin URLs and cache keys.
//!
//! A path is matched byte for byte as the client sent it. But origins decode and resolve paths in different ways ([`reading`]), so
//! `/public/%2e%2e/private` may mean another route's `/private`. Such ambiguous requests are rejected.
mod address;
mod aliases;
mod allow;
mod bucket;
mod bypass;
mod centre;
mod deny_list;
mod hosts;
mod identity;
mod judge;
mod keys;
mod kinds;
mod link_folder;
mod listing;
mod location;
mod mirror;
mod name_pattern;
mod name_rules;
mod names;
mod neighbours;
mod owners;
mod pattern;
mod place_rules;
mod protocol;
mod queries;
mod query;
pub mod reading;
mod refusals;
mod retention;
mod rule_gaps;
mod rule_warnings;
mod settings;
pub mod spelling;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod traffic;
mod transport;
mod typed;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use data_encoding::HEXLOWER;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderValue, Uri};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use straightway_mirrors::{Sha256, SigningKey};
use thiserror::Error;

use crate::signing::AccessKeyCache;

pub(crate) use allow::{ServerTrust, is_public};
pub use bucket::BucketRequestError;
pub(crate) use bucket::{FolderQuery, encode_object_name};
use centre::CentreProbeState;
pub(crate) use centre::{CENTRE_PROBE_PATH, CentreUrls, MIRROR_URL_HEADER};
pub use deny_list::DenyList;
pub use hosts::{AllowedHost, HostPattern, ServedHost, has_host_characters};
pub(crate) use judge::{PackageRules, RefusalEnd, Release};
pub use keys::MirrorKeys;
pub(crate) use link_folder::LinkFolder;
pub(crate) use listing::{FileListing, IndexPage, LifetimeRule};
pub(crate) use mirror::{LocatedResource, MirrorRouting};
pub use name_pattern::NamePattern;
pub use name_rules::{AgeLimit, MinAge, NameRules};
pub use names::RouteId;
use names::RouteNames;
use neighbours::Neighbours;
pub use owners::{KeyRoute, KeyRouteResolver, place_of};
pub use pattern::PathPattern;
pub use protocol::Protocol;
pub(crate) use refusals::{FloatingVerdict, PRESENT_NAME_HEADER};
pub use retention::Retention;
pub(crate) use rule_gaps::RuleGap;
use rule_gaps::RuleGaps;
pub use rule_warnings::rule_warnings;
pub use settings::{
    BucketKey, BucketSettings, FailoverPolicy, FieldChanges, HostHeader, MirrorSettings,
    OriginAddress, QueryRule, RouteSettings,
};
pub use transport::{NoProxy, OutgoingProxy, RouteTls};
pub use typed::ResolvedKey;

/// Bytes of a folder's path that are percent-encoded in a URL.
const FOLDER_ENCODE_SET: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'`')
    .add(b'{')
    .add(b'}');
/// Maximum length of a response's cache key. It leaves room for the variant and slice suffixes, which take up to 84 bytes.
const MAX_KEY_BYTES: usize = straightway_cache::MAX_KEY_BYTES - 100;

/// The routes of a node, in the order in which they are tried.
#[derive(Debug, Clone, Default)]
pub struct Routes {
    all: Vec<Arc<Route>>,
    /// A unique ID for this routing table. The per-thread response caches use it to tell routing tables apart.
    pub(crate) table_id: u64,
    /// The maximum number of leading path bytes that can affect route selection.
    max_prefix_len: usize,
    /// Whether any route or origin has a path prefix or pattern. Only then must request paths be checked for ambiguity.
    has_path_rules: bool,
    names: RouteNames,
}

/// The error for a request path that could escape its route. After decoding and resolving, the path would match a different route or no
/// route, or would leave the origin's base path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "the path leads out of its route, as it stands or once it is decoded and resolved; send it in its resolved form, with a slash \
     after the route's path"
)]
pub struct AmbiguousPath;

/// A rule that sends the requests for a host and path to an origin.
#[derive(Debug)]
pub struct Route {
    /// The route's configuration.
    pub settings: RouteSettings,
    name: Arc<str>,
    id: RouteId,
    /// The [`Routes::table_id`] of the routing table that contains this route.
    pub(crate) table_id: u64,
    /// The route's path prefix as different origin servers might decode and resolve it. There is one entry per interpretation, in the order
    /// of [`reading::all`].
    resolved_prefixes: Vec<Vec<u8>>,
    /// The host and base path of each origin, in the order of the origins.
    origin_bases: Vec<OriginBase>,
    /// The cache key prefix, made of the scheme, origin address and `Host`. If the route forwards the client's `Host`, that part is
    /// appended per request.
    key_prefix: String,
    /// The origin and path that a mirror had before a configuration change. The mirror still builds its cache keys from them, so that it
    /// finds the responses cached before the change.
    inherited_keys: Option<MirrorKeys>,
    pub(crate) neighbours: Neighbours,
    /// The servers that clients were sent to directly, bypassing the node. Recorded so that each causes only one warning.
    warned_servers: parking_lot::Mutex<Vec<String>>,
    /// What the route has learned about whether its origin is another Straightway mirror.
    probe_state: parking_lot::Mutex<CentreProbeState>,
    /// Caches the access key for the route's S3 buckets, if the key comes from the environment.
    pub(crate) bucket_key: AccessKeyCache,
    pub(crate) traffic: Arc<traffic::RouteTraffic>,
    pub(crate) rule_gaps: RuleGaps,
    rule_fingerprint: OnceLock<String>,
}

/// An origin's host and base path. They replace the client's `Host` and the route's path prefix in requests to that origin.
#[derive(Debug)]
struct OriginBase {
    host: HeaderValue,
    /// The origin's base path, which replaces the route's path.
    base: String,
    /// Whether `base` is a folder that requests must not leave.
    is_confined: bool,
}

/// The origin request target and the cache key for a routed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The path and query to send to the route's first origin. Use [`Route::path_at`] for a fallback origin.
    pub path_and_query: PathAndQuery,
    /// The `Host` header to send to the route's first origin. Use [`Route::host_at`] for a fallback origin.
    pub host: HeaderValue,
    /// The cache key: the scheme, `Host`, path and query as sent to the origin.
    ///
    /// If `Host` is overridden or taken from the client, the key has the form `scheme://ORIGIN@HOST/path`, because two origins may receive
    /// the same `Host`.
    pub key: String,
}

impl Routes {
    /// Makes routes from their settings.
    pub fn new(settings: Vec<RouteSettings>) -> Self {
        Self::default().build_successor(settings.into_iter().map(Route::new).collect(), Vec::new())
    }

    /// Builds the routing table that replaces this one on a reload. Route names keep their [IDs](RouteId). `keys[i]` holds the saved cache
    /// key prefixes for `routes[i]`, if any.
    pub(crate) fn build_successor(
        &self,
        routes: Vec<Route>,
        keys: Vec<Option<MirrorKeys>>,
    ) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let table_id = NEXT.fetch_add(1, Ordering::Relaxed);
        let mut names = self.names.clone();
        let mut keys = keys.into_iter();
        let assign_ids = |route: Route| {
            let inherited_keys = route.keys_to_inherit(keys.next().flatten());
            let mut route = Route { table_id, inherited_keys, ..route };
            if !route.settings.origins.is_empty() {
                route.id = names.id(&route.name);
            }
            route
        };
        let routes: Vec<Route> = routes.into_iter().map(assign_ids).collect();
        let neighbours: Vec<_> =
            routes.iter().map(|route| Neighbours::of(route, &routes)).collect();
        let complete = |(route, neighbours)| Arc::new(Route { neighbours, ..route });
        let all: Vec<Arc<Route>> = routes.into_iter().zip(neighbours).map(complete).collect();
        let prefix_len = |route: &Arc<Route>| match route.settings.pattern {
            Some(_) => usize::MAX,
            None => route.settings.path.len(),
        };
        let max_prefix_len = all.iter().map(prefix_len).max().unwrap_or(0);
        let has_path_rules =
            max_prefix_len > 0 || all.iter().any(|route| route.rewrites_path_prefix());
        Self { all, table_id, max_prefix_len, has_path_rules, names }
    }

    /// The [fingerprint](NameRules::fingerprint) of each mirror's rules, by the name of its route.
    pub(crate) fn rule_fingerprints(&self) -> BTreeMap<String, String> {
        let mirrors = self.all.iter().filter(|route| route.settings.mirror.is_some());
        let fingerprint = |route: &Route| {
            let compute = || route.rules().unwrap_or(&NameRules::default()).fingerprint();
            route.rule_fingerprint.get_or_init(compute).clone()
        };
        mirrors.map(|route| (route.name.to_string(), fingerprint(route))).collect()
    }

    /// Whether the routes already use the saved cache key prefixes in `keys`, so that applying them would change nothing. `keys[i]` belongs
    /// to route `i`, and is `None` if no prefixes were saved for it.
    pub(crate) fn have_keys(&self, keys: &[Option<MirrorKeys>]) -> bool {
        self.all
            .iter()
            .zip(keys)
            .all(|(route, keys)| route.inherited_keys == route.keys_to_inherit(keys.clone()))
    }

    /// Returns the route name for `id`, even if a reload has since removed the route.
    pub fn name_of(&self, id: RouteId) -> Arc<str> {
        self.names.name(id)
    }

    /// All routes, in the order in which they are tried.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Route>> {
        self.all.iter()
    }

    /// Whether any route is a mirror.
    pub fn has_mirror(&self) -> bool {
        self.all.iter().any(|route| route.settings.mirror.is_some())
    }

    /// Returns the highest object size limit (`max_object`) among the routes, or 0 if no route sets one.
    pub(crate) fn largest_max_object(&self) -> u64 {
        self.all.iter().filter_map(|route| route.settings.max_object).max().unwrap_or(0)
    }

    /// Returns the number of routes that have at least one origin.
    pub fn count_with_origins(&self) -> usize {
        self.all.iter().filter(|route| !route.settings.origins.is_empty()).count()
    }

    /// Returns the first route that matches `host` and `path`. `host` may include a port. On error, the caller should respond with 400.
    pub fn choose(&self, host: &str, path: &str) -> Result<Option<&Arc<Route>>, AmbiguousPath> {
        let host = bare_host(host);
        let literal_match = self.all.iter().find(|route| route.settings.takes(host, path));
        if !self.has_path_rules {
            return Ok(literal_match);
        }
        if literal_match.is_some_and(|route| route.lacks_slash_after_prefix(path)) {
            return Err(AmbiguousPath);
        }
        if reading::is_literal(path, self.max_prefix_len) {
            return Ok(literal_match);
        }
        let is_unambiguous = reading::all(path).enumerate().all(|(index, resolved)| {
            let is_match = |route: &&Arc<Route>| {
                let prefix = &route.resolved_prefixes[index];
                route.settings.is_for(host)
                    && resolved.path.starts_with(prefix)
                    && route.settings.matches_pattern(&resolved.path, prefix.len())
            };
            self.all.iter().find(is_match).map(Arc::as_ptr) == literal_match.map(Arc::as_ptr)
        });
        let stays_inside_base =
            literal_match.is_none_or(|route| route.stays_inside_base_path(path));
        if is_unambiguous && stays_inside_base { Ok(literal_match) } else { Err(AmbiguousPath) }
    }
}

impl Route {
    /// Makes a route from its settings.
    pub fn new(mut settings: RouteSettings) -> Self {
        settings.make_placeholder_unique();
        let origin_bases: Vec<OriginBase> =
            settings.origins.iter().map(|origin| OriginBase::new(origin, &settings.path)).collect();
        let key_prefix = match (settings.origins.first(), &settings.host_header) {
            (Some(OriginAddress::Folder(folder)), _) => {
                let folder = folder.to_string_lossy();
                format!(
                    "file://{}",
                    utf8_percent_encode(folder.trim_end_matches('/'), FOLDER_ENCODE_SET)
                )
            }
            (Some(OriginAddress::Server { scheme, authority, .. }), HostHeader::Origin) => {
                format!("{scheme}://{authority}")
            }
            (Some(OriginAddress::Server { scheme, authority, .. }), HostHeader::Fixed(host)) => {
                let host = host.to_str().unwrap_or_default().to_ascii_lowercase();
                let host = without_default_port(&host, scheme.as_str());
                let userinfo = if host == authority.as_str() {
                    String::new()
                } else {
                    format_as_userinfo(authority)
                };
                format!("{scheme}://{userinfo}{host}")
            }
            (Some(OriginAddress::Server { scheme, authority, .. }), HostHeader::Client) => {
                format!("{scheme}://{}", format_as_userinfo(authority))
            }
            (None, _) => String::new(),
        };
        let resolved_prefixes =
            reading::all(&settings.path).map(|resolved| resolved.path).collect();
        let name = name_of(&settings).into();
        Self {
            settings,
            name,
            id: RouteId::OTHER,
            table_id: 0,
            resolved_prefixes,
            origin_bases,
            key_prefix,
            inherited_keys: None,
            traffic: Arc::default(),
            rule_gaps: RuleGaps::default(),
            rule_fingerprint: OnceLock::new(),
            neighbours: Neighbours::default(),
            warned_servers: parking_lot::Mutex::default(),
            probe_state: parking_lot::Mutex::default(),
            bucket_key: AccessKeyCache::default(),
        }
    }

    /// Returns the route's numeric ID. A route with the same name has the same ID after a configuration reload.
    pub fn id(&self) -> RouteId {
        self.id
    }

    /// The key with which a mirror signs the indexes that it writes.
    pub(crate) fn signing_key(&self) -> Option<&SigningKey> {
        self.settings.mirror.as_ref()?.signing_key.as_ref()
    }

    /// The route's display name. A mirror at its default location uses the service name, such as `pypi`. Other routes use their host and
    /// path, such as `example.org/api/` or `/`.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Computes the cache key, and the request target for the first origin. `host` is the client's `Host`, including the port.
    pub fn target(&self, host: &str, uri: &Uri) -> Target {
        let client_target = uri.path_and_query();
        let (path, query) = client_target
            .map_or(("/", None), |client_target| (client_target.path(), client_target.query()));
        let client_host = self.client_host(host);
        let base = self.origin_bases.first().map_or("", |origin_base| origin_base.base.as_str());
        let mut key = String::with_capacity(
            self.key_prefix.len()
                + client_host.len()
                + base.len()
                + path.len()
                + query.map_or(0, |query| query.len() + 1)
                + 1,
        );
        key.push_str(&self.key_prefix);
        if matches!(self.settings.origins.first(), Some(OriginAddress::Server { .. })) {
            key.push_str(client_host);
            key[self.key_prefix.len()..].make_ascii_lowercase();
        }
        let path_start = key.len();
        push_with_new_prefix(&mut key, path, &self.settings.path, base);
        if self.settings.bucket.is_some() {
            bucket::normalize_encoding_from(&mut key, path_start + base.len());
        }
        query::push_filtered(&mut key, query, &self.settings.query, &self.settings.unkeyed_query);
        let path_and_query = match client_target {
            Some(client_target) if client_target.as_str() == &key[path_start..] => {
                client_target.clone()
            }
            // Rewriting a path of nearly 64 KiB can make it too long for `PathAndQuery`, so fall back to the base path. No origin would
            // accept the long path, and no object has such a key.
            _ => key[path_start..]
                .parse()
                .or_else(|_| base.parse())
                .unwrap_or_else(|_| PathAndQuery::from_static("/")),
        };
        let host = match &self.settings.host_header {
            HostHeader::Fixed(host) => host.clone(),
            HostHeader::Client => {
                HeaderValue::from_maybe_shared(Bytes::from(client_host.to_ascii_lowercase()))
                    .unwrap_or_else(|_| no_host())
            }
            HostHeader::Origin => self
                .origin_bases
                .first()
                .map_or_else(no_host, |origin_base| origin_base.host.clone()),
        };
        if !self.settings.unkeyed_query.is_empty() {
            query::remove_unkeyed(&mut key, path_start, &self.settings.unkeyed_query);
        }
        if let Some(inherited) = self.inherited_key(&key) {
            key = inherited;
        }
        truncate_and_hash(&mut key);
        Target { path_and_query, host, key }
    }

    /// Converts the first origin's path and query ([`Target::path_and_query`]) for use with the origin at `index`.
    pub fn path_at(&self, index: usize, first_target: &PathAndQuery) -> PathAndQuery {
        let (Some(from), Some(to)) = (self.origin_bases.first(), self.origin_bases.get(index))
        else {
            return first_target.clone();
        };
        if from.base == to.base {
            return first_target.clone();
        }
        let mut new_target = String::with_capacity(first_target.as_str().len() + to.base.len() + 1);
        push_with_new_prefix(&mut new_target, first_target.as_str(), &from.base, &to.base);
        new_target
            .parse()
            .or_else(|_| to.base.parse())
            .unwrap_or_else(|_| PathAndQuery::from_static("/"))
    }

    /// Returns the `Host` header for the origin at `index`. `first_host` is the header for the first origin ([`Target::host`]).
    pub fn host_at(&self, index: usize, first_host: &HeaderValue) -> HeaderValue {
        match (&self.settings.host_header, self.origin_bases.get(index)) {
            (HostHeader::Origin, Some(origin_base)) => origin_base.host.clone(),
            _ => first_host.clone(),
        }
    }

    /// Returns the client's `host` without a default port, or `""` if the route does not forward the client's host. Falls back to the
    /// origin's host if `host` is empty or invalid.
    fn client_host<'a>(&'a self, host: &'a str) -> &'a str {
        let scheme = self.key_prefix.split(':').next().unwrap_or_default();
        let origin_host = || {
            self.origin_bases
                .first()
                .and_then(|origin_base| origin_base.host.to_str().ok())
                .unwrap_or_default()
        };
        match &self.settings.host_header {
            HostHeader::Client if !host.is_empty() && has_host_characters(host) => {
                without_default_port(host, scheme)
            }
            HostHeader::Client => origin_host(),
            _ => "",
        }
    }

    /// Whether any origin replaces the route's path prefix with a base path of its own.
    fn rewrites_path_prefix(&self) -> bool {
        self.origin_bases.iter().any(|origin_base| origin_base.is_confined)
    }

    /// Strips the route's prefix from `path`, but not the prefix's trailing slash. For the route `/files/`, `/files/a` becomes `/a`.
    fn strip_prefix<'a>(&self, path: &'a str) -> &'a str {
        let route_path = &self.settings.path;
        path.get(route_path.strip_suffix('/').unwrap_or(route_path).len()..).unwrap_or_default()
    }

    /// Whether the slash after the route's prefix is missing, as in `/filesa` for the route `/files`. If the route maps its prefix to a
    /// folder at the origin, such a path could bypass the access rules for `/files/a`, or reach a sibling folder. For other routes, the
    /// result is always `false`.
    fn lacks_slash_after_prefix(&self, path: &str) -> bool {
        let rest = self.strip_prefix(path);
        if rest.is_empty() || rest.starts_with('/') || self.settings.path.is_empty() {
            return false;
        }
        // Accept `%2f` as the slash, because npm writes `/@scope%2fname`. The rest must have no dot segments, which could escape the folder
        // on a server that does not decode `%2f`.
        let has_slash = rest.get(..3).is_some_and(|start| start.eq_ignore_ascii_case("%2f"))
            && reading::is_literal(rest, 0);
        !has_slash && self.rewrites_path_prefix()
    }

    /// Whether `path` stays inside each origin's base path, no matter how the origin resolves it. A path that leaves and comes back, such
    /// as `../base/a`, also gives `false`. Access was checked for the path as written, but the origin would serve a different path.
    fn stays_inside_base_path(&self, path: &str) -> bool {
        !self.rewrites_path_prefix()
            || reading::all(self.strip_prefix(path)).all(|resolved| !resolved.climbs)
    }
}

fn name_of(settings: &RouteSettings) -> String {
    let about = settings.mirror.as_ref().map(|mirror| mirror.preset.about());
    if let Some(about) =
        about.filter(|about| settings.host.is_none() && settings.path == about.path)
    {
        return about.name.to_owned();
    }
    let host = settings.host.as_ref().map_or_default(HostPattern::to_string);
    match (&settings.pattern, settings.path.as_str()) {
        (Some(pattern), path) => {
            format!("{host}{}{}", path.trim_end_matches('/'), pattern.as_str())
        }
        (None, "") => format!("{host}/"),
        (None, path) => format!("{host}{path}"),
    }
}

impl OriginBase {
    fn new(origin: &OriginAddress, route_path: &str) -> Self {
        // Give the base path a trailing slash exactly if the route's path has one. Otherwise `/pool../x` could become `/base/../x`, or
        // `/pool/x` could become `/basex`.
        let align_slash = |path: &str| {
            let trimmed = path.trim_end_matches('/');
            if route_path.ends_with('/') { format!("{trimmed}/") } else { trimmed.to_owned() }
        };
        let is_root = |path: &str| matches!(path, "" | "/");
        match origin {
            OriginAddress::Server { authority, path, .. } => Self {
                host: HeaderValue::from_str(authority.as_str()).unwrap_or_else(|_| no_host()),
                base: path.as_deref().map_or_else(|| route_path.to_owned(), align_slash),
                // If both the route's path and the origin's path are `/`, no prefix is rewritten and there is no folder to escape.
                is_confined: path
                    .as_deref()
                    .is_some_and(|path| !is_root(path) || !is_root(route_path)),
            },
            OriginAddress::Folder(_) => {
                Self { host: no_host(), base: align_slash("/"), is_confined: true }
            }
        }
    }
}

/// Formats an origin's address as the `user@` part of a URL. IPv6 brackets are percent-encoded (RFC 3986 §3.2.1).
fn format_as_userinfo(authority: &Authority) -> String {
    authority.as_str().replace('[', "%5B").replace(']', "%5D") + "@"
}

/// Truncates an overlong `key`, and appends `#` and the SHA-256 of the full key. The result cannot collide with a URL, because request
/// targets never contain `#`.
fn truncate_and_hash(key: &mut String) {
    if key.len() <= MAX_KEY_BYTES {
        return;
    }
    let suffix = format!("#{}", HEXLOWER.encode(&Sha256::digest(key.as_bytes())));
    key.truncate(key.floor_char_boundary(MAX_KEY_BYTES - suffix.len()));
    key.push_str(&suffix);
}

fn no_host() -> HeaderValue {
    HeaderValue::from_static("")
}

/// Appends a path, with its `old_prefix` replaced by `new_prefix`.
fn push_with_new_prefix(out: &mut String, path: &str, old_prefix: &str, new_prefix: &str) {
    // Copy a target that is not a path, such as the `*` in `OPTIONS *`, unchanged.
    let Some(rest) = path.strip_prefix(old_prefix).filter(|_| path.starts_with('/')) else {
        out.push_str(path);
        return;
    };
    out.push_str(new_prefix);
    if new_prefix.is_empty() && !rest.starts_with('/') {
        out.push('/');
    }
    out.push_str(rest);
}

/// Strips the port and any trailing dot from `host`, for route matching.
fn bare_host(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name.trim_end_matches('.')
}

fn without_default_port<'a>(host: &'a str, scheme: &str) -> &'a str {
    let port = if scheme == "https" { ":443" } else { ":80" };
    host.strip_suffix(port).unwrap_or(host)
}
