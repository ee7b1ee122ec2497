//! [`Catalog`]: the state of a ledger with its indexes. Items, tags and leases change only through its methods, which keep both in step.
use std::collections::{BTreeMap, BTreeSet};

use crate::effects::Effects;
use crate::error::LedgerError;
use crate::index::{Index, KeyUses, User};
use crate::names::{ItemId, LeaseId, Owner, RepositoryId, TagId, Text};
use crate::state::{HoldEnd, Item, Lease, Snapshot, TagEntry, TagHistory};

/// Most pairs of a key and an item or lease that uses it.
const MAX_KEY_USES: usize = 4_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Catalog {
    pub(crate) state: Snapshot,
    indexes: Indexes,
    /// What the present change has done so far.
    pub(crate) effects: Effects,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Indexes {
    pub(crate) keys: KeyUses,
    pub(crate) items_by_purge_tag: Index<Text, ItemId>,
    pub(crate) items_by_owner: Index<Owner, ItemId>,
    pub(crate) items_by_hold_end: Index<u64, ItemId>,
    pub(crate) items_by_reader: Index<(RepositoryId, Text), ItemId>,
    pub(crate) own_versions: Index<RepositoryId, ItemId>,
    pub(crate) tags_by_key: Index<Text, TagId>,
    pub(crate) tags_by_version: Index<ItemId, TagId>,
}

/// What an edit may change of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    /// Only its holds and readers, so that the number of its files costs nothing while it stays held.
    Access,
}

impl Catalog {
    pub(crate) fn new(state: Snapshot) -> Self {
        let mut indexes = Indexes::default();
        for (id, item) in &state.content.items {
            indexes.set_files(id, item, item.is_held(), true);
            indexes.set_access(id, item, true);
        }
        for (id, history) in &state.content.tags {
            indexes.set_tag(id, history, true);
        }
        for (id, lease) in &state.leases {
            for (key, bytes) in &lease.keys {
                indexes.keys.set(key, Some(*bytes), User::Lease(*id), true);
            }
        }
        indexes.keys.take_changed_claims();
        Self { state, indexes, effects: Effects::default() }
    }

    pub(crate) fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    pub(crate) fn item(&self, id: &ItemId) -> Option<&Item> {
        self.state.content.items.get(id)
    }

    pub(crate) fn lease(&self, id: LeaseId) -> Result<&Lease, LedgerError> {
        self.state.leases.get(&id).ok_or(LedgerError::LeaseEnded)
    }

    pub(crate) fn check_room(&self, further_keys: usize) -> Result<(), LedgerError> {
        if further_keys > 0 && self.indexes.keys.index.len() + further_keys > MAX_KEY_USES {
            let advice = "remove artifacts, or choose fewer files";
            return Err(LedgerError::Limit { what: "keys", limit: MAX_KEY_USES, advice });
        }
        Ok(())
    }

    pub(crate) fn is_own_name(&self, repository: &RepositoryId) -> bool {
        self.indexes.own_versions.get(repository).next().is_some()
    }

