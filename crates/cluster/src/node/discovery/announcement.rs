//! The messages of the discovery handshake, and the results of a round of handshakes.
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::names::PeerName;
use crate::ids::ClusterId;

/// A node's public key.
pub(super) type PublicKeyBytes = [u8; 32];

/// The description of itself that a node sends in a discovery handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Announcement {
    pub(super) key: PublicKeyBytes,
    /// The addresses of the node's cluster listener.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) stage: JoinStage,
}

/// Whether a node is new or a member of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum JoinStage {
    /// The node has not joined a cluster. New nodes elect the node with the highest `priority` to create the cluster. `vote` is the public
    /// key of this node's choice, if any.
    New { priority: u64, vote: Option<PublicKeyBytes> },
    /// The node is a cluster member. `admits` is true once it has started and can reach a majority, so that other nodes can join through
    /// it.
    Member { cluster: [u8; 16], admits: bool },
}

/// The result of the discovery handshake with one host in the peer list.
#[derive(Debug, Clone)]
pub(super) enum HostStatus {
    Node(Announcement),
    OtherSecret {
        is_member: bool,
    },
    /// The host could not be resolved, did not complete the handshake, or resolved to several nodes. The string is the error message.
    Failed(String),
}

/// The results of one round of discovery handshakes, by host name.
#[derive(Debug)]
pub(super) struct GreetingRound(pub(super) Vec<(PeerName, HostStatus)>);

impl GreetingRound {
    /// Iterates over the nodes that proved that they know the cluster secret.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (&PeerName, &Announcement)> {
        self.0.iter().filter_map(|(name, status)| match status {
            HostStatus::Node(node) => Some((name, node)),
            _ => None,
        })
    }

    /// Returns the host name at which the node with `key` responded, or `None` unless there is exactly one such name.
    pub(super) fn name_of(&self, key: &PublicKeyBytes) -> Option<&PeerName> {
        let mut names = self.nodes().filter(|(_, node)| node.key == *key).map(|(name, _)| name);
        names.next().filter(|_| names.next().is_none())
    }

    /// Returns the host names of the peers whose cluster secret differs from this node's.
    pub(super) fn names_with_other_secret(&self) -> Vec<String> {
        let mismatches =
            self.0.iter().filter(|(_, status)| matches!(status, HostStatus::OtherSecret { .. }));
        mismatches.map(|(name, _)| name.to_string()).collect()
    }

    /// Returns a warning message for each peer that has a different cluster secret or belongs to a different cluster.
    pub(super) fn mismatch_warnings(&self, local_cluster: ClusterId) -> Vec<String> {
        let warnings = self.0.iter().filter_map(|(name, status)| match status {
HostStatus::OtherSecret { .. } => Some(format!("{name} has another cluster secret; give all nodes the same --cluster-secret-file")),
HostStatus::Node(Announcement { stage: JoinStage::Member { cluster, .. }, .. }) if *cluster != local_cluster.0 => {
Some(format!("{name} is a member of another cluster; correct --cluster-peers, or empty the data directory of the node that should join the others"))
}
_ => None,
});
        warnings.collect()
    }

    /// Formats a log message that lists each host whose discovery handshake failed, with the reason.
    pub(super) fn describe_failures(&self) -> String {
        let failures = self.0.iter().filter_map(|(name, status)| match status {
            HostStatus::Node(_) => None,
            HostStatus::OtherSecret { .. } => Some(format!("{name} has another cluster secret")),
            HostStatus::Failed(reason) => Some(format!("{name} {reason}")),
        });
        failures.collect::<Vec<_>>().join("; ")
    }
}
