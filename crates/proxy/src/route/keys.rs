//! [`MirrorKeys`]: a mirror keeps the keys of its kept files when its path or its origin changes.
use std::borrow::Cow;

use super::Route;
use super::settings::HostHeader;

/// What the keys of a mirror have in place of the two ends of its route.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MirrorKeys {
    /// How they begin, in place of the URL of its origin.
    pub root: String,
    /// What stands for its host and path in the keys that no other route may use.
    pub path: String,
    /// The other hosts and paths that it has had since. Documents with links may be stored for each.
    pub former_paths: Vec<String>,
}

impl Route {
    /// How the keys begin that it makes for its origin.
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

    /// The paths other than its present one with which the links of its kept documents may begin.
    pub(crate) fn former_link_paths(&self) -> impl Iterator<Item = &str> {
        let with_hosts = self
            .inherited_keys
            .iter()
            .flat_map(|keys| keys.former_paths.iter().chain([&keys.path]));
        with_hosts
            .filter_map(|path| path.get(path.find('/')?..))
            .filter(|path| *path != self.settings.path)
    }

    /// The URL of its origin, and its host and path.
    pub fn ends(&self) -> MirrorKeys {
        MirrorKeys {
            root: self.origin_url().unwrap_or_default(),
            path: self.host_and_path(),
            former_paths: Vec::new(),
        }
    }

    /// The URL at the origin that one of its keys stands for. Any other key stays as it is.
    pub(crate) fn url_of<'k>(&self, key: &'k str) -> Cow<'k, str> {
        let rest = self.inherited_keys.as_ref().and_then(|keys| key.strip_prefix(&keys.root));
        rest.map_or(key.into(), |rest| (self.origin_url().unwrap_or_default() + rest).into())
    }

    /// The key for a URL at its origin, if that is not the URL itself.
    pub(super) fn inherited_key(&self, url: &str) -> Option<String> {
        let keys = self.inherited_keys.as_ref()?;
        Some(format!("{}{}", keys.root, url.strip_prefix(&self.origin_url()?)?))
    }

    /// Keys that have the client's host stay as they are.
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
