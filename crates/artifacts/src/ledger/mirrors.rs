//! Maps a node's routes to the mirrors recorded in the ledger. It does no I/O.
use std::collections::{BTreeMap, BTreeSet};

use straightway_ledger::{Command, Ledger, MirrorAddress, MirrorId, RouteEndpoints};
use straightway_mirrors::PRESETS;
use straightway_proxy::route::MirrorKeys;
use straightway_proxy::{Route, Routes};

/// Returns the ID under which the ledger records the mirror `route`, or `None` if the route is not a mirror.
pub(crate) fn mirror_of(route: &Route) -> Option<MirrorId> {
    Some(MirrorId::new(route.preset()?.about().name, &route.root()?))
}

pub(crate) fn address_of(route: &Route) -> MirrorAddress {
    let former_paths = route.former_paths().iter().map(|path| path.as_str().into()).collect();
    MirrorAddress {
        ends: endpoints_of(route),
        key_path: Some(route.key_path().into()),
        former_paths,
    }
}

/// Returns, for each route, the key prefix and paths under which the ledger records its files. The entry is `None` for a route that is not
/// a mirror.
pub(crate) fn mirror_keys(ledger: &Ledger, routes: &[&Route]) -> Vec<Option<MirrorKeys>> {
    let mut keys_by_route = vec![None; routes.len()];
    for kind in PRESETS {
        let mirrors = routes.iter().enumerate().filter(|(_, route)| route.preset() == Some(kind));
        let (indices, ends): (Vec<_>, Vec<_>) =
            mirrors.map(|(index, route)| (index, endpoints_of(route))).unzip();
        for (index, keys) in indices.into_iter().zip(ledger.route_keys(kind.about().name, &ends)) {
            keys_by_route[index] = Some(MirrorKeys {
                root: keys.root.to_string(),
                path: keys.path.to_string(),
                former_paths: keys.former_paths.iter().map(ToString::to_string).collect(),
            });
        }
    }
    keys_by_route
}

/// Returns the commands that update each mirror's route path and origin in the ledger. Both must be up to date: if the configuration later
/// changes one of them, the ledger recognizes the mirror by the other.
pub(crate) fn address_changes(ledger: &Ledger, routes: &Routes) -> Vec<Command> {
    let mut addresses = BTreeMap::<_, BTreeSet<_>>::new();
    for route in routes.iter() {
        if let Some(mirror) = mirror_of(route).filter(|mirror| ledger.has_content_at(mirror)) {
            addresses.entry(mirror).or_default().insert(address_of(route));
        }
    }
    addresses.retain(|mirror, current_addresses| !ledger.addresses(mirror).eq(&*current_addresses));
    addresses
        .into_iter()
        .map(|(mirror, current_addresses)| {
            Command::SetAddresses(mirror, current_addresses.into_iter().collect())
        })
        .collect()
}

/// Whether the models imported into `mirror` from local folders hide upstream models of the same name on `route`. They do if `route` serves
/// `mirror`, if `route` has a current or former path of `mirror`, or if no route serves `mirror`.
pub(crate) fn has_own_names_of(
    ledger: &Ledger,
    mirror: &MirrorId,
    route: &Route,
    routes: &Routes,
) -> bool {
    let serves_mirror = |route: &Route| mirror_of(route).as_ref() == Some(mirror);
    let path = endpoints_of(route).path;
    serves_mirror(route)
        || ledger.addresses(mirror).any(|address| {
            [&address.ends.path]
                .into_iter()
                .chain(&address.key_path)
                .chain(&address.former_paths)
                .any(|mirror_path| *mirror_path == path)
        })
        || !routes.iter().any(|route| serves_mirror(route))
}

fn endpoints_of(route: &Route) -> RouteEndpoints {
    let MirrorKeys { root, path, .. } = route.configured_keys();
    RouteEndpoints { path: path.into(), origin: root.into() }
}
