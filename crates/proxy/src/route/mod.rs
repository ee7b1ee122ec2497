//! Which requests go to which origin, and under which key their responses are stored.
//!
//! A path is matched byte for byte as the client sent it. Origins decode and resolve paths, each in its own manner
//! ([`reading`]), so `/public/%2e%2e/private` may mean another route's `/private`. Such a request goes to no route.
mod address;
mod aliases;
mod allow;
mod bucket;
mod bypass;
mod centre;
mod hosts;
mod identity;
mod keys;
mod kinds;
mod listing;
mod location;
mod mirror;
mod name_rules;
mod names;
mod owners;
mod pattern;
mod protocol;
mod queries;
mod query;
pub mod reading;
mod refusals;
mod settings;
pub mod spelling;
mod table;
#[cfg(test)]
mod tests;
mod transport;
mod typed;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use data_encoding::HEXLOWER;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderValue, Uri};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use sha2::{Digest as _, Sha256};
use thiserror::Error;

use crate::signing::KeyCache;

pub(crate) use allow::{ServerTrust, is_public};
pub use bucket::NoObject;
pub(crate) use bucket::{FolderQuery, path_of_name};
use centre::OriginFinding;
pub(crate) use centre::{CENTRE_PROBE, Centre, MIRROR_URL};
pub use hosts::{AllowedHost, HostPattern, ServedHost, has_host_characters};
pub use keys::MirrorKeys;
pub(crate) use listing::{FileListing, IndexPage, LifetimeRule};
pub(crate) use mirror::{LocatedResource, MirrorRouting};
pub use name_rules::{NamePattern, NameRules};
pub use names::RouteId;
use names::RouteNames;
pub use owners::{KeyOwner, KeyOwners, place_of};
pub use pattern::PathPattern;
pub use protocol::Protocol;
pub use settings::{
    BucketKey, BucketSettings, FieldChanges, HostHeader, MirrorSettings, NextOrigin, OriginAddress,
    QueryRule, RouteSettings,
};
pub use transport::{NoProxy, OutgoingProxy, RouteTls};
pub use typed::ResolvedKey;

/// Bytes of a folder's path that are percent-encoded in a URL.
const IN_FOLDER: &AsciiSet = &CONTROLS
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
/// Longest key of a response. The store appends up to 84 bytes for a variant and the number of a slice.
const MAX_KEY_BYTES: usize = straightway_cache::MAX_KEY_BYTES - 100;

/// The routes of a node, in the order in which they are tried.
#[derive(Debug, Clone, Default)]
pub struct Routes {
    all: Vec<Arc<Route>>,
    /// Identifies this set of routes in the threads' caches ([`hot`](crate::cache::hot)).
    pub(crate) number: u64,
    /// How many bytes of a path can decide on its route.
    longest_path: usize,
    /// Whether it matters how an origin resolves a path: a route has a path, or an origin has one.
    by_path: bool,
    names: RouteNames,
}

/// The path of a request belongs to one route as it stands, and to another one, or to none, as an origin may read it. Or it leads out
/// of the origin's own path.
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
    /// The [`Routes::number`] of the routing table that contains this route.
    pub(crate) routes: u64,
    /// The route's path under each interpretation of [`reading::all`].
    readings: Vec<Vec<u8>>,
    /// The host and base path of each origin, in the order of the origins.
    places: Vec<Place>,
    /// How the keys begin: with scheme, origin and host, but without the host if that is the client's.
    key_start: String,
    /// The origin and path that a mirror still uses in its keys, if its own have changed.
    inherited_keys: Option<MirrorKeys>,
    /// The servers for which a warning was logged that clients are sent to them past the node.
    bypassed: parking_lot::Mutex<Vec<String>>,
    /// Whether the origin of a mirror is another node.
    finding: parking_lot::Mutex<OriginFinding>,
    /// The access key for the route's buckets, if that comes from the environment.
    pub(crate) bucket_key: KeyCache,
}

/// The host and path that replace the client's in requests to an origin.
#[derive(Debug)]
struct Place {
    host: HeaderValue,
    /// The origin's base path, which replaces the route's path.
    base: String,
    /// Whether `base` is a folder that requests must not leave.
    is_confined: bool,
}

