//! [`Item`]: the files, records and holds of one version, or of some held paths.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use straightway_mirrors::record::{ArtifactRecord, RecordReason};

use super::facts::{MergeSides, OrSet};
use super::file::File;
use super::position::{ChangeId, VersionVector};
use crate::names::{HoldOwner, Text};

/// One entry of the ledger: an artifact version, or a group of paths that are protected from eviction. It lists the files, and the *holds*
/// that protect them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Item {
    files: OrSet<File>,
    #[serde(skip_serializing_if = "OrSet::is_empty")]
    records: OrSet<Record>,
    #[serde(skip_serializing_if = "OrSet::is_empty")]
    holds: OrSet<Hold>,
    /// When the item was added. There is more than one value only after a merge.
    #[serde(skip_serializing_if = "OrSet::is_empty")]
    arrivals: OrSet<ChangeTime>,
}

/// When a change happened. Values are ordered by change number, regardless of the wall-clock time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChangeTime {
    /// The number of the change.
    pub number: u64,
    /// The time of the change, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// An [`ArtifactRecord`] stored as JSON text, which takes a tenth of the memory of the parsed form.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Record {
    /// The package index of the record. A version has a record for each index that lists it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    index: Option<Text>,
    /// The number of the change that added this record. It orders the records of the same package index.
    number: u64,
    reason: RecordReason,
    is_own: bool,
    /// Other names of the artifact's repository. They are copied from `json`, so that startup need not parse it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    aliases: Vec<Text>,
    json: Text,
}

/// Protects the files of an item from eviction.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hold {
    /// The owner on whose behalf the item is protected, such as a tag or a lock file.
    pub owner: HoldOwner,
    /// The held item's name, as the operator spelled it.
    pub name: Text,
    /// Other names that the operator used to keep this item, such as a name with a tag in place of the version.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub typed_names: BTreeSet<Text>,
    /// When the hold expires.
    pub end: HoldEnd,
}

/// The expiry of a hold (a protection from eviction). A later expiry compares as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldEnd {
    /// The protection has an expiry time, but does not end by itself at that time. It ends when an [`Expiry`](crate::Expiry) is applied to
    /// the ledger.
    At {
        /// The end of the hold, in milliseconds since the Unix epoch.
        time_ms: u64,
        /// For how long the hold was set, in milliseconds.
        length_ms: u64,
    },
    /// The hold lasts until a command ends it.
    Never,
}

impl HoldEnd {
    /// The end of a hold that begins at `time_ms` and lasts for `length_ms`, or else for ever.
    pub fn after(time_ms: u64, length_ms: Option<u64>) -> Self {
        length_ms.map_or(Self::Never, |length_ms| Self::At {
            time_ms: time_ms.saturating_add(length_ms),
            length_ms,
        })
    }
}

impl Item {
    /// Iterates over the item's files in cache key order. If a merge left several entries for a key, returns only the newest.
    pub fn files(&self) -> impl Iterator<Item = &File> {
        let by_key = self.files.entries().chunk_by(|fact, next| fact.value.key == next.value.key);
        by_key.filter_map(|group| Some(&group.iter().max_by_key(|fact| fact.made_by)?.value))
    }

    /// Returns the entries of the file with the cache key `key`.
    pub(crate) fn files_at<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a File> {
        let entries = self.files.entries();
        let start = entries.partition_point(|fact| *fact.value.key < *key);
        entries[start..].iter().map(|fact| &fact.value).take_while(move |file| *file.key == *key)
    }

    /// Returns the holds that protect this item from eviction. After a ledger merge, one owner may have several holds.
    pub fn holds(&self) -> impl Iterator<Item = &Hold> {
        self.holds.values()
    }

    /// Returns when the item's last hold expires, or `None` if the item has no holds.
    pub fn held_until(&self) -> Option<HoldEnd> {
        self.holds().map(|hold| hold.end).max()
    }

    /// Parses and returns the item's metadata records, one for each package index that lists the item.
    pub fn records(&self) -> impl Iterator<Item = ArtifactRecord> {
        let by_index =
            self.records.entries().chunk_by(|fact, next| fact.value.index == next.value.index);
        by_index.filter_map(|group| {
            let newest_first = group.iter().rev().map(|fact| &fact.value.json);
            let artifacts =
                newest_first.filter_map(|json| serde_json::from_str::<ArtifactRecord>(json).ok());
            artifacts.reduce(|mut newest, older| {
                newest.extend(&older);
                newest
            })
        })
    }

    /// The length of the JSON that [`Self::records`] parses.
    pub fn record_bytes(&self) -> usize {
        self.records.values().map(|record| record.json.len()).sum()
    }

