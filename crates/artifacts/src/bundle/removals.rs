//! [`PastRemovals`]: the versions and tags that this site has removed, as far as the ledger's history goes back. It does no I/O.
use std::collections::{BTreeSet, HashMap};

use straightway_ledger::{HistoryAction, ItemId, Ledger, RepositoryId};
use straightway_mirrors::Family;
use straightway_mirrors::record::ArtifactRecord;

pub(super) struct PastRemovals<'a> {
    /// Maps the lower-case name of each version that `rm` or `prune` has touched to the tags that it lost. Both may have come back since.
    versions: HashMap<String, BTreeSet<&'a str>>,
    /// Whether the history may have forgotten a removal.
    pub(super) has_gaps: bool,
}

impl<'a> PastRemovals<'a> {
    pub(super) fn of(ledger: &'a Ledger) -> Self {
        let mut versions = HashMap::<_, BTreeSet<_>>::new();
        let entries = ledger.history().unsorted();
        let removals = entries
            .filter(|entry| matches!(entry.action, HistoryAction::Removed | HistoryAction::Pruned));
        let mut has_gaps = ledger.history().dropped_until_ms().is_some();
        for entry in removals {
            has_gaps |= entry.omitted_items > 0;
            for item in &entry.items {
                let tags = versions.entry(item.name.to_ascii_lowercase()).or_default();
                tags.extend(item.tags.iter().map(|tag| &**tag));
            }
        }
        Self { versions, has_gaps }
    }

    /// The tags that `version` has lost. `None` if no removal has touched it.
    pub(super) fn tags_of(&self, version: &ItemId) -> Option<&BTreeSet<&'a str>> {
        self.versions.get(&version.to_string().to_ascii_lowercase())
    }

    /// Names the removed version, or else the removed tags, that an import of `record` brings back.
    pub(super) fn restored_by(
        &self,
        ledger: &Ledger,
        repository: &RepositoryId,
        record: &ArtifactRecord,
    ) -> Vec<String> {
        let id = repository.version(record.version.as_str());
        let Some(removed_tags) = self.tags_of(&id) else { return Vec::new() };
        if ledger.item(&id).is_none() {
            return vec![record.name()];
        }
        let is_removed = |tag: &&String| {
            removed_tags.contains(tag.as_str()) && ledger.tag(repository, tag).next().is_none()
        };
        record.tags.iter().filter(is_removed).map(|tag| tagged_name(record, tag)).collect()
    }
}

/// The name by which commands take a branch or tag of `record`.
pub(super) fn tagged_name(record: &ArtifactRecord, tag: &str) -> String {
    let separator = if record.kind.family() == Family::Image { ':' } else { '@' };
    format!("{}:{}{separator}{tag}", record.kind.name(), record.repository)
}
