//! When a version became current at this site, for the dates of its files in a bucket.
use std::sync::Arc;

use straightway_ledger::{
    HistoryAction, HistoryEntry, HistoryItem, ItemId, MirrorId, RepositoryId,
};
use straightway_mirrors::HubRequest;
use straightway_mirrors::record::RecordReason;
use straightway_proxy::Route;

use crate::keep::Keeps;
use crate::ledger::SiteLedger;

/// Reads the dates of versions from the ledger.
#[derive(Debug)]
pub struct VersionDates {
    ledger: Arc<SiteLedger>,
}

impl VersionDates {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self { ledger: keeps.ledger.clone() }
    }

    /// Returns when `version` was first imported, or when a command last moved `tag` if that was later, in Unix milliseconds. All members
    /// agree on it. The tag's own time would not do, because importing the same version again renews that.
    pub fn current_since_ms(
        &self,
        route: &Route,
        repository: &str,
        version: &str,
        tag: Option<&str>,
    ) -> Option<u64> {
        let mirror = MirrorId::new(route.preset()?.about().name, &route.root()?);
        let repository = RepositoryId::new(mirror, &repository.to_ascii_lowercase());
        let ledger = self.ledger.read();
        // A renamed model may be recorded under its other name.
        let renamed = ledger.versions_with_alias(&repository).filter_map(ItemId::repository);
        let (repository, item) = std::iter::once(&repository)
            .chain(renamed)
            .find_map(|name| Some((name, ledger.item(&name.version(version))?)))?;
        let import = item.arrival().filter(|_| item.reason() == RecordReason::Imported);
        let imported_ms = import.map(|import| import.time_ms);
        let Some(tag) = tag else { return imported_ms };
        let name = repository.to_string();
        let moves = ledger.history().unsorted().filter(|entry| moves_tag(entry, &name, tag));
        moves.map(|entry| entry.time_ms).max().max(imported_ms)
    }
}

/// Removing a tag's version counts as a move, because the history has no move for a tag that is set again afterwards.
fn moves_tag(entry: &HistoryEntry, repository: &str, tag: &str) -> bool {
    let is_default = |name: &str| [HubRequest::MAIN, HubRequest::HEAD].contains(&name);
    let has_tag = |item: &HistoryItem| {
        item.name.split_once('@').is_some_and(|(name, _)| name.eq_ignore_ascii_case(repository))
            && item.tags.iter().any(|name| **name == *tag || is_default(name) && is_default(tag))
    };
    matches!(entry.action, HistoryAction::Moved | HistoryAction::Removed | HistoryAction::Purged)
        && entry.items.iter().any(has_tag)
}
