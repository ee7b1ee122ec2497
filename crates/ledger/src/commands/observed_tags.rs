//! Prevents a keep from undoing the command that has moved a tag after the keep read it.
use straightway_mirrors::record::RecordReason;

use crate::catalog::Catalog;
use crate::change::{Addition, Command, HistoryNote, Precondition};
use crate::names::{ItemId, TagId, Text};
use crate::state::{HistoryItem, Item};

pub(crate) fn drop_stale_tags(catalog: &Catalog, command: &mut Command, since: u64) -> HistoryNote {
    let mut note = HistoryNote::default();
    let Command::Add { additions, preconditions, .. } = command else { return note };
    for Addition { item, tags, .. } in additions {
        let ItemId::Version(repository, version) = &*item else { continue };
        if !repository.mirror.has_movable_tags() {
            continue;
        }
        let mut settled = HistoryItem { name: item.to_string().into(), ..HistoryItem::default() };
        tags.retain(|tag| {
            let id = (repository.clone(), tag.name.clone());
            if catalog.version_tags_at(item).any(|other| *other == id) {
                settled.tags.insert(tag.name.clone());
                return false;
            }
            !is_overtaken(catalog, &id, version, since)
        });
        if !settled.tags.is_empty() {
            // The tags would end with the item.
            preconditions.push(Precondition::Item(item.clone()));
            note.items.push(settled);
        }
    }
    note
}

/// Whether `tag` has left `version` after the change `since`, or `import` or `tag` may have set it since then.
fn is_overtaken(catalog: &Catalog, tag: &TagId, version: &Text, since: u64) -> bool {
    let Some(history) = catalog.state.content.tags.get(tag) else { return false };
    let Some((target, _)) = history.moves().last().filter(|(_, time)| time.number > since) else {
        return false;
    };
    let is_assigned = |item: &Item| {
        item.reason() == RecordReason::Imported || item.records().any(|record| record.is_retagged)
    };
    history.newest_first().any(|entry| entry.version == *version)
        || catalog.item(&tag.0.version(target.clone())).is_some_and(is_assigned)
}
