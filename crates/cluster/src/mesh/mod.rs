//! The mesh measures the reachability and round-trip time of members. It exchanges small UDP heartbeats, independently of Raft.
//!
//! ```text
//! tick, every 250 ms:  heartbeat ──> each peer ──> reply     the round trip of the pair that answered; its share is the loss
//! no reply for 4 periods and what a round trip may take:
//!                      heartbeat ──> another peer ──> the peer that is silent ──> back the same way, 3 hops at most
//!                      a reply comes: Relayed, else: Suspect
//! ```
//! In clusters of six or more members, responsive peers are skipped on some ticks, so that a member's work does not grow with the cluster.
//!
//! Each datagram holds one [`straightway_packet::overlay`] message, authenticated with a key that only its sender and receiver share (see
//! `seal`). Unauthenticated datagrams are counted and dropped. Members must trust each other, because a member that relays a heartbeat
//! could forge the reply.
//!
//! [`Mesh`] does no I/O. [`driver`] gives it a socket and a clock, and [`discovery`] can find addresses of members on the local network.
pub mod discovery;
pub mod driver;
mod peer;
mod protocol;
mod reject;
mod seal;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::time::Duration;

use straightway_buffer::StackBuffer;
use straightway_packet::MacAddr;

use crate::ids::{NodeKey, RaftId};

pub use peer::{PeerStatus, Reach};
pub use protocol::Mesh;
pub use reject::{Reject, Rejected};
pub use seal::MAX_DATAGRAM;

/// The default interval between heartbeats to each peer. Large clusters use a longer interval for responsive peers.
pub const PERIOD: Duration = Duration::from_millis(250);
/// Maximum number of peers.
pub const MAX_PEERS: usize = 64;
/// Maximum number of nodes that may relay a heartbeat. The same limit applies separately to the reply.
pub const MAX_HOPS: u32 = 3;

/// The configuration of the heartbeat protocol: this node's identity, the interval and the timeout.
#[derive(Debug, Clone, Copy)]
pub struct MeshConfig {
    /// This node's member ID.
    pub me: RaftId,
    /// This node's public key.
    pub key: NodeKey,
    /// The minimum interval between heartbeats to each peer.
    pub period: Duration,
    /// Number of heartbeat periods without a reply after which a peer is suspected to be down.
    pub missed: u32,
}

impl MeshConfig {
    /// Creates a configuration with the default heartbeat interval and timeout.
    pub fn new(local_id: RaftId, key: NodeKey) -> Self {
        Self { me: local_id, key, period: PERIOD, missed: 4 }
    }
}

/// A change in a peer's reachability.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A peer is suspected to be down, because no heartbeat reply arrived in time, either directly or through another member.
    Suspected {
        /// The ID of the peer that does not answer.
        peer: RaftId,
    },
    /// A peer answers only heartbeats that another member relays.
    Relayed {
        /// The ID of the peer that is reachable only through a relay.
        peer: RaftId,
        /// The member that relays the heartbeats.
        via: RaftId,
    },
    /// A peer answers directly again.
    Recovered {
        /// The ID of the peer that is directly reachable again.
        peer: RaftId,
    },
}

/// An authenticated heartbeat or reply. It is built on the stack and queued without allocating.
pub type Datagram = StackBuffer<MAX_DATAGRAM>;

/// Receives the datagrams to send and the reachability events that the heartbeat protocol ([`Mesh`]) produces.
pub trait Out {
    /// Sends a datagram.
    fn datagram(&mut self, to: SocketAddr, datagram: Datagram);
    /// Reports an event.
    fn event(&mut self, event: Event);
}

/// Derives an Ethernet-style MAC address from a node's public key. The address identifies the node in heartbeat messages, and is marked as
/// unicast and locally administered.
pub fn mac_address(key: &NodeKey) -> MacAddr {
    let hash = blake3::derive_key("straightway mesh address 1", &key.0);
    let mut address = [0; 6];
    address.copy_from_slice(&hash[..6]);
    address[0] = (address[0] & 0xfc) | 0x02;
    MacAddr(address)
}