    /// When the item was first added. Importing or keeping it again does not update this.
    pub fn arrival(&self) -> Option<ChangeTime> {
        self.arrivals.values().next_back().copied()
    }

    pub(crate) fn record_arrival(&mut self, change: ChangeId, time_ms: u64) {
        if self.arrivals.is_empty() {
            self.arrivals.add([ChangeTime { number: change.number, time_ms }], change);
        }
    }

    /// Whether the item has a metadata [`Record`].
    pub fn is_recorded(&self) -> bool {
        !self.records.is_empty()
    }

    /// Why this item is in the ledger: it was protected from eviction (`Kept`), partly prefetched (`Chosen`) or imported (`Imported`). A
    /// later command can only change the reason to one that comes later in this list.
    pub fn reason(&self) -> RecordReason {
        self.records.values().map(|record| record.reason).max().unwrap_or(RecordReason::Kept)
    }

    /// Whether the item was imported from a local folder, in which case its name is never requested upstream.
    pub fn is_own(&self) -> bool {
        self.records.values().any(|record| record.is_own)
    }

    /// Whether this is an own version, and the hold of `owner` is its publisher's, which only its own end or a removal may end.
    ///
    /// That is the hold of each import. Without one, the longest hold that is not a
    /// lock's stands in, because a model may have been kept only after its import.
    pub fn is_published_by(&self, owner: &HoldOwner) -> bool {
        if !self.is_own() {
            return false;
        }
        if self.holds().any(|hold| hold.owner.is_import()) {
            return owner.is_import();
        }
        let holds = self.holds().filter(|hold| !matches!(hold.owner, HoldOwner::Lock(_)));
        holds.max_by_key(|hold| hold.end).is_some_and(|longest| longest.owner == *owner)
    }

    /// Whether this site has made the version from a folder.
    pub(crate) fn is_local(&self) -> bool {
        self.records.values().any(Record::is_local)
    }

