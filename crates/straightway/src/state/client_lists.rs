//! [`ClientAllowlist`], which restricts client addresses according to the `allow_clients` setting.
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;

use crate::config::groups::RoutingSettings;
use crate::config::settings::Network;

/// The node-wide `allow_clients` list. A route without a list of its own gets a copy of this list.
#[derive(Debug, Default)]
pub(crate) struct ClientAllowlist {
    /// Whether any `allow_clients` list has been configured since startup. Never reset, because a reload may leave the old routes and their
    /// lists active.
    is_configured: AtomicBool,
    /// The networks of the allowed clients. An empty list allows all.
    allowed_networks: ArcSwap<Vec<Network>>,
}

impl ClientAllowlist {
    /// Installs the `allow_clients` list from `routing`. Call this before the routes in `routing` become active.
    pub(crate) fn replace(&self, routing: &RoutingSettings) {
        self.allowed_networks.store(Arc::new(routing.allow_clients.clone()));
        let has_list = !routing.allow_clients.is_empty()
            || routing.routes.iter().any(|route| route.allow_clients.is_some());
        self.is_configured.fetch_or(has_list, Ordering::SeqCst);
    }

    /// Whether client addresses must be checked against `allow_clients`.
    pub(crate) fn is_configured(&self) -> bool {
        self.is_configured.load(Ordering::Acquire)
    }

    /// Whether the node-wide list lets `client` access uploaded objects. An empty list allows every client.
    pub(crate) fn allows(&self, client: Option<IpAddr>) -> bool {
        let list = self.allowed_networks.load();
        list.is_empty()
            || client.is_some_and(|client| list.iter().any(|network| network.contains(client)))
    }
}
