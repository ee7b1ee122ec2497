//! [`RemovalPlan`]: the purges that remove artifacts, while leaving files that other artifacts share.
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use straightway_cache::Purge;
use straightway_ledger::{ItemId, MirrorId, RepositoryId};
use straightway_mirrors::record::{ArtifactRecord, StoredRecord};
use straightway_mirrors::{ArtifactName, Family, Preset, is_commit};
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::{InventoryError, KeyForm, StoredKey};

use super::service::Inventory;
use crate::stored::files::FileContent;
use crate::stored::kept::pointer_in;
use crate::stored::repository::StoredRepository;
use crate::stored::tags::{recorded_target, tags_of_others};
use crate::stored::{Artifact, ArtifactFile};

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
    /// The cache keys to purge whose URL refers to a branch or tag, rather than to a fixed commit or digest. The value says whether
    /// the URL stays in the ledger, because its tag belongs to another version there.
    pub(crate) tag_keys: HashMap<String, bool>,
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
    /// The name of the model, image or package whose versions and tags are removed.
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
        stored_repository: &StoredRepository,
        versions: BTreeSet<String>,
        tags: BTreeSet<String>,
    ) -> Option<Self> {
        let mirror = MirrorId::new(
            stored_repository.preset.record_kind()?.name(),
            &stored_repository.route.root()?,
        );
        let repository = RepositoryId::new(mirror, &stored_repository.name);
        (versions.len() + tags.len() > 0).then(|| Self {
            name: stored_repository.empty_artifact(None).name,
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
    pruned_revisions: Option<HashSet<String>>,
    plan: RemovalPlan,
    /// The keys of the blobs that must remain, because URLs outside the removal refer to them.
    shared_blobs: HashSet<String>,
    /// Single-key purges, grouped by key prefix. Each group can be replaced by one purge of its prefix.
    purges_by_prefix: BTreeMap<String, Vec<Purge>>,
}

impl Inventory<'_> {
    /// Finds the ledger records of versions that are neither stored nor kept.
    pub(crate) fn unused_records(
        &self,
        kind: &'static dyn Preset,
    ) -> Result<Vec<RecordRemoval>, InventoryError> {
        let mut removals = Vec::new();
        self.without_pulls().for_each_repository(
            &ArtifactName::all(kind),
            &mut |repository, artifacts| {
                let mut versions: BTreeSet<_> =
                    repository.records_by_version().into_keys().map(str::to_owned).collect();
                for used_version in artifacts
                    .iter()
                    .flat_map(|artifact| &artifact.revision)
                    .chain(repository.keeps.iter().map(|keep| &keep.version))
                {
                    versions.remove(used_version);
                }
                removals.extend(RecordRemoval::for_repository(
                    repository,
                    versions,
                    BTreeSet::new(),
                ));
            },
        )?;
        Ok(removals)
    }

    /// Plans the removal of all artifacts that match `name`. Also scans the other repositories, because the blobs that they share must
    /// remain. Fully kept repositories need no scan, because the ledger already protects their blobs. With `is_soft`, the plan is for
    /// marking responses as stale. It then frees no blobs, and includes the indexes that would list a new version.
    ///
    /// # Errors
    /// A cache cannot be read.
    pub fn plan_removal(
        &self,
        name: &ArtifactName,
        is_soft: bool,
    ) -> Result<RemovalPlan, InventoryError> {
        let kind_prefix = ArtifactName::all(name.kind);
        let mut other_repositories = if name.kind.family().shares_blobs() {
            self.evictable_repositories(&kind_prefix)?
        } else {
            HashSet::new()
        };
        other_repositories.retain(|repository| !name.selects(repository));
        let scope = if other_repositories.is_empty() { name } else { &kind_prefix };
        let is_wanted =
            |repository: &str| name.selects(repository) || other_repositories.contains(repository);
        let mut inventory = *self;
        inventory.is_wanted = &is_wanted;
        let plan_with = |lacks_member| {
            let shared_blobs = HashSet::new();
            let purges_by_prefix = BTreeMap::new();
            let plan = RemovalPlan::default();
            let mut planner = RemovalPlanner {
                name,
                lacks_member,
                pruned_revisions: None,
                plan,
                shared_blobs,
                purges_by_prefix,
            };
            inventory.for_each_repository(scope, &mut |repository, mut versions| {
                if !is_soft && name.kind.family() == Family::Hub {
                    let branch = split_off_branch(repository, &mut versions, name);
                    versions.extend(branch);
                }
                planner.add(repository, versions);
            })?;
            let RemovalPlanner { mut plan, shared_blobs, mut purges_by_prefix, .. } = planner;
            purges_by_prefix.retain(|_, purges| !purges.is_empty());
            plan.names.extend(purges_by_prefix.into_keys().map(Purge::Prefix));
            plan.blobs.retain(|key| !is_soft && !shared_blobs.contains(key));
            plan.spared_stems.extend(shared_blobs);
            Ok(plan)
        };
        // A member may stop responding at any point of the scan. Assume that all are reachable, and plan again if one is missing at the
        // end.
        let mut plan = plan_with(false)?;
        if is_soft && !(plan.artifacts.is_empty() && plan.names.is_empty()) {
            plan.names.extend(self.index_purges(name)?);
        }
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
        let Some(first_name) = names.first() else { return Ok(plan) };
        let kind_prefix = ArtifactName::all(first_name.kind);
        let is_selected = |repository: &str| names.iter().any(|name| name.selects(repository));
        let mut other_repositories = if kind_prefix.kind.family().shares_blobs() {
            self.evictable_repositories(&kind_prefix)?
        } else {
            HashSet::new()
        };
        other_repositories.retain(|repository| !is_selected(repository));
        let scope = if other_repositories.is_empty() && names.len() == 1 {
            first_name
        } else {
            &kind_prefix
        };
        let is_wanted =
            |repository: &str| is_selected(repository) || other_repositories.contains(repository);
        let mut inventory = *self;
        inventory.is_wanted = &is_wanted;
        let mut planner = RemovalPlanner {
            name: &kind_prefix,
            lacks_member: false,
            pruned_revisions: None,
            plan,
            shared_blobs: HashSet::new(),
            purges_by_prefix: BTreeMap::new(),
        };
        inventory.for_each_repository(scope, &mut |repository, versions| {
            let pruned_revisions =
                if is_selected(&repository.name) { choose(&versions) } else { HashSet::new() };
            planner.pruned_revisions = Some(pruned_revisions);
            planner.add(repository, versions);
        })?;
        let RemovalPlanner { mut plan, shared_blobs, .. } = planner;
        plan.blobs.retain(|key| !shared_blobs.contains(key));
        plan.spared_stems.extend(shared_blobs);
        // Do not force the purge of tag URLs, because that would also remove the tag from the version that it points to now.
        plan.tag_keys.clear();
        Ok(plan)
    }

    /// Returns those of `blobs` that no cached URL refers to. The result may have a blob whose URLs are all kept, because the ledger protects
    /// that one.
    pub(crate) fn unreferenced_blobs(
        &self,
        mut blobs: BTreeSet<String>,
    ) -> Result<BTreeSet<String>, InventoryError> {
        for kind in self.kinds().into_iter().filter(|kind| kind.family().shares_blobs()) {
            // A blob's key begins with the root of its URLs, so the removal of an image needs no scan of the models.
            let prefixes = self.caches.local.routes().key_prefixes_of(kind);
            if blobs.iter().any(|blob| prefixes.iter().any(|prefix| blob.starts_with(prefix))) {
                let nothing = ArtifactName { is_beginning: false, ..ArtifactName::all(kind) };
                let referenced = self.without_pulls().plan_removal(&nothing, false)?.spared_stems;
                blobs.retain(|blob| !referenced.contains(blob));
            }
        }
        Ok(blobs)
    }
}

impl RemovalPlan {
    /// Whether the plan is certain to remove all of `name` although a member is unreachable.
    ///
    /// False for a single image version, because its manifests may be on that member. Also false for a model's branch or tag whose commit
    /// was not found.
    pub(crate) fn resolves(&self, name: &ArtifactName) -> bool {
        let Some(version) = name.version.as_ref().filter(|_| name.kind.family().has_movable_tags())
        else {
            return true;
        };
        name.kind.family() == Family::Hub && (is_commit(version) || !self.artifacts.is_empty())
    }
}

impl RemovalPlanner<'_> {
    fn should_remove(&self, artifact: &Artifact) -> bool {
        match &self.pruned_revisions {
            Some(pruned_revisions) => artifact
                .revision
                .as_ref()
                .is_some_and(|revision| pruned_revisions.contains(revision)),
            None => artifact.has_version(self.name.version.as_deref()),
        }
    }

    fn add(&mut self, repository: &StoredRepository, versions: Vec<Artifact>) {
        // `prune` has its own rule for own versions. Otherwise only a whole name takes them.
        let is_spared =
            repository.is_own() && self.name.is_beginning && self.pruned_revisions.is_none();
        let is_selected = self.name.selects(&repository.name)
            && !is_spared
            && !self.pruned_revisions.as_ref().is_some_and(HashSet::is_empty);
        let version = self.name.version.as_deref();
        // A signature or other attachment is removed or retained together with its image, unless the user named the attachment itself.
        let is_requested =
            |artifact: &Artifact| is_selected && version.is_some() && artifact.has_version(version);
        let versions = versions
            .into_iter()
            .filter(|artifact| !artifact.is_attachment || is_requested(artifact));
        let (to_remove, to_retain): (Vec<_>, Vec<_>) =
            versions.partition(|artifact| is_selected && self.should_remove(artifact));
        let removes_last_version =
            to_retain.is_empty() && !to_remove.is_empty() && !self.lacks_member;
        let removes_repository = is_selected
            && self.pruned_revisions.is_none()
            && (version.is_none() || removes_last_version);
        if let Some(pointer) = version.filter(|_| is_selected && to_remove.is_empty()) {
            let keeps = repository
                .keeps
                .iter()
                .filter(|keep| keep.pointers(repository.preset).contains(pointer));
            self.plan.candidates.extend(keeps.map(|keep| keep.version.clone()));
        }
        let mut removed_keys: HashSet<_> =
            to_remove.iter().flat_map(|artifact| &artifact.keys).collect();
        removed_keys.extend(successor_keys(repository, &to_remove));
        let mut absent_keys: BTreeMap<_, _> = to_remove
            .iter()
            .flat_map(|artifact| &artifact.absent_keys)
            .map(|key| (key.url(), key))
            .collect();
        for key in to_retain.iter().flat_map(|artifact| &artifact.keys) {
            removed_keys.remove(key);
            absent_keys.remove(ResponseKey::parse(key).url);
        }
        let attachment_keys = to_remove
            .iter()
            .filter(|artifact| artifact.is_attachment)
            .flat_map(|artifact| &artifact.keys);
        removed_keys.extend(attachment_keys.filter(|key| key.contains("/manifests/")));
        for key in to_retain.iter().flat_map(|artifact| &artifact.absent_keys) {
            absent_keys.remove(key.url());
            self.spare(key);
        }
        let spared_tags =
            version.map_or_default(|named| tags_of_others(repository, &to_remove, named));
        let recorded_urls = if is_selected {
            self.add_records(repository, &to_remove, &to_retain, &spared_tags)
        } else {
            HashSet::new()
        };
        // Ignore the placeholder entry for layers without a manifest, because it may list layers of a recorded image that is being removed.
        // The loop below still protects the blob of every URL that remains.
        let retained_versions = || to_retain.iter().filter(|artifact| artifact.revision.is_some());
        let retained_keys: HashSet<_> = retained_versions()
            .flat_map(|artifact| &artifact.keys)
            .filter(|_| !recorded_urls.is_empty())
            .collect();
        let is_left_over = |key: &StoredKey| {
            recorded_urls.contains(key.url()) && !retained_keys.contains(&key.key)
        };
        let tag_key = tag_key_classifier(repository, &to_retain, &spared_tags);
        for key in &repository.keys {
            let blob = blob_in_path(repository, key);
            if !removes_repository && !removed_keys.contains(&key.key) && !is_left_over(key) {
                self.shared_blobs.extend(blob);
                self.spare(key);
                self.plan.spared_stems.extend(is_selected.then(|| key.url().to_owned()));
            } else {
                self.purges_for(repository, key, removes_repository)
                    .push(Purge::Key(key.key.clone()));
                self.plan.blobs.extend(blob);
                self.plan.tag_keys.extend(tag_key(key));
                self.plan.objects += 1;
            }
        }
        self.purge_absent_keys(repository, absent_keys, &to_retain, removes_repository);
        let first_pruned = to_remove.first().filter(|_| {
            self.pruned_revisions.is_some() && repository.preset.family().shares_blobs()
        });
        if is_selected && version.is_some() || first_pruned.is_some() {
            let needed: HashSet<_> = to_retain.iter().flat_map(references_of).collect();
            let references = to_remove
                .iter()
                .flat_map(references_of)
                .filter(|reference| !needed.contains(reference));
            let references = references.map(str::to_owned);
            match first_pruned.map(Artifact::versioned_name) {
                Some(name) => self.plan.pruned_references.push((name, references.collect())),
                None => self.plan.references.extend(references),
            }
        }
        // Also free stored blobs that no URL maps to. After a branch has moved, only the old commit's file list refers to them.
        let freed_blobs = to_remove
            .iter()
            .flat_map(|artifact| blobs_of(artifact, |file| file.has_name_entry || file.has_body));
        self.plan.blobs.extend(freed_blobs);
        self.shared_blobs.extend(
            retained_versions().flat_map(|artifact| blobs_of(artifact, |file| file.has_name_entry)),
        );

        self.plan.artifacts.extend(to_remove);
    }

    /// Plans the purge of `absent_keys`, the files of removed versions that were not found in any cache, by URL.
    fn purge_absent_keys(
        &mut self,
        repository: &StoredRepository,
        mut absent_keys: BTreeMap<&str, &StoredKey>,
        to_retain: &[Artifact],
        removes_repository: bool,
    ) {
        // Do not purge URLs that a remaining version needs. Versions of an image that share a layer use the same URL for it.
        let needed: HashSet<_> =
            to_retain.iter().flat_map(|artifact| &artifact.files).map(|file| &file.path).collect();
        absent_keys.retain(|_, key| !needed.contains(&repository.path_of(key)));
        for key in absent_keys.into_values() {
            self.purges_for(repository, key, removes_repository)
                .extend([Purge::Key(key.key.clone()), Purge::Prefix(format!("{}#", key.key))]);
        }
    }

    /// Plans the removal of versions from the ledger. `to_remove` lists the cached versions to remove, and `to_retain` those to retain. A
    /// removed version may be in the ledger without having been found in any cache. Returns the file URLs of such versions, which must be
    /// purged too.
    fn add_records(
        &mut self,
        repository: &StoredRepository,
        to_remove: &[Artifact],
        to_retain: &[Artifact],
        spared_tags: &HashSet<&str>,
    ) -> HashSet<String> {
        let mut urls = HashSet::new();
        let [removed_revisions, mut retained_revisions]: [HashSet<_>; 2] = [to_remove, to_retain]
            .map(|artifacts| {
                artifacts.iter().flat_map(|it| it.revision.iter().chain(&it.parts)).collect()
            });
        for attachment in to_remove.iter().filter(|artifact| artifact.is_attachment) {
            retained_revisions.retain(|revision| attachment.revision.as_ref() != Some(revision));
        }
        let kept_versions = repository.keeps.iter().map(|keep| &keep.version);
        let mut versions: BTreeSet<_> = kept_versions
            .filter(|version| {
                removed_revisions.contains(version) && !retained_revisions.contains(version)
            })
            .cloned()
            .collect();
        let unresolved_tag = self.name.version.as_ref().filter(|_| to_remove.is_empty());
        let tagged_version = unresolved_tag.and_then(|tag| recorded_target(repository, tag));
        for StoredRecord { artifact, .. } in &repository.records {
            let is_requested = self.pruned_revisions.is_none()
                && self.name.version.as_ref().is_none_or(|version| {
                    *version == artifact.version || tagged_version == Some(&artifact.version)
                });
            if (is_requested || removed_revisions.contains(&artifact.version))
                && !retained_revisions.contains(&artifact.version)
            {
                versions.insert(artifact.version.clone());
                let files = artifact
                    .chosen_files()
                    .filter(|_| !removed_revisions.contains(&artifact.version));
                for file in files {
                    let Some(path) =
                        KeepablePath::relative_to(&repository.route, &artifact.path_of(file))
                    else {
                        continue;
                    };
                    self.plan.blobs.extend(path.blob_key(Some(&file.digest.to_string())));
                    urls.insert(path.stem());
                }
            }
        }
        let tags = to_remove
            .iter()
            .filter(|_| !repository.records.is_empty())
            .flat_map(|artifact| artifact.pointers.clone())
            .filter(|tag| !spared_tags.contains(&**tag));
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
        let prefix_group = self.purges_by_prefix.range_mut::<String, _>(..=&key.key).next_back();
        if let Some((_, purges)) = prefix_group.filter(|(prefix, _)| key.key.starts_with(*prefix)) {
            self.plan.names.append(purges);
        }
    }

    /// Returns the list to which the caller should add the purge of `key`. If the whole repository is removed (`removes_repository`), keys
    /// are grouped by prefix where possible, so that each group can become one prefix purge.
    fn purges_for(
        &mut self,
        repository: &StoredRepository,
        key: &StoredKey,
        removes_repository: bool,
    ) -> &mut Vec<Purge> {
        match repository_prefix(repository, key).filter(|_| removes_repository) {
            Some(prefix) => self.purges_by_prefix.entry(prefix).or_default(),
            None => &mut self.plan.names,
        }
    }
}