    /// Returns the aliases of the item's repository, each with the sequence number of the change that recorded it.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = (&Text, u64)> {
        self.records
            .values()
            .flat_map(|record| record.aliases.iter().map(|alias| (alias, record.number)))
    }

    /// Whether this item should stay in the ledger. An item that is protected from eviction, was imported or was partly prefetched by
    /// `warm` stays as long as it has files. A model imported from a local folder stays even without files, so that its name is never
    /// requested upstream.
    pub(crate) fn should_retain(&self) -> bool {
        let is_wanted = self.is_held() || self.reason() != RecordReason::Kept;
        self.is_own() || is_wanted && !self.files.is_empty()
    }

    /// Whether a hold protects the item from eviction.
    pub fn is_held(&self) -> bool {
        !self.holds.is_empty()
    }

    /// Whether the `warm` command fetched only some of this version's files, and those files are unprotected from eviction.
    pub fn is_partial_and_unheld(&self) -> bool {
        !self.is_held() && self.reason() == RecordReason::Chosen
    }

    /// The number of the item's files, records and holds.
    pub(crate) fn entry_count(&self) -> usize {
        self.files.entries().len() + self.records.entries().len() + self.holds.entries().len()
    }

    /// The number of the last change that has added the item's files or kept them again.
    pub fn last_addition(&self) -> u64 {
        self.files.entries().iter().map(|fact| fact.made_by.number).max().unwrap_or_default()
    }

    /// Whether a file was added by a change that a ledger at `position` has not seen.
    pub fn has_file_unknown_to(&self, position: &VersionVector) -> bool {
        self.files.unknown_to(position).next().is_some()
    }

    /// Iterates over all of the item's file entries. Unlike [`Self::files`], this includes duplicates that a ledger merge left under one
    /// cache key.
    pub fn all_files(&self) -> impl Iterator<Item = &File> {
        self.files.values()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Text> {
        self.all_files().flat_map(File::keys).map(|(key, _)| key)
    }

    pub(crate) fn is_own_unknown_to(&self, position: &VersionVector) -> bool {
        self.records.unknown_to(position).any(|record| record.is_own)
    }

    pub(crate) fn is_held_unknown_to(&self, position: &VersionVector) -> bool {
        self.holds.unknown_to(position).next().is_some()
    }

    /// Adds `files`. Each replaces any existing entry with the same cache key, and inherits missing details from that entry.
    pub(crate) fn add_files(&mut self, files: Vec<File>, change: ChangeId) {
        let mut new_files = BTreeMap::new();
        for mut file in files {
            if let Some(old_file) = new_files.remove(&file.key) {
                file.complete_from(&old_file);
            }
            new_files.insert(file.key.clone(), file);
        }
        self.files.remove(|old_file| {
            new_files.get_mut(&old_file.key).map(|file| file.complete_from(old_file)).is_some()
        });
        self.files.add(new_files.into_values(), change);
    }

    /// Adds `record`. It replaces each record that has the same package index and already existed at the ledger position `as_of`. The old
    /// and new JSON are not merged here, because members on different releases would produce different results.
    pub(crate) fn add_record(
        &mut self,
        mut record: Record,
        as_of: &VersionVector,
        change: ChangeId,
    ) {
        record.number = change.number;
        self.records.remove_known_to(as_of, |old_record| {
            let is_replaced = old_record.index == record.index;
            if is_replaced {
                record.reason = record.reason.max(old_record.reason);
                record.is_own |= old_record.is_own;
            }
            is_replaced
        });
        self.records.add([record], change);
    }

    /// Adds `holds` (protections from eviction). A new hold replaces the earlier holds of the same owner. A hold owned by `HoldOwner::Exact`
    /// replaces all earlier holds. The item's content is also marked as newly added by `change`, so that it survives a merge with a ledger
    /// that removed it concurrently.
    pub(crate) fn set_holds(&mut self, mut holds: Vec<Hold>, change: ChangeId) {
        self.holds.remove(|old_hold| {
            let replaces =
                |hold: &&mut Hold| hold.owner == HoldOwner::Exact || hold.owner == old_hold.owner;
            let Some(successor) = holds.iter_mut().find(replaces) else { return false };
            successor.typed_names.extend(old_hold.typed_names.iter().cloned());
            true
        });
        self.holds.add(holds, change);
        self.files.confirm(change);
        self.records.confirm(change);
        self.arrivals.confirm(change);
    }

    pub(crate) fn add_holds(&mut self, holds: Vec<Hold>, change: ChangeId) {
        self.holds.add(holds, change);
    }

    pub(crate) fn end_holds(&mut self, is_ended: impl FnMut(&Hold) -> bool) {
        self.holds.remove(is_ended);
    }

    /// Replaces the purge tags of the files whose keys are in `purge_tags`.
    pub(crate) fn retag(
        &mut self,
        purge_tags: &BTreeMap<&Text, &BTreeSet<Text>>,
        change: ChangeId,
    ) {
        let with_new_tags = |file: &File| {
            Some(File { purge_tags: (*purge_tags.get(&file.key)?).clone(), ..file.clone() })
        };
        let files: Vec<_> = self.files().filter_map(with_new_tags).collect();
        self.files.remove(|old_file| purge_tags.contains_key(&old_file.key));
        self.files.add(files, change);
    }

    /// Removes purged files, so that they are neither protected nor refetched. `FileRole` ranks the files by how essential they are. If all
    /// of this item's highest-ranked files are purged, the remaining files lose their protection from eviction too.
    pub(crate) fn drop_files(&mut self, is_purged: impl FnMut(&File) -> bool) {
        let highest_role = |files: &OrSet<File>| files.values().map(|file| file.role).max();
        let old_highest_role = highest_role(&self.files);
        self.files.remove(is_purged);
        if highest_role(&self.files) != old_highest_role {
            self.end_holds(|_| true);
        }
    }

    pub(crate) fn merge(&mut self, joiner: &Self, sides: MergeSides<'_>) {
        self.files.merge(&joiner.files, sides);
        self.records.merge(&joiner.records, sides);
        self.holds.merge(&joiner.holds, sides);
        self.arrivals.merge(&joiner.arrivals, sides);
    }
}

impl Record {
    /// Serializes the record of an artifact. The ledger ignores any tags in the record, so pass them in
    /// [`Addition::tags`](crate::Addition::tags).
    pub fn new(artifact: &ArtifactRecord, reason: RecordReason) -> Self {
        Self {
            index: artifact.index.as_deref().map(Text::from),
            number: 0,
            reason,
            is_own: artifact.is_own,
            aliases: artifact.aliases.iter().map(|alias| Text::from(alias.as_str())).collect(),
            // Serialization cannot fail, because every map in a record has string keys.
            json: serde_json::to_string(artifact).unwrap_or_default().into(),
        }
    }

    pub(crate) fn is_own(&self) -> bool {
        self.is_own
    }

    /// Reads [`ArtifactRecord::is_local`] without building the list of files.
    pub(crate) fn is_local(&self) -> bool {
        #[derive(Deserialize)]
        struct Provenance {
            local: bool,
        }
        self.is_own
            && serde_json::from_str::<Provenance>(&self.json).is_ok_and(|fields| fields.local)
    }

    pub(crate) fn is_imported(&self) -> bool {
        self.reason == RecordReason::Imported
    }
}
