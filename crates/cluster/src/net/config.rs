//! The configuration of the network between cluster members.
use std::net::SocketAddr;

use iroh::SecretKey;

use super::limits::NetLimits;
use crate::ids::{ClusterId, RaftId, StorageId};

/// This node's identity, which it sends in the first frame of each connection to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalNode {
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The node's member ID.
    pub raft_id: RaftId,
    /// The ID of the node's on-disk Raft log.
    pub storage: StorageId,
    /// The node's boot counter, which grows with each start.
    pub boot: u64,
}

/// The settings for this node's connections to other cluster members.
#[derive(Debug, Clone)]
pub struct NetConfig {
    /// The UDP address to listen on.
    pub bind: SocketAddr,
    /// The node's key pair.
    pub secret: SecretKey,
    /// The node's identity.
    pub node: LocalNode,
    /// The network's size limits, queue capacities and timeouts.
    pub limits: NetLimits,
}

impl NetConfig {
    /// Options with the default limits.
    pub fn new(bind: SocketAddr, secret: SecretKey, node: LocalNode) -> Self {
        Self { bind, secret, node, limits: NetLimits::default() }
    }
}
