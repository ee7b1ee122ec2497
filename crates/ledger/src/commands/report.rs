//! [`PendingHistoryEntry`]: makes the entries of the history for a command.
use std::collections::BTreeMap;

use straightway_mirrors::Preset;

use crate::catalog::Catalog;
use crate::change::{Addition, ChangeStamp, Command, HistoryNote};
use crate::names::{TagId, Text};
use crate::state::{ChangeId, HistoryAction, HistoryEntry, HistoryItem, HoldLength, Record};

/// The state captured before a command runs, which is needed to write its history entries afterwards.
pub(crate) struct PendingHistoryEntry {
    action: HistoryAction,
    /// The items that the command affects, keyed by normalized name (see [`key_of`]).
    items: BTreeMap<String, HistoryItem>,
    /// The version to which each tag pointed before the command sets it.
    old_versions: BTreeMap<TagId, Text>,
}

impl PendingHistoryEntry {
    /// Captures the state before `command` runs. Returns `None` if the command gets no history entry.
    pub(crate) fn begin(catalog: &Catalog, command: &Command, stamp: &ChangeStamp) -> Option<Self> {
        let has_label_changes = !stamp.note.as_ref()?.label_changes.is_empty();
        let action = match command {
            Command::Add { additions, .. } => {
                let labels_only = has_label_changes.then(|| Self::new(HistoryAction::Moved));
                return Self::from_additions(catalog, additions).or(labels_only);
            }
            Command::Release(_) => HistoryAction::Released,
            Command::Expire(_) => HistoryAction::Expired,
            Command::Remove(removal) if removal.is_pruning => HistoryAction::Pruned,
            Command::PruneWithTags(_) => HistoryAction::Pruned,
            Command::Remove(_) => HistoryAction::Removed,
            Command::Purge { .. } | Command::PurgeSparingOwn { .. } => HistoryAction::Purged,
            _ => return None,
        };
        Some(Self::new(action))
    }

    /// Writes the command's entries to the audit history. Call this after the command has run.
    pub(crate) fn finish(mut self, catalog: &mut Catalog, stamp: ChangeStamp, change: ChangeId) {
        let ChangeStamp { time_ms, token, client, note, .. } = stamp;
        let HistoryNote { target, items, label_changes } = note.map_or_default(|note| *note);
        self.restore_name_case(catalog);
        for item in items {
            self.item(item.name).tags.extend(item.tags);
        }
        self.add_reduced_items(catalog);
        let moves = [self.tag_moves(catalog), label_changes].concat();
        let items: Vec<_> = self.items.into_values().collect();
        for (action, target, items) in
            [(self.action, target, items), (HistoryAction::Moved, None, moves)]
        {
            if target.is_none() && items.is_empty() {
                continue;
            }
            let entry = HistoryEntry {
                change,
                order_ms: time_ms,
                time_ms,
                token: token.clone(),
                client: client.clone(),
                action,
                target,
                items,
                omitted_items: 0,
            };
            catalog.effects.history.push(entry.clone());
            catalog.state.content.history.add(entry);
        }
    }

    fn new(action: HistoryAction) -> Self {
        Self { action, items: BTreeMap::new(), old_versions: BTreeMap::new() }
    }

    fn from_additions(catalog: &Catalog, additions: &[Addition]) -> Option<Self> {
        let mut records = additions.iter().flat_map(|addition| &addition.records);
        let mut report = if records.any(Record::is_imported) {
            Self::new(HistoryAction::Imported)
        } else if additions.iter().any(|addition| addition.hold.is_some()) {
            Self::new(HistoryAction::Kept)
        } else {
            return None;
        };
        for addition in additions {
            let item = report.item(addition.item.to_string().into());
            if let Some(hold) = &addition.hold {
                item.keep = Some(hold.length_ms.map_or(HoldLength::Forever, HoldLength::Millis));
            }
            let tags = || addition.tags.iter().filter(|tag| tag.signature.is_none());
            item.tags.extend(tags().map(|tag| tag.name.clone()));
            // Track tag moves only for models and images. The order of the ledger does not decide where a package's tags point.
            if let Some(repository) = addition.item.repository()
                && repository.mirror.has_movable_tags()
            {
                for tag in tags().map(|tag| (repository.clone(), tag.name.clone())) {
                    if let Some(version) = version_of(catalog, &tag) {
                        report.old_versions.insert(tag, version);
                    }
                }
            }
        }
        Some(report)
    }

    fn item(&mut self, name: Text) -> &mut HistoryItem {
        let key = key_of(&name);
        self.items.entry(key).or_insert_with(|| HistoryItem { name, ..HistoryItem::default() })
    }

    fn restore_name_case(&mut self, catalog: &Catalog) {
        for id in &catalog.effects.edited {
            if let Some(item) = self.items.get_mut(&key_of(&id.to_string())) {
                item.name = catalog.original_case_name(id);
            }
        }
    }

    fn add_reduced_items(&mut self, catalog: &Catalog) {
        // For `rm` and `prune`, report only the items that are gone. A remaining version may also have lost a file, namely the path of a
        // removed tag.
        let is_removal = matches!(self.action, HistoryAction::Removed | HistoryAction::Pruned);
        for (id, history_item) in &catalog.effects.reduced {
            if !is_removal || catalog.effects.ended.contains(id) {
                self.item(history_item.name.clone()).tags.extend(history_item.tags.iter().cloned());
            }
        }
    }

    fn tag_moves(&self, catalog: &Catalog) -> Vec<HistoryItem> {
        let moves = self.old_versions.iter().filter_map(|(tag, old_version)| {
            let version = version_of(catalog, tag).filter(|version| version != old_version)?;
            Some(HistoryItem {
                name: catalog.original_case_name(&tag.0.version(version)),
                tags: [tag.1.clone()].into(),
                from: Some(old_version.clone()),
                ..HistoryItem::default()
            })
        });
        moves.collect()
    }
}

/// Normalizes a name, so that different spellings give the same map key.
fn key_of(name: &str) -> String {
    let preset = name.split_once(':').and_then(|(kind, _)| straightway_mirrors::find_preset(kind));
    if preset.is_some_and(Preset::ignores_case) {
        name.to_ascii_lowercase()
    } else {
        name.to_owned()
    }
}

fn version_of(catalog: &Catalog, tag: &TagId) -> Option<Text> {
    catalog.tag_entries(tag).next().map(|entry| entry.version.clone())
}
