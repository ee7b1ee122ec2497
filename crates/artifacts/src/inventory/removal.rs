//! [`RemovalPlan`]: the purges that remove artifacts, while leaving files that other artifacts share.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use straightway_cache::Purge;
use straightway_ledger::{ItemId, MirrorId, RepositoryId};
use straightway_mirrors::record::{RecordKind, StoredRecord};
use straightway_mirrors::{ArtifactName, Preset};
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::{InventoryError, KeyForm, StoredKey};

use super::artifact::{Artifact, ArtifactFile};
use super::files::FileContent;
use super::kept::{is_commit, pointer_in};
use super::repository::StoredRepository;
use super::service::Inventory;

/// The cache purges and ledger changes needed to remove a set of artifacts.
#[derive(Debug, Default)]
pub struct RemovalPlan {
    /// The artifacts to remove.
    pub artifacts: Vec<Artifact>,
    /// The purges for the artifacts' URL-keyed cache objects: URL-to-file mappings, metadata documents and bodies. Bodies keyed by digest
    /// are listed in `blobs` instead.
    pub names: Vec<Purge>,
    /// The number of URL-keyed cache objects to purge. Blobs, which are keyed by digest, are not counted.
    pub objects: usize,
    /// The keys of the artifacts' blobs (bodies stored by digest) that no other cached URL refers to. These are only candidates for
    /// removal, because the ledger may still use some of them.
    pub blobs: BTreeSet<String>,
    /// Suggestions for the error message if the requested branch or tag matches nothing. Lists the versions that were once kept under that
    /// branch or tag. Empty if there is a match.
    pub candidates: Vec<String>,
    /// The cache keys to purge whose URL refers to a branch or tag, rather than to a fixed commit or digest.
    pub(crate) pointers: HashSet<String>,
    /// The key prefixes that must not be removed: the remaining URLs of the selected repositories, and blobs that other URLs refer to.
    pub(crate) spared_stems: HashSet<String>,
    /// The revisions, tags and digests to remove, if a single version was requested. A member that is unreachable now uses this list to
    /// remove its own copies when it rejoins.
    pub(crate) references: BTreeSet<String>,
    /// The revisions, tags and digests that `prune` removes, so that an unreachable member can remove its copies when it rejoins. Has one
    /// entry per model or image repository, identified by the name of one pruned version.
    pub(crate) pruned_references: Vec<(ArtifactName, BTreeSet<String>)>,
    /// The versions and tags to remove from the ledger.
    pub records: Vec<RecordRemoval>,
}

/// The versions and tags to remove from the ledger for one repository at one mirror.
#[derive(Debug, Clone)]
pub struct RecordRemoval {
    /// The repository.
    pub name: ArtifactName,
    /// The versions to remove.
    pub versions: BTreeSet<String>,
    pub(crate) repository: RepositoryId,
    /// The tags to remove. Each tag's history is removed too, so that the tag does not fall back to an earlier version.
    pub(crate) tags: BTreeSet<String>,
}

impl RecordRemoval {
    /// Creates a removal of `versions` and `tags`. Returns `None` if there is nothing to remove from the ledger.
    fn for_repository(
        stored: &StoredRepository,
        versions: BTreeSet<String>,
        tags: BTreeSet<String>,
    ) -> Option<Self> {
        let mirror = MirrorId::new(
            RecordKind::of(stored.preset.about().name)?.name(),
            &stored.route.root()?,
        );
        let repository = RepositoryId::new(mirror, &stored.name);
        (versions.len() + tags.len() > 0).then(|| Self {
            name: stored.empty_artifact(None).name,
            versions,
            repository,
            tags,
        })
    }

    pub(crate) fn items(&self) -> impl Iterator<Item = ItemId> {
        self.versions.iter().map(|version| self.repository.version(version.as_str()))
    }
}

