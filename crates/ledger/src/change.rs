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

/// Who requested a change, and when.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stamp {
    /// The wall-clock time of the change, in milliseconds since the Unix epoch. If the change keeps files for a limited time, that time
    /// starts here.
    pub time_ms: u64,
    /// The name of the operator's token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<Text>,
    /// The address of the client that requested the change, or `None` if the node initiated the change itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Text>,
    /// The member of a cluster that has proposed the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<u64>,
    /// Extra details for the audit history. If `None`, the change gets no history entry. Changes written before the history feature existed
    /// have `None`, so replaying them adds no entries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<Box<Note>>,
}

/// Details for the [`History`](crate::History) that cannot be derived from the command.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// The name, key, prefix or tag that the operator passed to the command. If set, a history entry is written even if the command changes
    /// nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<HistoryTarget>,
    /// The cached versions that the command removes. They are listed here because the ledger does not track versions that clients merely
    /// pulled.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub items: Vec<HistoryItem>,
}

/// What a change does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Starts a lease, which marks files as in use by a running command. The sequence number of this change becomes the lease ID.
    BeginLease(LeasePhase, Vec<File>),
    /// Renews a lease, and adds files to it or corrects them.
    RenewLease(LeaseId, LeasePhase, Vec<File>),
    /// Ends a lease without committing a command.
    EndLease(LeaseId),
    /// Executes a command and ends its lease, if any. With a lease, every file that the command adds must be leased and must not have been
    /// purged since.
    Commit(Option<LeaseId>, Command),
    /// Gives this copy of the ledger a new ID, so that its future changes cannot be confused with another copy's. A node branches before
    /// its first change when it founds a cluster. A standalone node branches after each start, because its cache file may be a copy or a
    /// restored backup.
    Branch(LedgerId),
}

/// An atomic operation on the ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Adds or extends items, for `import`, `warm` and `POST /api/keeps`. If several additions set the same tag, the last wins.
    Add {
        /// What the command adds to each item.
        additions: Vec<Addition>,
        /// The ledger's version vector from before the command read the existing metadata records. Records added since then are not
        /// replaced.
        as_of: Position,
        /// The current route addresses of the mirrors that the added items belong to.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        addresses: Vec<(MirrorId, Address)>,
        /// The items and holds that the command may renew, but must not restore. It is rejected if one of them is gone.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        preconditions: Vec<Precondition>,
    },
    /// Releases holds, so that their files can be evicted again. Used for `--keep 0`.
    Release(Vec<HoldSelector>),
    /// Removes artifacts, for the `rm` command.
    Remove(Removal),
    /// Removes matching files from all items and leases. The caches delete the matching responses even if they are held.
    Purge {
        /// The keys, prefixes and tags to purge.
        purges: Vec<Purge>,
        /// The cache keys known to carry a purged tag. They are passed in because the ledger's record of tags may be out of date.
        tagged_keys: Vec<Text>,
    },
    /// Updates the purge tags recorded for the given cache keys.
    Retag(BTreeMap<Text, BTreeSet<Text>>),
    /// Removes the responses cached for credentials that have lost access.
    Revoke(Vec<Revocation>),
    /// Ends the holds and leases that an [`ExpiryWatch`](crate::ExpiryWatch) found expired, unless they have been renewed since.
    Expire(Vec<Expiry>),
    /// Removes versions whose files were evicted, unless they are protected from eviction or were added again since `as_of`. A version
    /// imported from a local folder also stays if it is tagged, or is the model's only such import.
    Forget {
        /// The versions to drop.
        items: Vec<ItemId>,
        /// The ledger's version vector from before the evicted files were detected. Versions that have gained files since then are not
        /// removed.
        as_of: Position,
    },
    /// Replaces the recorded paths and origins of a mirror's routes.
    SetAddresses(MirrorId, Vec<Address>),
    /// Merges the ledger of a joining node. An entry added by either side survives, unless the other side had seen it and removed it.
    Merge(Box<Content>),
}

