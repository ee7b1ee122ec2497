//! The configuration of a network.
use std::net::SocketAddr;

use iroh::SecretKey;

use super::limits::NetLimits;
use crate::ids::{ClusterId, RaftId, StorageId};

/// The identity of this node, as its hello names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalNode {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its number.
    pub raft_id: RaftId,
    /// Its log.
    pub storage: StorageId,
    /// Which start this is.
    pub boot: u64,
}

/// The options of a network.
#[derive(Debug, Clone)]
pub struct NetConfig {
    /// The UDP address to listen on.
    pub bind: SocketAddr,
    /// The node's key pair.
    pub secret: SecretKey,
    /// Its identity.
    pub node: LocalNode,
    /// The limits.
    pub limits: NetLimits,
}

impl NetConfig {
    /// Options with the default limits.
    pub fn new(bind: SocketAddr, secret: SecretKey, node: LocalNode) -> Self {
        Self { bind, secret, node, limits: NetLimits::default() }
    }
}
