//! Which mirror of the ledger a route stands for, so that it keeps its keys when its path or its origin changes.
use serde::{Deserialize, Serialize};

use crate::names::Text;

/// Most paths that are remembered of a route besides its first and its present one.
const MAX_FORMER_PATHS: usize = 8;

/// The two ends of a route. An operator may change one of them at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteEnds {
    /// Where clients ask the node, with the host if the route has one.
    pub path: Text,
    /// The URL of the service.
    pub origin: Text,
}

/// What the keys of a route have in place of its ends. These are its ends at the time of its first keep or import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteKeys {
    /// How the keys begin, as in [`MirrorId::root`](crate::MirrorId::root).
    pub root: Text,
    /// What stands for the route in the keys that no other route may use.
    pub path: Text,
    /// The other paths that the route has had since, the latest first. Documents with links have their path in their keys.
    pub former_paths: Vec<Text>,
}

/// A route of a mirror, as the ledger remembers it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address {
    /// The path and the origin that the route had.
    pub ends: RouteEnds,
    /// The path in the route's keys, as in [`RouteKeys::path`]. `None`: an earlier release has not noted that.
    pub key_path: Option<Text>,
    /// The route's earlier paths, as in [`RouteKeys::former_paths`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_paths: Vec<Text>,
}

impl Address {
    /// Whether one route may stand for both addresses.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.ends.origin == other.ends.origin || self.ends.path == other.ends.path
    }

    /// The former paths of its route, once that has this path.
    fn paths_before(&self, path: &Text) -> Vec<Text> {
        let paths = [&self.ends.path].into_iter().chain(&self.former_paths);
        let others =
            paths.filter(|former| *former != path && Some(*former) != self.key_path.as_ref());
        others.take(MAX_FORMER_PATHS).cloned().collect()
    }
}

/// The root of a mirror, with its addresses.
type Mirror<'a> = (&'a Text, Vec<&'a Address>);

/// Decides how the keys of each route are made. No two origins get the same root, and no two routes the same path, because they would serve
/// each other's responses.
pub(crate) fn route_keys(mirrors: &[Mirror<'_>], routes: &[RouteEnds]) -> Vec<RouteKeys> {
    let mut inherited: Vec<(Option<&Text>, Option<&Address>)> = Vec::new();
    for route in routes {
        let (root, predecessor) = inherited_keys(mirrors, route, routes);
        let is_shared = routes
            .iter()
            .zip(&inherited)
            .any(|(other, (taken, _))| *taken == root && other.origin != route.origin);
        inherited.push(if is_shared && root.is_some() {
            (None, None)
        } else {
            (root, predecessor)
        });
    }
    let keys_of =
        |(route, (root, predecessor)): (&RouteEnds, &(Option<&Text>, Option<&Address>))| {
            let is_root_taken = routes.iter().zip(&inherited).any(|(heir, (root, _))| {
                *root == Some(&route.origin) && heir.origin != route.origin
            });
            let is_path_taken = inherited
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
                    .map(|address| address.paths_before(&route.path))
                    .unwrap_or_default(),
            }
        };
    routes.iter().zip(&inherited).map(keys_of).collect()
}

/// The root of a route's keys and its last address, as far as the ledger has them. Its origin counts before its path.
fn inherited_keys<'a>(
    mirrors: &[Mirror<'a>],
    route: &RouteEnds,
    routes: &[RouteEnds],
) -> (Option<&'a Text>, Option<&'a Address>) {
    let addresses = || {
        mirrors
            .iter()
            .flat_map(|(root, addresses)| addresses.iter().map(move |address| (*root, *address)))
    };
    // Merged ledgers may have several mirrors for one route.
    let find = |is_such: &dyn Fn(&RouteEnds) -> bool| {
        addresses()
            .filter(|(_, address)| is_such(&address.ends))
            .min_by_key(|(root, _)| **root != route.origin)
    };
    let is_left = |ends: &RouteEnds| ends.origin == route.origin && !routes.contains(ends);
    let is_new =
        |other: &&RouteEnds| other.origin == route.origin && find(&|ends| ends == *other).is_none();
    let is_renamed = addresses().filter(|(_, address)| is_left(&address.ends)).count() == 1
        && routes.iter().filter(is_new).count() == 1;
    let of_origin = find(&|ends| ends.origin == route.origin);
    let has_lost_its_origin =
        |ends: &RouteEnds| routes.iter().all(|other| other.origin != ends.origin);
    let predecessor = find(&|ends| ends == route)
        .or_else(|| find(&is_left).filter(|_| is_renamed))
        .or_else(|| find(&|ends| ends.path == route.path && has_lost_its_origin(ends)));
    match predecessor {
        Some((root, address)) => (Some(root), Some(address)),
        None => (of_origin.map(|(root, _)| root), None),
    }
}