/// The files, metadata, tags and eviction protection that a command adds to one ledger item (an artifact version or a group of paths).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addition {
    /// The ID of the item to add to. The item is created if it does not exist.
    pub item: ItemId,
    /// The files to add. If empty, the addition takes effect only if the item already exists or replaces another item through `takes_over`.
    pub files: Vec<File>,
    /// The version's metadata records, one per package index. Each record replaces the one that the command read for that index (see
    /// `as_of` in `Command::Add`), so it must [include](straightway_mirrors::record::ArtifactRecord::extend) the old content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<Record>,
    /// The branches and tags that should point to this version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<NewTag>,
    /// The eviction protection (hold) to set on the item. It replaces any hold with the same owner. `None` leaves the holds unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<NewHold>,
    /// An existing item that this item replaces. Its files and holds move here, and it is removed. Used for items that were created before
    /// their mirror was known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takes_over: Option<ItemId>,
}

/// An item or hold that must exist when a [`Command::Add`] is applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Precondition {
    /// The ledger has this item.
    Item(ItemId),
    /// The given owner has a hold on the given item.
    Hold(ItemId, Owner),
}

/// A request to protect an item from eviction, starting at the time of the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewHold {
    /// The owner on whose behalf the item is protected, such as a tag or a lock file.
    pub owner: Owner,
    /// The item's name as the operator spelled it.
    pub name: Text,
    /// Alternative names that the operator used for the item, such as a name with a tag in place of the version.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub typed_names: BTreeSet<Text>,
    /// The hold's duration in milliseconds, or `None` if it never expires.
    pub length_ms: Option<u64>,
}

/// A branch or tag to point at the version being added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTag {
    /// The name of the branch or tag.
    pub name: Text,
    /// The signature manifest's digest, if the tag points to a signature of the version rather than to the version itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<Text>,
    /// The cache key prefixes of the requests that resolve this tag.
    pub keys: BTreeSet<Text>,
}

/// Selects which holds (an item's protections from eviction) to release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldSelector {
    /// All holds of an item.
    Item(ItemId),
    /// The holds that the given owner has on the given item.
    One(ItemId, Owner),
}

/// Describes what an `rm` or `prune` command removes. Cached files are deleted once no remaining item or lease uses them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Removal {
    /// Repositories to remove, with all versions that they have when the change is applied.
    pub repositories: Vec<RepositoryId>,
    /// The items to remove, even if they are protected from eviction. Tags that point to a removed model or image are removed too, so that
    /// they do not fall back to an older version. The exception is an unprotected, partially warmed item, whose tags stay.
    pub items: Vec<ItemId>,
    /// Tags to remove without removing their version. A tag that has moved since `as_of` is left alone.
    pub tags: Vec<(RepositoryId, Text)>,
    /// The ledger's version vector from before the command resolved its tags. It is used to detect concurrent changes.
    pub as_of: Position,
    /// Holds to release without deleting the cached files that they protect.
    pub holds: Vec<HoldSelector>,
    /// Additional cached responses to delete, such as the files of artifacts that the ledger does not track.
    pub discards: Vec<Discard>,
    /// Cache key prefixes that must not be deleted, because other cached artifacts, possibly unknown to the ledger, use them.
    pub spared_stems: BTreeSet<Text>,
    /// True if `prune` selected the items. The removal is then rejected if any item has a [`PruneObstacle`](crate::PruneObstacle).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_pruning: bool,
}

/// An expired hold (an item's protection from eviction), or the expired lease of a command.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiry {
    /// An expired hold, as it was when the expiry was detected.
    Hold(ItemId, Hold),
    /// An expired lease, with the number of the change that last renewed it.
    Lease(LeaseId, u64),
}

impl Stamp {
    /// Sets the extra details for the audit history, replacing any existing note.
    #[must_use]
    pub fn with_note(self, note: Note) -> Self {
        Self { note: Some(Box::new(note)), ..self }
    }
}

impl Action {
    /// Whether the action can remove cached responses. A cache that has missed such an action must not keep serving those responses.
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
    /// Creates an empty addition for an item.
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
