//! Merges the ledger of a joining node.
//!
//! The same merge rule, described at [`Facts`], applies whether the other ledger is a newer copy, an older copy, a diverged copy or
//! unrelated.
use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::{Catalog, EditScope};
use crate::error::LedgerError;
use crate::names::{MirrorId, RepositoryId};
use crate::state::{Address, Content, Discard, Facts, Item, MergeSides, Position, TagHistory};

/// Maximum change number accepted from a ledger being merged. Only a corrupt ledger can exceed it, and rejecting that ledger prevents later
/// change numbers from overflowing.
const MAX_CHANGE_NUMBER: u64 = 1 << 62;

pub(super) fn check(catalog: &Catalog, theirs: &Content) -> Result<(), LedgerError> {
    if theirs.position.highest_number() > MAX_CHANGE_NUMBER {
        return Err(LedgerError::DamagedCopy);
    }
    let ours = &catalog.state.content;
    if let Some(repository) =
        own_name_conflict(ours, theirs).or_else(|| own_name_conflict(theirs, ours))
    {
        return Err(LedgerError::OwnNameConflict(repository.clone()));
    }
    match mirror_conflict(ours, theirs) {
        Some([ours, theirs]) => {
            Err(LedgerError::MirrorConflict { cluster: ours.clone(), joiner: theirs.root.clone() })
        }
        None => Ok(()),
    }
}

pub(super) fn merge(catalog: &mut Catalog, theirs: &Content) {
    let our_position = catalog.state.content.position.clone();
    let sides = MergeSides { ours: &our_position, theirs: &theirs.position };
    let mut earlier_keys = BTreeSet::new();
    let no_item = Item::default();
    for id in all_keys(&catalog.state.content.items, &theirs.items) {
        let their_item = theirs.items.get(&id).unwrap_or(&no_item);
        catalog.reduce_item(&id, EditScope::All, |item| {
            earlier_keys.extend(item.keys().chain(their_item.keys()).cloned());
            item.merge(their_item, sides);
        });
    }
    // Discard every key that is unused after the merge. One side may have removed or purged it while the other side's caches still hold it.
    // `finish_change` filters out the keys that are still in use.
    catalog.effects.discards.extend(earlier_keys.into_iter().map(Discard::Stem));
    let revocations = theirs.revocations.unknown_to(&our_position);
    catalog.effects.discards.extend(revocations.cloned().map(Discard::Login));
    let no_tag = TagHistory::default();
    for id in all_keys(&catalog.state.content.tags, &theirs.tags) {
        catalog
            .edit_tag(&id, |history| history.merge(theirs.tags.get(&id).unwrap_or(&no_tag), sides));
        catalog.prune_tag(&id);
    }
    let content = &mut catalog.state.content;
    merge_facts(&mut content.mirrors, &theirs.mirrors, sides);
    content.history.merge(&theirs.history, &our_position);
    content.revocations.merge(&theirs.revocations, sides);
    for change in theirs.position.last_changes() {
        content.position.advance(change);
    }
}

fn merge_facts<K: Ord + Clone, T: Ord + Clone>(
    ours: &mut BTreeMap<K, Facts<T>>,
    theirs: &BTreeMap<K, Facts<T>>,
    sides: MergeSides<'_>,
) {
    let no_facts = Facts::default();
    for key in all_keys(ours, theirs) {
        let their_facts = theirs.get(&key).unwrap_or(&no_facts);
        ours.entry(key).or_default().merge(their_facts, sides);
    }
    ours.retain(|_, facts| !facts.is_empty());
}

fn all_keys<K: Ord + Clone, V>(ours: &BTreeMap<K, V>, theirs: &BTreeMap<K, V>) -> BTreeSet<K> {
    ours.keys().chain(theirs.keys()).cloned().collect()
}

/// Finds a repository name on which two ledgers conflict. The ledger `owning` imported a local folder under the name. The ledger `keeping`
/// independently protects an upstream version of that name from eviction. A local import hides upstream versions, so merging would silently
/// hide the protected version.
fn own_name_conflict<'a>(owning: &'a Content, keeping: &Content) -> Option<&'a RepositoryId> {
    let new_own_names = repositories_where(owning, &keeping.position, Item::is_own_unknown_to);
    let is_kept_of_service =
        |item: &Item, copy: &Position| !item.is_own() && item.is_held_unknown_to(copy);
    let newly_kept = repositories_where(keeping, &owning.position, is_kept_of_service);
    // There is no conflict if `keeping` also has a local import of this name, because its upstream version is then already hidden.
    let is_hidden = |name: &RepositoryId| keeping.versions(name).any(|(_, item)| item.is_own());
    new_own_names.into_iter().find(|name| newly_kept.contains(name) && !is_hidden(name))
}

/// Finds two different mirrors, one from each ledger, that map to the same route. This is a conflict, because a route uses only one
/// mirror's cache keys and would not find the other mirror's files.
fn mirror_conflict<'a>(ours: &'a Content, theirs: &'a Content) -> Option<[&'a MirrorId; 2]> {
    let share_route = |our_mirror: &MirrorId, their_mirror: &MirrorId| {
        let overlaps =
            |address: &Address| theirs.addresses(their_mirror).any(|other| address.overlaps(other));
        our_mirror.kind == their_mirror.kind
            && our_mirror != their_mirror
            && ours.addresses(our_mirror).any(overlaps)
    };
    let mut pairs = ours
        .mirrors
        .keys()
        .flat_map(|mirror| theirs.mirrors.keys().map(move |other| [mirror, other]));
    pairs.find(|[our_mirror, their_mirror]| {
        share_route(our_mirror, their_mirror)
            && brings_mirror(ours, our_mirror, theirs)
            && brings_mirror(theirs, their_mirror, ours)
    })
}

/// Whether merging the ledger `bringing` into the ledger `taking` would give `taking` its first files for `mirror`.
fn brings_mirror(bringing: &Content, mirror: &MirrorId, taking: &Content) -> bool {
    taking.items_at(mirror).next().is_none()
        && bringing.items_at(mirror).any(|item| item.has_file_unknown_to(&taking.position))
}

fn repositories_where<'a>(
    content: &'a Content,
    other_copy: &Position,
    is_wanted: fn(&Item, &Position) -> bool,
) -> BTreeSet<&'a RepositoryId> {
    let items = content.items.iter().filter(|(_, item)| is_wanted(item, other_copy));
    items.filter_map(|(id, _)| id.repository()).collect()
}
