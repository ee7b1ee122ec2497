//! What purges and writes name in a mirror, however they are spelled.
use http::Uri;

use super::{MirrorRouting, Route, Routes, spelling};

impl Routes {
    /// The other keys, or beginnings of keys, under which mirrors store the URL that `typed` spells.
    pub fn identities(&self, typed: &str) -> Vec<String> {
        let (url, query) = typed.split_once('?').unwrap_or((typed, ""));
        let query = spelling::query(query).map(|query| format!("?{query}"));
        let query = query.unwrap_or_else(|| typed[url.len()..].to_owned());
        let mut found = Vec::new();
        for route in self.all.iter().filter(|_| !typed.contains('#')) {
            let inherited = route.inherited_key(url);
            found.extend(
                route.respelled(inherited.as_deref().unwrap_or(url)).map(|url| url + &query),
            );
        }
        found.retain(|spelling| spelling != typed);
        found.sort();
        found.dedup();
        found
    }
}

impl Route {
    /// As [`Self::key`], in the spelling of the target. Earlier versions stored a mirror's responses under it, and
    /// [`Routes::identities`] leads from it to the current key.
    pub fn spelled_key(&self, host: &str, uri: &Uri) -> String {
        let MirrorRouting::Cached(located) = self.locate(uri, "") else {
            return self.key(host, uri);
        };
        // A key that was too long no longer tells its URL.
        let spelled = located.spelled.map(|spelled| spelled.key).filter(|key| !key.contains('#'));
        spelled.unwrap_or(located.target.key)
    }

    /// Whether the route is a mirror whose service takes the names of repositories in any case.
    pub fn ignores_case(&self) -> bool {
        self.settings.mirror.as_ref().is_some_and(|mirror| mirror.preset.ignores_case())
    }

    /// The key prefixes of the branches, tags and indexes that a successful write to this path may have changed.
    pub(crate) fn changed_by(&self, path: &str) -> Vec<String> {
        let (Some(mirror), Some(root)) = (&self.settings.mirror, self.root()) else {
            return Vec::new();
        };
        let path = spelling::path(path.strip_prefix(&self.settings.path).unwrap_or_default());
        let changed = mirror.preset.changed_by(&path).into_iter();
        changed.map(|start| format!("{root}{start}")).collect()
    }

    /// A URL without a query in the spelling of keys, if this is a mirror that may have it.
    fn respelled(&self, url: &str) -> Option<String> {
        let preset = self.settings.mirror.as_ref()?.preset;
        if let Some((_, rest)) = self.split_key(url) {
            let path = spelling::path(rest);
            let path = preset.identity(&path).unwrap_or_else(|| path.into_owned());
            return Some(format!("{}{path}", &url[..url.len() - rest.len()]));
        }
        let parsed: Uri = url.parse().ok()?;
        self.settings.reach(&parsed)?;
        let server = url.strip_suffix(parsed.path())?;
        Some(format!("{server}{}", spelling::path(parsed.path())))
    }
}