struct RemovalPlanner<'a> {
    name: &'a ArtifactName,
    /// Whether a member is unreachable. That member may store versions that the plan does not know about.
    lacks_member: bool,
    /// For `prune`, the only revisions to remove from the repository being processed. `None` for an ordinary removal by name.
    chosen: Option<HashSet<String>>,
    plan: RemovalPlan,
    /// The keys of the blobs that must remain, because URLs outside the removal refer to them.
    shared: HashSet<String>,
    /// Single-key purges, grouped by key prefix. Each group can be replaced by one purge of its prefix.
    folders: BTreeMap<String, Vec<Purge>>,
}

impl Inventory<'_> {
    /// Finds the ledger records of versions that are neither stored nor kept.
    pub(crate) fn unused_records(
        &self,
        kind: &'static dyn Preset,
    ) -> Result<Vec<RecordRemoval>, InventoryError> {
        let mut unused = Vec::new();
        self.for_each_repository(&ArtifactName::all(kind), &mut |repository, rows| {
            let mut versions: BTreeSet<_> =
                repository.records_by_version().into_keys().map(str::to_owned).collect();
            for used in rows
                .iter()
                .flat_map(|artifact| &artifact.revision)
                .chain(repository.keeps.iter().map(|keep| &keep.version))
            {
                versions.remove(used);
            }
            unused.extend(RecordRemoval::for_repository(repository, versions, BTreeSet::new()));
        })?;
        Ok(unused)
    }

    /// Plans the removal of all artifacts that match `name`. Also scans the other repositories, because the blobs that they share must
    /// remain. Fully kept repositories need no scan, because the ledger already protects their blobs. With `is_soft`, the plan is for
    /// marking responses as stale, and frees no blobs.
    ///
    /// # Errors
    /// A cache cannot be read.
    pub fn plan_removal(
        &self,
        name: &ArtifactName,
        is_soft: bool,
    ) -> Result<RemovalPlan, InventoryError> {
        let all = ArtifactName::all(name.kind);
        let mut sharers =
            if name.kind.has_blobs() { self.with_unkept_names(&all)? } else { HashSet::new() };
        sharers.retain(|repository| !name.selects(repository));
        let scope = if sharers.is_empty() { name } else { &all };
        let is_wanted = |repository: &str| name.selects(repository) || sharers.contains(repository);
        let mut inventory = *self;
        inventory.is_wanted = &is_wanted;
        let plan_with = |lacks_member| {
            let shared = HashSet::new();
            let folders = BTreeMap::new();
            let plan = RemovalPlan::default();
            let mut planner =
                RemovalPlanner { name, lacks_member, chosen: None, plan, shared, folders };
            inventory.for_each_repository(scope, &mut |repository, versions| {
                planner.add(repository, versions);
            })?;
            let RemovalPlanner { mut plan, shared, mut folders, .. } = planner;
            folders.retain(|_, keys| !keys.is_empty());
            plan.names.extend(folders.into_keys().map(Purge::Prefix));
            plan.blobs.retain(|key| !is_soft && !shared.contains(key));
            plan.spared_stems.extend(shared);
            Ok(plan)
        };
        // A member may stop responding at any point of the scan. Assume that all are reachable, and plan again if one is missing at the
        // end.
        let plan = plan_with(false)?;
        if is_soft || self.caches.missing_members().is_empty() { Ok(plan) } else { plan_with(true) }
    }

    /// Extends `plan` with the versions to prune. `choose` is called with the versions of each repository that matches `names`, and returns
    /// the revisions to remove. All `names` must be of the same kind.
    pub(crate) fn plan_pruning(
        &self,
        plan: RemovalPlan,
        names: &[ArtifactName],
        mut choose: impl FnMut(&[Artifact]) -> HashSet<String>,
    ) -> Result<RemovalPlan, InventoryError> {
        let Some(first) = names.first() else { return Ok(plan) };
        let all = ArtifactName::all(first.kind);
        let is_selected = |repository: &str| names.iter().any(|name| name.selects(repository));
        let mut sharers =
            if all.kind.has_blobs() { self.with_unkept_names(&all)? } else { HashSet::new() };
        sharers.retain(|repository| !is_selected(repository));
        let scope = if sharers.is_empty() && names.len() == 1 { first } else { &all };
        let is_wanted = |repository: &str| is_selected(repository) || sharers.contains(repository);
        let mut inventory = *self;
        inventory.is_wanted = &is_wanted;
        let mut planner = RemovalPlanner {
            name: &all,
            lacks_member: false,
            chosen: None,
            plan,
            shared: HashSet::new(),
            folders: BTreeMap::new(),
        };
        inventory.for_each_repository(scope, &mut |repository, versions| {
            let chosen =
                if is_selected(&repository.name) { choose(&versions) } else { HashSet::new() };
            planner.chosen = Some(chosen);
            planner.add(repository, versions);
        })?;
        let RemovalPlanner { mut plan, shared, .. } = planner;
        plan.blobs.retain(|key| !shared.contains(key));
        plan.spared_stems.extend(shared);
        // Do not force the purge of tag URLs, because that would also remove the tag from the version that it points to now.
        plan.pointers.clear();
        Ok(plan)
    }

    /// Returns the keys of the blobs that cached URLs still refer to. If all of a blob's URLs are kept (protected from eviction), the
    /// result may omit the blob, because the ledger tracks it separately.
    pub(crate) fn referenced_blobs(&self) -> Result<HashSet<String>, InventoryError> {
        let mut named = HashSet::new();
        for kind in self.kinds().into_iter().filter(|kind| kind.has_blobs()) {
            let nothing = ArtifactName { is_beginning: false, ..ArtifactName::all(kind) };
            named.extend(self.plan_removal(&nothing, false)?.spared_stems);
        }
        Ok(named)
    }
}

