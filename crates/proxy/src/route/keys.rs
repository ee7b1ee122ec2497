//! [`MirrorKeys`]: a mirror keeps the keys of its kept files when its path or its origin changes.
use std::borrow::Cow;

use super::Route;
use super::settings::HostHeader;

/// The origin and path that a mirror uses in its keys. They stay the same when the route's origin or path changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorKeys {
    /// The prefix of the keys, in place of the origin's URL.
    pub root: String,
    /// The text that stands for the route's host and path in the keys that no other route may use.
    pub path: String,
    /// The other hosts and paths that the route has had since. Documents with links may be stored for each.
    pub former_paths: Vec<String>,
}

impl Route {
    /// The prefix of the keys that the route makes for its origin.
    pub fn root(&self) -> Option<String> {
        self.inherited_keys.as_ref().map(|keys| keys.root.clone()).or_else(|| self.origin_url())
    }

    /// As [`MirrorKeys::path`].
    pub fn key_path(&self) -> String {
        self.inherited_keys.as_ref().map_or_else(|| self.host_and_path(), |keys| keys.path.clone())
    }

    /// As [`MirrorKeys::former_paths`].
    pub fn former_paths(&self) -> &[String] {
        self.inherited_keys.as_ref().map_or(&[], |keys| &keys.former_paths)
    }

    /// The route's former paths, with which the links in its kept documents may still begin.
    pub(crate) fn former_link_paths(&self) -> impl Iterator<Item = &str> {
        let with_hosts = self
            .inherited_keys
            .iter()
            .flat_map(|keys| keys.former_paths.iter().chain([&keys.path]));
        with_hosts
            .filter_map(|path| path.get(path.find('/')?..))
            .filter(|path| *path != self.settings.path)
    }

    /// The route's present origin URL, host and path, as [`MirrorKeys`].
    pub fn ends(&self) -> MirrorKeys {
        MirrorKeys {
            root: self.origin_url().unwrap_or_default(),
            path: self.host_and_path(),
            former_paths: Vec::new(),
        }
    }

    /// The URL at the origin that one of the route's keys stands for. Any other key stays as it is.
    pub(crate) fn url_of<'k>(&self, key: &'k str) -> Cow<'k, str> {
        let rest = self.inherited_keys.as_ref().and_then(|keys| key.strip_prefix(&keys.root));
        rest.map_or(key.into(), |rest| (self.origin_url().unwrap_or_default() + rest).into())
    }

    /// The key for a URL at the route's origin, if that is not the URL itself.
    pub(super) fn inherited_key(&self, url: &str) -> Option<String> {
        let keys = self.inherited_keys.as_ref()?;
        Some(format!("{}{}", keys.root, url.strip_prefix(&self.origin_url()?)?))
    }

    /// Returns `keys` if the route must use them in place of its own. A route whose keys contain the client's host
    /// inherits none.
    pub(super) fn keys_to_inherit(&self, keys: Option<MirrorKeys>) -> Option<MirrorKeys> {
        keys.filter(|keys| *keys != self.ends() && self.settings.host_header != HostHeader::Client)
    }

    fn host_and_path(&self) -> String {
        let host = self.settings.host.as_ref().map(ToString::to_string).unwrap_or_default();
        format!("{host}{}", self.settings.path)
    }

    fn origin_url(&self) -> Option<String> {
        Some(format!("{}{}", self.key_start, self.places.first()?.base))
    }
}