    /// Where a tag has pointed, the newest first. An own name hides the versions of the service. Its tags never go back, because no service
    /// would correct that.
    pub(crate) fn tag_entries<'a>(
        &'a self,
        tag: &TagId,
    ) -> impl Iterator<Item = &'a TagEntry> + use<'a> {
        let repository = tag.0.clone();
        let is_own_name = self.is_own_name(&repository);
        let entries =
            self.state.content.tags.get(tag).into_iter().flat_map(TagHistory::newest_first);
        let visible = entries.filter(move |entry| {
            !is_own_name
                || self.item(&repository.version(entry.version.clone())).is_some_and(Item::is_own)
        });
        visible.take(if is_own_name { 1 } else { usize::MAX })
    }

    /// The tags that lead to a version now.
    pub(crate) fn tags_at<'a>(&'a self, id: &'a ItemId) -> impl Iterator<Item = &'a TagId> {
        self.indexes.tags_by_version.get(id).filter(move |tag| {
            self.tag_entries(tag)
                .next()
                .is_some_and(|entry| tag.0.version(entry.version.clone()) == *id)
        })
    }

    /// Changes an item, which is empty if it is new. It ends unless it [lasts](Item::lasts) afterwards.
    pub(crate) fn edit_item(&mut self, id: &ItemId, scope: Scope, edit: impl FnOnce(&mut Item)) {
        let earlier = self.state.content.items.remove(id);
        let is_new = earlier.is_none();
        let mut item = earlier.unwrap_or_default();
        let was_held = item.is_held();
        if scope == Scope::All {
            self.indexes.set_files(id, &item, was_held, false);
        }
        self.indexes.set_access(id, &item, false);
        edit(&mut item);
        let lasts = item.lasts();
        let has_new_claims = item.is_held() != was_held || !lasts;
        if scope == Scope::Access && has_new_claims {
            self.indexes.set_files(id, &item, was_held, false);
        }
        if lasts {
            if scope == Scope::All || has_new_claims {
                self.indexes.set_files(id, &item, item.is_held(), true);
            }
            self.indexes.set_access(id, &item, true);
            self.state.content.items.insert(id.clone(), item);
        } else if !is_new {
            self.effects.ended.insert(id.clone());
        }
    }

    /// As [`Self::edit_item`], and reports the item as released if it has fewer holds afterwards.
    pub(crate) fn reduce_item(&mut self, id: &ItemId, scope: Scope, edit: impl FnOnce(&mut Item)) {
        let holds = |catalog: &Self| catalog.item(id).map_or(0, |item| item.holds().count());
        let earlier_holds = holds(self);
        self.edit_item(id, scope, edit);
        if holds(self) < earlier_holds {
            self.effects.released.insert(id.clone());
        }
    }

    pub(crate) fn edit_tag(&mut self, id: &TagId, edit: impl FnOnce(&mut TagHistory)) {
        let mut history = self.state.content.tags.remove(id).unwrap_or_default();
        self.indexes.set_tag(id, &history, false);
        edit(&mut history);
        self.indexes.set_tag(id, &history, true);
        if !history.is_empty() {
            self.state.content.tags.insert(id.clone(), history);
        }
    }

    /// Takes the versions that the ledger lacks out of a tag.
    pub(crate) fn prune_tag(&mut self, id: &TagId) {
        let entries =
            self.state.content.tags.get(id).into_iter().flat_map(TagHistory::newest_first);
        let versions = entries.map(|entry| entry.version.clone());
        let missing: BTreeSet<_> = versions
            .filter(|version| self.item(&id.0.version(version.clone())).is_none())
            .collect();
        if !missing.is_empty() {
            self.edit_tag(id, |history| history.remove(|entry| missing.contains(&entry.version)));
        }
    }

    /// Begins or renews a lease.
    pub(crate) fn extend_lease(
        &mut self,
        id: LeaseId,
        keys: BTreeMap<Text, u64>,
        renewal: u64,
    ) -> &mut Lease {
        let lease = self.state.leases.entry(id).or_default();
        lease.renewal = renewal;
        for (key, bytes) in keys {
            if let Some(earlier_bytes) = lease.keys.insert(key.clone(), bytes) {
                self.indexes.keys.set(&key, Some(earlier_bytes), User::Lease(id), false);
            }
            self.indexes.keys.set(&key, Some(bytes), User::Lease(id), true);
        }
        lease
    }

    pub(crate) fn end_lease(&mut self, id: LeaseId) {
        let Some(lease) = self.state.leases.remove(&id) else { return };
        for (key, bytes) in lease.keys {
            self.indexes.keys.set(&key, Some(bytes), User::Lease(id), false);
        }
        self.effects.freed.extend(lease.removed_keys);
    }

    /// Whether a removed key may go now. If only leases use it, it goes when the last one ends.
    fn may_free(&mut self, key: &Text) -> bool {
        let leases: Option<Vec<_>> =
            self.indexes.keys.index.get(key).map(|key_use| key_use.user.lease()).collect();
        let Some(leases) = leases else { return false };
        for id in &leases {
            if let Some(lease) = self.state.leases.get_mut(id) {
                lease.removed_keys.insert(key.clone());
            }
        }
        leases.is_empty()
    }

    /// Whether a repository has a version, or a running command may give it one.
    pub(crate) fn may_have_versions(&self, repository: &RepositoryId) -> bool {
        !self.state.leases.is_empty() || self.state.content.versions(repository).next().is_some()
    }

    /// Ends a change. Of the keys that it has offered as freed, only those stay that have no user now.
    pub(crate) fn finish_change(&mut self, number: u64) -> Effects {
        let mut effects = std::mem::take(&mut self.effects);
        effects.number = number;
        effects.ended.retain(|id| self.item(id).is_none());
        let tags = effects.ended.iter().flat_map(|id| self.indexes.tags_by_version.get(id));
        for tag in tags.cloned().collect::<BTreeSet<_>>() {
            self.prune_tag(&tag);
        }
        for repository in effects.ended.iter().filter_map(ItemId::repository) {
            if !self.may_have_versions(repository) {
                self.state.content.revocations.remove(repository);
            }
        }
        effects.freed.retain(|key| self.may_free(key));
        for (key, claim) in self.indexes.keys.take_changed_claims() {
            if let Some(bytes) = claim {
                effects.protected.insert(key, bytes);
            } else {
                effects.unprotected.insert(key);
            }
        }
        effects
    }
}

impl Indexes {
    fn set_files(&mut self, id: &ItemId, item: &Item, is_held: bool, is_present: bool) {
        for file in item.all_files() {
            for (key, bytes) in file.keys() {
                self.keys.set(key, is_held.then_some(bytes), User::Item(id.clone()), is_present);
            }
            for tag in &file.purge_tags {
                self.items_by_purge_tag.set(tag.clone(), id.clone(), is_present);
            }
        }
    }

    fn set_access(&mut self, id: &ItemId, item: &Item, is_present: bool) {
        for hold in item.holds() {
            self.items_by_owner.set(hold.owner.clone(), id.clone(), is_present);
            if let HoldEnd::At { time_ms, .. } = hold.end {
                self.items_by_hold_end.set(time_ms, id.clone(), is_present);
            }
        }
        let Some(repository) = id.repository() else { return };
        for reader in item.readers() {
            self.items_by_reader.set((repository.clone(), reader.clone()), id.clone(), is_present);
        }
        if item.is_own() {
            self.own_versions.set(repository.clone(), id.clone(), is_present);
        }
    }

    fn set_tag(&mut self, id: &TagId, history: &TagHistory, is_present: bool) {
        for entry in history.newest_first() {
            self.tags_by_version.set(id.0.version(entry.version.clone()), id.clone(), is_present);
            for key in &entry.keys {
                self.tags_by_key.set(key.clone(), id.clone(), is_present);
            }
        }
    }
}
