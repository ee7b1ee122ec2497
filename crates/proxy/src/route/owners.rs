//! Maps cache keys back to their routes and client paths. Optimized for scanning millions of keys.
use std::cmp::Reverse;
use std::collections::HashMap;

use http::Uri;
use straightway_mirrors::UpstreamLocation;

use super::allow::ServerTrust;
use super::settings::{HostHeader, OriginAddress};
use super::{Route, Routes, bare_host};
use crate::key::{KeyForm, ResponseKey};

/// Maximum number of servers for which `KeyRouteResolver` remembers which mirror fetches from them. Origins do not count. Cache keys of any
/// further server are reported as having no route.
const MAX_SERVERS: usize = 4096;

/// Finds the route that a cache key belongs to.
#[derive(Debug)]
pub struct KeyRouteResolver<'a> {
    routes: &'a Routes,
    /// The `(index, host pattern)` of each route. Routes with longer cache key prefixes come first, so that the most specific route is
    /// tried first.
    candidates: Vec<(usize, String)>,
    /// Maps each non-origin server to the index of the mirror route that fetches from it, if any.
    mirror_by_server: HashMap<String, Option<usize>>,
    /// A reusable buffer for the request path that is reconstructed from a cache key.
    path_buffer: String,
}

/// The route that a cache key belongs to.
#[derive(Debug, Clone, Copy)]
pub struct KeyRoute<'a> {
    /// The route's index in the routing table.
    pub place: usize,
    /// The route that the key belongs to.
    pub route: &'a Route,
    /// The length of the upstream base URL at the start of the key. The rest of the key starts with the resource's relative path.
    pub base: usize,
    /// Whether the key's URL is on a server other than the route's origin.
    pub is_elsewhere: bool,
}

impl<'a> KeyRouteResolver<'a> {
    /// Creates a key-to-route lookup for `routes`.
    pub fn new(routes: &'a Routes) -> Self {
        let host = |route: &Route| route.settings.host.as_ref().map(ToString::to_string);
        let hosts = routes.all.iter().map(|route| host(route).unwrap_or_default());
        let mut candidates: Vec<_> = hosts.enumerate().collect();
        candidates.sort_by_key(|(index, _)| {
            let route = &routes.all[*index];
            Reverse(route.root().map(|root| root.len()))
        });
        Self { routes, candidates, mirror_by_server: HashMap::new(), path_buffer: String::new() }
    }

    /// Finds the route that `key` belongs to. Returns `None` if no current route produces this key.
    pub fn of(&mut self, key: &ResponseKey<'_>) -> Option<KeyRoute<'a>> {
        let url = key.url;
        let routes = &self.routes.all;
        for (index, route_host) in &self.candidates {
            let route = &*routes[*index];
            let Some((host, rest)) = route.split_key(url) else { continue };
            self.path_buffer.clear();
            self.path_buffer.push_str(&route.settings.path);
            self.path_buffer.push_str(rest.split('?').next().unwrap_or(rest));
            let host = host.map_or(route_host.as_str(), bare_host);
            if routes.iter().position(|candidate| candidate.settings.takes(host, &self.path_buffer))
                == Some(*index)
            {
                let base = url.len() - rest.len();
                return Some(KeyRoute { place: *index, route, base, is_elsewhere: false });
            }
        }
        // No origin matched, so the key may be a mirror's key for another server. Such keys always have a suffix after the URL.
        let server = server_of(url).filter(|_| key.head != url)?;
        let index = if key.form == KeyForm::Blob {
            self.routes.position_for(server, |route| route.stores_blobs_at(url, server))?
        } else {
            self.mirror_of(server, url)?
        };
        let route = &*routes[index];
        let base = route.settings.mirror.as_ref()?.preset.base_of_others();
        let base = url.len() - url[server.len()..].strip_prefix(base)?.len();
        Some(KeyRoute { place: index, route, base, is_elsewhere: true })
    }

    /// Returns the index of the mirror route that serves `url`, which is on a non-origin `server`. The lookup is slow, so the first result
    /// is reused for all URLs on that server.
    fn mirror_of(&mut self, server: &str, url: &str) -> Option<usize> {
        if let Some(cached_index) = self.mirror_by_server.get(server) {
            return *cached_index;
        }
        if self.mirror_by_server.len() == MAX_SERVERS {
            return None;
        }
        let parsed: Uri = url.parse().ok()?;
        let index = self.routes.position_for(server, |route| {
            let path = route.path_for(&parsed).and_then(|path| path.parse::<Uri>().ok());
            path.is_some_and(|path| route.unnormalized_key("", &path) == url)
        });
        self.mirror_by_server.insert(server.to_owned(), index);
        index
    }
}

impl Routes {
    /// Returns the index of the first route that `serves` a key of the non-origin `server`. All offline mirrors of images do, so one that
    /// lists the server comes first, and then one without a `host`, which imports use by default.
    fn position_for(&self, server: &str, serves: impl Fn(&Route) -> bool) -> Option<usize> {
        (0..self.all.len()).filter(|index| serves(&self.all[*index])).min_by_key(|index| {
            let settings = &self.all[*index].settings;
            let is_unlisted = settings.is_unlisted_registry(host_in(server));
            (is_unlisted, is_unlisted && settings.host.is_some())
        })
    }

