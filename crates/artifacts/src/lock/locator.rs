//! [`IndexLocator`]: decides which of a node's mirrors serves an index or a registry that a lock file names.
use std::collections::HashMap;
use std::sync::Arc;

use http::Uri;
use straightway_mirrors::Preset;
use straightway_mirrors::lock::{IndexLocation, LockedPackage};
use straightway_proxy::route::OriginAddress;
use straightway_proxy::{PublicUrl, Route, Routes};

/// The routes and the names of a node.
pub struct IndexLocator<'a> {
    /// The node's routes.
    pub routes: &'a Routes,
    /// The host and port by which the command reaches the node.
    pub host: &'a str,
    /// The setting `public_url`.
    pub public_url: Option<&'a PublicUrl>,
    /// Whether a URL's host is a further name of the node.
    pub is_own_name: &'a dyn Fn(&Uri) -> bool,
}

/// The parts of an index's URL that identify it. The scheme does not, because a reverse proxy may change it.
struct IndexUrl {
    uri: Uri,
    /// In lower case, and without a default port.
    authority: String,
    /// With a slash at its end.
    path: String,
}

/// A route, and the path of an index below it.
type RoutedPath<'a> = (&'a Arc<Route>, String);

/// Finds the mirror of a kind that serves clients of `host` by default: the one at the kind's usual path, or else the first one.
pub fn main_mirror<'a>(
    routes: &'a Routes,
    host: &str,
    kind: &dyn Preset,
) -> Option<&'a Arc<Route>> {
    let paths = mirrors_of(routes, kind).map(|route| &*route.settings.path);
    [kind.about().path].into_iter().chain(paths).find_map(|path| {
        let route = routes.choose(host, path).ok()??;
        (is_mirror_of(route, kind) && route.settings.path == path).then_some(route)
    })
}

/// The path at which the mirror at `mirror_path` lists its packages.
pub(crate) fn default_index(kind: &dyn Preset, mirror_path: &str) -> String {
    format!("{mirror_path}{}", kind.family().index_folder().unwrap_or_default())
}

/// Whether `path` cannot select a host, which `/-/` does at a mirror.
pub(crate) fn selects_no_host(path: &str) -> bool {
    !path.contains("/-/") && !path.contains('%')
}

impl<'a> IndexLocator<'a> {
    /// Locates the index or registry at `url`.
    pub fn locate(&self, kind: &dyn Preset, url: &str) -> IndexLocation {
        let is_node_path = url.starts_with('/') && kind.family().plain_files().is_some();
        let url = if is_node_path { &format!("http://{}{url}", self.host) } else { url };
        let Some(url) = IndexUrl::parse(url) else { return self.unknown(kind, "") };
        let by_name = self.by_own_name(kind, &url);
        let by_origin = self.by_origin(kind, &url);
        // An origin may be on the node's machine, and the node may be behind the reverse proxy of an origin.
        let known =
            if self.is_address(&url) { by_name.or(by_origin) } else { by_origin.or(by_name) };
        let is_guess = known.is_none();
        let Some((route, path)) = known.or_else(|| self.by_path(kind, &url)) else {
            return self.unknown(kind, &url.path);
        };
        let is_same = |other: &&Arc<Route>| other.settings.origins == route.settings.origins;
        let reached = self.routes.choose(self.host, &path).ok().flatten().filter(is_same);
        let mirrors = mirrors_of(self.routes, kind).filter(is_same);
        let other_host = route.settings.host.as_ref().filter(|_| reached.is_none());
        let location =
            if is_guess { self.unknown(kind, &url.path) } else { IndexLocation::default() };
        IndexLocation {
            route_path: reached.map(|route| route.settings.path.clone()),
            path: reached.map(|_| path),
            is_guess,
            is_mirror: route.preset().is_some(),
            other_host: other_host.map(ToString::to_string),
            mirrors: mirrors.map(|mirror| mirror.name().clone()).collect(),
            is_main: main_mirror(self.routes, self.host, kind).as_ref().is_some_and(is_same),
            ..location
        }
    }