/// The target at the origin, and the cache key, of a request behind a route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Path and query for the first origin; [`Route::path_at`] has those for the others.
    pub path_and_query: PathAndQuery,
    /// The host that the first origin is sent; [`Route::host_at`] has those for the others.
    pub host: HeaderValue,
    /// The key of the responses: scheme and host as sent to the origin, then the target byte for byte. The origin's address stands
    /// before the host, as a URL's user name, if the host is another one or the client's: two origins may be sent the same host.
    pub key: String,
}

impl Routes {
    /// Makes routes from their settings.
    pub fn new(settings: Vec<RouteSettings>) -> Self {
        Self::default().followed_by(settings.into_iter().map(Route::new).collect(), Vec::new())
    }

    /// Makes the routes that replace these. Names keep their [numbers](RouteId). `keys` has those of the mirrors among the routes.
    pub(crate) fn followed_by(&self, routes: Vec<Route>, keys: Vec<Option<MirrorKeys>>) -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let mut names = self.names.clone();
        let mut keys = keys.into_iter();
        let numbered = |route: Route| {
            let inherited_keys = route.keys_to_inherit(keys.next().flatten());
            let mut route = Route { routes: number, inherited_keys, ..route };
            if !route.settings.origins.is_empty() {
                route.id = names.id(&route.name);
            }
            Arc::new(route)
        };
        let all: Vec<Arc<Route>> = routes.into_iter().map(numbered).collect();
        let deciding = |route: &Arc<Route>| match route.settings.pattern {
            Some(_) => usize::MAX,
            None => route.settings.path.len(),
        };
        let longest_path = all.iter().map(deciding).max().unwrap_or(0);
        let by_path = longest_path > 0 || all.iter().any(|route| route.moves_paths());
        Self { all, number, longest_path, by_path, names }
    }

    /// Whether the mirrors among these routes already use these keys.
    pub(crate) fn have_keys(&self, keys: &[Option<MirrorKeys>]) -> bool {
        self.all
            .iter()
            .zip(keys)
            .all(|(route, keys)| route.inherited_keys == route.keys_to_inherit(keys.clone()))
    }

    /// The name of one of these routes, or of an earlier one.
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

    /// The largest `max_object` that any route has, or 0.
    pub(crate) fn largest_max_object(&self) -> u64 {
        self.all.iter().filter_map(|route| route.settings.max_object).max().unwrap_or(0)
    }

    /// The number of routes that lead to an origin.
    pub fn to_origins(&self) -> usize {
        self.all.iter().filter(|route| !route.settings.origins.is_empty()).count()
    }

    /// The first route for requests to this host, with or without a port, with this path. The answer to an error is 400.
    pub fn choose(&self, host: &str, path: &str) -> Result<Option<&Arc<Route>>, AmbiguousPath> {
        let host = bare_host(host);
        let literal = self.all.iter().find(|route| route.settings.takes(host, path));
        if !self.by_path {
            return Ok(literal);
        }
        if literal.is_some_and(|route| route.is_glued(path)) {
            return Err(AmbiguousPath);
        }
        if reading::is_literal(path, self.longest_path) {
            return Ok(literal);
        }
        let agrees = reading::all(path).enumerate().all(|(manner, read)| {
            let fits = |route: &&Arc<Route>| {
                let prefix = &route.readings[manner];
                route.settings.is_for(host)
                    && read.path.starts_with(prefix)
                    && route.settings.fits_pattern(&read.path, prefix.len())
            };
            self.all.iter().find(fits).map(Arc::as_ptr) == literal.map(Arc::as_ptr)
        });
        let stays = literal.is_none_or(|route| route.keeps_inside(path));
        if agrees && stays { Ok(literal) } else { Err(AmbiguousPath) }
    }
}

impl Route {
    /// Makes a route from its settings.
    pub fn new(mut settings: RouteSettings) -> Self {
        settings.set_apart();
        let places: Vec<Place> =
            settings.origins.iter().map(|origin| Place::new(origin, &settings.path)).collect();
        let key_start = match (settings.origins.first(), &settings.host_header) {
            (Some(OriginAddress::Folder(folder)), _) => {
                let folder = folder.to_string_lossy();
                format!("file://{}", utf8_percent_encode(folder.trim_end_matches('/'), IN_FOLDER))
            }
            (Some(OriginAddress::Server { scheme, authority, .. }), HostHeader::Origin) => {
                format!("{scheme}://{authority}")
            }
            (Some(OriginAddress::Server { scheme, authority, .. }), HostHeader::Fixed(host)) => {
                let host = host.to_str().unwrap_or_default().to_ascii_lowercase();
                let host = without_default_port(&host, scheme.as_str());
                let user = if host == authority.as_str() { String::new() } else { user(authority) };
                format!("{scheme}://{user}{host}")
            }
            (Some(OriginAddress::Server { scheme, authority, .. }), HostHeader::Client) => {
                format!("{scheme}://{}", user(authority))
            }
            (None, _) => String::new(),
        };
        let readings = reading::all(&settings.path).map(|read| read.path).collect();
        let name = name_of(&settings).into();
        Self {
            settings,
            name,
            id: RouteId::OTHER,
            routes: 0,
            readings,
            places,
            key_start,
            inherited_keys: None,
            bypassed: parking_lot::Mutex::default(),
            finding: parking_lot::Mutex::default(),
            bucket_key: KeyCache::default(),
        }
    }

