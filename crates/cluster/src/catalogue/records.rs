//! The catalogue's records for members, join tickets and duplicate request detection.
use rkyv::{Archive, Deserialize, Serialize};

use super::archive::{NodeKeyDef, StorageIdDef};
use super::op::Role;
use crate::ids::{NodeKey, RaftId, StorageId};

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Member {
    /// The member's ID. IDs are never reused.
    pub id: RaftId,
    /// The member's public key.
    #[rkyv(with = NodeKeyDef)]
    pub key: NodeKey,
    /// The ID of the member's on-disk Raft log.
    #[rkyv(with = StorageIdDef)]
    pub storage: StorageId,
    /// The member's name.
    pub name: String,
    /// The addresses of the member's cluster listener.
    pub addresses: Vec<String>,
    /// The member's UDP addresses for the [mesh](crate::mesh).
    pub mesh: Vec<String>,
    /// The address at which the member serves HTTP clients.
    pub http: String,
    /// The member's intended Raft role.
    pub role: Role,
    /// Hash of the ticket that the member joined with; zeros for the first member.
    pub ticket: [u8; 32],
    /// Index of the command by which the member joined.
    pub joined: u64,
}

/// The catalogue's record of a join ticket. An expired ticket stays until a later command removes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Ticket {
    /// Hash of the ticket's secret.
    pub hash: [u8; 32],
    /// When the ticket expires, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// The role of a node that joins with the ticket.
    pub role: Role,
    /// How many nodes may still join with the ticket.
    pub left: u8,
    /// The member that joined with the ticket last.
    pub used_by: Option<RaftId>,
}

/// The catalogue detects duplicate requests by remembering their outcomes. This window says which of one member's requests are still
/// remembered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(super) struct AnswerWindow {
    /// The member's boot counter when it sent the remembered requests. Requests from earlier boots are refused.
    pub(super) boot: u64,
    /// The lowest request serial number whose outcome is still remembered.
    pub(super) floor: u64,
}