    /// Locates the indexes of `packages`, so that an export takes each package from the mirror that its lock names.
    pub fn locate_all(&self, packages: &mut [LockedPackage]) {
        let mut known = HashMap::new();
        for package in packages {
            let kind = package.name.kind;
            let locations = package.indexes.iter().map(|url| {
                let entry = known.entry((kind.about().name, url.clone()));
                entry.or_insert_with(|| Arc::new(self.locate(kind, url))).clone()
            });
            package.locations = locations.collect();
        }
    }

    /// Whether `url` has the host and port of the command or of `public_url`.
    fn is_address(&self, url: &IndexUrl) -> bool {
        let public = self.public_url.filter(|public| public.strip_prefix(&url.path).is_some());
        let mut addresses = [self.host].into_iter().chain(public.map(PublicUrl::authority));
        addresses.any(|address| normalize_authority(address) == url.authority)
    }

    fn has_own_name(&self, url: &IndexUrl) -> bool {
        let host_of = |authority: &str| IndexUrl::parse(&format!("http://{authority}"));
        let addresses = [self.host].into_iter().chain(self.public_url.map(PublicUrl::authority));
        addresses.filter_map(host_of).any(|address| address.host() == url.host())
            || (self.is_own_name)(&url.uri)
    }

    fn by_own_name(&self, kind: &dyn Preset, url: &IndexUrl) -> Option<RoutedPath<'a>> {
        let without_prefix = self.public_url.and_then(|public| public.strip_prefix(&url.path));
        let paths = [&*url.path].into_iter().chain(without_prefix);
        let routed =
            paths.filter_map(|path| Some((self.routes.choose(url.host(), path).ok()??, path)));
        let (route, path) = routed.max_by_key(|(route, _)| route.settings.path.len())?;
        // At another port, a route that takes all paths would also take the URLs of other programs on this machine.
        let is_at_node = self.is_address(url)
            || route.settings.host.is_some()
            || route.settings.path.len() > 1 && self.has_own_name(url);
        if !is_at_node {
            None
        } else if route.preset().is_none() {
            selects_no_host(path).then(|| (route, path.to_owned()))
        } else if is_mirror_of(route, kind) {
            below(kind, route, path.strip_prefix(&route.settings.path)?)
        } else {
            None
        }
    }

    fn by_origin(&self, kind: &dyn Preset, url: &IndexUrl) -> Option<RoutedPath<'a>> {
        let main = main_mirror(self.routes, self.host, kind);
        let mirrors = main.into_iter().chain(mirrors_of(self.routes, kind));
        let matches = mirrors.flat_map(|route| {
            route.settings.origins.iter().filter_map(move |origin| {
                let OriginAddress::Server { authority, path, .. } = origin else { return None };
                let rest = url.path.strip_prefix(path.as_deref()?)?;
                (normalize_authority(authority.as_str()) == url.authority).then_some((route, rest))
            })
        });
        let (route, rest) = matches.min_by_key(|(_, rest)| rest.len())?;
        below(kind, route, rest)
    }

    /// Looks for a mirror's path anywhere in the URL of an unknown host or prefix.
    fn by_path(&self, kind: &dyn Preset, url: &IndexUrl) -> Option<RoutedPath<'a>> {
        let main = main_mirror(self.routes, self.host, kind);
        let mirrors = mirrors_of(self.routes, kind).filter(|route| {
            let reached = self.routes.choose(self.host, &route.settings.path).ok().flatten();
            route.settings.path.len() > 1 && reached.is_some_and(|other| Arc::ptr_eq(other, route))
        });
        let matches = mirrors.filter_map(|route| {
            let (prefix, rest) = url.path.split_once(&route.settings.path)?;
            let (_, path) = below(kind, route, rest)?;
            // The URLs of many private registries contain `/pypi/` or `/npm/`, and the main mirror is usually that of a public one.
            let is_plausible = main.is_none_or(|main| !Arc::ptr_eq(main, route))
                || self.has_own_name(url)
                || prefix.is_empty() && path == default_index(kind, &route.settings.path);
            is_plausible.then_some((route, path))
        });
        matches.max_by_key(|(route, _)| route.settings.path.len())
    }

    fn unknown(&self, kind: &dyn Preset, url_path: &str) -> IndexLocation {
        let is_offline = |route: &&Arc<Route>| route.settings.offline;
        let Some(main) = main_mirror(self.routes, self.host, kind).filter(is_offline) else {
            return IndexLocation::default();
        };
        // An offline mirror may have no origin to compare, so the URL's last folder has to do, as in `/pytorch/cu128/`.
        let folder =
            url_path.split_inclusive('/').skip(1).last().filter(|_| has_index_folders(kind));
        let others = mirrors_of(self.routes, kind)
            .filter(|route| is_offline(route) && !Arc::ptr_eq(route, main))
            .flat_map(|route| {
                let in_folder = folder.and_then(|folder| below(kind, route, folder));
                let paths = in_folder.map(|(_, path)| path).into_iter();
                paths.chain([default_index(kind, &route.settings.path)])
            });
        let mut offline_paths: Vec<_> =
            [default_index(kind, &main.settings.path)].into_iter().chain(others).collect();
        offline_paths.dedup();
        IndexLocation { offline_paths, ..IndexLocation::default() }
    }
}

