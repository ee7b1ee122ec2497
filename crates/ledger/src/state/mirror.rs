//! Which mirror of the ledger a route stands for, so that it keeps its keys when its path or its origin changes.
use serde::{Deserialize, Serialize};

use crate::names::Text;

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
    /// How they begin, as in [`MirrorId::root`](crate::MirrorId::root).
    pub root: Text,
    /// What stands for the route in the keys that no other route may use.
    pub path: Text,
}

/// A route of a mirror, as the ledger remembers it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address {
    /// Where it was.
    pub ends: RouteEnds,
    /// As [`RouteKeys::path`]. `None`: an earlier release has not noted that.
    pub key_path: Option<Text>,
}

impl Address {
    /// Whether one route may stand for both.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.ends.origin == other.ends.origin || self.ends.path == other.ends.path
    }
}

/// `mirrors` has the root and the addresses of each mirror.
pub(crate) fn route_keys(
    mirrors: &[(&Text, Vec<&Address>)],
    routes: &[RouteEnds],
) -> Vec<RouteKeys> {
    let inherited: Vec<_> =
        routes.iter().map(|route| inherited_keys(mirrors, route, routes)).collect();
    let heirs = || routes.iter().zip(&inherited);
    let keys_of = |(route, (root, path)): (&RouteEnds, &(Option<&Text>, Option<&Text>))| {
        // Another route may have inherited the keys that this one would get, and must not share its responses.
        let is_root_taken = heirs()
            .any(|(heir, (root, _))| *root == Some(&route.origin) && heir.origin != route.origin);
        let is_path_taken = heirs().any(|(_, (_, path))| *path == Some(&route.path));
        let new_root = if is_root_taken {
            route.origin.replacen("://", "://mirror@", 1).into()
        } else {
            route.origin.clone()
        };
        let new_path =
            if is_path_taken { format!("{}#", route.path).into() } else { route.path.clone() };
        RouteKeys {
            root: root.cloned().unwrap_or(new_root),
            path: path.cloned().unwrap_or(new_path),
        }
    };
    heirs().map(keys_of).collect()
}

/// The root and the path of a route's keys, as far as the ledger has them. Its origin counts before its path.
fn inherited_keys<'a>(
    mirrors: &[(&'a Text, Vec<&'a Address>)],
    route: &RouteEnds,
    routes: &[RouteEnds],
) -> (Option<&'a Text>, Option<&'a Text>) {
    let find = |is_such: &dyn Fn(&RouteEnds) -> bool| {
        let addresses = mirrors
            .iter()
            .flat_map(|(root, addresses)| addresses.iter().map(move |address| (*root, *address)));
        // Merged ledgers may have several mirrors for one route.
        addresses
            .filter(|(_, address)| is_such(&address.ends))
            .min_by_key(|(root, _)| **root != route.origin)
    };
    let is_known_path = |path: &Text| find(&|ends| ends.path == *path).is_some();

    let is_origin_at_new_path = |ends: &RouteEnds| {
        routes.iter().any(|other| other.origin == ends.origin && !is_known_path(&other.path))
    };
    let is_unused = |ends: &RouteEnds| !routes.contains(ends);
    let predecessor = find(&|ends| ends == route)
        .or_else(|| find(&|ends| ends.origin == route.origin && is_unused(ends)))
        .or_else(|| find(&|ends| ends.path == route.path && !is_origin_at_new_path(ends)));
    match predecessor {
        Some((root, address)) => (Some(root), address.key_path.as_ref()),
        None => (find(&|ends| ends.origin == route.origin).map(|(root, _)| root), None),
    }
}
