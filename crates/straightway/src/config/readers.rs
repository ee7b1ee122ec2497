//! Compares the clients that may read two routes.
use std::borrow::Cow;

use ipnet::IpNet;
use percent_encoding::percent_decode_str;

use super::groups::AccessSettings;
use super::settings::{PathPrefix, RouteSettings, Secret};

/// Returns the positions of the mirrors in `all` that some client of `route` may not read, in whole or in part.
pub(crate) fn stricter_mirrors(
    route: &RouteSettings,
    all: &[RouteSettings],
    access: &AccessSettings,
) -> Vec<usize> {
    let is_stricter =
        |other: &RouteSettings| other.mirror.is_some() && has_more_readers(route, other, access);
    (0..all.len()).filter(|position| is_stricter(&all[*position])).collect()
}

fn has_more_readers(route: &RouteSettings, other: &RouteSettings, access: &AccessSettings) -> bool {
    // Rights change only where one of these prefixes begins, so these files and clients stand for all.
    let prefixes = access.tokens.iter().flat_map(|token| &token.paths).chain(&access.private_paths);
    let files = prefixes.flat_map(|prefix| {
        [route, other]
            .map(|route| prefix.as_str().strip_prefix(&*path_of(route)).unwrap_or_default())
    });
    let networks = route.allow_clients.iter().flatten().map(Some).chain([None]);
    files.chain([""]).any(|file| {
        networks.clone().any(|network| {
            access.tokens.iter().map(|token| Some(&token.secret)).chain([None]).any(|token| {
                may_read(route, file, (network, token), access)
                    && !may_read(other, file, (network, token), access)
            })
        })
    })
}

/// Whether the clients in `network` may read `file` below `route` with `token`. Without a network, they are in no `allow_clients`.
fn may_read(
    route: &RouteSettings,
    file: &str,
    (network, token): (Option<&IpNet>, Option<&Secret>),
    access: &AccessSettings,
) -> bool {
    let path = path_of(route) + file;
    let covers =
        |prefixes: &[PathPrefix]| prefixes.iter().any(|prefix| path.starts_with(prefix.as_str()));
    let mut listed = route.allow_clients.iter().flatten();
    if network.is_some_and(|network| listed.any(|listed| listed.contains(network))) {
        true
    } else if covers(&access.private_paths) {
        // The settings may list one token several times, with other paths.
        let mut entries = access.tokens.iter().filter(|entry| token == Some(&entry.secret));
        entries.any(|entry| entry.paths.is_empty() || covers(&entry.paths))
    } else {
        route.allow_clients.is_none()
    }
}

fn path_of(route: &RouteSettings) -> Cow<'_, str> {
    percent_decode_str(if route.path.is_empty() { "/" } else { &route.path }).decode_utf8_lossy()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::{TokenAccess, TokenSettings};

    #[test]
    fn a_route_has_more_readers_if_any_client_may_read_only_there() {
        let route = |path: &str, network: &str| {
            let mut route = RouteSettings::new(Vec::new());
            route.path = path.into();
            route.allow_clients = network.parse().ok().map(|network| vec![network]);
            route
        };
        for (private, token_path, networks, expected) in [
            ("/c/", "", ["", ""], [false, false]),
            ("/b/", "", ["", ""], [true, false]),
            ("/b/@acme/", "", ["", ""], [true, false]),
            ("/", "", ["", ""], [false, false]),
            ("/", "/a/", ["", ""], [true, false]),
            ("/", "/b/x", ["", ""], [false, true]),
            ("/", "", ["10.0.0.0/8", ""], [true, false]),
            ("/c/", "", ["10.0.0.0/8", ""], [false, true]),
            ("/c/", "", ["10.0.0.0/8", "10.1.0.0/16"], [true, false]),
            ("/b/", "", ["10.0.0.0/8", ""], [true, true]),
        ] {
            let mut token = TokenSettings::new(Secret::new("secret"), TokenAccess::Read);
            token.paths.extend(token_path.parse());
            let private_paths = Vec::from_iter(private.parse());
            let access = AccessSettings { tokens: vec![token], private_paths, insecure: false };
            let a = route("/a/", networks[0]);
            let b = route("/b/", networks[1]);
            let found = [has_more_readers(&a, &b, &access), has_more_readers(&b, &a, &access)];
            assert_eq!(found, expected, "{private} {token_path} {networks:?}");
        }
    }
}
