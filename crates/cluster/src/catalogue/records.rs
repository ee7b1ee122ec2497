//! The catalogue's records besides objects: members, tickets, and which requests of a member are remembered.
use rkyv::{Archive, Deserialize, Serialize};

use super::archive::{NodeKeyDef, StorageIdDef};
use super::op::Role;
use crate::ids::{NodeKey, RaftId, StorageId};

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Member {
    /// Its number, never given to another one.
    pub id: RaftId,
    /// Its key.
    #[rkyv(with = NodeKeyDef)]
    pub key: NodeKey,
    /// Its log.
    #[rkyv(with = StorageIdDef)]
    pub storage: StorageId,
    /// Its name.
    pub name: String,
    /// The addresses of its cluster listener.
    pub addresses: Vec<String>,
    /// The addresses of its mesh socket.
    pub mesh: Vec<String>,
    /// Address of its data listener.
    pub http: String,
    /// The role that it is to have.
    pub role: Role,
    /// Hash of the ticket that it joined with; zeros for the first member.
    pub ticket: [u8; 32],
    /// Index of the command by which it joined.
    pub joined: u64,
}

/// A ticket that was issued, and that no command has found expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Ticket {
    /// Hash of its secret.
    pub hash: [u8; 32],
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// The role of a node that joins with it.
    pub role: Role,
    /// How many nodes may still join with it.
    pub left: u8,
    /// The member that joined with it last.
    pub used_by: Option<RaftId>,
}

/// The range of a member's answers that are remembered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(super) struct AnswerWindow {
    /// The member's start to which they belong.
    pub(super) boot: u64,
    /// Serials below this one are not remembered.
    pub(super) floor: u64,
}
