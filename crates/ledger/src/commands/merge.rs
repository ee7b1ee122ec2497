//! Merges the ledger of a joining node.
//!
//! The same merge rule, described at [`OrSet`], applies whether the other ledger is a newer copy, an older copy, a diverged copy or
//! unrelated.
use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::{Catalog, EditScope};
use crate::error::LedgerError;
use crate::names::{MirrorId, RepositoryId};
use crate::state::{
    Discard, Item, LedgerContent, MergeSides, MirrorAddress, OrSet, TagHistory, VersionVector,
};

/// Maximum change number accepted from a ledger being merged. Only a corrupt ledger can exceed it, and rejecting that ledger prevents later
/// change numbers from overflowing.
const MAX_CHANGE_NUMBER: u64 = 1 << 62;

pub(super) fn check(catalog: &Catalog, joiner: &LedgerContent) -> Result<(), LedgerError> {
    if joiner.position.highest_number() > MAX_CHANGE_NUMBER {
        return Err(LedgerError::DamagedCopy);
    }
    let local = &catalog.state.content;
    if let Some(repository) =
        own_name_conflict(local, joiner).or_else(|| own_name_conflict(joiner, local))
    {
        return Err(LedgerError::OwnNameConflict(repository.clone()));
    }
    match mirror_conflict(local, joiner) {
        Some([local, joiner]) => {
            Err(LedgerError::MirrorConflict { cluster: local.clone(), joiner: joiner.root.clone() })
        }
        None => Ok(()),
    }
}

pub(super) fn merge(catalog: &mut Catalog, joiner: &LedgerContent) {
    let local_position = catalog.state.content.position.clone();
    let sides = MergeSides { local: &local_position, joiner: &joiner.position };
    let mut keys_before_merge = BTreeSet::new();
    let empty_item = Item::default();
    for id in all_keys(&catalog.state.content.items, &joiner.items) {
        let joiner_item = joiner.items.get(&id).unwrap_or(&empty_item);
        catalog.reduce_item(&id, EditScope::All, |item| {
            keys_before_merge.extend(item.keys().chain(joiner_item.keys()).cloned());
            item.merge(joiner_item, sides);
        });
    }
    // Discard every key that is unused after the merge. One side may have removed or purged it while the other side's caches still hold it.
    // `finish_change` filters out the keys that are still in use.
    catalog.effects.discards.extend(keys_before_merge.into_iter().map(Discard::Stem));
    let revocations = joiner.revocations.unknown_to(&local_position);
    catalog.effects.discards.extend(revocations.cloned().map(Discard::Login));
    let empty_history = TagHistory::default();
    for id in all_keys(&catalog.state.content.tags, &joiner.tags) {
        catalog.edit_tag(&id, |history| {
            history.merge(joiner.tags.get(&id).unwrap_or(&empty_history), sides);
        });
        catalog.prune_tag(&id);
    }
    let content = &mut catalog.state.content;
    merge_sets(&mut content.mirrors, &joiner.mirrors, sides);
    content.history.merge(&joiner.history, &local_position);
    content.revocations.merge(&joiner.revocations, sides);
    for change in joiner.position.last_changes() {
        content.position.advance(change);
    }
}

fn merge_sets<K: Ord + Clone, T: Ord + Clone>(
    local: &mut BTreeMap<K, OrSet<T>>,
    joiner: &BTreeMap<K, OrSet<T>>,
    sides: MergeSides<'_>,
) {
    let empty_facts = OrSet::default();
    for key in all_keys(local, joiner) {
        let joiner_facts = joiner.get(&key).unwrap_or(&empty_facts);
        local.entry(key).or_default().merge(joiner_facts, sides);
    }
    local.retain(|_, facts| !facts.is_empty());
}

fn all_keys<K: Ord + Clone, V>(local: &BTreeMap<K, V>, joiner: &BTreeMap<K, V>) -> BTreeSet<K> {
    local.keys().chain(joiner.keys()).cloned().collect()
}

/// Finds a repository name on which two ledgers conflict. The ledger `importing_side` imported a local folder under the name. The ledger
/// `keeping_side` independently protects an upstream version of that name from eviction. A local import hides upstream versions, so merging
/// would silently hide the protected version.
fn own_name_conflict<'a>(
    importing_side: &'a LedgerContent,
    keeping_side: &LedgerContent,
) -> Option<&'a RepositoryId> {
    let new_own_names =
        repositories_where(importing_side, &keeping_side.position, Item::is_own_unknown_to);
    let is_kept_upstream =
        |item: &Item, position: &VersionVector| !item.is_own() && item.is_held_unknown_to(position);
    let newly_kept_names =
        repositories_where(keeping_side, &importing_side.position, is_kept_upstream);
    // There is no conflict if `keeping_side` also has a local import of this name, because its upstream version is then already hidden.
    let is_hidden =
        |name: &RepositoryId| keeping_side.versions(name).any(|(_, item)| item.is_own());
    new_own_names.into_iter().find(|name| newly_kept_names.contains(name) && !is_hidden(name))
}

/// Finds two different mirrors, one from each ledger, that map to the same route. This is a conflict, because a route uses only one
/// mirror's cache keys and would not find the other mirror's files.
fn mirror_conflict<'a>(
    local: &'a LedgerContent,
    joiner: &'a LedgerContent,
) -> Option<[&'a MirrorId; 2]> {
    let share_route = |local_mirror: &MirrorId, joiner_mirror: &MirrorId| {
        let overlaps = |address: &MirrorAddress| {
            joiner.addresses(joiner_mirror).any(|other| address.overlaps(other))
        };
        local_mirror.kind == joiner_mirror.kind
            && local_mirror != joiner_mirror
            && local.addresses(local_mirror).any(overlaps)
    };
    let mut pairs = local
        .mirrors
        .keys()
        .flat_map(|mirror| joiner.mirrors.keys().map(move |other| [mirror, other]));
    pairs.find(|[local_mirror, joiner_mirror]| {
        share_route(local_mirror, joiner_mirror)
            && brings_mirror(local, local_mirror, joiner)
            && brings_mirror(joiner, joiner_mirror, local)
    })
}

/// Whether merging the ledger `source` into the ledger `destination` would give `destination` its first files for `mirror`.
fn brings_mirror(source: &LedgerContent, mirror: &MirrorId, destination: &LedgerContent) -> bool {
    destination.items_at(mirror).next().is_none()
        && source.items_at(mirror).any(|item| item.has_file_unknown_to(&destination.position))
}

fn repositories_where<'a>(
    content: &'a LedgerContent,
    other_position: &VersionVector,
    predicate: fn(&Item, &VersionVector) -> bool,
) -> BTreeSet<&'a RepositoryId> {
    let items = content.items.iter().filter(|(_, item)| predicate(item, other_position));
    items.filter_map(|(id, _)| id.repository()).collect()
}
