//! Read-only views of the ledger for `/api/keeps`, health reports and mirrors. It does no I/O.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use straightway_ledger::{
    File, Hold, HoldEnd, HoldOwner, Item, ItemId, Ledger, MirrorId, RepositoryId, Text,
};
use straightway_mirrors::record::{StoredRecord, TagTarget};
use straightway_mirrors::{ArtifactName, Family};

use super::messages::{HoldSummary, KeepSummary};
use crate::ledger::ItemSelection;
use crate::stored::Artifact;
use crate::stored::artifact::MIN_COMMIT_DIGITS;

/// The name and files of one kept version or group of paths. They are copied out of the ledger, so that using them needs no lock.
#[derive(Debug)]
pub(super) struct HeldItem {
    pub(super) id: ItemId,
    pub(super) name: Text,
    pub(super) files: Vec<File>,
}

/// A copy of the ledger's entries for one repository at one mirror. The artifact records in them are still serialized.
pub(super) struct RepositoryItems {
    root: Text,
    /// The versions, each with the tags that were recorded for it.
    versions: Vec<(Item, BTreeMap<String, TagTarget>)>,
}

impl HeldItem {
    /// Steps through the eviction-protected ledger items in `selection`, in ID order. Returns the next item after `previous_id`, or the
    /// first item if `previous_id` is `None`.
    pub(super) fn next_after(
        ledger: &Ledger,
        selection: &ItemSelection,
        previous_id: Option<&ItemId>,
    ) -> Option<Self> {
        match selection {
            ItemSelection::All => {
                ledger.items_after(previous_id).find_map(|(id, item)| Self::from_item(id, item))
            }
            ItemSelection::Only(ids) => {
                let mut later_ids = ids.range((
                    previous_id.map_or(Bound::Unbounded, Bound::Excluded),
                    Bound::Unbounded,
                ));
                later_ids.find_map(|id| Self::from_item(id, ledger.item(id)?))
            }
        }
    }

    fn from_item(id: &ItemId, item: &Item) -> Option<Self> {
        let name = keep_name(item)?.clone();
        Some(Self { id: id.clone(), name, files: item.files().cloned().collect() })
    }
}

/// Returns the name under which operators see this ledger item's eviction exemption. Returns `None` if the item is not protected from
/// eviction.
pub(super) fn keep_name(item: &Item) -> Option<&Text> {
    item.holds().max_by_key(|hold| hold.end).map(|hold| &hold.name)
}

/// Converts an expiry time to milliseconds since the Unix epoch. Returns `u64::MAX` for never.
pub(super) fn end_ms(end: HoldEnd) -> u64 {
    match end {
        HoldEnd::At { time_ms, .. } => time_ms,
        HoldEnd::Never => u64::MAX,
    }
}

/// Builds the summary of the keep (eviction exemption) `name`. There are several `items` if the same artifact version is protected at
/// several mirrors.
pub(super) fn summary(name: &str, items: &[&Item]) -> KeepSummary {
    let holds = || items.iter().flat_map(|item| item.holds());
    let files = || items.iter().flat_map(|item| item.files());
    let typed_names: BTreeSet<_> = holds().flat_map(|hold: &Hold| &hold.typed_names).collect();
    let stems: BTreeMap<_, _> = files().flat_map(File::keys).collect();
    KeepSummary {
        name: name.to_owned(),
        typed_names: typed_names.into_iter().map(ToString::to_string).collect(),
        kept_until_ms: holds()
            .map(|hold| end_ms(hold.end))
            .max()
            .filter(|end_ms| *end_ms != u64::MAX),
        paths: files().count(),
        bytes: stems.into_values().fold(0, u64::saturating_add),
        is_own: items.iter().any(|item| item.is_own()),
        shortage: None,
    }
}

pub(super) fn hold_summary(ledger: &Ledger, hold: &Hold) -> HoldSummary {
    let (kind, owner) = match &hold.owner {
        HoldOwner::Exact => ("exact", None),
        HoldOwner::Name(name) => ("name", Some(name)),
        HoldOwner::Lock(digest) => ("lock", Some(digest)),
        HoldOwner::Bundle(digest) => ("bundle", Some(digest)),
        HoldOwner::Unknown => ("unknown", None),
    };
    let until_ms = (hold.end != HoldEnd::Never).then(|| end_ms(hold.end));
    let has_same_owner = |item: &Item| item.holds().any(|other| other.owner == hold.owner);
    let versions = matches!(hold.owner, HoldOwner::Lock(_) | HoldOwner::Bundle(_))
        .then(|| ledger.items().filter(|(_, item)| has_same_owner(item)).count());
    HoldSummary { kind, owner: owner.map(ToString::to_string), versions, until_ms }
}

/// Builds one summary for each keep (a named eviction exemption) among the ledger's `items`, sorted by name. Skips items that are not
/// protected from eviction.
pub(super) fn summaries<'a>(items: impl Iterator<Item = &'a Item>) -> Vec<KeepSummary> {
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for item in items {
        if let Some(name) = keep_name(item) {
            by_name.entry(name).or_default().push(item);
        }
    }
    by_name.into_iter().map(|(name, items)| summary(name, &items)).collect()
}

