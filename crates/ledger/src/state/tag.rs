//! [`TagHistory`]: the versions that a branch or tag has named, in the ledger's order.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::facts::{MergeSides, OrSetEntry};
use super::item::ChangeTime;
use super::position::{ChangeId, VersionVector};
use crate::names::Text;

/// One entry in the history of a branch or tag: a version that it has pointed to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TagEntry {
    /// The commit, digest or package version that the tag pointed to.
    pub version: Text,
    /// The signature manifest's digest, if the tag points to a signature of the version rather than to the version itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<Text>,
    /// The cache key prefixes of the responses that map this tag to a version. Purging any of these prefixes also removes the tag.
    pub keys: BTreeSet<Text>,
    /// When the tag was set, in milliseconds since the Unix epoch. Used to decide whether this entry or the last upstream response is
    /// newer. It does not determine the order of the entries.
    pub time_ms: u64,
}

/// The versions that a branch or tag has pointed to, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TagHistory(Vec<OrSetEntry<TagEntry>>);

impl TagHistory {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &TagEntry> {
        self.0.iter().rev().map(|fact| &fact.value)
    }

    /// Returns each version that the tag has pointed to and when it was set, oldest first. Empty if the tag has never moved.
    pub(crate) fn moves(&self) -> impl Iterator<Item = (&Text, ChangeTime)> {
        let moves = self.0.iter().filter(|fact| self.0.len() > 1 && fact.value.signature.is_none());
        moves.map(|OrSetEntry { value, made_by }| {
            (&value.version, ChangeTime { number: made_by.number, time_ms: value.time_ms })
        })
    }

    /// When the tag last came to point to `version` itself.
    pub(crate) fn last_move_to(&self, version: &str) -> Option<ChangeTime> {
        let OrSetEntry { value, made_by } =
            self.0.iter().rfind(|it| *it.value.version == *version)?;
        let moment = ChangeTime { number: made_by.number, time_ms: value.time_ms };
        value.signature.is_none().then_some(moment)
    }

    /// Whether the given ledger copy has seen every entry in this tag history.
    pub(crate) fn is_known_to(&self, position: &VersionVector) -> bool {
        self.0.iter().all(|fact| position.has(fact.made_by))
    }

    /// Appends `entries`, retaining only the newest entry for each version.
    pub(crate) fn extend(&mut self, entries: Vec<TagEntry>, change: ChangeId) {
        self.0.extend(entries.into_iter().map(|value| OrSetEntry { value, made_by: change }));
        let mut seen_versions = BTreeSet::new();
        self.0.reverse();
        self.0.retain(|fact| seen_versions.insert(fact.value.version.clone()));
        self.0.reverse();
    }

    pub(crate) fn remove(&mut self, mut is_removed: impl FnMut(&TagEntry) -> bool) {
        self.0.retain(|fact| !is_removed(&fact.value));
    }

    /// Merges the tag history `joiner` into this one, preserving the order within each. If both sides moved the tag concurrently, the local
    /// entries are placed last, so the local change wins.
    pub(crate) fn merge(&mut self, joiner: &Self, sides: MergeSides<'_>) {
        let local = std::mem::take(&mut self.0);
        let local_indices: BTreeMap<_, _> = local.iter().zip(0..).collect();
        let last_known_before =
            |end: usize| local[..end].iter().rposition(|fact| sides.joiner.has(fact.made_by));
        // Each entry's sort key is `(index in self, index in joiner)`. A new entry from `joiner` takes the index of the local entry that it
        // follows.
        let mut merged_entries = Vec::new();
        let mut is_shared = vec![false; local.len()];
        let mut insert_after = last_known_before(local.len());
        for (joiner_index, fact) in joiner.0.iter().enumerate().rev() {
            if let Some(&local_index) = local_indices.get(fact) {
                is_shared[local_index] = true;
                insert_after = insert_after.min(last_known_before(local_index));
            } else if !sides.local.has(fact.made_by) {
                merged_entries.push(((insert_after, Some(joiner_index)), fact));
            }
        }
        for (local_index, fact) in local.iter().enumerate() {
            if is_shared[local_index] || !sides.joiner.has(fact.made_by) {
                merged_entries.push(((Some(local_index), None), fact));
            }
        }
        merged_entries.sort_by_key(|(sort_key, _)| *sort_key);
        self.0 = merged_entries.into_iter().map(|(_, fact)| fact.clone()).collect();
    }
}
