//! Resolves user input (a path, a client URL or a cache key) to cache keys.
use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::settings::HostHeader;
use super::{Route, Routes, bare_host};
use crate::key::{KeyForm, ResponseKey};

/// The bytes to percent-encode in a user-supplied path, because they are invalid in a request target. Other bytes stay unchanged, because
/// cache keys contain the target as the client sent it.
const TARGET_ENCODE_SET: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>').add(b'`');

/// A route's cache key, with the host and target of a request that maps to it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResolvedKey {
    /// The cache key of the request's response. [`Route::key`] computes it.
    pub key: String,
    /// The key without URL normalization, as returned by [`Route::unnormalized_key`].
    pub spelled_key: String,
    /// The `Host` of the request.
    pub host: String,
    /// The path and query of the request.
    pub target: String,
}

impl Routes {
    /// Resolves the user input `input` (a path, client URL or cache key) to a cache key and a matching request. `node_host` is the host
    /// through which the user reaches the node. Returns `None` if no route with an origin matches.
    pub fn resolve(&self, input: &str, node_host: &str) -> Option<ResolvedKey> {
        if ResponseKey::parse(input).is_shortened() {
            return None;
        }
        self.resolve_key(input, node_host).or_else(|| {
            let (host, target) = split_host_and_target(input, node_host);
            self.resolve_request(host, target, |route| route.is_client_host(host, node_host))
        })
    }

    /// Converts `input`, a user-supplied path or URL prefix, to the cache key prefixes of the matching responses. `node_host` is the host
    /// through which the user reaches the node.
    pub fn resolve_prefix(&self, input: &str, node_host: &str) -> Vec<String> {
        let (host, target) = split_host_and_target(input, node_host);
        let covers_routes = covers_routes(input);
        let mut prefixes = Vec::new();
        for route in self.all.iter().filter(|route| route.settings.is_for(bare_host(host))) {
            let route_path = &route.settings.path;
            let is_inside = target.starts_with(route_path);
            let path_prefix = if is_inside { &target } else { route_path };
            if (is_inside || (covers_routes && route_path.starts_with(&target)))
                && !route.settings.origins.is_empty()
                && route.is_client_host(host, node_host)
                && let Ok(uri) = path_prefix.parse::<Uri>()
            {
                let mut prefix = route.unnormalized_key(host, &uri);
                // If the route dropped the query, keep the `?`. Otherwise the prefix `/a?v=1` would become `/a`, and would match `/abc`.
                if uri.query().is_some() && !prefix.contains('?') {
                    prefix.push('?');
                }
                prefixes.extend(self.normalized_keys(&prefix));
                prefixes.push(prefix);
            }
            if is_inside && route.settings.pattern.is_none() {
                break;
            }
        }
        prefixes
    }

    /// Strips each mirror's path from the user-supplied prefix `input`. Returns one entry per route, which is `None` if the route is not a
    /// mirror or does not overlap the prefix. `node_host` is the host through which the user reaches the node.
    pub(crate) fn relative_to_mirrors(&self, input: &str, node_host: &str) -> Vec<Option<String>> {
        let (host, target) = split_host_and_target(input, node_host);
        let relative_prefix = |route: &Route| {
            let settings = &route.settings;
            let is_covered = covers_routes(input) && settings.path.starts_with(&target);
            let rest = target.strip_prefix(&settings.path).or(is_covered.then_some(""))?;
            let matches_host =
                settings.is_for(bare_host(host)) && route.is_client_host(host, node_host);
            (settings.mirror.is_some() && matches_host).then(|| rest.to_owned())
        };
        self.all.iter().map(|route| relative_prefix(route)).collect()
    }

    fn resolve_key(&self, key: &str, node_host: &str) -> Option<ResolvedKey> {
        // Skip the keys of files that a mirror stores by digest, because such a file has no single URL.
        let url = Some(ResponseKey::parse(key)).filter(|key| key.form != KeyForm::Blob)?.url;
        self.all.iter().find_map(|route| {
            let (host, target) = route.request_for(url, node_host)?;
            // Check that the request really maps back to this key, because an earlier route may match it first.
            self.resolve_request(&host, target, |_| true)
                .filter(|resolved| resolved.key == url || resolved.spelled_key == url)
        })
    }

    fn resolve_request(
        &self,
        host: &str,
        target: String,
        accepts_route: impl Fn(&Route) -> bool,
    ) -> Option<ResolvedKey> {
        let uri: Uri = target.parse().ok()?;
        let route: &Route = self.choose(host, uri.path()).ok()??;
        if route.settings.origins.is_empty() || !accepts_route(route) {
            return None;
        }
        let key = route.key(host, &uri);
        let spelled_key = route.unnormalized_key(host, &uri);
        Some(ResolvedKey { key, spelled_key, host: host.to_owned(), target })
    }
}

impl Route {
    /// Whether clients can reach this route through `host`, which comes from a user-supplied URL. `node_host` is the node's own host. The
    /// input may also be a cache key, which looks like a URL at an origin. Without this check, a catch-all route would mistake such a key
    /// for one of its own URLs.
    fn is_client_host(&self, host: &str, node_host: &str) -> bool {
        host.eq_ignore_ascii_case(node_host)
            || self.settings.host.is_some()
            || matches!(self.settings.host_header, HostHeader::Client)
    }

    /// Reconstructs the `(host, path and query)` of a request that this route would cache under `key`. The host defaults to `node_host`,
    /// the node's own host.
    fn request_for(&self, key: &str, node_host: &str) -> Option<(String, String)> {
        let host = match &self.settings.host {
            Some(pattern) if !self.settings.is_for(bare_host(node_host)) => {
                pattern.to_string().replace('*', "any")
            }
            _ => node_host.to_owned(),
        };
        if self.settings.mirror.is_some()
            && let Some(target) =
                self.url_of(key).parse::<Uri>().ok().and_then(|url| self.path_for(&url))
        {
            return Some((host, target));
        }
        let (key_host, rest) = self.split_key(key)?;
        let host = key_host.map_or(host, str::to_owned);
        Some((host, format!("{}{rest}", self.settings.path)))
    }
}

/// Whether the user-supplied prefix `input` may select whole routes, which requires a leading `/` or a scheme. For example, `/p` selects
/// the route `/pypi/`, but `p` only refers to objects stored directly on the node.
fn covers_routes(input: &str) -> bool {
    input.starts_with('/') || without_scheme(input).is_some()
}

/// Splits a user-supplied URL or path into the host and the percent-encoded request target. A plain path gets `node_host`.
fn split_host_and_target<'a>(input: &'a str, node_host: &'a str) -> (&'a str, String) {
    let (host, path) = match without_scheme(input) {
        Some(rest) => rest.split_once('/').unwrap_or((rest, "")),
        None => (node_host, input.strip_prefix('/').unwrap_or(input)),
    };
    (host, format!("/{}", utf8_percent_encode(path, TARGET_ENCODE_SET)))
}

fn without_scheme(url: &str) -> Option<&str> {
    ["http://", "https://", "file://"].into_iter().find_map(|scheme| url.strip_prefix(scheme))
}
