//! [`ClientLists`]: the settings `allow_clients`.
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;

use crate::config::groups::RoutingSettings;
use crate::config::settings::Network;

/// The node's list of allowed clients (`allow_clients`). Each route has its own, or a copy of this one.
#[derive(Debug, Default)]
pub(crate) struct ClientLists {
    /// Whether there has been a list since the start. It stays set, because a reload may keep the former routes.
    is_used: AtomicBool,
    /// The networks of the allowed clients. An empty list allows all.
    of_node: ArcSwap<Vec<Network>>,
}

impl ClientLists {
    /// Takes over the list of new settings. To be called before the routes of these settings take requests.
    pub(crate) fn replace(&self, routing: &RoutingSettings) {
        self.of_node.store(Arc::new(routing.allow_clients.clone()));
        let has_list = !routing.allow_clients.is_empty()
            || routing.routes.iter().any(|route| route.allow_clients.is_some());
        self.is_used.fetch_or(has_list, Ordering::SeqCst);
    }

    /// Whether requests have to be compared with a list.
    pub(crate) fn are_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    /// Whether a client may ask for the node's own objects.
    pub(crate) fn admit(&self, client: Option<IpAddr>) -> bool {
        let list = self.of_node.load();
        list.is_empty()
            || client.is_some_and(|client| list.iter().any(|network| network.contains(client)))
    }
}
