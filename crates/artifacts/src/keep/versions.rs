//! [`KeptVersions`]: looks up whether, why and how long stored artifacts are kept.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use straightway_ledger::{File, Item, ItemId, Ledger, Text};
use straightway_mirrors::ArtifactName;

use super::messages::{HoldSummary, ReplicaShortage};
use super::names::{is_same_repository, matches_artifact};
use super::views::{end_ms, hold_summary, items_of, keep_name, versions_of};
use crate::ledger::{DAMAGED_LEDGER, SiteLedger};
use crate::stored::{Artifact, ArtifactFile, KeptResponse, KeptVersion};

/// A view of the ledger for looking up whether and how long artifacts are kept.
#[derive(Debug)]
pub struct KeptVersions {
    ledger: Arc<SiteLedger>,
    /// The IDs of kept artifacts that the ledger stores as plain lists of paths, keyed by lowercase repository name. An artifact is stored
    /// this way if its mirror is unknown, or is of a type that does not record versions.
    path_items: HashMap<String, Vec<ItemId>>,
    /// The IDs of the keeps that are named by a path, by the keys of their files.
    items_by_key: HashMap<Text, Vec<ItemId>>,
    /// The replica shortage of each under-replicated keep, by the keep's name. A keep is an entry that protects an artifact or path from
    /// eviction.
    shortages: Arc<BTreeMap<String, ReplicaShortage>>,
}

impl KeptVersions {
    pub(super) fn new(
        ledger: Arc<SiteLedger>,
        shortages: Arc<BTreeMap<String, ReplicaShortage>>,
    ) -> Self {
        let mut path_items = HashMap::<_, Vec<_>>::new();
        let mut items_by_key = HashMap::<_, Vec<_>>::new();
        for (id, item) in ledger.read().paths() {
            if let Some(name) = artifact_name(item) {
                path_items
                    .entry(name.repository.to_ascii_lowercase())
                    .or_default()
                    .push(id.clone());
            } else if keep_name(item).is_some_and(|name| **name != *DAMAGED_LEDGER) {
                for file in item.files() {
                    items_by_key.entry(file.key.clone()).or_default().push(id.clone());
                }
            }
        }
        Self { ledger, path_items, items_by_key, shortages }
    }

    /// Returns the sequence number of the ledger's latest change.
    pub fn last_change(&self) -> u64 {
        self.ledger.read().last_change_number()
    }

    /// Returns the time until which `artifact` is kept, in milliseconds since the Unix epoch. `u64::MAX` means forever, and `None` means
    /// that the artifact is not kept.
    pub fn until_ms(&self, artifact: &Artifact) -> Option<u64> {
        self.items_for(&self.ledger.read(), artifact)
            .into_iter()
            .filter_map(Item::held_until)
            .max()
            .map(end_ms)
    }

    /// Returns when `artifact` was first kept or imported, in milliseconds since the Unix epoch. Falls back to the time at which it was
    /// cached.
    pub fn arrived_ms(&self, artifact: &Artifact) -> Option<u64> {
        let ledger = self.ledger.read();
        let arrival = artifact.item_id().and_then(|id| ledger.item(&id)?.arrival());
        arrival.map(|moment| moment.time_ms).or(artifact.stored_ms)
    }

    /// The worst shortage of replicas among an artifact's kept files, if there is one.
    pub fn shortage(&self, artifact: &Artifact) -> Option<ReplicaShortage> {
        self.shortages.first_key_value()?;
        let ledger = self.ledger.read();
        self.items_for(&ledger, artifact)
            .into_iter()
            .filter_map(|item| self.shortages.get(&**keep_name(item)?))
            .min()
            .copied()
    }

    /// Lists the holds on `artifact`, sorted by owner. Each hold says which owner, such as a tag or a lock file, protects the artifact from
    /// eviction, and until when.
    pub fn hold_summaries(&self, artifact: &Artifact) -> Vec<HoldSummary> {
        let ledger = self.ledger.read();
        let items = self.items_for(&ledger, artifact);
        let holds = items.into_iter().flat_map(Item::holds);
        let mut holds: Vec<_> = holds.map(|hold| hold_summary(&ledger, hold)).collect();
        holds.sort_unstable();
        holds.dedup();
        holds
    }

