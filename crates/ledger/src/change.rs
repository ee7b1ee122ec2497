//! [`Change`]: one entry of the cluster's log, or one durable write of a single node.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::names::{ItemId, LeaseId, LedgerId, MirrorId, Owner, RepositoryId, Text};
use crate::state::{Address, Content, File, Hold, Position, Record};

/// One change of a ledger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Who asked for it, and when.
    pub stamp: Stamp,
    /// What it does.
    pub action: Action,
}

/// The origin of a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stamp {
    /// The leader's time, in milliseconds since the Unix epoch. New holds count from it.
    pub time_ms: u64,
    /// The name of the operator's token.
    pub token: Option<Text>,
    /// The address of the operator's client. `None`: the node acts by itself.
    pub client: Option<Text>,
}

/// What a change does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Protects keys for a running command, each with its bytes. The number of the change is the ID of the lease.
    BeginLease(BTreeMap<Text, u64>),
    /// Renews a lease, and adds keys to it or corrects their bytes.
    RenewLease(LeaseId, BTreeMap<Text, u64>),
    /// Gives up a lease, and what was staged under it.
    EndLease(LeaseId),
    /// Carries out a command, and ends its lease. With a lease, each file that it adds must have been leased and not purged since.
    /// Without one, it may add files that are not stored yet.
    Commit(Option<LeaseId>, Command),
    /// Renews a lease, and stores a part of a command's JSON under it. Repeating a part does no harm.
    Stage {
        /// The lease of the command.
        lease: LeaseId,
        /// The bytes before this part.
        offset: usize,
        /// The part.
        json: String,
    },
    /// As [`Self::Commit`], for the command that is staged under a lease.
    CommitStaged(LeaseId),
    /// Continues under a new ID. A copy does this before its first change of its own: a single node after each start, because its file may
    /// be a copy or a backup, and the founder of a cluster.
    Branch(LedgerId),
}

/// Something that has all of its effect or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// `import`, `warm` and `POST /api/keeps`. The tags of later additions win.
    Add {
        /// What it adds to each item.
        additions: Vec<Addition>,
        /// The position of the ledger before the command asked the service, or read a record.
        as_of: Position,
    },
    /// `--keep 0`. The files stay until they are evicted.
    Release(Vec<HoldSelector>),
    /// `rm`.
    Remove(Removal),
    /// Takes files out of all items and leases. The caches purge what it names, even if it is held.
    Purge(Vec<Purge>),
    /// Ends what an [`ExpiryWatch`](crate::ExpiryWatch) has found, unless it was renewed since.
    Expire(Vec<Expiry>),
    /// Drops versions whose files were evicted. It spares those that are held or were added again, and those that an own name needs.
    Forget {
        /// The versions.
        items: Vec<ItemId>,
        /// The position of the ledger before the caches were searched.
        as_of: Position,
    },
    /// The service has refused a login, which may then read no version of the repository.
    Revoke {
        /// The repository.
        repository: RepositoryId,
        /// The login, as the keys of its responses name it.
        login: Text,
    },
    /// The service has admitted a login to a version. That has no effect if the login was revoked meanwhile.
    Admit {
        /// The version.
        item: ItemId,
        /// The login, as in [`Self::Revoke`].
        login: Text,
        /// The position of the ledger before the service was asked.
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
    /// At least one file.
    pub files: Vec<File>,
    /// The records of a version. Each replaces the one that its index had at `as_of`, so it must [include](straightway_mirrors::record::ArtifactRecord::extend) that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<Record>,
    /// The branches and tags that name a version from now on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<NewTag>,
    /// It replaces the hold of the same owner. `None`: the holds stay as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<NewHold>,
    /// The login that has fetched a version. It counts as [admitted](Command::Admit) at `as_of`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reader: Option<Text>,
}

/// A hold that begins with its change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewHold {
    /// On whose behalf it is set.
    pub owner: Owner,
    /// `None`: it has no end.
    pub length_ms: Option<u64>,
}

/// A branch or tag, as in [`TagEntry`](crate::TagEntry).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTag {
    /// Its name.
    pub name: Text,
    /// The digest that it names, if that is a signature of the version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<Text>,
    /// The stems at which clients ask for it.
    pub keys: BTreeSet<Text>,
}

/// Holds that are to end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldSelector {
    /// All holds of an item.
    Item(ItemId),
    /// The holds of an owner, on any item.
    Owner(Owner),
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
    /// Tags that go although their version stays.
    pub tags: Vec<(RepositoryId, Text)>,
    /// Holds that end although their item stays.
    pub holds: Vec<HoldSelector>,
    /// Keys that go besides, such as those of stored artifacts without a record.
    pub unrecorded_keys: BTreeSet<Text>,
    /// The keys that other stored artifacts without a record use.
    pub spared_keys: BTreeSet<Text>,
}

/// The files that a purge covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purge {
    /// Those with this stem or blob.
    Key(Text),
    /// Those whose stem or blob begins with it. An empty one covers all.
    Prefix(Text),
    /// Those with this among their [`File::purge_tags`].
    Tag(Text),
}

/// Something whose time is over.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiry {
    /// A hold, with the end that was found.
    Hold(ItemId, Hold),
    /// A lease, with the number of its last renewal.
    Lease(LeaseId, u64),
}

impl Command {
    /// The actions that commit it under a lease, in their order. None has more than `part_bytes` of its JSON, or one character.
    pub fn into_actions(self, lease: LeaseId, part_bytes: usize) -> Vec<Action> {
        // All maps of a command have texts or numbers as keys, so this cannot fail.
        let json = serde_json::to_string(&self).unwrap_or_default();
        if json.len() <= part_bytes {
            return vec![Action::Commit(Some(lease), self)];
        }
        let mut actions = Vec::new();
        let mut offset = 0;
        while offset < json.len() {
            let end = json
                .floor_char_boundary(offset + part_bytes)
                .max(json.ceil_char_boundary(offset + 1));
            actions.push(Action::Stage { lease, offset, json: json[offset..end].to_owned() });
            offset = end;
        }
        actions.push(Action::CommitStaged(lease));
        actions
    }
}
