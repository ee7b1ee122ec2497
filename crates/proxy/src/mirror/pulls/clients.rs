//! [`ClientList`]: the clients that have pulled one version through this node.
use std::cmp::Reverse;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Maximum number of clients that a node remembers for a version.
const MAX_CLIENTS: usize = 4096;

/// A client that has pulled a version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullClient {
    /// The client's IP address.
    pub address: Option<IpAddr>,
    /// The name of the access token with which the client authenticated to this node.
    pub token: Option<String>,
    /// The time of the client's last request, in milliseconds since 1970.
    pub last_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct ClientList {
    /// Sorted by address and token, so that a hit finds its client without reading or moving the others.
    clients: Vec<PullClient>,
    /// The latest pull of a client that was dropped.
    pub(super) dropped_until_ms: Option<u64>,
}

impl PullClient {
    pub(super) fn identity(&self) -> (Option<IpAddr>, Option<&str>) {
        (self.address, self.token.as_deref())
    }
}

impl ClientList {
    /// Notes a pull, and returns whether its client is new. Allocates only then.
    pub(super) fn note(&mut self, address: Option<IpAddr>, token: Option<&str>, ms: u64) -> bool {
        let index = match self.clients.binary_search_by_key(&(address, token), PullClient::identity)
        {
            Ok(index) => {
                self.clients[index].last_ms = ms;
                return false;
            }
            Err(index) => index,
        };
        let token = token.map(str::to_owned);
        self.clients.insert(index, PullClient { address, token, last_ms: ms });
        if self.clients.len() > MAX_CLIENTS
            && let Some((oldest_ms, index)) = self.times().zip(0..).min()
        {
            self.clients.remove(index);
            self.dropped_until_ms = self.dropped_until_ms.max(Some(oldest_ms));
        }
        true
    }

    /// When each client last pulled.
    pub(super) fn times(&self) -> impl ExactSizeIterator<Item = u64> {
        self.clients.iter().map(|client| client.last_ms)
    }

    /// Drops the clients that have not pulled after `cutoff_ms`.
    pub(super) fn drop_until(&mut self, cutoff_ms: u64) {
        let latest_ms = self.times().filter(|ms| *ms <= cutoff_ms).max();
        self.dropped_until_ms = self.dropped_until_ms.max(latest_ms);
        self.clients.retain(|client| client.last_ms > cutoff_ms);
        self.clients.shrink_to_fit();
    }

    /// Up to `max` of the clients that have pulled at or after `since_ms`, the latest first.
    pub(super) fn latest(&self, since_ms: u64, max: usize) -> Vec<PullClient> {
        let mut latest: Vec<_> = self.clients.iter().filter(|it| it.last_ms >= since_ms).collect();
        if latest.len() > max {
            latest.select_nth_unstable_by_key(max, |client| Reverse(client.last_ms));
            latest.truncate(max);
        }
        latest.sort_unstable_by_key(|client| Reverse(client.last_ms));
        latest.into_iter().cloned().collect()
    }
}