    /// The ID of the route's name.
    pub fn id(&self) -> RouteId {
        self.id
    }

    /// What operators call the route: a mirror's name, such as `pypi`, or else its host and path, such as `example.org/api/` or `/`.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The target of the request to the first origin. `host` is the one that the client named, with its port.
    pub fn target(&self, host: &str, uri: &Uri) -> Target {
        let requested = uri.path_and_query();
        let (path, query) =
            requested.map_or(("/", None), |requested| (requested.path(), requested.query()));
        let client_host = self.client_host(host);
        let base = self.places.first().map_or("", |place| place.base.as_str());
        let mut key = String::with_capacity(
            self.key_start.len()
                + client_host.len()
                + base.len()
                + path.len()
                + query.map_or(0, |query| query.len() + 1)
                + 1,
        );
        key.push_str(&self.key_start);
        if matches!(self.settings.origins.first(), Some(OriginAddress::Server { .. })) {
            key.push_str(client_host);
            key[self.key_start.len()..].make_ascii_lowercase();
        }
        let start = key.len();
        push_moved(&mut key, path, &self.settings.path, base);
        if self.settings.bucket.is_some() {
            bucket::respell_from(&mut key, start + base.len());
        }
        query::push(&mut key, query, &self.settings.query, &self.settings.unkeyed_query);
        let path_and_query = match requested {
            Some(requested) if requested.as_str() == &key[start..] => requested.clone(),
            // A path of nearly 64 KiB may become too long for the type. No origin takes it, and no object has such a key.
            _ => key[start..]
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
            HostHeader::Origin => {
                self.places.first().map_or_else(no_host, |place| place.host.clone())
            }
        };
        if !self.settings.unkeyed_query.is_empty() {
            query::remove_unkeyed(&mut key, start, &self.settings.unkeyed_query);
        }
        if let Some(inherited) = self.inherited_key(&key) {
            key = inherited;
        }
        shorten(&mut key);
        Target { path_and_query, host, key }
    }

    /// Path and query for the origin at `index` of the settings, from those for the first one ([`Target::path_and_query`]).
    pub fn path_at(&self, index: usize, first: &PathAndQuery) -> PathAndQuery {
        let (Some(from), Some(to)) = (self.places.first(), self.places.get(index)) else {
            return first.clone();
        };
        if from.base == to.base {
            return first.clone();
        }
        let mut moved = String::with_capacity(first.as_str().len() + to.base.len() + 1);
        push_moved(&mut moved, first.as_str(), &from.base, &to.base);
        moved
            .parse()
            .or_else(|_| to.base.parse())
            .unwrap_or_else(|_| PathAndQuery::from_static("/"))
    }

    /// The `Host` for the origin at `index` of the settings, from that for the first one ([`Target::host`]).
    pub fn host_at(&self, index: usize, first: &HeaderValue) -> HeaderValue {
        match (&self.settings.host_header, self.places.get(index)) {
            (HostHeader::Origin, Some(place)) => place.host.clone(),
            _ => first.clone(),
        }
    }

    /// The client's host without its default port, if the route forwards it, or else an empty text. The origin's own
    /// host replaces a missing or invalid one.
    fn client_host<'a>(&'a self, host: &'a str) -> &'a str {
        let scheme = self.key_start.split(':').next().unwrap_or_default();
        let origin_host =
            || self.places.first().and_then(|place| place.host.to_str().ok()).unwrap_or_default();
        match &self.settings.host_header {
            HostHeader::Client if !host.is_empty() && has_host_characters(host) => {
                without_default_port(host, scheme)
            }
            HostHeader::Client => origin_host(),
            _ => "",
        }
    }

