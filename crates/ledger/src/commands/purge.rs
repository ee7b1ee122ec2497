//! Takes purged files out of items, leases and tags, and remembers revoked logins.
use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::{Catalog, EditScope};
use crate::index::KeyUser;
use crate::names::{ItemId, Text};
use crate::state::{ChangeId, Discard, File, FileRole, Item, Purge, Revocation, stems_of};

/// Maximum number of credential revocations that the ledger retains, so that a cache that missed them can apply them later.
const MAX_REVOCATIONS: usize = 4096;

/// Whether `purge` may affect any item, lease or tag in the ledger.
pub(crate) fn may_affect_ledger(catalog: &Catalog, purge: &Purge) -> bool {
    affected_key_users(catalog, purge).next().is_some()
        || catalog.indexes().tags_by_key.purge_candidates(purge).next().is_some()
}

/// Whether `purge` may cover a response that belongs to an own version.
pub(crate) fn covers_own_file(catalog: &Catalog, purge: &Purge) -> bool {
    catalog.indexes().own_versions.len() > 0
        && affected_key_users(catalog, purge)
            .any(|user| matches!(user, KeyUser::Item(id) if is_own(catalog, &id)))
}

pub(super) fn is_own(catalog: &Catalog, id: &ItemId) -> bool {
    catalog.item(id).is_some_and(Item::is_own)
}

/// Returns the items of which `purges` cover a file. The pages of an own version do not count, because they are made from its record.
pub(crate) fn covered_items(
    catalog: &Catalog,
    purges: impl IntoIterator<Item = Purge>,
) -> impl Iterator<Item = ItemId> {
    by_item(catalog, purges).into_iter().filter_map(move |(id, purges)| {
        let item = catalog.item(&id)?;
        let mut files =
            item.all_files().filter(|file| !item.is_own() || file.role != FileRole::Document);
        files.any(|file| purges.covers(file)).then_some(id)
    })
}

/// Returns the items whose files `purges` may match, each with its share of them.
pub(super) fn by_item(
    catalog: &Catalog,
    purges: impl IntoIterator<Item = Purge>,
) -> Vec<(ItemId, PurgeSet)> {
    let mut by_user = BTreeMap::new();
    for purge in purges {
        assign_to_key_users(catalog, &purge, &mut by_user);
    }
    let items = by_user.into_iter().filter_map(|(user, purges)| {
        let KeyUser::Item(id) = user else { return None };
        Some((ItemId::clone(&id), purges))
    });
    items.collect()
}

/// Groups purges by what they affect: adds `purge` to the entry in `by_user` of each ledger item or lease whose files it may match.
fn assign_to_key_users(
    catalog: &Catalog,
    purge: &Purge,
    by_user: &mut BTreeMap<KeyUser, PurgeSet>,
) {
    for user in affected_key_users(catalog, purge).collect::<BTreeSet<_>>() {
        by_user.entry(user).or_default().insert(purge);
    }
}

pub(super) fn purge(
    catalog: &mut Catalog,
    purges: impl IntoIterator<Item = Purge>,
    spares_own: bool,
) {
    let mut by_user = BTreeMap::<KeyUser, PurgeSet>::new();
    let mut tags = BTreeSet::new();
    for purge in purges {
        assign_to_key_users(catalog, &purge, &mut by_user);
        tags.extend(catalog.indexes().tags_by_key.purge_candidates(&purge).cloned());
        if let Purge::Tag(tag) = &purge {
            catalog.state.leases.values_mut().for_each(|lease| lease.record_purged_tag(tag));
        }
    }
    for (user, purges) in by_user {
        match user {
            KeyUser::Item(id) if spares_own && is_own(catalog, &id) => {}
            KeyUser::Item(id) => catalog.reduce_item(&id, EditScope::All, |item| {
                item.drop_files(|file| purges.covers(file));
            }),
            KeyUser::Lease(id) => catalog.purge_lease(id, |file| purges.covers(file)),
        }
    }
    // Do not remove the tags of a model imported from a local folder, because no upstream service could resolve them again.
    tags.retain(|tag| !catalog.is_own_name(&tag.0));
    for tag in tags {
        catalog.edit_tag(&tag, |history| history.remove(|_| true));
    }
}

pub(super) fn retag(
    catalog: &mut Catalog,
    purge_tags: &BTreeMap<Text, BTreeSet<Text>>,
    change: ChangeId,
) {
    let mut by_item = BTreeMap::<_, Vec<_>>::new();
    for (key, tags) in purge_tags {
        for key_use in catalog.indexes().keys.index.get(key) {
            if let KeyUser::Item(id) = &key_use.user {
                by_item.entry(id.clone()).or_default().push((key, tags));
            }
        }
    }
    for (id, new_tags) in by_item {
        catalog.edit_item(&id, EditScope::All, |item| {
            item.retag(&new_tags.into_iter().collect(), change);
        });
    }
}

pub(super) fn revoke(catalog: &mut Catalog, mut revocations: Vec<Revocation>, change: ChangeId) {
    catalog.effects.discards.extend(revocations.iter().cloned().map(Discard::Login));
    // Remember only the revocations that affect files in the ledger. A cache that misses this change drops every response outside the
    // ledger anyway.
    revocations
        .retain(|revocation| may_affect_ledger(catalog, &Purge::Prefix(revocation.prefix.clone())));
    let stored_revocations = &mut catalog.state.content.revocations;
    stored_revocations.remove(|old_revocation| revocations.contains(old_revocation));
    stored_revocations.add(revocations, change);
    stored_revocations.retain_newest(MAX_REVOCATIONS);
}

/// Returns the items and leases that may contain a file matched by `purge`. A purge by tag returns all leases, because the tags of leased
/// files may not be known yet.
fn affected_key_users<'a>(
    catalog: &'a Catalog,
    purge: &'a Purge,
) -> impl Iterator<Item = KeyUser> + 'a {
    let indexes = catalog.indexes();
    let tag = if let Purge::Tag(tag) = purge { Some(tag) } else { None };
    let tag_users = tag.into_iter().flat_map(|tag| {
        let leases = catalog.state.leases.keys().copied().map(KeyUser::Lease);
        indexes.items_by_purge_tag.get(tag).map(KeyUser::item).chain(leases)
    });
    indexes.keys.index.purge_candidates(purge).map(|key_use| key_use.user.clone()).chain(tag_users)
}

/// A set of purges to match files against. There can be one single-key purge for each file of an artifact, so those keys are stored in the
/// set `stems` for fast lookup.
#[derive(Default)]
pub(super) struct PurgeSet {
    stems: BTreeSet<Text>,
    other_purges: Vec<Purge>,
}

impl PurgeSet {
    fn insert(&mut self, purge: &Purge) {
        match purge {
            Purge::Key(key) => self.stems.extend(stems_of(key).map(Text::from)),
            _ => self.other_purges.push(purge.clone()),
        }
    }

    pub(super) fn covers(&self, file: &File) -> bool {
        file.keys().any(|(stem, _)| self.stems.contains(stem))
            || self.other_purges.iter().any(|purge| purge.covers(file))
    }
}
