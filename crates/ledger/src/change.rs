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
    /// The wall-clock time of the change, in milliseconds since the Unix epoch. The duration of a new hold is measured from this time.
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
    /// Extra details for the history. If `None`, the change gets no history entry. Changes that predate the history therefore add no
    /// entries, however many a member replays.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<Box<Note>>,
}

/// Details for the [`History`](crate::History) that cannot be derived from the command.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// The target that the operator specified. If set, a history entry is written even if no item changes.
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
    /// Leases files for a running command. The number of the change is the ID of the lease.
    BeginLease(LeasePhase, Vec<File>),
    /// Renews a lease, and adds files to it or corrects them.
    RenewLease(LeaseId, LeasePhase, Vec<File>),
    /// Gives up a lease.
    EndLease(LeaseId),
    /// Executes a command and ends its lease, if any. With a lease, every file that the command adds must be leased and must not have been
    /// purged since.
    Commit(Option<LeaseId>, Command),
    /// Switches to a new ledger ID, so that a copy can diverge safely. A cluster's founder does this before its first change. So does a
    /// standalone node after each start, because its file may be a copy or a restored backup.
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
        /// The ledger's position before the command read existing records. Only records known at this position are replaced.
        as_of: Position,
        /// The current route addresses of the mirrors that the added items belong to.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        addresses: Vec<(MirrorId, Address)>,
    },
    /// Releases holds, for `--keep 0`. The files stay cached until they are evicted.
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
    /// Drops versions whose files were evicted. Skips versions that are held, were added again, or preserve the name or a tag of a model
    /// imported from a folder.
    Forget {
        /// The versions to drop.
        items: Vec<ItemId>,
        /// The position of the ledger before the caches were searched.
        as_of: Position,
    },
    /// Records where the routes of a mirror are now.
    SetAddresses(MirrorId, Vec<Address>),
    /// Merges the ledger of a joining node. An entry added by either side survives, unless the other side had seen it and removed it.
    Merge(Box<Content>),
}

/// What a command adds to one item.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addition {
    /// The item, which may be new.
    pub item: ItemId,
    /// The files to add. If empty, the addition takes effect only if the item already exists or replaces another item through `takes_over`.
    pub files: Vec<File>,
    /// The version's metadata records, one per package index. Each replaces the record stored for that index at `as_of`, so it must
    /// [include](straightway_mirrors::record::ArtifactRecord::extend) the old record's content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<Record>,
    /// The branches and tags that name a version from now on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<NewTag>,
    /// The hold to set, replacing any hold with the same owner. `None` leaves the holds unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<NewHold>,
    /// An older item whose files and holds move to this item, and which is then removed. It was created before the version's mirror was
    /// known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takes_over: Option<ItemId>,
}

/// A request to protect an item from eviction, starting at the time of the change.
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
    /// The signature manifest's digest, if the tag points to a signature of the version rather than to the version itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<Text>,
    /// The cache key prefixes of the requests that resolve this tag.
    pub keys: BTreeSet<Text>,
}

/// Selects the holds to release.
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
    /// Repositories to remove, with all versions that they have when the change is applied.
    pub repositories: Vec<RepositoryId>,
    /// Items to remove, with their holds. Tags pointing to a removed model or image are removed too, so that they do not fall back to an
    /// older version. Tags stay if the item was only partially warmed and not held.
    pub items: Vec<ItemId>,
    /// Tags to remove without removing their version. A tag that has moved since `as_of` is left alone.
    pub tags: Vec<(RepositoryId, Text)>,
    /// The ledger's position before the command resolved the tags.
    pub as_of: Position,
    /// Holds that end although their item stays.
    pub holds: Vec<HoldSelector>,
    /// Additional cached responses to delete, such as the files of artifacts that the ledger does not track.
    pub discards: Vec<Discard>,
    /// Cache key prefixes that must not be deleted, because other cached artifacts, possibly unknown to the ledger, use them.
    pub spared_stems: BTreeSet<Text>,
    /// True if `prune` selected the items. The removal is then rejected if any item has a [`PruneObstacle`](crate::PruneObstacle).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_pruning: bool,
}

/// A hold or a lease whose time is over.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiry {
    /// An expired hold, as it was when the expiry was detected.
    Hold(ItemId, Hold),
    /// An expired lease, with the number of the change that last renewed it.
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
