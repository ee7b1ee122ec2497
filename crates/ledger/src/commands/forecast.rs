//! Works out which tags a command would move or remove, and which of these changes deserve a warning.
use std::collections::{BTreeMap, BTreeSet};

use super::{purge, remove};
use crate::catalog::Catalog;
use crate::change::{Addition, Command, HoldSelector};
use crate::names::{ItemId, RepositoryId, TagId, Text};
use crate::state::{HistoryAction, Item, Purge, Record, TagHistory};
use crate::tag_changes::{MAX_LISTED, TagChange, TagChanges, TagWarning};

/// The differences that a command would make to the catalog, as far as tags depend on them.
struct Forecast<'a> {
    catalog: &'a Catalog,
    /// The items that lose holds or files, as they would be.
    reduced: BTreeMap<ItemId, Item>,
    /// The tags that lose their whole history.
    cleared: BTreeSet<TagId>,
    /// The versions that each tag is given, in order.
    assigned: BTreeMap<TagId, Vec<&'a Text>>,
    /// The added records of own models.
    own_records: BTreeMap<&'a ItemId, &'a Record>,
    own_names: BTreeSet<&'a RepositoryId>,
    removed_names: BTreeSet<&'a RepositoryId>,
}

pub(crate) fn tag_changes(catalog: &Catalog, command: &Command) -> TagChanges {
    let mut forecast = Forecast {
        catalog,
        reduced: BTreeMap::new(),
        cleared: BTreeSet::new(),
        assigned: BTreeMap::new(),
        own_records: BTreeMap::new(),
        own_names: BTreeSet::new(),
        removed_names: BTreeSet::new(),
    };
    match command {
        Command::Add { additions, .. } => forecast.add(additions),
        Command::Release(selectors) => forecast.release(selectors),
        Command::Remove(removal) | Command::PruneWithTags(removal) => {
            let (items, tags) = remove::targets(catalog, removal);
            forecast.reduced.extend(items.into_iter().map(|id| (id, Item::default())));
            forecast.cleared = tags;
            forecast.removed_names.extend(&removal.repositories);
            forecast.release(&removal.holds);
            forecast.purge(remove::purges_of(removal), false);
        }
        Command::Purge { purges, tagged_keys }
        | Command::PurgeSparingOwn { purges, tagged_keys } => {
            let purges = purges.iter().cloned().chain(tagged_keys.iter().cloned().map(Purge::Key));
            forecast.purge(purges, matches!(command, Command::PurgeSparingOwn { .. }));
        }
        _ => {}
    }
    forecast.report()
}

impl<'a> Forecast<'a> {
    fn add(&mut self, additions: &'a [Addition]) {
        for Addition { item, records, tags, .. } in additions {
            let ItemId::Version(repository, version) = item else { continue };
            if let Some(record) = records.iter().find(|record| record.is_own()) {
                self.own_records.insert(item, record);
                self.own_names.insert(repository);
            }
            for tag in tags {
                self.assigned
                    .entry((repository.clone(), tag.name.clone()))
                    .or_default()
                    .push(version);
            }
        }
    }

    fn release(&mut self, selectors: &[HoldSelector]) {
        for selector in selectors {
            self.reduce(selector.item(), |item| item.end_holds(|hold| selector.selects(hold)));
        }
    }

    fn purge(&mut self, purges: impl Iterator<Item = Purge>, spares_own: bool) {
        let purges: Vec<_> = purges.collect();
        for (id, purge_set) in purge::by_item(self.catalog, purges.iter().cloned()) {
            if !(spares_own && purge::is_own(self.catalog, &id)) {
                self.reduce(&id, |item| item.drop_files(|file| purge_set.covers(file)));
            }
        }
        let tags_by_key = &self.catalog.indexes().tags_by_key;
        for tag in purges.iter().flat_map(|purge| tags_by_key.purge_candidates(purge)) {
            if !self.is_own_name(&tag.0) {
                self.cleared.insert(tag.clone());
            }
        }
    }

    fn reduce(&mut self, id: &ItemId, edit: impl FnOnce(&mut Item)) {
        if let Some(item) = self.catalog.item(id).filter(|_| {
            id.repository().is_some_and(|repository| repository.mirror.has_movable_tags())
        }) {
            edit(self.reduced.entry(id.clone()).or_insert_with(|| item.clone()));
        }
    }

    fn stays(&self, id: &ItemId) -> bool {
        self.reduced.get(id).is_none_or(Item::should_retain)
    }

    fn is_own_name(&self, repository: &RepositoryId) -> bool {
        self.own_names.contains(repository)
            || self.catalog.indexes().own_versions.get(repository).any(|id| self.stays(id))
    }

    fn is_local(&self, id: &ItemId) -> bool {
        self.own_records.get(id).is_some_and(|record| record.is_local())
            || self.catalog.item(id).is_some_and(Item::is_local)
    }

    /// The versions that `tag` has had before the command, the newest first.
    fn history_of(&self, tag: &TagId) -> impl Iterator<Item = &'a Text> + use<'a> {
        let history = self.catalog.state.content.tags.get(tag);
        history.into_iter().flat_map(TagHistory::newest_first).map(|entry| &entry.version)
    }