impl RemovalPlan {
    /// Whether the plan covers everything that belongs to `name` despite an unreachable member. False if `name` is a single image version,
    /// because its manifests may be on that member. Also false if `name` is a model branch or tag whose commit was not found.
    pub(crate) fn resolves(&self, name: &ArtifactName) -> bool {
        let Some(version) = name.version.as_ref().filter(|_| name.kind.has_blobs()) else {
            return true;
        };
        name.kind.is_hub() && (is_commit(version) || !self.artifacts.is_empty())
    }
}

impl RemovalPlanner<'_> {
    fn should_remove(&self, artifact: &Artifact) -> bool {
        match &self.chosen {
            Some(chosen) => {
                artifact.revision.as_ref().is_some_and(|revision| chosen.contains(revision))
            }
            None => artifact.has_version(self.name.version.as_deref()),
        }
    }

    fn add(&mut self, repository: &StoredRepository, versions: Vec<Artifact>) {
        let is_selected = self.name.selects(&repository.name)
            && !self.chosen.as_ref().is_some_and(HashSet::is_empty);
        let version = self.name.version.as_deref();
        // A signature or other attachment is removed or retained together with its image, unless the user named the attachment itself.
        let is_named =
            |artifact: &Artifact| is_selected && version.is_some() && artifact.has_version(version);
        let versions =
            versions.into_iter().filter(|artifact| !artifact.is_attached || is_named(artifact));
        let (going, staying): (Vec<_>, Vec<_>) =
            versions.partition(|artifact| is_selected && self.should_remove(artifact));
        let is_last = staying.is_empty() && !going.is_empty() && !self.lacks_member;
        let is_whole = is_selected && self.chosen.is_none() && (version.is_none() || is_last);
        if let Some(pointer) = version.filter(|_| is_selected && going.is_empty()) {
            let keeps = repository
                .keeps
                .iter()
                .filter(|keep| keep.pointers(repository.preset).contains(pointer));
            self.plan.candidates.extend(keeps.map(|keep| keep.version.clone()));
        }
        let mut keys: HashSet<_> = going.iter().flat_map(|artifact| &artifact.keys).collect();
        let mut absent: BTreeMap<_, _> = going
            .iter()
            .flat_map(|artifact| &artifact.absent)
            .map(|key| (key.url(), key))
            .collect();
        for key in staying.iter().flat_map(|artifact| &artifact.keys) {
            keys.remove(key);
            absent.remove(ResponseKey::parse(key).url);
        }
        let attached = going
            .iter()
            .filter(|artifact| artifact.is_attached)
            .flat_map(|artifact| &artifact.keys);
        keys.extend(attached.filter(|key| key.contains("/manifests/")));
        for key in staying.iter().flat_map(|artifact| &artifact.absent) {
            absent.remove(key.url());
            self.spare(key);
        }
        let recorded_urls = if is_selected {
            self.add_records(repository, &going, &staying)
        } else {
            HashSet::new()
        };
        // Ignore the placeholder entry for layers without a manifest, because it may list layers of a recorded image that is being removed.
        // The loop below still protects the blob of every URL that remains.
        let staying_versions = || staying.iter().filter(|artifact| artifact.revision.is_some());
        let staying_keys: HashSet<_> = staying_versions()
            .flat_map(|artifact| &artifact.keys)
            .filter(|_| !recorded_urls.is_empty())
            .collect();
        let is_left_over =
            |key: &StoredKey| recorded_urls.contains(key.url()) && !staying_keys.contains(&key.key);
        for key in &repository.keys {
            let blob = blob_in_path(repository, key);
            if !is_whole && !keys.contains(&key.key) && !is_left_over(key) {
                self.shared.extend(blob);
                self.spare(key);
                self.plan.spared_stems.extend(is_selected.then(|| key.url().to_owned()));
            } else {
                self.purges_for(repository, key, is_whole).push(Purge::Key(key.key.clone()));
                self.plan.blobs.extend(blob);
                let subject = repository.preset.subject(&key.place());
                let is_pointer = subject
                    .is_some_and(|subject| pointer_in(repository.preset, &subject).is_some());
                self.plan.pointers.extend(is_pointer.then(|| key.key.clone()));
                self.plan.objects += 1;
            }
        }
        // Do not purge URLs that a remaining version needs. Versions of an image that share a layer use the same URL for it.
        let needed: HashSet<_> =
            staying.iter().flat_map(|artifact| &artifact.files).map(|file| &file.path).collect();
        absent.retain(|_, key| !needed.contains(&repository.path_of(key)));
        for key in absent.into_values() {
            self.purges_for(repository, key, is_whole)
                .extend([Purge::Key(key.key.clone()), Purge::Prefix(format!("{}#", key.key))]);
        }
        let pruned =
            going.first().filter(|_| self.chosen.is_some() && repository.preset.has_blobs());
        if is_selected && version.is_some() || pruned.is_some() {
            let needed: HashSet<_> = staying.iter().flat_map(references_of).collect();
            let references =
                going.iter().flat_map(references_of).filter(|text| !needed.contains(text));
            let references = references.map(str::to_owned);
            match pruned.map(Artifact::versioned_name) {
                Some(name) => self.plan.pruned_references.push((name, references.collect())),
                None => self.plan.references.extend(references),
            }
        }
        // Also free stored blobs that no URL maps to. After a branch has moved, only the old commit's file list refers to them.
        let freed = going
            .iter()
            .flat_map(|artifact| blobs_of(artifact, |file| file.is_named || file.has_body));
        self.plan.blobs.extend(freed);
        self.shared.extend(
            staying_versions().flat_map(|artifact| blobs_of(artifact, |file| file.is_named)),
        );

        self.plan.artifacts.extend(going);
    }

    /// Plans the removal of versions from the ledger. `going` lists the cached versions to remove, and `staying` those to retain. A removed
    /// version may be in the ledger without having been found in any cache. Returns the file URLs of such versions, which must be purged
    /// too.
    fn add_records(
        &mut self,
        repository: &StoredRepository,
        going: &[Artifact],
        staying: &[Artifact],
    ) -> HashSet<String> {
        let mut urls = HashSet::new();
        let [gone, left]: [HashSet<_>; 2] = [going, staying]
            .map(|all| all.iter().filter_map(|artifact| artifact.revision.as_ref()).collect());
        let kept = repository.keeps.iter().map(|keep| &keep.version);
        let mut versions: BTreeSet<_> = kept
            .filter(|version| gone.contains(version) && !left.contains(version))
            .cloned()
            .collect();
        for StoredRecord { artifact, tags, .. } in &repository.records {
            let is_named = self.chosen.is_none()
                && self.name.version.as_ref().is_none_or(|version| {
                    *version == artifact.version
                        || repository.preset.has_blobs() && tags.contains_key(version)
                });
            if (is_named || gone.contains(&artifact.version)) && !left.contains(&artifact.version) {
                versions.insert(artifact.version.clone());
                let files = artifact.chosen_files().filter(|_| !gone.contains(&artifact.version));
                for file in files {
                    let Some(place) =
                        KeepablePath::below(&repository.route, &artifact.path_of(file))
                    else {
                        continue;
                    };
                    self.plan.blobs.extend(place.blob(Some(&file.digest.to_string())));
                    urls.insert(place.stem());
                }
            }
        }
        let tags = going
            .iter()
            .filter(|_| !repository.records.is_empty())
            .flat_map(|artifact| artifact.pointers.clone());
        self.plan.records.extend(RecordRemoval::for_repository(
            repository,
            versions,
            tags.collect(),
        ));
        urls
    }

    /// Ensures that `key` survives: if a planned prefix purge covers it, replaces that purge with single-key purges. For example, purging
    /// the layers of the image `app` by prefix would also hit an image named `app/blobs`.
    fn spare(&mut self, key: &StoredKey) {
        let folder = self.folders.range_mut::<String, _>(..=&key.key).next_back();
        if let Some((_, purges)) = folder.filter(|(prefix, _)| key.key.starts_with(*prefix)) {
            self.plan.names.append(purges);
        }
    }

    /// Returns the list to which the caller should add the purge of `key`. If the whole repository is removed (`is_whole`), keys are
    /// grouped by prefix where possible, so that each group can become one prefix purge.
    fn purges_for(
        &mut self,
        repository: &StoredRepository,
        key: &StoredKey,
        is_whole: bool,
    ) -> &mut Vec<Purge> {
        match repository_prefix(repository, key).filter(|_| is_whole) {
            Some(folder) => self.folders.entry(folder).or_default(),
            None => &mut self.plan.names,
        }
    }
}