    /// Whether an origin is asked for other paths than the client.
    fn moves_paths(&self) -> bool {
        self.places.iter().any(|place| place.is_confined)
    }

    /// The rest of a path after the route's path, including that path's final slash.
    fn rest<'a>(&self, path: &'a str) -> &'a str {
        let route_path = &self.settings.path;
        path.get(route_path.strip_suffix('/').unwrap_or(route_path).len()..).unwrap_or_default()
    }

    /// Whether the path continues the last segment of the route's path, although an origin has a folder in its place. `/filesa` would
    /// be a second name of `/files/a`, with other rights, or name a neighbour of the folder.
    fn is_glued(&self, path: &str) -> bool {
        let rest = self.rest(path);
        if rest.is_empty() || rest.starts_with('/') || self.settings.path.is_empty() {
            return false;
        }
        // npm writes `/@scope%2fname`. A server that does not take this for a slash could resolve a dot segment out of the folder.
        let has_slash = rest.get(..3).is_some_and(|start| start.eq_ignore_ascii_case("%2f"))
            && reading::is_literal(rest, 0);
        !has_slash && self.moves_paths()
    }

    /// Whether each origin stays below its own path, however it resolves this one. A path that leaves it and comes back is refused as
    /// well, because rights were checked for another name than the one that it ends at.
    fn keeps_inside(&self, path: &str) -> bool {
        !self.moves_paths() || reading::all(self.rest(path)).all(|read| !read.climbs)
    }
}

fn name_of(settings: &RouteSettings) -> String {
    let about = settings.mirror.as_ref().map(|mirror| mirror.preset.about());
    if let Some(about) =
        about.filter(|about| settings.host.is_none() && settings.path == about.path)
    {
        return about.name.to_owned();
    }
    let host = settings.host.as_ref().map(HostPattern::to_string).unwrap_or_default();
    match (&settings.pattern, settings.path.as_str()) {
        (Some(pattern), path) => {
            format!("{host}{}{}", path.trim_end_matches('/'), pattern.as_str())
        }
        (None, "") => format!("{host}/"),
        (None, path) => format!("{host}{path}"),
    }
}

impl Place {
    fn new(origin: &OriginAddress, route_path: &str) -> Self {
        // Both end with a slash or neither does: `/pool../x` must not become `/base/../x`, nor `/pool/x` become `/basex`.
        let fitting = |path: &str| {
            let bare = path.trim_end_matches('/');
            if route_path.ends_with('/') { format!("{bare}/") } else { bare.to_owned() }
        };
        let is_top = |path: &str| matches!(path, "" | "/");
        match origin {
            OriginAddress::Server { authority, path, .. } => Self {
                host: HeaderValue::from_str(authority.as_str()).unwrap_or_else(|_| no_host()),
                base: path.as_deref().map_or_else(|| route_path.to_owned(), fitting),
                // With `/` on both sides, nothing is renamed and nothing lies outside.
                is_confined: path
                    .as_deref()
                    .is_some_and(|path| !is_top(path) || !is_top(route_path)),
            },
            OriginAddress::Folder(_) => {
                Self { host: no_host(), base: fitting("/"), is_confined: true }
            }
        }
    }
}

/// An origin's address as the user name of a URL, which holds no brackets (RFC 3986 §3.2.1).
fn user(authority: &Authority) -> String {
    authority.as_str().replace('[', "%5B").replace(']', "%5D") + "@"
}

/// Replaces the end of a key that is too long for the cache by a digest of the whole key. No request target contains `#`.
fn shorten(key: &mut String) {
    if key.len() <= MAX_KEY_BYTES {
        return;
    }
    let end = format!("#{}", HEXLOWER.encode(&Sha256::digest(key.as_bytes())));
    key.truncate(key.floor_char_boundary(MAX_KEY_BYTES - end.len()));
    key.push_str(&end);
}

fn no_host() -> HeaderValue {
    HeaderValue::from_static("")
}

/// Appends a path, with its prefix `from` replaced by `to`.
fn push_moved(out: &mut String, path: &str, from: &str, to: &str) {
    // The target of `OPTIONS *` is no path.
    let Some(rest) = path.strip_prefix(from).filter(|_| path.starts_with('/')) else {
        out.push_str(path);
        return;
    };
    out.push_str(to);
    if to.is_empty() && !rest.starts_with('/') {
        out.push('/');
    }
    out.push_str(rest);
}

/// A host as routes know it: without port and trailing dot.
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
