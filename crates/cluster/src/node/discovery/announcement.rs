//! The messages of a greeting, and the results of a round of greetings.
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::names::PeerName;
use crate::ids::ClusterId;

/// A node's public key.
pub(super) type PublicKeyBytes = [u8; 32];

/// A node, as it describes itself.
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
    /// The node is in no cluster. `vote` is its choice of a founder: the node with the highest `priority`.
    New { priority: u64, vote: Option<PublicKeyBytes> },
    /// The node is a member. `admits`: it has started, and is in touch with a majority.
    Member { cluster: [u8; 16], admits: bool },
}

/// The result of greeting one name from the list of peers.
#[derive(Debug, Clone)]
pub(super) enum NameStatus {
    Node(Announcement),
    OtherSecret {
        is_member: bool,
    },
    /// No usable answer came, for this reason.
    Nothing(String),
}

/// The result of greeting several names.
#[derive(Debug)]
pub(super) struct GreetingRound(pub(super) Vec<(PeerName, NameStatus)>);

impl GreetingRound {
    /// The nodes that have proved the secret.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (&PeerName, &Announcement)> {
        self.0.iter().filter_map(|(name, found)| match found {
            NameStatus::Node(node) => Some((name, node)),
            _ => None,
        })
    }

    /// The name of a node, if exactly one leads to it.
    pub(super) fn name_of(&self, key: &PublicKeyBytes) -> Option<&PeerName> {
        let mut names = self.nodes().filter(|(_, node)| node.key == *key).map(|(name, _)| name);
        names.next().filter(|_| names.next().is_none())
    }

    /// The names of the nodes with another secret.
    pub(super) fn strangers(&self) -> Vec<String> {
        let strangers =
            self.0.iter().filter(|(_, found)| matches!(found, NameStatus::OtherSecret { .. }));
        strangers.map(|(name, _)| name.to_string()).collect()
    }

    /// For a member's log: each peer with another secret or of another cluster, with advice.
    pub(super) fn outsiders(&self, local_cluster: ClusterId) -> Vec<String> {
        let outsiders = self.0.iter().filter_map(|(name, found)| match found {
NameStatus::OtherSecret { .. } => Some(format!("{name} has another cluster secret; give all nodes the same --cluster-secret-file")),
NameStatus::Node(Announcement { stage: JoinStage::Member { cluster, .. }, .. }) if *cluster != local_cluster.0 => {
Some(format!("{name} is a member of another cluster; correct --cluster-peers, or empty the data directory of the node that should join the others"))
}
_ => None,
});
        outsiders.collect()
    }

    /// For the log: each name without a usable answer, with the reason.
    pub(super) fn failures(&self) -> String {
        let failures = self.0.iter().filter_map(|(name, found)| match found {
            NameStatus::Node(_) => None,
            NameStatus::OtherSecret { .. } => Some(format!("{name} has another cluster secret")),
            NameStatus::Nothing(reason) => Some(format!("{name} {reason}")),
        });
        failures.collect::<Vec<_>>().join("; ")
    }
}