/// The revision and the tags of a version, and for an image the digests of its manifests and layers.
fn references_of(artifact: &Artifact) -> impl Iterator<Item = &str> {
    let bodies = artifact.files.iter().filter_map(|file| file.body_key.as_ref());
    let keys = bodies.chain(artifact.documents.iter().map(|document| &document.key));
    let digests = keys
        .filter(|_| !artifact.name.kind.is_hub())
        .filter_map(|key| ResponseKey::parse(key).digest);
    artifact.revision.iter().chain(&artifact.pointers).map(String::as_str).chain(digests)
}

/// Returns the keys of an artifact's blobs: its manifests, its kept blobs, and the files for which `counts` returns `true`.
fn blobs_of(
    artifact: &Artifact,
    counts: fn(&ArtifactFile) -> bool,
) -> impl Iterator<Item = String> {
    let files = artifact
        .files
        .iter()
        .filter(move |file| counts(file))
        .filter_map(|file| file.body_key.as_ref());
    let manifests = artifact.documents.iter().map(|document| &document.key);
    files
        .chain(manifests)
        .chain(&artifact.kept_blobs)
        .filter(|key| ResponseKey::parse(key).form == KeyForm::Blob)
        .cloned()
}

/// Returns the blob key for a URL that contains the digest, such as an image layer or a Git LFS object. Such a blob may appear in no stored
/// file list or manifest.
fn blob_in_path(repository: &StoredRepository, key: &StoredKey) -> Option<String> {
    let may_have = key.form() == KeyForm::Name && !key.target().contains("/resolve/");
    let digest = may_have.then(|| repository.preset.classify(&key.place().path, ""))??.digest;
    FileContent { digest, ..FileContent::default() }.blob_key(repository.preset, key.root())
}

/// Returns the prefix of `key` that is unique to its repository, such as `ROOT/ORG/MODEL/resolve/`. Purging by prefix also covers keys that
/// only unreachable members have.
fn repository_prefix(repository: &StoredRepository, key: &StoredKey) -> Option<String> {
    let name = repository.preset.repository(key.target())?;
    let (action, _) = key.target().strip_prefix(name)?.split_once('/')?;
    Some(format!("{}{name}{action}/", key.root()))
}
