//! Takes purged files out of items, leases and tags.
use std::collections::BTreeSet;

use crate::catalog::{Catalog, Scope};
use crate::change::Purge;
use crate::index::{Index, User};
use crate::names::Text;
use crate::state::File;

pub(super) fn purge(catalog: &mut Catalog, purges: &[Purge]) {
    let mut keys = BTreeSet::new();
    let mut items = BTreeSet::new();
    for (key, key_use) in covered(&catalog.indexes().keys.index, purges) {
        match key_use.user {
            User::Item(id) => drop(items.insert(id)),
            User::Lease(id) => {
                if let Some(lease) = catalog.state.leases.get_mut(&id) {
                    lease.purged_keys.insert(key.clone());
                }
            }
        }
        keys.insert(key);
    }
    let mut purge_tags = BTreeSet::new();
    for purge in purges {
        let Purge::Tag(tag) = purge else { continue };
        items.extend(catalog.indexes().items_by_purge_tag.get(tag).cloned());
        catalog.state.leases.values_mut().for_each(|lease| lease.note_purged_tag(tag));
        purge_tags.insert(tag.clone());
    }
    let is_purged = |file: &File| {
        file.keys().any(|(key, _)| keys.contains(key)) || !file.purge_tags.is_disjoint(&purge_tags)
    };
    for id in &items {
        catalog.reduce_item(id, Scope::All, |item| item.drop_files(is_purged));
    }
    let tags = covered(&catalog.indexes().tags_by_key, purges).into_iter().map(|(_, tag)| tag);
    for tag in tags.collect::<BTreeSet<_>>() {
        // No service could tell where the tag of an own model leads.
        if !catalog.is_own_name(&tag.0) {
            catalog.edit_tag(&tag, |history| history.remove(|_| true));
        }
    }
}

/// The pairs of an index whose keys are purged.
fn covered<V: Ord + Clone>(index: &Index<Text, V>, purges: &[Purge]) -> Vec<(Text, V)> {
    let mut pairs = Vec::new();
    for purge in purges {
        match purge {
            Purge::Key(key) => {
                pairs.extend(index.get(key).map(|value| (key.clone(), value.clone())));
            }
            Purge::Prefix(prefix) => pairs
                .extend(index.with_prefix(prefix).map(|(key, value)| (key.clone(), value.clone()))),
            Purge::Tag(_) => {}
        }
    }
    pairs
}