impl IndexUrl {
    fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        uri.scheme()?;
        let authority = normalize_authority(uri.authority()?.as_str());
        let path = format!("{}/", uri.path().trim_end_matches('/'));
        Some(Self { uri, authority, path })
    }

    fn host(&self) -> &str {
        let with_port = self.authority.rsplit_once(':').filter(|_| !self.authority.ends_with(']'));
        with_port.map_or(&self.authority, |(host, _)| host)
    }
}

fn normalize_authority(authority: &str) -> String {
    let without_port = authority.strip_suffix(":443").or_else(|| authority.strip_suffix(":80"));
    without_port.unwrap_or(authority).to_ascii_lowercase()
}

/// The index at `rest` below a mirror. A mirror without folders of indexes is one registry, whose files may be on other hosts.
fn below<'a>(kind: &dyn Preset, route: &'a Arc<Route>, rest: &str) -> Option<RoutedPath<'a>> {
    let mirror_path = &route.settings.path;
    let stays_below = !rest.split('/').any(|segment| matches!(segment, "." | ".."));
    if kind.family().plain_files().is_some() {
        // Such a lock has the very paths that its clients ask for, and the route's rules judge those.
        stays_below.then(|| (route, format!("{mirror_path}{rest}")))
    } else if has_index_folders(kind) {
        let is_plain = stays_below && selects_no_host(&format!("/{rest}"));
        is_plain.then(|| (route, format!("{mirror_path}{rest}")))
    } else {
        (rest.is_empty() || rest.starts_with("-/")).then(|| (route, mirror_path.clone()))
    }
}

fn mirrors_of<'a>(routes: &'a Routes, kind: &dyn Preset) -> impl Iterator<Item = &'a Arc<Route>> {
    routes.iter().filter(move |route| is_mirror_of(route, kind))
}

fn is_mirror_of(route: &Route, kind: &dyn Preset) -> bool {
    route.family() == Some(kind.family())
}

/// Whether a mirror of `kind` may have an index in each of its folders.
pub(crate) fn has_index_folders(kind: &dyn Preset) -> bool {
    kind.family().index_folder().is_some()
}

#[cfg(test)]
mod tests {
    use straightway_mirrors::find_preset;
    use straightway_proxy::route::RouteSettings;

    use super::*;