/// Iterates over the ledger's versions of all repositories that match `name`. Searches every mirror of the name's type, such as every
/// Docker mirror.
pub(crate) fn versions_of<'a>(
    ledger: &'a Ledger,
    name: &'a ArtifactName,
) -> impl Iterator<Item = (&'a ItemId, &'a Item)> {
    let versions = repositories_spelled_as(ledger, name).flat_map(move |start_id| {
        let exact_name = (!name.is_beginning).then(|| start_id.name.clone());
        let is_in_range = move |id: &ItemId| {
            exact_name.is_none()
                || id.repository().map(|repository| &repository.name) == exact_name.as_ref()
        };
        ledger.versions_from(start_id).take_while(move |(id, _)| is_in_range(id))
    });
    versions.filter(|(id, _)| id.repository().is_some_and(|it| name.selects(&it.name)))
}

/// Looks up the ledger's versions that `artifact` [has](Artifact::has_version), at every mirror of its type.
pub(super) fn items_of<'a>(
    ledger: &'a Ledger,
    artifact: &Artifact,
) -> BTreeMap<&'a ItemId, &'a Item> {
    let mut items = BTreeMap::new();
    for repository in repositories_spelled_as(ledger, &artifact.name) {
        for version in artifact.revision.iter().chain(&artifact.pointers) {
            // Only a commit may be abbreviated, and its abbreviations sort just before it.
            let first = match artifact.name.kind.family() {
                Family::Hub => version.get(..MIN_COMMIT_DIGITS).unwrap_or(version),
                Family::Image | Family::Package(_) => version,
            };
            items.extend(ledger.versions_between(&repository, first, version));
        }
    }
    items.retain(|id, _| matches!(id, ItemId::Version(_, it) if artifact.has_version(Some(it))));
    items
}

/// The IDs of the repository `name` in its short and its long spelling, at every mirror of its type.
fn repositories_spelled_as<'a>(
    ledger: &'a Ledger,
    name: &'a ArtifactName,
) -> impl Iterator<Item = RepositoryId> {
    mirrors_of(ledger, name).flat_map(move |mirror| {
        let long_name = name
            .kind
            .long_name(&name.repository)
            .filter(|long_name| !long_name.starts_with(&name.repository));
        let spellings = [name.repository.clone()].into_iter().chain(long_name);
        spellings.map(move |spelling| RepositoryId::new(mirror.clone(), &spelling))
    })
}

/// Returns the ledger items (artifact versions or sets of paths) whose eviction exemption has exactly this name.
pub(super) fn items_kept_as<'a>(ledger: &'a Ledger, name: &str) -> Vec<&'a Item> {
    let mut ids = vec![ItemId::Paths(name.into())];
    if let Ok(parsed_name) = name.parse::<ArtifactName>()
        && let Some(version) = &parsed_name.version
    {
        let spellings = || {
            [parsed_name.repository.clone()]
                .into_iter()
                .chain(parsed_name.kind.long_name(&parsed_name.repository))
        };
        for mirror in mirrors_of(ledger, &parsed_name) {
            ids.extend(spellings().map(|spelling| {
                RepositoryId::new(mirror.clone(), &spelling).version(version.as_str())
            }));
        }
    }
    ids.iter()
        .filter_map(|id| ledger.item(id))
        .filter(|item| item.holds().any(|hold| *hold.name == *name))
        .collect()
}

fn mirrors_of<'a>(
    ledger: &'a Ledger,
    name: &ArtifactName,
) -> impl Iterator<Item = &'a MirrorId> + use<'a> {
    let kind = name.kind.about().name;
    ledger.mirrors().filter(move |mirror| *mirror.kind == *kind)
}

impl RepositoryItems {
    /// Collects the recorded versions of the repository `name`, with one entry for each mirror that has any. The beginning of a name
    /// stands for all repositories that it selects.
    pub(super) fn load_all(ledger: &Ledger, name: &ArtifactName) -> Vec<Self> {
        let repositories: BTreeSet<_> = if name.is_beginning {
            versions_of(ledger, name).filter_map(|(id, _)| id.repository().cloned()).collect()
        } else {
            let at_mirror = |mirror: &MirrorId| RepositoryId::new(mirror.clone(), &name.repository);
            mirrors_of(ledger, name).map(at_mirror).collect()
        };
        repositories
            .into_iter()
            .map(|repository| Self::load(ledger, &repository))
            .filter(|items| !items.versions.is_empty())
            .collect()
    }

    fn load(ledger: &Ledger, repository: &RepositoryId) -> Self {
        let recorded_versions = ledger.versions(repository).filter(|(_, item)| item.is_recorded());
        let mut versions: BTreeMap<_, _> = recorded_versions
            .map(|(id, item)| (id.clone(), (item.clone(), BTreeMap::new())))
            .collect();
        for tag in ledger.tags(repository) {
            let mut since_ms = 0;
            for entry in ledger.tag(repository, tag).collect::<Vec<_>>().into_iter().rev() {
                since_ms = entry.time_ms.max(since_ms + 1);
                if let Some((_, tags)) =
                    versions.get_mut(&repository.version(entry.version.clone()))
                {
                    let version = entry.signature.as_ref().unwrap_or(&entry.version).to_string();
                    tags.insert(tag.to_string(), TagTarget { version, since_ms });
                }
            }
        }
        Self { root: repository.mirror.root.clone(), versions: versions.into_values().collect() }
    }

    pub(super) fn record_bytes(&self) -> usize {
        self.versions.iter().map(|(item, _)| item.record_bytes()).sum()
    }

    /// Deserializes the artifact records of all versions of the repository.
    pub(super) fn records(&self) -> impl Iterator<Item = StoredRecord> {
        self.versions.iter().flat_map(move |(item, tags)| {
            item.records().map(move |artifact| StoredRecord {
                artifact,
                root: self.root.to_string(),
                reason: item.reason(),
                is_kept: item.is_held(),
                tags: tags.clone(),
            })
        })
    }
}