/// If `name` is a branch of a commit that has further branches or tags in the ledger, makes it an artifact of its own, like each tag of an
/// image. Its removal then leaves the commit to the others.
fn split_off_branch(
    repository: &StoredRepository,
    versions: &mut [Artifact],
    name: &ArtifactName,
) -> Option<Artifact> {
    let branch = name.version.as_ref()?;
    let commit = versions.iter_mut().find(|commit| commit.pointers.contains(branch))?;
    let mut recorded_tags = commit.records.iter().flat_map(|record| &record.tags);
    if !recorded_tags.any(|tag| tag != branch && commit.pointers.contains(tag)) {
        return None;
    }
    let needed_urls: HashSet<_> = body_urls(commit).collect();
    let keys = repository.keys.iter().filter(|key| !needed_urls.contains(key.url()));
    let keys = keys.filter(|key| tag_of(repository, key).as_ref() == Some(branch));
    let keys: HashSet<_> = keys.map(|key| &key.key).collect();
    Some(Artifact {
        name: ArtifactName { version: Some(branch.clone()), ..commit.name.clone() },
        pointers: commit.pointers.extract_if(.., |pointer| pointer == branch).collect(),
        keys: commit.keys.extract_if(.., |key| keys.contains(key)).collect(),
        ..repository.empty_artifact(commit.revision.clone())
    })
}

