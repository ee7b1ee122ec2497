//! Maps the URLs in purges and writes to a mirror's normalized cache keys.
use http::Uri;

use super::{MirrorRouting, Route, Routes, spelling};

impl Routes {
    /// Returns the normalized cache keys (or key prefixes) under which mirrors store the user-supplied URL `input`. The result excludes
    /// `input` itself.
    pub fn normalized_keys(&self, input: &str) -> Vec<String> {
        let (url, query) = input.split_once('?').unwrap_or((input, ""));
        let query = spelling::normalize_query(query).map(|query| format!("?{query}"));
        let query = query.unwrap_or_else(|| input[url.len()..].to_owned());
        let mut keys = Vec::new();
        for route in self.all.iter().filter(|_| !input.contains('#')) {
            let inherited_key = route.inherited_key(url);
            keys.extend(
                route
                    .normalize_url(inherited_key.as_deref().unwrap_or(url))
                    .map(|url| url + &query),
            );
        }
        keys.retain(|spelling| spelling != input);
        keys.sort();
        keys.dedup();
        keys
    }
}

impl Route {
    /// Returns the cache key for a request without normalizing its URL. Earlier releases stored mirror responses under this key.
    /// [`Routes::normalized_keys`] converts it to the normalized key.
    pub fn unnormalized_key(&self, host: &str, uri: &Uri) -> String {
        let MirrorRouting::Cached(located) = self.locate(uri, "") else {
            return self.key(host, uri);
        };
        // Skip a key with a `#`. Such a key was too long and was truncated, so its URL cannot be recovered.
        let client_spelling = located
            .client_spelling
            .map(|client_spelling| client_spelling.key)
            .filter(|key| !key.contains('#'));
        client_spelling.unwrap_or(located.target.key)
    }

    /// Whether the route mirrors a service with case-insensitive repository names.
    pub fn ignores_case(&self) -> bool {
        self.settings.mirror.as_ref().is_some_and(|mirror| mirror.preset.ignores_case())
    }

    /// Returns the cache key prefixes to invalidate after a successful write to `path`. They cover the branches, tags and indexes that the
    /// write may have changed.
    pub(crate) fn prefixes_changed_by(&self, path: &str) -> Vec<String> {
        let (Some(mirror), Some(root)) = (&self.settings.mirror, self.root()) else {
            return Vec::new();
        };
        let path = spelling::path(path.strip_prefix(&self.settings.path).unwrap_or_default());
        let changed_prefixes = mirror.preset.changed_by(&path).into_iter();
        changed_prefixes.map(|prefix| format!("{root}{prefix}")).collect()
    }

    /// Normalizes `url`, which has no query, to the form used in cache keys. Returns `None` unless this route is a mirror that could cache
    /// the URL.
    fn normalize_url(&self, url: &str) -> Option<String> {
        let preset = self.settings.mirror.as_ref()?.preset;
        if let Some((_, rest)) = self.split_key(url) {
            let path = spelling::path(rest);
            let path = preset.identity(&path).unwrap_or_else(|| path.into_owned());
            return Some(format!("{}{path}", &url[..url.len() - rest.len()]));
        }
        let parsed: Uri = url.parse().ok()?;
        self.settings.trust_for(&parsed)?;
        let server = url.strip_suffix(parsed.path())?;
        Some(format!("{server}{}", spelling::path(parsed.path())))
    }
}
