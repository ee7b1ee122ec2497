//! The catalogue commands that are replicated through the Raft log.
use rkyv::with::Map;
use rkyv::{Archive, Deserialize, Serialize};

use super::archive::{NodeKeyDef, ObjectIdDef, StorageIdDef};
use crate::ids::{NodeKey, ObjectId, RaftId, StorageId};

/// Identifies a request, so that it takes effect only once even if it is proposed several times.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Default,
    Archive,
    Serialize,
    Deserialize,
)]
#[rkyv(derive(Debug))]
pub struct RequestId {
    /// The member that sends the request.
    pub node: RaftId,
    /// The sender's boot counter, which grows with each of its starts.
    pub boot: u64,
    /// The request's sequence number since the sender last started.
    pub serial: u64,
}

/// A reserved value of [`RequestId::boot`] that marks a purge as soft: cached data becomes stale instead of being deleted. Real boot
/// counters start at 1, so the catalogue refuses the request as outdated and keeps its objects. The purge therefore affects only the data
/// that members cache outside the catalogue. A member whose release has no soft purges deletes that data instead.
pub(crate) const SOFT_PURGE_BOOT: u64 = 0;

impl ArchivedRequestId {
    /// The archived id as a [`RequestId`].
    pub fn get(&self) -> RequestId {
        RequestId {
            node: self.node.to_native(),
            boot: self.boot.to_native(),
            serial: self.serial.to_native(),
        }
    }
}

/// One change of the catalogue, with the id of its request.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct Command {
    /// The id of the command's request.
    pub request: RequestId,
    /// The change to make to the catalogue.
    pub op: Op,
}

/// The change of the catalogue that a command makes.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
#[repr(u8)]
pub enum Op {
    /// Change nothing.
    Noop,
    /// Put an object under a key.
    Put(Put),
    /// Remove the object under a key.
    Remove(Remove),
    /// Purge a key, a prefix, a tag or everything.
    Purge(Purge),
    /// Record which object copies a member has gained or lost.
    Holders(Holders),
    /// Remove objects whose lifetime has ended.
    Expire(Expire),
    /// Record a newly issued join ticket.
    TicketIssued(TicketIssued),
    /// Admit a node that presents a join ticket as a member.
    Join(Join),
    /// Update a member's name and addresses.
    MemberChanged(MemberChanged),
    /// Remove a member from the cluster.
    Forget(Forget),
}

macro_rules! kinds {
    ($op:ident) => {
        impl $op {
            pub(super) fn kind(&self) -> u8 {
                match self {
                    Self::Noop => 0,
                    Self::Put(_) => 1,
                    Self::Remove(_) => 2,
                    Self::Purge(_) => 3,
                    Self::Holders(_) => 4,
                    Self::Expire(_) => 5,
                    Self::TicketIssued(_) => 6,
                    Self::Join(_) => 7,
                    Self::MemberChanged(_) => 8,
                    Self::Forget(_) => 9,
                }
            }
        }
    };
}
kinds!(Op);
kinds!(ArchivedOp);

/// A precondition that a key's current object must meet for a put or a removal to take effect. An expired object counts as absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub enum Condition {
    /// No condition.
    Any,
    /// There is no object under the key.
    Absent,
    /// There is an object under the key.
    Present,
    /// The key has an object whose body has this SHA-256.
    Digest([u8; 32]),
    /// The key's current object was stored by the command at this log index.
    Version(u64),
}

/// The scope of a purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug, Clone, Copy))]
#[repr(u8)]
pub enum PurgeScope {
    /// One key.
    Key,
    /// All keys with this prefix.
    Prefix,
    /// All objects with this tag.
    Tag,
    /// All objects.
    All,
}