/// The URLs under which the bodies of a version lie. For a small file of a model, that may be the URL by a branch.
fn body_urls(artifact: &Artifact) -> impl Iterator<Item = &str> {
    artifact.files.iter().flat_map(|file| &file.body_key).map(|key| ResponseKey::parse(key).url)
}

/// The branch or tag in the URL of `key`.
fn tag_of(repository: &StoredRepository, key: &StoredKey) -> Option<String> {
    pointer_in(repository.preset, &repository.preset.subject(&key.place())?).map(str::to_owned)
}

/// The revision and the tags of a version, and for an image the digests of its manifests and layers.
fn references_of(artifact: &Artifact) -> impl Iterator<Item = &str> {
    let bodies = artifact.files.iter().filter_map(|file| file.body_key.as_ref());
    let keys = bodies.chain(artifact.documents.iter().map(|document| &document.key));
    let digests = keys
        .filter(|_| artifact.name.kind.family() != Family::Hub)
        .filter_map(|key| ResponseKey::parse(key).digest);
    artifact.revision.iter().chain(&artifact.pointers).map(String::as_str).chain(digests)
}

/// Returns the keys of an artifact's blobs: its manifests, its kept blobs, and the files for which `should_include` returns `true`.
fn blobs_of(
    artifact: &Artifact,
    should_include: fn(&ArtifactFile) -> bool,
) -> impl Iterator<Item = String> {
    let files = artifact
        .files
        .iter()
        .filter(move |file| should_include(file))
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
    let may_have_digest = key.form() == KeyForm::Name && !key.target().contains("/resolve/");
    let digest =
        may_have_digest.then(|| repository.preset.classify(&key.place().path, ""))??.digest;
    FileContent { digest, ..FileContent::default() }.blob_key(repository.preset, key.root())
}

