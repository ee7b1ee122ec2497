//! [`Change`]: one entry of the cluster's log, or one durable write of a single node.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::names::{HoldOwner, ItemId, LeaseId, LedgerId, MirrorId, RepositoryId, Text};
use crate::state::{
    Discard, File, HistoryItem, HistoryTarget, Hold, LeasePhase, LedgerContent, MirrorAddress,
    Purge, Record, Revocation, VersionVector,
};

/// One change of a ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Who asked for the change, and when.
    pub stamp: ChangeStamp,
    /// What the change does.
    pub action: Action,
}

/// Who requested a change, and when.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangeStamp {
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
    pub note: Option<Box<HistoryNote>>,
}

/// Details for the [`History`](crate::History) that cannot be derived from the command.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryNote {
    /// The name, key, prefix or tag that the operator passed to the command. If set, a history entry is written even if the command changes
    /// nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<HistoryTarget>,
    /// The cached versions that the command removes. They are listed here because the ledger does not track versions that clients merely
    /// pulled.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub items: Vec<HistoryItem>,
    /// The changes of own packages' tags and deprecations, which only their records show. Earlier releases leave them out of the history.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub label_changes: Vec<HistoryItem>,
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
    /// Executes a command. If a lease is given, it must cover every file that the command adds, and those files must not have been purged
    /// since they were leased. The lease then ends.
    Commit(Option<LeaseId>, Command),
    /// Gives this copy of the ledger a new ID, so that its future changes cannot be confused with another copy's. A node that founds a
    /// cluster does this before its first change. A standalone node does it after each start, because its cache file may be a copy or a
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
        /// The ledger's version vector, captured before the command read the existing metadata records. The command may not have seen
        /// records added after that point, so it does not replace them.
        as_of: VersionVector,
        /// The current route paths and origins of each mirror that `additions` refers to.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        addresses: Vec<(MirrorId, MirrorAddress)>,
        /// The items and holds (eviction protections) that must still exist. If any is gone, the command is rejected. This stops a renewal
        /// from recreating an item or hold that was removed in the meantime.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        preconditions: Vec<Precondition>,
    },
    /// Releases holds (eviction protections), so that their files can be evicted again. Used for `--keep 0`.
    Release(Vec<HoldSelector>),
    /// Removes artifacts, for the `rm` command.
    Remove(Removal),
    /// As a [pruning](Removal::is_pruning) [`Self::Remove`], except that the tags which it removes spare no version. It is a command of its
    /// own, because members of earlier releases would refuse that one, and carry on without it.
    PruneWithTags(Removal),
    /// Removes the matching files from all ledger items and from the leases of running commands. The caches delete the matching responses,
    /// even those protected from eviction.
    Purge {
        /// The keys, prefixes and tags to purge.
        purges: Vec<Purge>,
        /// The cache keys known to carry a purged tag. They are passed in because the ledger's record of tags may be out of date.
        tagged_keys: Vec<Text>,
    },
    /// As [`Self::Purge`], but leaves own versions and their files as they are. It is a command of its own, because stored ledgers and
    /// members of earlier releases must go on applying the other one as they did.
    PurgeSparingOwn {
        /// The keys, prefixes and tags to purge.
        purges: Vec<Purge>,
        /// The cache keys known to carry a purged tag.
        tagged_keys: Vec<Text>,
    },
    /// Updates the purge tags recorded for the given cache keys.
    Retag(BTreeMap<Text, BTreeSet<Text>>),
    /// Removes the responses cached for credentials that have lost access.
    Revoke(Vec<Revocation>),
    /// Ends the holds and leases that an [`ExpiryTracker`](crate::ExpiryTracker) found expired, unless they have been renewed since.
    Expire(Vec<Expiry>),
    /// Removes versions from the ledger after their files were evicted. A version stays if it is protected from eviction, or was added
    /// again since `as_of`. A model version imported from a local folder also stays if it has a tag, or if the model has no other version
    /// imported that way.
    Forget {
        /// The versions to drop.
        items: Vec<ItemId>,
        /// The ledger's version vector, captured before the scan for evicted files. If an item has gained files since then, it is not
        /// removed.
        as_of: VersionVector,
    },
    /// Replaces the recorded paths and origins of a mirror's routes.
    SetAddresses(MirrorId, Vec<MirrorAddress>),
    /// Merges a joining node's ledger into this ledger. The result is the union of their entries, minus the entries that either ledger has
    /// seen and then removed.
    Merge(Box<LedgerContent>),
}