    /// Finds a route other than `route` that shares the cached response for the origin URL `url`, and would serve it to clients.
    pub(crate) fn other_route_serving(&self, route: &Route, url: &str) -> Option<&Route> {
        let serves_url = |other: &&Route| {
            let Some((host, rest)) = other.split_key(url) else { return false };
            let settings = &other.settings;
            let path = format!("{}{}", settings.path, rest.split('?').next().unwrap_or(rest));
            let pattern = settings.host.as_ref().map_or_default(ToString::to_string);
            let host = host.filter(|_| settings.mirror.is_none()).map_or(&*pattern, bare_host);
            let first_match =
                self.all.iter().find(|candidate| candidate.settings.takes(host, &path));
            settings.cache
                && !settings.has_route_scoped_keys()
                && first_match.is_some_and(|first_match| std::ptr::eq(first_match.as_ref(), *other))
        };
        let mut other_routes = self
            .all
            .iter()
            .map(|candidate| &**candidate)
            .filter(|candidate| !std::ptr::eq(*candidate, route));
        other_routes.find(serves_url).filter(|_| !route.settings.has_route_scoped_keys())
    }
}

impl Route {
    /// Splits a cache key into the client's host (if this route's keys include it) and the route-relative remainder. Returns `None` if the
    /// key lacks this route's prefix.
    pub(super) fn split_key<'k>(&self, key: &'k str) -> Option<(Option<&'k str>, &'k str)> {
        if let Some(keys) = &self.inherited_keys {
            return Some((None, key.strip_prefix(&keys.root)?));
        }
        let mut rest = key.strip_prefix(self.key_prefix.as_str())?;
        let mut host = None;
        if matches!(self.settings.host_header, HostHeader::Client)
            && matches!(self.settings.origins.first(), Some(OriginAddress::Server { .. }))
        {
            let (key_host, path) = rest.split_at(rest.find('/')?);
            host = Some(key_host);
            rest = path;
        }
        let relative_target = rest.strip_prefix(self.origin_bases.first()?.base.as_str())?;
        // The path must start right after the host. Otherwise the key has a longer host or port that merely begins with this route's.
        rest.starts_with('/').then_some((host, relative_target))
    }

    /// Converts a cache key prefix to the path that clients request. `node_host` is the host through which the user reaches this node.
    /// Returns a full URL if the route needs a different host.
    pub(crate) fn client_path(&self, prefix: &str, node_host: &str) -> Option<String> {
        let (host, rest) = match self.split_key(prefix) {
            Some((host, rest)) => (host, rest.to_owned()),
            None => (None, self.path_for_other_server(prefix)?),
        };
        let pattern =
            self.settings.host.as_ref().filter(|pattern| !pattern.fits(bare_host(node_host)));
        let host = host.map(str::to_owned).or_else(|| pattern.map(ToString::to_string));
        let host = host.filter(|host| !host.eq_ignore_ascii_case(node_host));
        let base_url = host.map_or_default(|host| format!("http://{host}"));
        Some(format!("{base_url}{}{rest}", self.settings.path))
    }

    /// Converts a URL prefix on a non-origin server to a path relative to the mirror's route.
    pub(crate) fn path_for_other_server(&self, url: &str) -> Option<String> {
        let preset = self.settings.mirror.as_ref()?.preset;
        let server = server_of(url)?;
        let rest = url[server.len()..].strip_prefix(preset.base_of_others())?;
        Some(preset.path_on(server.split_once("://")?.1, rest))
    }

    /// Whether this route is a mirror that uses the cache key prefix `root` for blobs (files stored by digest). `server` is the
    /// `scheme://host` part of `root`. It is a server other than the route's origin.
    fn stores_blobs_at(&self, root: &str, server: &str) -> bool {
        let (Some(mirror), Ok(url)) = (&self.settings.mirror, root.parse::<Uri>()) else {
            return false;
        };
        let host = url.authority().map_or("", |authority| authority.as_str());
        mirror.preset.about().has_large_files
            && root[server.len()..] == *mirror.preset.base_of_others()
            && (self.settings.is_preset_host(host)
                || self.settings.is_unlisted_registry(host)
                || self.settings.trust_for(&url) == Some(ServerTrust::Allowlisted))
    }
}

/// Splits `url` into host, relative path and query. `base_len` is the length of the upstream base URL, to which the path is relative. Set
/// `is_external` if the URL is on a server other than the route's origin. Otherwise the returned host is `None`.
pub fn place_of(url: &str, base_len: usize, is_external: bool) -> UpstreamLocation {
    let (root, target) = url.split_at_checked(base_len).unwrap_or_default();
    let (path, query) =
        target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)));
    UpstreamLocation {
        host: is_external.then(|| host_in(root).to_owned()),
        path: path.to_owned(),
        query: query.map(str::to_owned),
    }
}

fn host_in(root: &str) -> &str {
    root.split('/').nth(2).unwrap_or_default()
}

/// Returns the `scheme://host[:port]` prefix of `url`, or `None` if the URL has no scheme or no path.
fn server_of(url: &str) -> Option<&str> {
    let host_start = url.find("://")? + "://".len();
    Some(&url[..host_start + url[host_start..].find('/')?])
}
