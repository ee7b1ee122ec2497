//! [`MirrorKeys`]: keeps a mirror's cache keys stable when its path or origin changes, so that kept files remain reachable.
use std::borrow::Cow;

use super::Route;
use super::settings::HostHeader;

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

impl Route {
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

    fn host_and_path(&self) -> String {
        let host = self.settings.host.as_ref().map(ToString::to_string).unwrap_or_default();
        format!("{host}{}", self.settings.path)
    }

    fn origin_url(&self) -> Option<String> {
        Some(format!("{}{}", self.key_prefix, self.origin_bases.first()?.base))
    }
}
