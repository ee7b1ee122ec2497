//! [`Catalog`]: a ledger's state and its indexes. Items, tags and leases change only through its methods, which keep the indexes up to
//! date.
use std::collections::BTreeSet;

use straightway_mirrors::{Family, Preset};

use crate::effects::Effects;
use crate::error::LedgerError;
use crate::index::{KeyUser, KeyUses, PairIndex};
use crate::names::{ItemId, LeaseId, RepositoryId, TagId, Text};
use crate::state::{
    ChangeId, Discard, File, HistoryItem, HoldEnd, Item, Lease, LeasePhase, Snapshot, TagEntry,
    TagHistory,
};

/// Maximum number of entries in the key index. A cache key has one entry for each item or lease that uses it.
pub(crate) const MAX_KEY_USES: usize = 4_000_000;

/// The ledger's state, with the indexes that are derived from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Catalog {
    pub(crate) state: Snapshot,
    indexes: Indexes,
    /// The effects accumulated so far by the change being applied.
    pub(crate) effects: Effects,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Indexes {
    pub(crate) keys: KeyUses,
    pub(crate) items_by_purge_tag: PairIndex<Text, ItemId>,
    pub(crate) items_by_hold_end: PairIndex<u64, ItemId>,
    pub(crate) own_versions: PairIndex<RepositoryId, ItemId>,
    /// Maps each repository alias to the versions recorded with that alias, in recording order.
    pub(crate) versions_by_alias: PairIndex<RepositoryId, (u64, ItemId)>,
    pub(crate) tags_by_key: PairIndex<Text, TagId>,
    pub(crate) tags_by_version: PairIndex<ItemId, TagId>,
}

/// The parts of an item that an edit may modify.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EditScope {
    All,
    /// The edit changes only the item's holds (its protection from eviction). Files are reindexed only if the item gains its first hold,
    /// loses its last hold, or is removed.
    Holds,
}

impl Catalog {
    pub(crate) fn new(state: Snapshot) -> Self {
        let indexes = Indexes::from_snapshot(&state);
        Self { state, indexes, effects: Effects::default() }
    }

    pub(crate) fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    pub(crate) fn item(&self, id: &ItemId) -> Option<&Item> {
        self.state.content.items.get(id)
    }

    /// Returns the item's name in its original letter case. Item IDs are lowercased if the upstream service ignores case.
    pub(crate) fn original_case_name(&self, id: &ItemId) -> Text {
        let name = Text::from(id.to_string());
        let preset = id.repository().and_then(|repository| repository.mirror.preset());
        let ignores_case = preset.is_some_and(Preset::ignores_case);
        let Some(item) = self.item(id).filter(|_| ignores_case) else { return name };
        let hold_names = item.holds().map(|hold| hold.name.clone());
        let record_names = item.records().map(|record| Text::from(record.name()));
        let original_name =
            hold_names.chain(record_names).find(|candidate| candidate.eq_ignore_ascii_case(&name));
        original_name.unwrap_or(name)
    }

    pub(crate) fn lease(&self, id: LeaseId) -> Result<&Lease, LedgerError> {
        self.state.leases.get(&id).ok_or(LedgerError::LeaseEnded)
    }

    pub(crate) fn check_key_capacity(&self, additional_keys: usize) -> Result<(), LedgerError> {
        if additional_keys > 0 && self.indexes.keys.index.len() + additional_keys > MAX_KEY_USES {
            let advice = "remove artifacts, or choose fewer files";
            return Err(LedgerError::Limit { what: "keys", limit: MAX_KEY_USES, advice });
        }
        Ok(())
    }

    pub(crate) fn is_own_name(&self, repository: &RepositoryId) -> bool {
        self.indexes.own_versions.get(repository).next().is_some()
    }

