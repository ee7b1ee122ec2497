//! The results of commands, and the events that they cause.
use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};

use super::entry::ObjectEntry;
use super::op::{PurgeScope, RequestId};
use super::records::Member;
use crate::ids::{ObjectId, RaftId};

/// The result of a command. It is the same on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Outcome {
    /// The command took effect.
    Done,
    /// The object was put under its key.
    Put {
        /// Whether an unexpired object was replaced.
        replaced: bool,
    },
    /// The command's condition did not hold.
    Failed,
    /// The key no longer has an object. The flag is `true` if an unexpired object was removed.
    Removed(bool),
    /// Number of purged objects.
    Purged(u64),
    /// Number of expired objects that were removed.
    Expired(u64),
    /// The node joined the cluster, or was already a member.
    Joined {
        /// The member's ID.
        id: RaftId,
    },
    /// The command did not take effect.
    Refused(Refusal),
}

/// Why a command did not take effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Archive, Serialize, Deserialize)]
#[repr(u8)]
pub enum Refusal {
    /// The bytes are not a valid command.
    #[error("the bytes are not a valid command")]
    Malformed,
    /// A part of the command is over its limit.
    #[error("a part of the command is over its limit")]
    Limit,
    /// The node that sent the request is not a member.
    #[error("the requesting node is not a member of the cluster; let it join again")]
    NotAMember,
    /// The node has restarted since it sent the request.
    #[error("the node has restarted since it sent the request")]
    OldBoot,
    /// The request is too old to check for a duplicate, because only the outcomes of a node's recent requests are remembered.
    #[error(
        "the request is too old to tell whether it took effect; check the object, then send the request again"
    )]
    Forgotten,
    /// The object ID is already in use under another key.
    #[error("the object is under another key already")]
    ObjectInUse,
    /// The ticket was never issued, or it has expired and was dropped.
    #[error("the ticket is not known here; ask for a new one with `straightway cluster ticket`")]
    TicketUnknown,
    /// The join ticket has no uses left, or an identical ticket was already issued.
    #[error(
        "the ticket has been used by another node; ask for a new one with `straightway cluster ticket`"
    )]
    TicketUsed,
    /// The ticket has expired.
    #[error("the ticket has expired; ask for a new one with `straightway cluster ticket`")]
    TicketExpired,
    /// The joining node has an existing member's public key but a different Raft log ID. This means that the member has lost its log.
    #[error(
        "a member has this node's key but another log, so this node has lost its own; remove that member with \
         `straightway cluster remove`, then join again"
    )]
    KeyInUse,
    /// An existing member has the joining node's log ID but a different public key.
    #[error(
        "a member has this node's log but another key; a data folder cannot be copied: empty it and join again"
    )]
    StorageInUse,
    /// The cluster has the maximum number of members.
    #[error("the cluster has reached its limit of 64 members")]
    TooManyMembers,
    /// The cluster has the maximum number of tickets.
    #[error("the limit of 256 unused tickets is reached; wait until some expire")]
    TooManyTickets,
    /// No member has the given ID. For a put, none of the nodes that store the body is a member.
    #[error("there is no such member")]
    UnknownMember,
    /// The last member cannot be removed.
    #[error("the last member of a cluster cannot be removed; stop it instead")]
    LastMember,
}

/// A change of the catalogue, reported in the order of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// An object was put under its key.
    Stored(Arc<ObjectEntry>),
    /// An object was removed on request.
    Removed(Arc<ObjectEntry>),
    /// An object's lifetime had ended, and it was removed.
    Expired(Arc<ObjectEntry>),
    /// The object was removed because its last copy was evicted, was damaged, or was on a removed member.
    Evicted(Arc<ObjectEntry>),
    /// A key, a prefix, a tag or everything was purged.
    Purged {
        /// The scope of the purge, which determines the meaning of `value`.
        scope: PurgeScope,
        /// The key, prefix or tag.
        value: Arc<str>,
        /// Number of purged objects.
        count: u64,
    },
    /// A node became a member.
    Joined(Arc<Member>),
    /// A member's name or addresses changed.
    Changed(Arc<Member>),
    /// A member was removed.
    Left(Arc<Member>),
}

/// The effects of one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The command's index in the log.
    pub index: u64,
    /// The id of the command's request, or `None` if the bytes are not a valid command.
    pub request: Option<RequestId>,
    /// Whether the request was already applied. If so, nothing changed and `outcome` is the original outcome.
    pub duplicate: bool,
    /// The command's result.
    pub outcome: Outcome,
    /// The events that the command caused.
    pub events: Vec<Event>,
    /// The objects that no key refers to any longer. Their bodies can be deleted.
    pub forget: Vec<ObjectId>,
}
