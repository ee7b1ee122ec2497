//! [`Change`]: one entry of the cluster's log, or one durable write of a single node.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::names::{ItemId, LeaseId, LedgerId, MirrorId, Owner, RepositoryId, Text};
use crate::state::{
    Address, Content, Discard, File, HistoryItem, HistoryTarget, Hold, LeasePhase, Position, Purge,
    Record, Revocation,
};

/// One change of a ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Who asked for the change, and when.
    pub stamp: Stamp,
    /// What the change does.
    pub action: Action,
}

/// The origin of a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stamp {
    /// The site's time, in milliseconds since the Unix epoch. New holds count from it.
    pub time_ms: u64,
    /// The name of the operator's token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<Text>,
    /// The address of the operator's client. `None`: the node acts by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Text>,
    /// The member of a cluster that has proposed the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<u64>,
    /// Further facts for the history. `None`: the history passes over the change. So the changes from before there was one give no entries,
    /// however many of them a member replays.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<Box<Note>>,
}

/// The facts that the [`History`](crate::History) cannot tell from a command itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// What the operator has named. With it, there is an entry even if no item changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<HistoryTarget>,
    /// The stored versions that go, because the ledger lacks those that were merely pulled.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub items: Vec<HistoryItem>,
}

/// What a change does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Leases files for a running command. The number of the change is the ID of the lease.
    BeginLease(LeasePhase, Vec<File>),
    /// Renews a lease, and adds files to it or corrects them.
    RenewLease(LeaseId, LeasePhase, Vec<File>),
    /// Gives up a lease.
    EndLease(LeaseId),
    /// Carries out a command, and ends its lease. With a lease, each file that it adds must have been leased and not purged since.
    Commit(Option<LeaseId>, Command),
    /// Continues under a new ID. A copy does this before its first change of its own: a single node after each start, because its file may
    /// be a copy or a backup, and the founder of a cluster.
    Branch(LedgerId),
}

/// An operation on the ledger, which has all of its effect or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// `import`, `warm` and `POST /api/keeps`. The tags of later additions win.
    Add {
        /// What the command adds to each item.
        additions: Vec<Addition>,
        /// The position of the ledger before the command read a record.
        as_of: Position,
        /// Where the routes of their mirrors are.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        addresses: Vec<(MirrorId, Address)>,
    },
    /// `--keep 0`. The files stay until they are evicted.
    Release(Vec<HoldSelector>),
    /// `rm`.
    Remove(Removal),
    /// Takes files out of all items and leases. The caches purge what it names, even if it is held.
    Purge {
        /// The keys, prefixes and tags to purge.
        purges: Vec<Purge>,
        /// The keys that have one of the purged tags, because the ledger may not know that yet.
        tagged_keys: Vec<Text>,
    },
    /// Notes the tags by which the responses under some keys can be purged now.
    Retag(BTreeMap<Text, BTreeSet<Text>>),
    /// Ends the access of a login.
    Revoke(Vec<Revocation>),
    /// Ends what an [`ExpiryWatch`](crate::ExpiryWatch) has found, unless it was renewed since.
    Expire(Vec<Expiry>),
    /// Drops versions whose files were evicted. It spares those that are held or were added again, and those that an own name needs.
    Forget {
        /// The versions to drop.
        items: Vec<ItemId>,
        /// The position of the ledger before the caches were searched.
        as_of: Position,
    },
    /// Records where the routes of a mirror are now.
    SetAddresses(MirrorId, Vec<Address>),
    /// Takes in the ledger of a joining node. What one side has added stays, unless the other side has had it and removed it.
    Merge(Box<Content>),
}

/// What a command adds to one item.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addition {
    /// The item, which may be new.
    pub item: ItemId,
    /// The files to add. Without any, the addition counts only if the item exists or takes over another one.
    pub files: Vec<File>,
    /// The records of a version. Each replaces the one that its index had at `as_of`, so it must [include](straightway_mirrors::record::ArtifactRecord::extend) that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<Record>,
    /// The branches and tags that name a version from now on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<NewTag>,
    /// The hold to set, which replaces that of the same owner. `None`: the holds stay as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<NewHold>,
    /// An item that hands its files and holds over, and ends. It was made before the mirror of its version was known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takes_over: Option<ItemId>,
}

/// A hold that begins with its change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewHold {
    /// On whose behalf the hold is set.
    pub owner: Owner,
    /// The name of the item, as in [`Hold::name`].
    pub name: Text,
    /// The other names by which the hold is set, as in [`Hold::typed_names`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub typed_names: BTreeSet<Text>,
    /// How long the hold lasts, in milliseconds. `None`: it has no end.
    pub length_ms: Option<u64>,
}

/// A branch or tag, as in [`TagEntry`](crate::TagEntry).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTag {
    /// The name of the branch or tag.
    pub name: Text,
    /// The digest that the tag names, if that is a signature of the version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<Text>,
    /// The stems at which clients ask for the tag.
    pub keys: BTreeSet<Text>,
}

/// Holds that are to end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldSelector {
    /// All holds of an item.
    Item(ItemId),
    /// The hold of an owner on one item.
    One(ItemId, Owner),
}

/// What `rm` removes. The ledger frees the keys that nothing uses afterwards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Removal {
    /// Repositories that go with all the versions that they have at that moment.
    pub repositories: Vec<RepositoryId>,
    /// Items that go with their holds. So do the tags that lead to a model or an image, which would otherwise go back to an earlier
    /// version, unless that is only a sample of a version.
    pub items: Vec<ItemId>,
    /// Tags that go although their version stays, unless a command has moved them since `as_of`.
    pub tags: Vec<(RepositoryId, Text)>,
    /// The position of the ledger before the command looked where the tags lead.
    pub as_of: Position,
    /// Holds that end although their item stays.
    pub holds: Vec<HoldSelector>,
    /// Responses that go besides, such as those of stored artifacts without a record.
    pub discards: Vec<Discard>,
    /// The stems that other stored artifacts use, of which the ledger may not know.
    pub spared_stems: BTreeSet<Text>,
    /// Whether a rule has chosen the items. The removal is then refused if one has a [`PruneObstacle`](crate::PruneObstacle).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_pruning: bool,
}

/// A hold or a lease whose time is over.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiry {
    /// A hold, with the end that was found.
    Hold(ItemId, Hold),
    /// A lease, with the number of its last renewal.
    Lease(LeaseId, u64),
}

impl Stamp {
    /// This stamp with another note.
    #[must_use]
    pub fn with_note(self, note: Note) -> Self {
        Self { note: Some(Box::new(note)), ..self }
    }
}

impl Action {
    /// Whether the action removes responses that a client could get before, so that a cache which misses it must not serve them.
    pub fn removes_responses(&self) -> bool {
        matches!(
            self,
            Self::Commit(
                _,
                Command::Remove(_) | Command::Purge { .. } | Command::Revoke(_) | Command::Merge(_)
            )
        )
    }
}

impl Addition {
    /// An addition that adds nothing yet.
    pub fn to(item: ItemId) -> Self {
        Self {
            item,
            files: Vec::new(),
            records: Vec::new(),
            tags: Vec::new(),
            hold: None,
            takes_over: None,
        }
    }
}
