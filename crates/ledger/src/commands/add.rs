//! Adds files, records, tags and holds.
use std::collections::BTreeMap;

use super::purge::purge;
use crate::catalog::{Catalog, EditScope};
use crate::change::{Addition, NewHold, NewTag, Precondition};
use crate::error::LedgerError;
use crate::names::{ItemId, TagId};
use crate::state::{
    ChangeId, Discard, File, Hold, HoldEnd, Item, Lease, Purge, TagEntry, VersionVector,
};

pub(super) fn check(
    catalog: &Catalog,
    additions: &[Addition],
    lease: Option<&Lease>,
) -> Result<(), LedgerError> {
    let files = || additions.iter().flat_map(|addition| &addition.files);
    if let Some(lease) = lease {
        files().try_for_each(|file| lease.check(file))?;
    }
    let leased_keys = lease.map_or(0, |lease| lease.files().flat_map(File::keys).count());
    catalog.check_key_capacity(files().flat_map(File::keys).count().saturating_sub(leased_keys))
}

pub(crate) fn check_preconditions(
    catalog: &Catalog,
    preconditions: &[Precondition],
) -> Result<(), LedgerError> {
    for precondition in preconditions {
        let (id, is_met) = match precondition {
            Precondition::Item(id) => (id, catalog.item(id).is_some()),
            Precondition::Hold(id, owner) => {
                let mut holds = catalog.item(id).into_iter().flat_map(Item::holds);
                (id, holds.any(|hold| hold.owner == *owner))
            }
            Precondition::File(id, key, generation) => {
                let mut files = catalog.item(id).into_iter().flat_map(|item| item.files_at(key));
                (id, files.any(|file| file.generation == *generation))
            }
        };
        if !is_met {
            return Err(LedgerError::Gone(catalog.original_case_name(id)));
        }
    }
    Ok(())
}

pub(super) fn add(
    catalog: &mut Catalog,
    additions: Vec<Addition>,
    as_of: &VersionVector,
    change: ChangeId,
    time_ms: u64,
) {
    let mut by_item = BTreeMap::<ItemId, Vec<Addition>>::new();
    let mut by_tag = BTreeMap::<TagId, Vec<TagEntry>>::new();
    let mut superseded_keys = Vec::new();
    for mut addition in additions {
        superseded_keys.append(&mut addition.superseded_keys);
        if let ItemId::Version(repository, version) = &addition.item {
            for NewTag { name, signature, keys } in addition.tags.drain(..) {
                let entry = TagEntry { version: version.clone(), signature, keys, time_ms };
                by_tag.entry((repository.clone(), name)).or_default().push(entry);
            }
        }
        by_item.entry(addition.item.clone()).or_default().push(addition);
    }
    for (id, additions) in by_item {
        add_to_item(catalog, &id, additions, as_of, change, time_ms);
    }
    // This comes after the additions, because an item that lost its last file would lose its holds too.
    purge(catalog, superseded_keys.iter().cloned().map(Purge::Key), false);
    catalog.effects.discards.extend(superseded_keys.into_iter().map(Discard::Stem));
    for (id, mut entries) in by_tag {
        entries.retain(|entry| catalog.item(&id.0.version(entry.version.clone())).is_some());
        catalog.edit_tag(&id, |history| history.extend(entries, change));
    }
}

fn add_to_item(
    catalog: &mut Catalog,
    id: &ItemId,
    additions: Vec<Addition>,
    as_of: &VersionVector,
    change: ChangeId,
    time_ms: u64,
) {
    let mut files = Vec::new();
    let mut records = Vec::new();
    let mut holds = Vec::new();
    let mut inherited_holds = Vec::new();
    let mut predecessors = Vec::new();
    for addition in additions {
        if let Some(old_item) = addition.takes_over.as_ref().and_then(|id| catalog.item(id)) {
            files.extend(old_item.files().cloned());
            inherited_holds.extend(old_item.holds().cloned());
        }
        predecessors.extend(addition.takes_over);
        files.extend(addition.files);
        records.extend(addition.records);
        holds.extend(addition.hold.map(|hold| start_hold(hold, time_ms)));
    }
    if files.is_empty() && catalog.item(id).is_none() {
        return;
    }
    for file in &mut files {
        catalog.set_generation(file, change);
    }
    for predecessor in predecessors {
        catalog.edit_item(&predecessor, EditScope::All, |item| *item = Item::default());
    }
    catalog.edit_item(id, EditScope::All, |item| {
        item.record_arrival(change, time_ms);
        item.add_files(files, change);
        for record in records {
            item.add_record(record, as_of, change);
        }
        item.add_holds(inherited_holds, change);
        if !holds.is_empty() {
            item.set_holds(holds, change);
        }
    });
}

fn start_hold(NewHold { owner, name, typed_names, length_ms }: NewHold, time_ms: u64) -> Hold {
    Hold { owner, name, typed_names, end: HoldEnd::after(time_ms, length_ms) }
}
