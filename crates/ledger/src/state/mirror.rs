//! Matches configured routes to the ledger's mirrors, so that a route keeps its cache keys when its path or origin changes.
use serde::{Deserialize, Serialize};

use crate::names::Text;

/// Maximum number of former paths remembered per route, excluding its original and current paths.
const MAX_FORMER_PATHS: usize = 8;

/// A route's client-facing path and its origin. The ledger recognizes a reconfigured route as long as one of the two is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteEndpoints {
    /// The route's path on the node, including the host if the route has one.
    pub path: Text,
    /// The URL of the service.
    pub origin: Text,
}

/// The origin and path used in a route's cache keys. They are fixed when the first artifact is kept or imported through the route, so that
/// reconfiguring the route does not change its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteKeys {
    /// The cache key prefix, as in [`MirrorId::root`](crate::MirrorId::root).
    pub root: Text,
    /// The route's path as it appears in cache keys. The keys of responses that several routes share omit this path.
    pub path: Text,
    /// The route's earlier paths, most recent first, excluding [`Self::path`]. A document that contains links has the route's path in its
    /// cache key, so these paths are needed to find documents cached before the route moved.
    pub former_paths: Vec<Text>,
}

/// A route of a mirror, as the ledger remembers it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MirrorAddress {
    /// The path and the origin that the route had.
    pub ends: RouteEndpoints,
    /// The path used in the route's cache keys (see [`RouteKeys::path`]). `None` if written by an older release, which did not record it.
    pub key_path: Option<Text>,
    /// The route's earlier paths, as in [`RouteKeys::former_paths`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_paths: Vec<Text>,
}

impl MirrorAddress {
    /// Whether the two addresses share an origin or a path, and so may describe the same route.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.ends.origin == other.ends.origin || self.ends.path == other.ends.path
    }

    /// Returns the new value of `former_paths` for when the route moves to `path`.
    fn former_paths_after_move(&self, path: &Text) -> Vec<Text> {
        let paths = [&self.ends.path].into_iter().chain(&self.former_paths);
        let former_paths = paths.filter(|former_path| {
            *former_path != path && Some(*former_path) != self.key_path.as_ref()
        });
        former_paths.take(MAX_FORMER_PATHS).cloned().collect()
    }
}

/// A mirror's cache key prefix and the addresses of its routes.
type Mirror<'a> = (&'a Text, Vec<&'a MirrorAddress>);

/// Chooses the [`RouteKeys`] for each route. Each origin gets a distinct key prefix, and each route a distinct key path. Otherwise routes
/// could serve each other's responses.
pub(crate) fn route_keys(mirrors: &[Mirror<'_>], routes: &[RouteEndpoints]) -> Vec<RouteKeys> {
    let mut assignments: Vec<(Option<&Text>, Option<&MirrorAddress>)> = Vec::new();
    for route in routes {
        let (root, predecessor) = inherited_keys(mirrors, route, routes);
        let is_shared = routes.iter().zip(&assignments).any(|(other, (assigned_root, _))| {
            *assigned_root == root && other.origin != route.origin
        });
        assignments.push(if is_shared && root.is_some() {
            (None, None)
        } else {
            (root, predecessor)
        });
    }
    let keys_of = |(route, (root, predecessor)): (
        &RouteEndpoints,
        &(Option<&Text>, Option<&MirrorAddress>),
    )| {
        let is_root_taken = routes.iter().zip(&assignments).any(|(other_route, (root, _))| {
            *root == Some(&route.origin) && other_route.origin != route.origin
        });
        let is_path_taken = assignments
            .iter()
            .filter_map(|(_, address)| *address)
            .any(|address| address.key_path.as_ref() == Some(&route.path));
        let new_root = if is_root_taken {
            route.origin.replacen("://", "://mirror@", 1).into()
        } else {
            route.origin.clone()
        };
        let new_path =
            if is_path_taken { format!("{}#", route.path).into() } else { route.path.clone() };
        RouteKeys {
            root: root.cloned().unwrap_or(new_root),
            path: predecessor.and_then(|address| address.key_path.clone()).unwrap_or(new_path),
            former_paths: predecessor
                .map_or_default(|address| address.former_paths_after_move(&route.path)),
        }
    };
    routes.iter().zip(&assignments).map(keys_of).collect()
}

/// Looks up the cache key prefix and previous address of `route`, if the ledger has them. A match by origin takes precedence over a match
/// by path.
fn inherited_keys<'a>(
    mirrors: &[Mirror<'a>],
    route: &RouteEndpoints,
    routes: &[RouteEndpoints],
) -> (Option<&'a Text>, Option<&'a MirrorAddress>) {
    let addresses = || {
        mirrors
            .iter()
            .flat_map(|(root, addresses)| addresses.iter().map(move |address| (*root, *address)))
    };
    // After a ledger merge, several mirrors may match one route. Prefer the mirror whose key prefix equals the route's origin.
    let find = |predicate: &dyn Fn(&RouteEndpoints) -> bool| {
        addresses()
            .filter(|(_, address)| predicate(&address.ends))
            .min_by_key(|(root, _)| **root != route.origin)
    };
    let is_removed_route =
        |ends: &RouteEndpoints| ends.origin == route.origin && !routes.contains(ends);
    let is_new_route = |other: &&RouteEndpoints| {
        other.origin == route.origin && find(&|ends| ends == *other).is_none()
    };
    let is_only_new_route = routes.iter().filter(is_new_route).count() == 1;
    let is_renamed = is_only_new_route
        && addresses().filter(|(_, address)| is_removed_route(&address.ends)).count() == 1;
    let origin_match = find(&|ends| ends.origin == route.origin);
    let is_origin_unused =
        |ends: &RouteEndpoints| routes.iter().all(|other| other.origin != ends.origin);
    // A route that returns to its mirror's first origin gets that key prefix in any case. Its address then replaces the recorded one, so
    // it must take over the key path too.
    let at_first_origin = || {
        let (root, addresses) = mirrors.iter().find(|(root, _)| **root == route.origin)?;
        let [address] = addresses[..] else { return None };
        let is_vacant = is_origin_unused(&address.ends)
            && routes.iter().all(|other| other.path != address.ends.path);
        (is_vacant && is_only_new_route && origin_match.is_none()).then_some((*root, address))
    };
    let predecessor = find(&|ends| ends == route)
        .or_else(|| find(&is_removed_route).filter(|_| is_renamed))
        .or_else(|| find(&|ends| ends.path == route.path && is_origin_unused(ends)))
        .or_else(at_first_origin);
    match predecessor {
        Some((root, address)) => (Some(root), Some(address)),
        None => (origin_match.map(|(root, _)| root), None),
    }
}