    /// Returns the versions that `tag` has pointed to, newest first. Under an own name, returns only own versions, and of a model or image
    /// only the newest, so that clients never fall back to an upstream or outdated version. For npm, the records' labels choose among them.
    pub(crate) fn tag_entries<'a>(
        &'a self,
        tag: &TagId,
    ) -> impl Iterator<Item = &'a TagEntry> + use<'a> {
        let repository = tag.0.clone();
        let is_own_name = self.is_own_name(&repository);
        let has_movable_tags = repository.mirror.family().is_none_or(Family::has_movable_tags);
        let entries =
            self.state.content.tags.get(tag).into_iter().flat_map(TagHistory::newest_first);
        let visible_entries = entries.filter(move |entry| {
            !is_own_name
                || self.item(&repository.version(entry.version.clone())).is_some_and(Item::is_own)
        });
        visible_entries.take(if is_own_name && has_movable_tags { 1 } else { usize::MAX })
    }

    /// Returns the tags that currently point to the version `id`.
    pub(crate) fn tags_at<'a>(&'a self, id: &'a ItemId) -> impl Iterator<Item = &'a TagId> {
        self.indexes.tags_by_version.get(id).filter(move |tag| {
            self.tag_entries(tag)
                .next()
                .is_some_and(|entry| tag.0.version(entry.version.clone()) == *id)
        })
    }

    /// Returns the tags that currently point to the version `id` itself. Unlike [`Self::tags_at`], omits tags that point to one of its
    /// signatures.
    pub(crate) fn version_tags_at<'a>(&'a self, id: &'a ItemId) -> impl Iterator<Item = &'a TagId> {
        self.tags_at(id).filter(move |tag| {
            self.tag_entries(tag).next().is_some_and(|entry| entry.signature.is_none())
        })
    }

    /// Applies `edit` to an item, creating an empty item if needed. Removes the item afterwards unless [`Item::should_retain`] is true.
    pub(crate) fn edit_item(
        &mut self,
        id: &ItemId,
        scope: EditScope,
        edit: impl FnOnce(&mut Item),
    ) {
        self.effects.edited.insert(id.clone());
        let existing_item = self.state.content.items.remove(id);
        let is_new = existing_item.is_none();
        let mut item = existing_item.unwrap_or_default();
        let was_held = item.is_held();
        if scope == EditScope::All {
            self.indexes.set_files(id, &item, was_held, false);
        }
        self.indexes.set_holds(id, &item, false);
        edit(&mut item);
        let should_retain = item.should_retain();
        let has_new_claims = item.is_held() != was_held || !should_retain;
        if scope == EditScope::Holds && has_new_claims {
            self.indexes.set_files(id, &item, was_held, false);
        }
        if should_retain {
            if scope == EditScope::All || has_new_claims {
                self.indexes.set_files(id, &item, item.is_held(), true);
            }
            self.indexes.set_holds(id, &item, true);
            self.state.content.items.insert(id.clone(), item);
        } else if !is_new {
            self.effects.ended.insert(id.clone());
        }
    }

    /// Applies an `edit` that may remove files, metadata records or holds (eviction protections) from an item. Any such loss is noted in
    /// the current change's [`Effects`].
    pub(crate) fn reduce_item(
        &mut self,
        id: &ItemId,
        scope: EditScope,
        edit: impl FnOnce(&mut Item),
    ) {
        let count_holds = |catalog: &Self| catalog.item(id).map_or(0, |item| item.holds().count());
        let old_hold_count = count_holds(self);
        let count_facts = |catalog: &Self| catalog.item(id).map_or(0, Item::entry_count);
        let old_fact_count = count_facts(self);
        let name = self.original_case_name(id);
        self.edit_item(id, scope, edit);
        if count_facts(self) < old_fact_count {
            let tags = self.version_tags_at(id).map(|tag| tag.1.clone()).collect();
            let history_item = HistoryItem { name, tags, ..HistoryItem::default() };
            self.effects.reduced.insert(id.clone(), history_item);
        }
        if count_holds(self) < old_hold_count {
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

    /// Removes the versions that are no longer in the ledger from a tag's history.
    pub(crate) fn prune_tag(&mut self, id: &TagId) {
        let entries =
            self.state.content.tags.get(id).into_iter().flat_map(TagHistory::newest_first);
        let versions = entries.map(|entry| entry.version.clone());
        let missing_versions: BTreeSet<_> = versions
            .filter(|version| self.item(&id.0.version(version.clone())).is_none())
            .collect();
        if !missing_versions.is_empty() {
            self.edit_tag(id, |history| {
                history.remove(|entry| missing_versions.contains(&entry.version));
            });
        }
    }

    /// Sets [`File::generation`], a number that changes when a cache key is removed and added again. Prefers the number that the ledger has
    /// for the key, then the one that `file` has, and otherwise derives a new one from `change`.
    pub(crate) fn set_generation(&self, file: &mut File, change: ChangeId) {
        file.generation = self
            .indexes
            .keys
            .generation(&file.key)
            .or(file.generation)
            .or(Some(change.generation()));
    }

    /// Begins or renews the lease `id`, which marks files as in use by a running command, and adds `files` to it.
    pub(crate) fn extend_lease(
        &mut self,
        id: LeaseId,
        phase: LeasePhase,
        files: Vec<File>,
        change: ChangeId,
        member: Option<u64>,
    ) {
        let mut lease = self.state.leases.remove(&id).unwrap_or_default();
        let user = KeyUser::Lease(id);
        let was_protected = is_protected(&lease);
        lease.renewal = change.number;
        lease.phase = lease.phase.max(phase);
        lease.member = member;
        if is_protected(&lease) != was_protected {
            for file in lease.files() {
                self.indexes.keys.set(file, &user, was_protected, false);
                self.indexes.keys.set(file, &user, !was_protected, true);
            }
        }
        let mut replaced_blobs = Vec::new();
        for mut file in files {
            self.set_generation(&mut file, change);
            if let Some(old_file) = lease.files.remove(&file.key) {
                file.complete_from(&old_file);
                self.indexes.keys.set(&old_file, &user, is_protected(&lease), false);
                replaced_blobs.extend(old_file.blob);
            }
            self.indexes.keys.set(&file, &user, is_protected(&lease), true);
            lease.files.insert(file.key.clone(), file);
        }
        self.restore_shared_blobs(id, &lease, &replaced_blobs.into_iter().collect());
        self.state.leases.insert(id, lease);
    }

    /// Removes the purged files from the lease of a running command. Remembers their keys, so that the command cannot add those files to
    /// the ledger when it commits.
    pub(crate) fn purge_lease(&mut self, id: LeaseId, is_purged: impl Fn(&File) -> bool) {
        let Some(mut lease) = self.state.leases.remove(&id) else { return };
        let purged_files: Vec<_> = lease.files.extract_if(.., |_, file| is_purged(file)).collect();
        let mut blobs = BTreeSet::new();
        for (key, file) in purged_files {
            self.indexes.keys.set(&file, &KeyUser::Lease(id), is_protected(&lease), false);
            lease.purged_keys.insert(key);
            blobs.extend(file.blob);
        }
        self.restore_shared_blobs(id, &lease, &blobs);
        self.state.leases.insert(id, lease);
    }

    /// Restores the index entries of those `blobs` that the lease still uses. Call this after removing files from the lease. Files with the
    /// same blob share one index entry, so removing one file drops the entry for all of them.
    fn restore_shared_blobs(&mut self, id: LeaseId, lease: &Lease, blobs: &BTreeSet<Text>) {
        if blobs.is_empty() {
            return;
        }
        for file in
            lease.files().filter(|file| file.blob.as_ref().is_some_and(|blob| blobs.contains(blob)))
        {
            self.indexes.keys.set(file, &KeyUser::Lease(id), is_protected(lease), true);
        }
    }

    pub(crate) fn end_lease(&mut self, id: LeaseId) {
        let Some(lease) = self.state.leases.remove(&id) else { return };
        for file in lease.files() {
            self.indexes.keys.set(file, &KeyUser::Lease(id), is_protected(&lease), false);
        }
        self.effects.discards.extend(lease.withheld);
    }

    /// Whether the cached responses in `discard` can be deleted now, because neither a ledger item nor a running command's lease uses them.
    /// If they are used only by leases, this also schedules their deletion for when the last of those leases ends.
    fn may_discard(&mut self, discard: &Discard) -> bool {
        let (Discard::Key(key) | Discard::Stem(key)) = discard else { return true };
        let leases: Option<Vec<_>> = self.indexes.keys.users(key).map(KeyUser::lease).collect();
        let Some(leases) = leases else { return false };
        for id in &leases {
            if let Some(lease) = self.state.leases.get_mut(id) {
                lease.withheld.insert(discard.clone());
            }
        }
        self.effects.has_withheld |= !leases.is_empty();
        leases.is_empty()
    }

    /// Finishes a change and returns its effects, omitting deletions of responses that are still in use.
    pub(crate) fn finish_change(&mut self, change: ChangeId) -> Effects {
        self.state.content.position.advance(change);
        let mut effects = std::mem::take(&mut self.effects);
        effects.number = change.number;
        effects.ended.retain(|id| self.item(id).is_none());
        let tags = effects.ended.iter().flat_map(|id| self.indexes.tags_by_version.get(id));
        for tag in tags.cloned().collect::<BTreeSet<_>>() {
            self.prune_tag(&tag);
        }
        effects.discards.retain(|discard| self.may_discard(discard));
        effects.has_withheld = std::mem::take(&mut self.effects.has_withheld);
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
    fn from_snapshot(state: &Snapshot) -> Self {
        let mut indexes = Self::default();
        let mut key_uses = Vec::new();
        for (id, item) in &state.content.items {
            let user = KeyUser::item(id);
            for file in item.all_files() {
                key_uses.extend(KeyUses::entries_for_file(file, &user, item.is_held()));
                indexes.set_purge_tags(id, file, true);
            }
            indexes.set_holds(id, item, true);
        }
        for (id, lease) in &state.leases {
            let user = KeyUser::Lease(*id);
            for file in lease.files() {
                key_uses.extend(KeyUses::entries_for_file(file, &user, is_protected(lease)));
            }
        }
        indexes.keys.index = key_uses.into_iter().collect();
        let tags = state.content.tags.iter();
        let entries =
            tags.flat_map(|(id, history)| history.newest_first().map(move |entry| (id, entry)));
        let entries: Vec<_> = entries.collect();
        indexes.tags_by_version = entries
            .iter()
            .map(|(id, entry)| (id.0.version(entry.version.clone()), (*id).clone()))
            .collect();
        indexes.tags_by_key = entries
            .iter()
            .flat_map(|(id, entry)| entry.keys.iter().map(|key| (key.clone(), (*id).clone())))
            .collect();
        indexes
    }

    fn set_files(&mut self, id: &ItemId, item: &Item, is_held: bool, is_present: bool) {
        let user = KeyUser::item(id);
        for file in item.all_files() {
            self.keys.set(file, &user, is_held, is_present);
            self.set_purge_tags(id, file, is_present);
        }
    }

    fn set_purge_tags(&mut self, id: &ItemId, file: &File, is_present: bool) {
        for tag in &file.purge_tags {
            self.items_by_purge_tag.set(tag.clone(), id.clone(), is_present);
        }
    }

    fn set_holds(&mut self, id: &ItemId, item: &Item, is_present: bool) {
        for hold in item.holds() {
            if let HoldEnd::At { time_ms, .. } = hold.end {
                self.items_by_hold_end.set(time_ms, id.clone(), is_present);
            }
        }
        if let Some(repository) = id.repository() {
            for (alias, change_number) in item.aliases() {
                let alias = RepositoryId::new(repository.mirror.clone(), alias);
                self.versions_by_alias.set(alias, (change_number, id.clone()), is_present);
            }
        }
        if let Some(repository) = id.repository().filter(|_| item.is_own()) {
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

fn is_protected(lease: &Lease) -> bool {
    lease.phase != LeasePhase::Unprotected
}
