//! Join requests, their responses, and the trait that decides whether a node may join the cluster.
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::ids::{ClusterId, NodeKey, RaftId, StorageId};
use crate::net::members::MemberAddress;
use crate::net::ticket::{JoinRole, TicketId};
use crate::store::BoxFuture;

/// Maximum length of each string in a join request.
pub(super) const MAX_TEXT_BYTES: usize = 256;
/// Maximum number of addresses in a join request.
pub(super) const MAX_ADDRESSES: usize = 16;
/// The timeout for the cluster to commit a join.
pub(super) const JOIN_COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A node that wants to join, as it describes itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joiner {
    /// The ID of the node's on-disk Raft log.
    pub storage: StorageId,
    /// The node's name.
    pub name: String,
    /// The addresses of the node's cluster listener.
    pub addresses: Vec<SocketAddr>,
    /// The address of the node's UDP heartbeat socket.
    pub mesh: Option<SocketAddr>,
    /// The URL at which the node serves HTTP clients.
    pub http: String,
}

/// A request to join the cluster, from a node that has proved that it holds a join ticket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    /// The ticket that this join consumes.
    pub ticket: TicketId,
    /// The role of the node that joins.
    pub role: JoinRole,
    /// The node's public key, authenticated by the TLS handshake.
    pub key: NodeKey,
    /// The node's description of itself.
    pub node: Joiner,
}

/// The response to a successful join request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinAnswer {
    /// The id of the cluster that the node has joined.
    pub cluster: ClusterId,
    /// The member ID assigned to the joining node.
    pub raft_id: RaftId,
    /// All members.
    pub members: Vec<MemberAddress>,
}

/// The cluster's record of a join ticket, used to validate join requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TicketGrant {
    /// The key for checking that a node holds the ticket. See [`crate::net::TicketSecret::verifier`].
    pub verifier: [u8; 32],
    /// The role of a node that joins with the ticket.
    pub role: JoinRole,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
}

/// Why a node is not admitted.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum JoinRefusal {
    /// The ticket has expired.
    #[error("the ticket has expired; make a new one with `straightway cluster ticket`")]
    Expired,
    /// The ticket has no uses left.
    #[error("the ticket has been used; make a new one with `straightway cluster ticket`")]
    Used,
    /// The ticket is unknown to the member that was asked.
    #[error(
        "the cluster knows no such ticket, or the member that was asked has not heard of it yet"
    )]
    Unknown,
    /// The ticket is for another cluster.
    #[error("the ticket is for another cluster")]
    WrongCluster,
    /// The joiner does not hold the ticket.
    #[error("the node's proof that it has the ticket does not match")]
    BadProof,
    /// The joiner's description of itself is not valid.
    #[error("the join request is not valid: {0}")]
    Invalid(String),
    /// The cluster permanently refuses this node, for the given reason.
    #[error("{0}")]
    Denied(String),
    /// The cluster cannot admit any node at the moment.
    #[error("the cluster cannot admit a node now: {0}")]
    NotNow(String),
}

/// Decides whether a node may join the cluster.
pub trait JoinService: fmt::Debug + Send + Sync + 'static {
    /// Looks up a join ticket by its ID.
    fn ticket(&self, id: TicketId) -> BoxFuture<'_, Result<TicketGrant, JoinRefusal>>;
    /// Admits a node that has proved that it holds a ticket. Whether the ticket has a use left is checked when the join's log entry is
    /// applied.
    fn join(&self, request: JoinRequest) -> BoxFuture<'_, Result<JoinAnswer, JoinRefusal>>;
    /// Returns the current time, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
}
