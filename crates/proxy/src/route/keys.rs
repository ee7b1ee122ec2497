//! [`MirrorKeys`]: keeps a mirror's cache keys stable when its path or origin changes, so that kept files remain reachable.
use std::borrow::Cow;

use super::settings::HostHeader;
use super::{HostPattern, MirrorRouting, Route, Routes, bare_host};

/// The origin and path that a mirror uses in its keys. They stay the same when the route's origin or path changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorKeys {
    /// The prefix of the mirror's cache keys. It stands in for the current origin URL, which may have changed.
    pub root: String,
    /// The route's host and path. They identify the route in the keys of cache entries that other routes must not share.
    pub path: String,
    /// Other `host/path` prefixes at which the route was served after [`Self::path`] was recorded. Cached documents may contain links to
    /// any of them.
    pub former_paths: Vec<String>,
}

impl Routes {
    /// Whether the file with the key `stem`, which was kept or imported at `host` and `path`, came through `route`. False if another
    /// route shares the keys of `route`, because a member's copy of the file would then reach the clients of that route.
    pub fn owns_file(&self, route: &Route, stem: &str, (host, path): (&str, &str)) -> bool {
        // A reload may have replaced the route since the request began.
        let Some(route) = self.iter().find(|current| current.name() == route.name()) else {
            return false;
        };
        let is_shared = !route.settings.has_route_scoped_keys()
            && self
                .iter()
                .any(|other| other.name() != route.name() && other.reads_shared_key(stem));
        let is_at_other_route = matches!(self.choose(host, path), Ok(Some(other))
            if other.name() != route.name() && other.has_served(stem, host, path));
        route.has_served(stem, host, path) && !is_at_other_route && !is_shared
    }
}

impl Route {
    /// Names the clients that share the responses which this mirror fetches without a client's login: the route's own, if it identifies
    /// itself to its origin. Otherwise the scope is empty, and stands for all routes to that origin.
    pub fn key_scope(&self) -> String {
        if self.settings.has_route_scoped_keys() { self.key_path() } else { String::new() }
    }

    /// The cache key prefix for responses from this route's origin. `None` if the route has no origin.
    pub fn root(&self) -> Option<String> {
        self.inherited_keys.as_ref().map(|keys| keys.root.clone()).or_else(|| self.origin_url())
    }

    /// Returns the host and path that identify this route in the keys of cache entries that other routes must not share. See
    /// [`MirrorKeys::path`].
    pub fn key_path(&self) -> String {
        self.inherited_keys.as_ref().map_or_else(|| self.host_and_path(), |keys| keys.path.clone())
    }

    /// The host and path combinations that this route had earlier. See [`MirrorKeys::former_paths`].
    pub fn former_paths(&self) -> &[String] {
        self.inherited_keys.as_ref().map_or(&[], |keys| &keys.former_paths)
    }

    /// Returns the path prefixes that this route had before it was reconfigured. Links in cached documents may still use them.
    pub(crate) fn former_link_paths(&self) -> impl Iterator<Item = &str> {
        let hosts_and_paths = self
            .inherited_keys
            .iter()
            .flat_map(|keys| keys.former_paths.iter().chain([&keys.path]));
        hosts_and_paths
            .filter_map(|path| path.get(path.find('/')?..))
            .filter(|path| *path != self.settings.path)
    }

    /// Returns the route's two ends as currently configured: the origin URL, and the host and path that clients use. Ignores any
    /// [`MirrorKeys`] inherited from an earlier configuration.
    pub fn configured_keys(&self) -> MirrorKeys {
        MirrorKeys {
            root: self.origin_url().unwrap_or_default(),
            path: self.host_and_path(),
            former_paths: Vec::new(),
        }
    }

    /// Converts a cache key to its URL at the current origin. The two differ only if the route still uses a former origin's key prefix.
    /// Other keys are returned unchanged.
    pub(crate) fn url_of<'k>(&self, key: &'k str) -> Cow<'k, str> {
        let rest = self.inherited_keys.as_ref().and_then(|keys| key.strip_prefix(&keys.root));
        rest.map_or(key.into(), |rest| (self.origin_url().unwrap_or_default() + rest).into())
    }

    /// Converts an origin URL to its cache key, if the route still uses a former origin's key prefix. Returns `None` if the URL itself is
    /// the key.
    pub(super) fn inherited_key(&self, url: &str) -> Option<String> {
        let keys = self.inherited_keys.as_ref()?;
        Some(format!("{}{}", keys.root, url.strip_prefix(&self.origin_url()?)?))
    }

    /// Decides whether the route goes on using `keys`, the key prefixes saved under an earlier configuration. Returns `None` if the current
    /// settings give the same prefixes. Also returns `None` if the route's cache keys contain the host that the client requested.
    pub(super) fn keys_to_inherit(&self, keys: Option<MirrorKeys>) -> Option<MirrorKeys> {
        keys.filter(|keys| {
            *keys != self.configured_keys() && self.settings.host_header != HostHeader::Client
        })
    }

    /// Mirrors of several kinds may have one server as their origin, but each reads only the paths of its kind from the cache.
    fn reads_shared_key(&self, stem: &str) -> bool {
        let Some((_, rest)) = self.split_key(stem) else { return false };
        let is_passed_on = |uri| {
            self.preset().is_some() && matches!(self.locate(&uri, ""), MirrorRouting::Forwarded)
        };
        self.settings.cache
            && !self.settings.has_route_scoped_keys()
            && !format!("{}{rest}", self.settings.path).parse::<http::Uri>().is_ok_and(is_passed_on)
    }

    /// Whether `host` and `path` lead to the key `stem` at this route's current address, or at a former one.
    fn has_served(&self, stem: &str, host: &str, path: &str) -> bool {
        let key_at = |address: &String| {
            let (pattern, prefix) = address.split_at(address.find('/')?);
            let fits =
                pattern.is_empty() || pattern.parse::<HostPattern>().ok()?.fits(bare_host(host));
            let uri =
                format!("{}{}", self.settings.path, path.strip_prefix(prefix)?).parse().ok()?;
            fits.then(|| self.key(host, &uri))
        };
        let addresses = [self.host_and_path(), self.key_path()];
        let mut keys = addresses.iter().chain(self.former_paths()).filter_map(key_at);
        // The stem of a signed URL lacks its query.
        keys.any(|key| key.split('?').next() == stem.split('?').next())
    }

    fn host_and_path(&self) -> String {
        let host = self.settings.host.as_ref().map_or_default(ToString::to_string);
        format!("{host}{}", self.settings.path)
    }

    fn origin_url(&self) -> Option<String> {
        Some(format!("{}{}", self.key_prefix, self.origin_bases.first()?.base))
    }
}
