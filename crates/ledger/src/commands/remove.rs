//! Ends holds, leases and items.
use std::collections::{BTreeMap, BTreeSet};

use super::purge::purge;
use crate::catalog::{Catalog, EditScope};
use crate::change::{Expiry, HoldSelector, Removal};
use crate::names::{ItemId, TagId};
use crate::state::{Discard, Item, Purge, VersionVector};

pub(super) fn release(catalog: &mut Catalog, selectors: &[HoldSelector]) {
    for selector in selectors {
        catalog.reduce_item(selector.item(), EditScope::Holds, |item| {
            item.end_holds(|hold| selector.selects(hold));
        });
    }
}

pub(super) fn expire(catalog: &mut Catalog, expiries: Vec<Expiry>) {
    let mut holds_by_item = BTreeMap::<_, BTreeSet<_>>::new();
    for expiry in expiries {
        match expiry {
            Expiry::Hold(id, hold) => drop(holds_by_item.entry(id).or_default().insert(hold)),
            Expiry::Lease(id, renewal) => {
                if catalog.lease(id).is_ok_and(|lease| lease.renewal == renewal) {
                    catalog.end_lease(id);
                }
            }
        }
    }
    for (id, expired_holds) in holds_by_item {
        catalog.reduce_item(&id, EditScope::Holds, |item| {
            item.end_holds(|hold| expired_holds.contains(hold));
        });
    }
}

/// Returns the items that `removal` takes, and the tags that it takes with their whole history.
pub(super) fn targets(catalog: &Catalog, removal: &Removal) -> (BTreeSet<ItemId>, BTreeSet<TagId>) {
    let mut items: BTreeSet<_> = removal.items.iter().cloned().collect();
    for repository in &removal.repositories {
        items.extend(catalog.state.content.versions(repository).map(|(id, _)| id.clone()));
    }
    let mut tags: BTreeSet<_> = removal.tags.iter().cloned().collect();
    tags.retain(|tag| {
        catalog
            .state
            .content
            .tags
            .get(tag)
            .is_none_or(|history| history.is_known_to(&removal.as_of))
    });
    // `prune` removes no tags here. A pruned version can only have signature tags, and a remaining version may share them.
    let items_losing_tags =
        items.iter().filter(|id| !removal.is_pruning && should_remove_tags(catalog, id));
    tags.extend(items_losing_tags.flat_map(|id| catalog.tags_at(id)).cloned());
    (items, tags)
}

pub(super) fn purges_of(removal: &Removal) -> impl Iterator<Item = Purge> {
    removal.discards.iter().filter_map(|discard| match discard {
        Discard::Purge(purge) => Some(purge.clone()),
        _ => None,
    })
}

pub(super) fn remove(catalog: &mut Catalog, removal: Removal) {
    let (items, tags) = targets(catalog, &removal);
    let mut keys = BTreeSet::new();
    for tag in &tags {
        catalog.edit_tag(tag, |history| {
            keys.extend(history.newest_first().flat_map(|entry| entry.keys.iter().cloned()));
            history.remove(|_| true);
        });
    }
    for id in &items {
        catalog.reduce_item(id, EditScope::All, |item| {
            keys.extend(std::mem::take(item).keys().cloned());
        });
    }
    release(catalog, &removal.holds);
    purge(catalog, purges_of(&removal), false);
    let stem_discards = keys.difference(&removal.spared_stems).cloned().map(Discard::Stem);
    catalog.effects.discards.extend(stem_discards.chain(removal.discards));
}

/// Whether removing the version `id` also removes the tags that point to it. False for packages, because their tags return to an earlier
/// version instead. Also false for a partially fetched version that has no protection from eviction.
fn should_remove_tags(catalog: &Catalog, id: &ItemId) -> bool {
    id.repository().is_some_and(|repository| repository.mirror.has_movable_tags())
        && !catalog.item(id).is_some_and(Item::is_partial_and_unheld)
}

pub(super) fn forget(catalog: &mut Catalog, items: &[ItemId], as_of: &VersionVector) {
    for id in items {
        let is_unused = |item: &Item| !item.is_held() && !item.has_file_unknown_to(as_of);
        if catalog.item(id).is_some_and(is_unused) && !is_required_own_version(catalog, id) {
            catalog.edit_item(id, EditScope::All, |item| *item = Item::default());
        }
    }
}

/// Whether the version `id` is a locally imported model that must stay in the ledger. A tagged version must stay, because removing it would
/// revert the tag to an older version. A model's only import must stay too, because without it the model would be requested upstream again.
fn is_required_own_version(catalog: &Catalog, id: &ItemId) -> bool {
    let Some(repository) = id.repository() else { return false };
    let is_only_import = catalog.indexes().own_versions.get(repository).all(|other| other == id);
    catalog.item(id).is_some_and(Item::is_own)
        && (is_only_import || catalog.tags_at(id).next().is_some())
}