/// Returns the prefix of `key` that is unique to its repository, such as `ROOT/ORG/MODEL/resolve/`. Purging by prefix also covers keys that
/// only unreachable members have.
fn repository_prefix(repository: &StoredRepository, key: &StoredKey) -> Option<String> {
    let name = repository.preset.repository(key.target())?;
    let (action, _) = key.target().strip_prefix(name)?.split_once('/')?;
    Some(format!("{}{name}{action}/", key.root()))
}

/// Returns a function that gives a removed key its entry in [`RemovalPlan::tag_keys`], if it has one.
fn tag_key_classifier(
    repository: &StoredRepository,
    to_retain: &[Artifact],
    spared_tags: &HashSet<&str>,
) -> impl Fn(&StoredKey) -> Option<(String, bool)> {
    let retained_bodies: HashSet<_> = to_retain.iter().flat_map(body_urls).collect();
    move |key| {
        let is_spared = spared_tags.contains(&*tag_of(repository, key)?);
        // The node would fetch the removed files again if the ledger still listed their URLs by branch.
        let is_file = repository.preset.subject(&key.place())?.file.is_some();
        Some((key.key.clone(), is_spared && (!is_file || retained_bodies.contains(key.url()))))
    }
}

/// The keys under which updates have stored files of `versions`. No record names those of an interrupted update.
fn successor_keys<'a>(repository: &'a StoredRepository, versions: &[Artifact]) -> Vec<&'a String> {
    let revisions: HashSet<_> = versions.iter().filter_map(|it| it.revision.as_ref()).collect();
    let successors =
        repository.keys.iter().filter(|key| ArtifactRecord::link_at(key.url()) != key.url());
    let is_wanted = |key: &&StoredKey| {
        let version = repository.preset.subject(&key.place()).and_then(|subject| subject.version);
        version.is_some_and(|version| revisions.contains(&version))
    };
    successors.filter(is_wanted).map(|key| &key.key).collect()
}
