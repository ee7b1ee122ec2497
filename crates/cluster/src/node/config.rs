//! The configuration of a member.
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use straightway_wire::Compression;

use crate::net::Ticket;

/// How a node becomes a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// The node founds a cluster, or did so at an earlier start.
    First,
    /// The node joins with a ticket. After it has joined, the ticket is ignored.
    Join(Box<Ticket>),
}

/// Everything that [`crate::Cluster::start`] needs.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// Folder of identity, log and catalogue.
    pub data_dir: PathBuf,
    /// Whether the node founds a cluster or joins one.
    pub start: Start,
    /// Address for connections of members (QUIC). The mesh uses the next free UDP port. Port 0: the port of the last start, or any.
    pub listen: SocketAddr,
    /// The addresses at which other members dial this one; empty: the address that it listens on.
    pub advertise: Vec<SocketAddr>,
    /// The member's name.
    pub name: String,
    /// Address of the member's data listener, shown in the status.
    pub http: String,
    /// Copies that a put makes of each object: at most one for each voter, and at least a majority of them.
    pub copies: usize,
    /// After this time without an answer, a member counts as lost, and its copies are made elsewhere. If it joined as a
    /// learner, it is removed. Zero: never.
    pub repair_after: Duration,
    /// The log is compacted when it holds this many durably applied entries. A member that needs compacted entries gets a snapshot instead.
    pub log_entries: u64,
    /// Whether this node finds other members, and can be found, by multicast on the local network.
    pub discover: bool,
    /// Compression of append messages over 4 KiB, to and from members with the same setting. `None`: no compression.
    pub compress: Option<Compression>,
}
