//! [`Address`]: by what a route is recognised as a mirror of the ledger.
use serde::{Deserialize, Serialize};

use crate::names::Text;

/// The two ends of a route. An operator may change one of them at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Address {
    /// Where clients ask the node, with the host if the route has one.
    pub path: Text,
    /// The URL of the service.
    pub origin: Text,
}

impl Address {
    /// Whether one route may stand for both.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.origin == other.origin || self.path == other.path
    }

    /// Whether a route stands for a mirror that has had these addresses. Its path no longer counts if its origin has moved to another path.
    pub(crate) fn is_route_of(&self, addresses: &[&Self], routes: &[Self]) -> bool {
        let is_new_path = |route: &Self| addresses.iter().all(|address| address.path != route.path);
        let has_moved = |address: &Self| {
            routes.iter().any(|route| route.origin == address.origin && is_new_path(route))
        };
        addresses.iter().any(|address| {
            address.origin == self.origin || address.path == self.path && !has_moved(address)
        })
    }
}
