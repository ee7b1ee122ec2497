//! [`KeptNames`]: the kept artifacts that a purge or removal affects. It does no I/O.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use straightway_cache::Purge;
use straightway_ledger::{
    self as ledger, Command, HoldSelector, ItemId, Ledger, Removal, TagChanges,
};
use straightway_mirrors::ArtifactName;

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
    /// The tags that move or go, also those of imported versions that are not kept.
    #[serde(flatten)]
    pub tags: TagChanges,
}

impl KeptNames {
    pub(super) fn from_purge(state: &Ledger, purges: &[Purge], tagged_keys: &[String]) -> Self {
        let key_purges = tagged_keys.iter().map(|key| ledger::Purge::Key(key.as_str().into()));
        let purges: Vec<_> = purges.iter().filter_map(ledger_purge).chain(key_purges).collect();
        let items = state.items_purged_by(purges.iter().cloned());
        let tags = state.tag_changes(&Command::Purge { purges, tagged_keys: Vec::new() });
        Self { tags, ..Self::from_items(state, items.iter()) }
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
        Self { tags, ..Self::from_items(ledger, items) }
    }

    fn from_items<'a>(ledger: &Ledger, items: impl Iterator<Item = &'a ItemId>) -> Self {
        let holds = items.filter_map(|id| ledger.item(id)?.holds().next());
        Self::from_names(holds.map(|hold| hold.name.to_string()).collect())
    }

    fn from_names(names: BTreeSet<String>) -> Self {
        let total = names.len();
        Self {
            names: names.into_iter().take(MAX_NAMES).collect(),
            total,
            tags: TagChanges::default(),
        }
    }

    /// Whether no kept artifact is affected.
    pub fn is_empty(&self) -> bool {
        self.total == 0
    }

    /// Returns how many affected artifacts are missing from the truncated `names` list.
    pub fn unnamed(&self) -> usize {
        self.total.saturating_sub(self.names.len())
    }

    /// Merges in the artifacts affected by another purge. `total` may overcount, because duplicates are detected only among the listed
    /// `names`.
    pub fn merge(&mut self, other: Self) {
        let unlisted_count = self.unnamed().saturating_add(other.unnamed());
        self.names.extend(other.names);
        self.tags.merge(other.tags);
        let Self { names, tags, .. } = std::mem::take(self);
        *self = Self { tags, ..Self::from_names(names) };
        self.total = self.total.saturating_add(unlisted_count);
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(numbers: std::ops::Range<usize>) -> KeptNames {
        KeptNames::from_names(numbers.map(|number| format!("{number:03}")).collect())
    }

    #[test]
    fn the_names_are_bounded_and_all_are_counted() {
        let mut kept = numbered(0..60);
        kept.merge(numbered(50..300));
        assert_eq!((kept.names.len(), kept.total), (MAX_NAMES, 300));
        assert_eq!(serde_json::json!(numbered(0..0)).to_string(), "{}");
    }
}