    /// The version to which `tag` would lead.
    fn target(&self, tag: &TagId) -> Option<&'a Text> {
        if self.cleared.contains(tag) {
            return None;
        }
        let is_own_name = self.is_own_name(&tag.0);
        let assigned = self.assigned.get(tag).into_iter().flatten().rev().copied();
        let version = assigned.chain(self.history_of(tag)).find(|&version| {
            let id = tag.0.version(version.clone());
            let is_own = self.own_records.contains_key(&id)
                || self.catalog.item(&id).is_some_and(Item::is_own);
            self.stays(&id) && (is_own || !is_own_name)
        })?;
        // An own model stays in the ledger without its files, but clients get nothing.
        let item = self.reduced.get(&tag.0.version(version.clone()));
        item.is_none_or(|item| item.files().next().is_some()).then_some(version)
    }

    fn affected_tags(&self) -> BTreeSet<TagId> {
        let catalog = self.catalog;
        let tags_of_reduced =
            self.reduced.keys().flat_map(|id| catalog.indexes().tags_by_version.get(id));
        let tags = tags_of_reduced.chain(&self.cleared).chain(self.assigned.keys());
        let mut tags: BTreeSet<_> =
            tags.filter(|tag| tag.0.mirror.has_movable_tags()).cloned().collect();
        // A new own name hides all tags of the service's versions.
        for &name in self.own_names.iter().filter(|name| !catalog.is_own_name(name)) {
            tags.extend(
                catalog.state.content.tag_names(name).map(|tag| (name.clone(), tag.clone())),
            );
        }
        tags
    }

    fn report(&self) -> TagChanges {
        let former_versions = self.former_versions();
        let mut changes = Vec::new();
        for tag in self.affected_tags() {
            let Some(entry) = self.catalog.tag_entries(&tag).next() else { continue };
            let to = self.target(&tag);
            if entry.signature.is_none() && to != Some(&entry.version) {
                let warnings = self.warnings(&tag, &entry.version, to, &former_versions);
                changes.push((tag, &entry.version, to, warnings));
            }
        }
        changes.sort_by_key(|(.., warnings)| warnings.is_empty());
        let total = changes.len();
        let listed =
            changes.into_iter().take(MAX_LISTED).map(|((repository, tag), from, to, warnings)| {
                let name = self.catalog.original_case_name(&repository.version(from.clone()));
                TagChange {
                    name: name.rsplit_once('@').map_or(&*name, |(name, _)| name).to_owned(),
                    tag: tag.to_string(),
                    from: from.to_string(),
                    to: to.map(ToString::to_string),
                    warnings,
                }
            });
        TagChanges { listed: listed.collect(), total }
    }

    fn warnings(
        &self,
        tag: &TagId,
        from: &Text,
        to: Option<&Text>,
        former_versions: &BTreeSet<String>,
    ) -> Vec<TagWarning> {
        let Some(to) = to else {
            return Vec::from_iter(
                (!self.removed_names.contains(&tag.0)).then_some(TagWarning::LeadsNowhere),
            );
        };
        let old_id = tag.0.version(from.clone());
        let new_id = tag.0.version(to.clone());
        // Of the versions that came in one bundle, those without a tag are the older ones.
        let age_key = |id: &ItemId| {
            (
                self.catalog.item(id).and_then(Item::arrival),
                self.catalog.version_tags_at(id).next().is_some(),
            )
        };
        let is_older = match self.catalog.item(&new_id) {
            Some(_) => age_key(&new_id) < age_key(&old_id),
            None => former_versions.contains(&new_id.to_string().to_ascii_lowercase()),
        };
        let mut warnings = Vec::new();
        if is_older || self.history_of(tag).any(|version| version == to) {
            warnings.push(TagWarning::GoesBack);
        }
        if self.is_local(&old_id) && !self.is_local(&new_id) {
            warnings.push(TagWarning::LeavesLocal);
        }
        warnings
    }

    /// The lower-case names of the assigned versions that a tag has left or `prune` has taken. Only the history, whose size is bounded,
    /// remembers them once they are removed.
    fn former_versions(&self) -> BTreeSet<String> {
        let content = &self.catalog.state.content;
        let moved = self
            .assigned
            .iter()
            .filter(|(tag, _)| tag.0.mirror.has_movable_tags() && content.tags.contains_key(*tag));
        let wanted: BTreeSet<&str> =
            moved.flat_map(|(_, versions)| versions).map(|version| &***version).collect();
        let mut names = BTreeSet::new();
        if wanted.is_empty() {
            return names;
        }
        let entries = content
            .history
            .unsorted()
            .filter(|entry| matches!(entry.action, HistoryAction::Moved | HistoryAction::Pruned));
        for item in entries.flat_map(|entry| &entry.items) {
            let Some((name, version)) = item.name.rsplit_once('@') else { continue };
            let version = item.from.as_deref().unwrap_or(version);
            if wanted.contains(version) {
                names.insert(format!("{name}@{version}").to_ascii_lowercase());
            }
        }
        names
    }
}