impl From<&ArchivedPurgeScope> for PurgeScope {
    fn from(archived: &ArchivedPurgeScope) -> Self {
        match archived {
            ArchivedPurgeScope::Key => Self::Key,
            ArchivedPurgeScope::Prefix => Self::Prefix,
            ArchivedPurgeScope::Tag => Self::Tag,
            ArchivedPurgeScope::All => Self::All,
        }
    }
}

/// A member's intended Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug, Clone, Copy))]
#[repr(u8)]
pub enum Role {
    /// The member is promoted to voter once it has caught up with the log, provided that the resulting number of voters is odd.
    Voter,
    /// The member stays a learner.
    Learner,
}

impl From<&ArchivedRole> for Role {
    fn from(archived: &ArchivedRole) -> Self {
        match archived {
            ArchivedRole::Voter => Self::Voter,
            ArchivedRole::Learner => Self::Learner,
        }
    }
}

/// Records an object under a key. The body must already be stored on the members in `holders`.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct Put {
    /// The key under which the object is stored.
    pub key: String,
    /// The ID of the stored body. Each request needs a new ID, because the body is deleted if the request fails.
    #[rkyv(with = ObjectIdDef)]
    pub object: ObjectId,
    /// Body length in bytes.
    pub len: u64,
    /// SHA-256 of the body.
    pub digest: [u8; 32],
    /// MIME type.
    pub content_type: String,
    /// Content coding, empty if none.
    pub content_encoding: String,
    /// The tags by which the object can be purged.
    pub tags: Vec<String>,
    /// When the object stops being served, in milliseconds since the Unix epoch, or 0 for never.
    pub expires_ms: u64,
    /// When the object was last changed, in milliseconds since the Unix epoch.
    pub last_modified_ms: u64,
    /// The proposer's current time, in milliseconds since the Unix epoch. Used to decide whether the key's existing object has expired.
    pub now_ms: u64,
    /// The precondition that the key's current object must meet.
    pub condition: Condition,
    /// The members that store a copy of the body.
    pub holders: Vec<RaftId>,
    /// The number of members that should store a copy ([`ObjectEntry::copies`]).
    ///
    /// [`ObjectEntry::copies`]: super::ObjectEntry::copies
    pub copies: u8,
}

/// Removes the object under a key.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct Remove {
    /// The key of the object to remove.
    pub key: String,
    /// The precondition that the key's current object must meet.
    pub condition: Condition,
    /// The proposer's current time, in milliseconds since the Unix epoch. Decides whether the existing object has expired.
    pub now_ms: u64,
}

/// Removes the objects that match a key, a key prefix or a tag, or removes all objects.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct Purge {
    /// The scope of the purge, which determines the meaning of `value`.
    pub scope: PurgeScope,
    /// The key, prefix or tag; empty for everything.
    pub value: String,
}

/// Reports the object copies that a member has gained or lost. The member lists only objects that are in its catalogue. If an object has
/// left the catalogue by the time the command is applied, its body is scheduled for deletion.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct Holders {
    /// The member that gained or lost the copies.
    pub node: RaftId,
    /// Objects of which the member has newly stored a copy.
    #[rkyv(with = Map<ObjectIdDef>)]
    pub gained: Vec<ObjectId>,
    /// Objects that the member evicted. An object is removed from the catalogue when its last copy is gone.
    #[rkyv(with = Map<ObjectIdDef>)]
    pub lost: Vec<ObjectId>,
    /// Objects whose copy on the member is damaged. The copy is removed from the catalogue, and repair replaces it if another copy exists.
    #[rkyv(with = Map<ObjectIdDef>)]
    pub damaged: Vec<ObjectId>,
}

/// Removes each listed object that has expired.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct Expire {
    /// The proposer's clock, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The objects to remove if they have expired by `now_ms`.
    #[rkyv(with = Map<ObjectIdDef>)]
    pub objects: Vec<ObjectId>,
}