    /// Returns the name and the files of each ledger entry that protects `artifact` from eviction.
    pub(crate) fn files(&self, artifact: &Artifact) -> Vec<(String, Vec<File>)> {
        let ledger = self.ledger.read();
        let keep =
            |item: &Item| Some((keep_name(item)?.to_string(), item.files().cloned().collect()));
        self.items_for(&ledger, artifact).into_iter().filter_map(keep).collect()
    }

    /// Returns the kept versions that may match `name`. The result can include non-matching versions, which the inventory filters out.
    pub(crate) fn candidates_for(&self, name: &ArtifactName) -> Vec<KeptVersion> {
        let ledger = self.ledger.read();
        let response = |file: &File| KeptResponse {
            stem: file.key.to_string(),
            path: file.host_and_path().1.to_owned(),
            blob: file.blob.as_ref().map(ToString::to_string),
            bytes: file.bytes,
            was_stored: file.stored.name || file.stored.body,
        };
        // In a prefix search, include every kept name without a `/`. Such a name may be short for `library/NAME`, which only the paths of
        // its files can tell.
        let may_match = |kept_name: &ArtifactName| {
            is_same_repository(name, kept_name)
                || name.is_beginning
                    && name.kind == kept_name.kind
                    && !kept_name.repository.contains('/')
        };
        let paths = ledger
            .paths()
            .filter(|(_, item)| artifact_name(item).is_some_and(|kept_name| may_match(&kept_name)));
        let version = |(_, item): (_, &Item)| {
            Some(KeptVersion {
                name: artifact_name(item)?,
                responses: item.files().map(response).collect(),
            })
        };
        versions_of(&ledger, name).chain(paths).filter_map(version).collect()
    }

    /// Whether a keep that is named by a path protects this file of a package.
    pub fn is_kept_by_path(&self, file: &ArtifactFile) -> bool {
        file.stem().is_some_and(|stem| self.items_by_key.contains_key(stem))
    }

    /// Returns the ID and the name of each keep of `artifact` at its own mirror.
    pub(crate) fn keeps_of(&self, artifact: &Artifact) -> Vec<(ItemId, Text)> {
        let ledger = self.ledger.read();
        let root = artifact.route.root().unwrap_or_default();
        let mut entries = self.entries_for(&ledger, artifact);
        entries.retain(|(id, _)| id.repository().is_none_or(|name| *name.mirror.root == *root));
        entries
            .into_iter()
            .filter_map(|(id, item)| Some((id.clone(), keep_name(item)?.clone())))
            .collect()
    }

    fn items_for<'a>(&'a self, ledger: &'a Ledger, artifact: &'a Artifact) -> Vec<&'a Item> {
        self.entries_for(ledger, artifact).into_iter().map(|(_, item)| item).collect()
    }

    fn entries_for<'a>(
        &'a self,
        ledger: &'a Ledger,
        artifact: &'a Artifact,
    ) -> Vec<(&'a ItemId, &'a Item)> {
        let ArtifactName { kind, repository, .. } = &artifact.name;
        let spellings = [repository.as_str()].into_iter().chain(kind.short_name(repository));
        let paths = spellings
            .filter_map(|spelling| self.path_items.get(&spelling.to_ascii_lowercase()))
            .flatten();
        let versions = items_of(ledger, artifact).into_iter();
        let with_item = |id: &'a ItemId| Some((id, ledger.item(id)?));
        let named = versions.chain(paths.filter_map(with_item)).filter(|(_, item)| {
            artifact_name(item).is_some_and(|name| matches_artifact(&name, artifact))
        });
        // One file is a usable package, but no usable model or image.
        let files = artifact.files.iter().take_while(|_| kind.family().is_package());
        let by_path = files.filter_map(|file| self.items_by_key.get(file.stem()?)).flatten();
        named.chain(by_path.filter_map(with_item)).collect()
    }
}

fn artifact_name(item: &Item) -> Option<ArtifactName> {
    keep_name(item)?.parse().ok()
}