/// The files, metadata, tags and eviction protection that a command adds to one ledger item (an artifact version or a group of paths).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addition {
    /// The ID of the item to add to. The item is created if it does not exist.
    pub item: ItemId,
    /// The files to add. If empty, the addition takes effect only if the item already exists or replaces another item through `takes_over`.
    pub files: Vec<File>,
    /// The version's metadata records, one per package index. They overwrite the existing records that the command has seen (see `as_of` in
    /// `Command::Add`). Each new record must therefore [include](straightway_mirrors::record::ArtifactRecord::extend) the content of the
    /// record that it overwrites.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<Record>,
    /// The branches and tags that should point to this version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<NewTag>,
    /// The eviction protection (hold) to set on the item. It replaces any hold with the same owner. `None` leaves the holds unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<NewHold>,
    /// An old ledger item to merge into `item`. The old item's files and holds (eviction protections) move to `item`, and the old item is
    /// removed. This is needed if the old item was created before its mirror was known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takes_over: Option<ItemId>,
    /// The keys of the files that `files` replace. They leave all items and leases, and their responses are deleted. Give each a
    /// [`Precondition::File`], because a member of an earlier release would pass over this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub superseded_keys: Vec<Text>,
}

/// A condition that must be true when a [`Command::Add`] is applied, or else the command is rejected. It keeps a renewal from recreating an
/// item or hold that another command has removed in the meantime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Precondition {
    /// The item (an artifact version or a group of paths) with this ID must still be in the ledger.
    Item(ItemId),
    /// The owner, such as a lock file, must still have a hold on the item, which protects the item from eviction.
    Hold(ItemId, HoldOwner),
    /// The item must still have the file with this key and [generation](File::generation). A member of an earlier release cannot read
    /// this, and fetches the whole ledger.
    File(ItemId, Text, Option<u32>),
}

/// A request to protect an item from eviction, starting at the time of the change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewHold {
    /// The owner on whose behalf the item is protected, such as a tag or a lock file.
    pub owner: HoldOwner,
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
    /// If the tag points to a signature of the version, the digest of that signature's manifest. `None` if the tag points to the version
    /// itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<Text>,
    /// The cache key prefixes of the responses that map this tag to a version.
    pub keys: BTreeSet<Text>,
}

/// Selects which holds (an item's protections from eviction) to release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldSelector {
    /// All holds of an item.
    Item(ItemId),
    /// The holds that the given owner has on the given item.
    One(ItemId, HoldOwner),
}

/// Describes what an `rm` or `prune` command removes. Cached files are deleted once no remaining item or lease uses them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Removal {
    /// Repositories to remove, with all versions that they have when the change is applied.
    pub repositories: Vec<RepositoryId>,
    /// The ledger items to remove, even if they are protected from eviction. Removing a model or image version also removes its tags, which
    /// would otherwise fall back to an older version. However, if the version is unprotected and `warm` fetched only part of it, its tags
    /// stay.
    pub items: Vec<ItemId>,
    /// Tags to remove without removing their version. A tag that has moved since `as_of` is left alone.
    pub tags: Vec<(RepositoryId, Text)>,
    /// The ledger's version vector, captured before the command resolved tag names to versions. Used to detect changes made since then.
    pub as_of: VersionVector,
    /// The holds (eviction protections) to release. Their files stay in the cache.
    pub holds: Vec<HoldSelector>,
    /// Additional cached responses to delete, such as the files of artifacts that the ledger does not track.
    pub discards: Vec<Discard>,
    /// Cache key prefixes that must not be deleted, because other cached artifacts, possibly unknown to the ledger, use them.
    pub spared_stems: BTreeSet<Text>,
    /// Whether this removal comes from the `prune` command. If so, it is rejected when any item is still needed, for example by a tag or a
    /// lock file (see [`PruneObstacle`](crate::PruneObstacle)).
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

impl ChangeStamp {
    /// Sets the extra details for the audit history, replacing any existing note.
    #[must_use]
    pub fn with_note(self, note: HistoryNote) -> Self {
        Self { note: Some(Box::new(note)), ..self }
    }
}

impl Action {
    /// Whether the action can remove cached responses. A cache that has missed such an action must not keep serving those responses.
    pub fn removes_responses(&self) -> bool {
        if let Self::Commit(_, Command::Add { additions, .. }) = self {
            return additions.iter().any(|addition| !addition.superseded_keys.is_empty());
        }
        matches!(
            self,
            Self::Commit(
                _,
                Command::Remove(_)
                    | Command::PruneWithTags(_)
                    | Command::Purge { .. }
                    | Command::PurgeSparingOwn { .. }
                    | Command::Revoke(_)
                    | Command::Merge(_)
            )
        )
    }
}

impl HoldSelector {
    /// The item whose holds are selected.
    pub fn item(&self) -> &ItemId {
        let (Self::Item(id) | Self::One(id, _)) = self;
        id
    }

    /// Whether `hold`, which is one of that item, is selected.
    pub fn selects(&self, hold: &Hold) -> bool {
        match self {
            Self::Item(_) => true,
            Self::One(_, owner) => hold.owner == *owner,
        }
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
            superseded_keys: Vec::new(),
        }
    }
}
