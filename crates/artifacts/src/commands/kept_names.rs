//! [`KeptNames`]: the kept artifacts that a purge or removal affects. It does no I/O.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use straightway_cache::Purge;
use straightway_ledger::{
    self as ledger, Command, HoldSelector, Item, ItemId, Ledger, Removal, TagChanges,
};
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::ArtifactRecord;

use crate::keep::versions_of;
use crate::ledger::ledger_purge;

/// Maximum number of artifact names in a response.
const MAX_NAMES: usize = 100;

/// The eviction-protected artifacts that a purge or removal affects. An empty value serializes to no JSON fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptNames {
    /// The names of the affected artifacts, truncated to the first 100 in sort order.
    #[serde(rename = "kept", skip_serializing_if = "BTreeSet::is_empty")]
    pub names: BTreeSet<String>,
    /// The number of artifacts, including those that `names` leaves out.
    #[serde(rename = "kept_total", skip_serializing_if = "is_default")]
    pub total: usize,
    /// The own versions that a purge covers and leaves as they are, truncated to the first 100 in sort order.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub spared: BTreeSet<String>,
    /// The number of these, including those that `spared` leaves out.
    #[serde(skip_serializing_if = "is_default")]
    pub spared_total: usize,
    /// Whether the purge removes its objects one by one, because it covers a key of an own version.
    #[serde(skip)]
    pub is_split: bool,
    /// The tags that move or go, also those of imported versions that are not kept.
    #[serde(flatten)]
    pub tags: TagChanges,
}

impl KeptNames {
    pub(super) fn from_purge(state: &Ledger, purges: &[Purge], tagged_keys: &[String]) -> Self {
        let key_purges = tagged_keys.iter().map(|key| ledger::Purge::Key(key.as_str().into()));
        let purges: Vec<_> = purges.iter().filter_map(ledger_purge).chain(key_purges).collect();
        let items = state.items_covered_by(purges.iter().cloned());
        let is_own = |id: &&ItemId| state.item(id).is_some_and(Item::is_own);
        let (mut spared, taken): (Vec<_>, Vec<_>) = items.iter().partition(is_own);
        let with_successors = state.items_covered_by(purges.iter().filter_map(successors_of));
        spared.extend(with_successors.iter().filter(is_own));
        let is_split = purges.iter().any(|purge| state.has_own_file_in(purge));
        let tags = state.tag_changes(&Command::PurgeSparingOwn { purges, tagged_keys: Vec::new() });
        Self { is_split, tags, ..Self::from_items(state, taken, spared) }
    }

    pub(super) fn from_removal(ledger: &Ledger, name: &ArtifactName, removal: &Removal) -> Self {
        let mut tags = ledger.tag_changes(&Command::Remove(removal.clone()));
        // Clients that name no tag need the default one, so its loss deserves the warning even if the operator has named it.
        if let Some(tag) =
            name.version.as_deref().filter(|tag| Some(*tag) != name.kind.default_version())
        {
            tags.expect_removal(tag);
        }
        let versions =
            removal.repositories.iter().flat_map(|name| ledger.versions(name)).map(|(id, _)| id);
        let released_items = removal.holds.iter().map(HoldSelector::item);
        let items = removal.items.iter().chain(versions).chain(released_items);
        let mut spared = Vec::new();
        if name.is_beginning {
            spared.extend(
                versions_of(ledger, name).filter(|(_, item)| item.is_own()).map(|(id, _)| id),
            );
        }
        Self { tags, ..Self::from_items(ledger, items.collect(), spared) }
    }

    fn from_items(ledger: &Ledger, taken: Vec<&ItemId>, spared: Vec<&ItemId>) -> Self {
        let kept_name = |id: &ItemId| Some(ledger.item(id)?.holds().next()?.name.to_string());
        let (names, total) = truncate(taken.into_iter().filter_map(kept_name).collect(), 0);
        let spared = spared.into_iter().map(|id| kept_name(id).unwrap_or_else(|| id.to_string()));
        let (spared, spared_total) = truncate(spared.collect(), 0);
        Self { names, total, spared, spared_total, ..Self::default() }
    }

    /// Whether no kept artifact is affected.
    pub fn is_empty(&self) -> bool {
        self.total == 0
    }

    /// Returns how many affected artifacts are missing from the truncated `names` list.
    pub fn unnamed(&self) -> usize {
        self.total.saturating_sub(self.names.len())
    }

    /// Returns how many own versions are missing from the truncated `spared` list.
    pub fn unnamed_spared(&self) -> usize {
        self.spared_total.saturating_sub(self.spared.len())
    }

    /// Merges in the artifacts affected by another purge. `total` may overcount, because duplicates are detected only among the listed
    /// `names`.
    pub fn merge(&mut self, other: Self) {
        let unnamed = self.unnamed().saturating_add(other.unnamed());
        (self.names, self.total) = truncate(&self.names | &other.names, unnamed);
        let unnamed = self.unnamed_spared().saturating_add(other.unnamed_spared());
        (self.spared, self.spared_total) = truncate(&self.spared | &other.spared, unnamed);
        self.tags.merge(other.tags);
    }
}

/// What stands in the place of a purged key if an update has replaced its file. An operator knows that only by its link.
fn successors_of(purge: &ledger::Purge) -> Option<ledger::Purge> {
    let ledger::Purge::Key(key) = purge else { return None };
    Some(ledger::Purge::Prefix(ArtifactRecord::successor_prefix(key).into()))
}

/// Returns the first of `names`, and the number of all of them with `unnamed` further ones.
fn truncate(names: BTreeSet<String>, unnamed: usize) -> (BTreeSet<String>, usize) {
    let total = names.len().saturating_add(unnamed);
    (names.into_iter().take(MAX_NAMES).collect(), total)
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(numbers: std::ops::Range<usize>) -> KeptNames {
        let (names, total) = truncate(numbers.map(|number| format!("{number:03}")).collect(), 0);
        KeptNames {
            spared: names.clone(),
            spared_total: total,
            names,
            total,
            ..KeptNames::default()
        }
    }

    #[test]
    fn the_names_are_bounded_and_all_are_counted() {
        let mut kept = numbered(0..60);
        kept.merge(numbered(50..300));
        assert_eq!((kept.names.len(), kept.total), (MAX_NAMES, 300));
        assert_eq!((kept.spared.len(), kept.spared_total), (MAX_NAMES, 300));
        assert_eq!(serde_json::json!(numbered(0..0)).to_string(), "{}");
    }
}
