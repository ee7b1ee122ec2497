//! The configuration of a member.
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use straightway_wire::Compression;

use crate::net::Ticket;

/// How a node becomes a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// The node founds a new cluster, unless its data folder already belongs to a member.
    First,
    /// The node joins with a ticket. After it has joined, the ticket is ignored.
    Join(Box<Ticket>),
}

/// Everything that [`crate::Cluster::start`] needs.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// The folder that holds the node's identity, the Raft log and the replicated catalogue.
    pub data_dir: PathBuf,
    /// Whether the node founds a cluster or joins one.
    pub start: Start,
    /// The address on which to accept QUIC connections from members. Port 0 reuses the port from the previous run, or picks a free port.
    /// Heartbeats use the following UDP port, or any free port if that is taken.
    pub listen: SocketAddr,
    /// The addresses at which other members connect to this member. If empty, the listen address is used.
    pub advertise: Vec<SocketAddr>,
    /// The member's name.
    pub name: String,
    /// Address of the member's data listener, shown in the status.
    pub http: String,
    /// The target number of copies of each object. If a majority of the voters is a larger number, a put makes that many copies instead.
    pub copies: usize,
    /// How long a member may be unreachable before its copies are recreated elsewhere. A member that joined as a learner is then also
    /// removed. Zero disables repair and removal.
    pub repair_after: Duration,
    /// The log is compacted when it holds this many durably applied entries. A member that needs compacted entries gets a snapshot instead.
    pub log_entries: u64,
    /// Whether this node finds other members, and can be found, by multicast on the local network.
    pub discover: bool,
    /// The compression for Raft append messages over 4 KiB. It is used only between members that have the same setting. `None` disables
    /// compression.
    pub compress: Option<Compression>,
}