    /// Each mirror is `KIND [HOST]PATH [ORIGIN]`, and is offline without an origin. A guess begins with `?`.
    fn locate(mirrors: &[&str], kind: &str, url: &str) -> String {
        let settings = mirrors.iter().map(|text| {
            let words: Vec<_> = text.split(' ').collect();
            let origins = words[2..].iter().map(|origin| origin.parse().unwrap()).collect();
            let mut route =
                RouteSettings::for_mirror(find_preset(words[0]).unwrap(), origins).unwrap();
            let (host, path) = words[1].split_at(words[1].find('/').unwrap());
            route.host = host.parse().ok();
            route.path = path.to_owned();
            route.offline = words.len() == 2;
            route
        });
        let locator = IndexLocator {
            routes: &Routes::new(settings.collect()),
            host: "127.0.0.1:8080",
            public_url: Some(&"https://corp.example/cache".parse().unwrap()),
            is_own_name: &|url| url.host() == Some("node.example"),
        };
        let location = locator.locate(find_preset(kind).unwrap(), url);
        let mark = if location.is_guess { "?" } else { "" };
        let path = location.path.map(|path| format!("{mark}{path}"));
        let parts = path.into_iter().chain(location.other_host).chain(location.offline_paths);
        parts.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn an_index_is_known_by_a_name_of_the_node_or_by_its_origin() {
        let mirrors = [
            "pypi team.example/pypi/ https://hidden.example/simple/",
            "pypi /pypi/ https://public.example/simple/",
            "pypi /own/ https://corp.example/root/dev/+simple/ http://127.0.0.1:3141/pypi/",
            "pypi /torch/ https://public.example/whl/",
            "npm /npm/ https://js.example",
            "npm /js/ https://git.example/api/npm/",
        ];
        for (kind, url, expected) in [
            ("pypi", "http://127.0.0.1:8080/own/simple", "/own/simple/"),
            ("pypi", "https://node.example:8443/own/simple/", "/own/simple/"),
            ("pypi", "https://CORP.example:443/cache/torch/cu128", "/torch/cu128/"),
            ("pypi", "http://corp.example:8080/pypi/simple/", "/pypi/simple/"),
            ("pypi", "https://public.example/simple", "/pypi/simple/"),
            ("pypi", "http://public.example/whl/cu128", "/torch/cu128/"),
            ("pypi", "https://corp.example/root/dev/+simple/", "/own/+simple/"),
            ("pypi", "http://127.0.0.1:3141/pypi/simple/", "/own/simple/"),
            ("pypi", "https://team.example/pypi/simple/", "team.example"),
            ("pypi", "https://hidden.example/simple/", "team.example"),
            ("pypi", "https://site.example/ingress/own/simple/", "?/own/simple/"),
            ("pypi", "https://site.example/pypi/simple/", "?/pypi/simple/"),
            ("pypi", "https://node.example/ingress/pypi/simple/", "?/pypi/simple/"),
            ("pypi", "https://git.example/projects/1/packages/pypi/simple", ""),
            ("pypi", "https://cloud.example/pypi/team/simple/", ""),
            ("pypi", "https://public.example:8443/simple/", ""),
            ("pypi", "https://node.example/npm/", ""),
            ("pypi", "https://node.example/pypi/-/other.example/simple/", ""),
            ("pypi", "https://public.example/%2d/other.example/", ""),
            ("pypi", "https://public.example/whl/../../own/", "?/own/"),
            ("pypi", "/own/simple/", ""),
            ("pypi", "https://${HOST}/simple/", ""),
            ("npm", "https://js.example/", "/npm/"),
            ("npm", "https://git.example/api/npm/", "/js/"),
            ("npm", "https://node.example/js/-/files.example/", "/js/"),
            ("npm", "https://site.example/js/", "?/js/"),
            ("npm", "https://js.example/private/", ""),
            ("npm", "https://cloud.example/npm/team/", ""),
        ] {
            assert_eq!(locate(&mirrors, kind, url), expected, "{url}");
        }
    }

    #[test]
    fn a_mirror_at_the_root_takes_no_url_of_another_port() {
        let mirrors = ["pypi / https://public.example/simple/"];
        assert_eq!(locate(&mirrors, "pypi", "http://127.0.0.1:8080/simple/"), "/simple/");
        assert_eq!(locate(&mirrors, "pypi", "https://corp.example/cache/simple/"), "/simple/");
        assert_eq!(locate(&mirrors, "pypi", "http://127.0.0.1:3141/simple/"), "");
    }

    #[test]
    fn an_offline_site_offers_all_its_mirrors_for_an_unknown_index() {
        let mirrors = ["pypi /torch/", "pypi /pypi/"];
        for (url, expected) in [
            ("https://public.example/whl/cu128", "/pypi/simple/ /torch/cu128/ /torch/simple/"),
            ("https://public.example/simple", "/pypi/simple/ /torch/simple/"),
            ("https://node.example/torch/cpu", "/torch/cpu/"),
        ] {
            assert_eq!(locate(&mirrors, "pypi", url), expected, "{url}");
        }
    }
}