/// Registers a new join ticket. Only the hash of the ticket's secret is recorded.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct TicketIssued {
    /// Hash of the ticket's secret.
    pub hash: [u8; 32],
    /// The proposer's current time, in milliseconds since the Unix epoch. Applying the command drops the existing tickets that have expired
    /// by this time.
    pub now_ms: u64,
    /// When the ticket expires, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// How many nodes may join with the ticket.
    pub uses: u8,
    /// The role of a node that joins with the ticket.
    pub role: Role,
}

/// Adds a node to the cluster if it presents a valid join ticket.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct Join {
    /// Hash of the ticket's secret.
    pub ticket: [u8; 32],
    /// The node's public key.
    #[rkyv(with = NodeKeyDef)]
    pub key: NodeKey,
    /// The ID of the node's on-disk Raft log.
    #[rkyv(with = StorageIdDef)]
    pub storage: StorageId,
    /// The node's name.
    pub name: String,
    /// The addresses of the node's cluster listener.
    pub addresses: Vec<String>,
    /// The node's UDP addresses for the [mesh](crate::mesh).
    pub mesh: Vec<String>,
    /// The address at which the node serves HTTP clients.
    pub http: String,
    /// The proposer's current time, in milliseconds since the Unix epoch. Used to decide whether the join ticket has expired.
    pub now_ms: u64,
}

/// Changes a member's name and addresses.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct MemberChanged {
    /// The ID of the member to update.
    pub id: RaftId,
    /// The member's name.
    pub name: String,
    /// The addresses of the member's cluster listener.
    pub addresses: Vec<String>,
    /// The member's UDP addresses for the [mesh](crate::mesh).
    pub mesh: Vec<String>,
    /// The address at which the member serves HTTP clients.
    pub http: String,
}

/// Removes a member.
#[derive(Debug, Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[rkyv(derive(Debug))]
pub struct Forget {
    /// The ID of the member to remove.
    pub id: RaftId,
}

/// Returns a sample of each operation, for fingerprinting the binary layout. Fields have distinct values, so that a layout change alters
/// the encoded bytes.
pub(super) fn examples() -> [Op; 10] {
    let object = |serial| ObjectId { node: 4, serial };
    let long_text = |label: &str| format!("{label} that is longer than what is kept in place");
    let addresses = vec![long_text("an address")];
    let mesh = vec![long_text("a mesh address"), "m".into()];
    let name = long_text("a name");
    let http = long_text("an HTTP address");
    [
        Op::Noop,
        Op::Put(Put {
            key: long_text("a key"),
            object: object(5),
            len: 6,
            digest: [7; 32],
            content_type: long_text("a content type"),
            content_encoding: "gzip".into(),
            tags: vec!["t".into(), long_text("a tag")],
            expires_ms: 8,
            last_modified_ms: 9,
            now_ms: 10,
            condition: Condition::Digest([11; 32]),
            holders: vec![12, 13],
            copies: 14,
        }),
        Op::Remove(Remove {
            key: long_text("a key"),
            condition: Condition::Version(14),
            now_ms: 15,
        }),
        Op::Purge(Purge { scope: PurgeScope::Tag, value: long_text("a tag") }),
        Op::Holders(Holders {
            node: 16,
            gained: vec![object(17)],
            lost: vec![object(18)],
            damaged: vec![object(19)],
        }),
        Op::Expire(Expire { now_ms: 19, objects: vec![object(20)] }),
        Op::TicketIssued(TicketIssued {
            hash: [21; 32],
            now_ms: 22,
            expires_ms: 23,
            uses: 1,
            role: Role::Learner,
        }),
        Op::Join(Join {
            ticket: [24; 32],
            key: NodeKey([25; 32]),
            storage: StorageId([26; 16]),
            name: name.clone(),
            addresses: addresses.clone(),
            mesh: mesh.clone(),
            http: http.clone(),
            now_ms: 27,
        }),
        Op::MemberChanged(MemberChanged { id: 28, name, addresses, mesh, http }),
        Op::Forget(Forget { id: 29 }),
    ]
}
