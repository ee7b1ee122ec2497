//! Compares a repository's cached versions with its kept (eviction-protected) versions, and adds the lost versions, files and tags to the
//! listing.
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use straightway_mirrors::Family;
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::{KeyForm, StoredKey};

use crate::stored::batch::ProbeBatch;
use crate::stored::files::{FileContent, UnmeasuredFile, measure};
use crate::stored::kept::{KeptRepositoryPath, RepositoryKeep, pointer_in};
use crate::stored::repository::StoredRepository;
use crate::stored::{Artifact, MissingReason};

struct LossSearch<'a> {
    repository: &'a StoredRepository,
    /// The repository's stored keys, grouped by URL.
    keys: HashMap<&'a str, Vec<&'a StoredKey>>,
    is_image: bool,
}

/// Extends `versions` with the lost versions, files and tags: those that are protected from eviction, but missing from the caches.
/// `branch_commits` maps a model's branches to commits, including commits with no stored files.
pub(super) async fn add_lost(
    repository: &StoredRepository,
    batch: &ProbeBatch,
    versions: &mut Vec<Artifact>,
    branch_commits: &BTreeMap<String, String>,
) {
    if repository.keeps.is_empty() {
        return;
    }
    let is_image = repository.preset.family() == Family::Image;
    let mut search = LossSearch { repository, keys: HashMap::new(), is_image };
    for key in &repository.keys {
        search.keys.entry(key.url()).or_default().push(key);
    }
    let mut positions = positions_by_version(versions);
    let mut has_placeholder = versions.iter().any(|artifact| artifact.revision.is_none());
    for keep in &repository.keeps {
        if !positions.contains_key(&keep.version)
            && let Some(artifact) = search.lost_version(keep)
        {
            // The new entry replaces the placeholder for layers without a manifest, which has no revision.
            if std::mem::take(&mut has_placeholder) {
                versions.retain(|artifact| artifact.revision.is_some());
                positions = positions_by_version(versions);
            }
            positions.insert(keep.version.clone(), [versions.len()].into());
            versions.push(artifact);
        }
        for pointer in keep.pointers(repository.preset) {
            let count = versions.len();
            search.add_pointer(keep, pointer, branch_commits.get(pointer), versions);
            if let Some(positions) = positions.get_mut(&keep.version) {
                positions.extend(count..versions.len());
            }
        }
        // An image is listed once for each tag, and the paths of imported tags have nothing to mark.
        let paths: Vec<_> = keep.paths.iter().filter(|path| search.has_trace(path)).collect();
        for position in positions.get(&keep.version).into_iter().flatten() {
            let artifact = &mut versions[*position];
            let unlisted_files =
                measure(repository, batch, search.unlisted_files(&paths, artifact)).await;
            // A kept layer that no stored manifest mentions means that one platform's manifest is lost, even if the other manifests are
            // stored.
            artifact.is_listed &= !is_image || unlisted_files.is_empty();
            artifact.files.extend(unlisted_files);
            artifact.files.sort_by(|file, other| file.name.cmp(&other.name));
            search.mark_kept_and_lost(&paths, artifact);
        }
    }
}

impl LossSearch<'_> {
    /// Whether a kept path has a stored response or name entry (URL-to-file mapping). A body alone does not count, because clients cannot
    /// reach it.
    fn is_stored(&self, path: &KeptRepositoryPath) -> bool {
        self.keys_of(path).iter().any(|key| key.form() != KeyForm::Body)
    }

    fn keys_of(&self, path: &KeptRepositoryPath) -> &[&StoredKey] {
        self.keys.get(path.key.url()).map_or_default(Vec::as_slice)
    }

    fn has_trace(&self, path: &KeptRepositoryPath) -> bool {
        let KeptRepositoryPath { response, subject, .. } = path;
        response.was_stored
            || response.blob.is_some()
            || subject.file.is_some()
            || !self.keys_of(path).is_empty()
    }

    /// Makes an entry for a `keep` that has none.
    fn lost_version(&self, keep: &RepositoryKeep) -> Option<Artifact> {
        // Make no entry if all kept paths are stored. A complete version may have no entry of its own, for example one platform of a
        // multi-platform image.
        if keep.stored_paths().all(|path| self.is_stored(path)) {
            return None;
        }
        let mut artifact = self.repository.empty_artifact(Some(keep.version.clone()));
        if self.is_image {
            artifact.name.version = Some(keep.version.clone());
        } else {
            artifact.name.repository.clone_from(&keep.typed_name);
        }
        Some(artifact)
    }

    /// Restores the branch or tag `pointer` on the version that was kept under it (`keep`), if no entry of `versions` has it. Does not
    /// restore it if it may have moved to another version. `target` is the commit that it points to now, if known.
    fn add_pointer(
        &self,
        keep: &RepositoryKeep,
        pointer: &str,
        target: Option<&String>,
        versions: &mut Vec<Artifact>,
    ) {
        let StoredRepository { keeps, preset, .. } = self.repository;
        let has_moved = target.is_some_and(|target| *target != keep.version);
        if has_moved || versions.iter().any(|artifact| artifact.has_version(Some(pointer))) {
            return;
        }
        let Some(mut index) = versions.iter().position(|artifact| is_same_version(keep, artifact))
        else {
            return;
        };
        let mut paths =
            keep.stored_paths().filter(|path| pointer_in(*preset, &path.subject) == Some(pointer));
        let is_lost = target.is_none() && paths.any(|path| !self.is_stored(path));
        let is_other_candidate = |other: &Artifact| {
            let mut kept_paths = keeps.iter().flat_map(|keep| &keep.paths);
            other.pointers.is_empty()
                && !kept_paths.any(|path| path.subject.version == other.revision)
        };
        let is_unambiguous =
            keeps.iter().filter(|keep| keep.pointers(*preset).contains(pointer)).count() == 1
                && !versions.iter().any(is_other_candidate);
        if target.is_some() || is_lost && is_unambiguous {
            // An image is listed once per tag, so clone the entry if it already has a tag.
            if self.is_image && !versions[index].pointers.is_empty() {
                versions.push(Artifact { pointers: Vec::new(), ..versions[index].clone() });
                index = versions.len() - 1;
            }
            versions[index].name.version = self.is_image.then(|| pointer.to_owned());
            versions[index].pointers.push(pointer.to_owned());
        }
    }

    /// Returns the files of the kept `paths` that are missing from `artifact.files`, because no stored response mentions them.
    fn unlisted_files<'a>(
        &self,
        paths: &[&'a KeptRepositoryPath],
        artifact: &Artifact,
    ) -> Vec<UnmeasuredFile<'a>> {
        let mut seen_names: HashSet<_> = artifact.files.iter().map(|file| &file.name).collect();
        // For models and packages, skip paths that have a stored response. If such a path yielded no file, it is a redirect or belongs to a
        // branch that has moved.
        let kept_paths = paths.iter().copied().filter(|path| path.response.was_stored);
        let kept_paths = kept_paths.filter(|path| self.is_image || !self.is_stored(path));
        let to_file = |kept_path: &'a KeptRepositoryPath| {
            let name = kept_path.subject.file.as_ref().filter(|name| seen_names.insert(*name))?;
            let response = &kept_path.response;
            let base = self.repository.route_path();
            let blob = ResponseKey::parse(response.blob.as_deref().unwrap_or_default());
            let path = response.path.strip_prefix(base).filter(|_| kept_path.key.base == 0);
            Some(UnmeasuredFile {
                name: name.clone(),
                path: path.map_or_else(|| self.repository.path_of(&kept_path.key), str::to_owned),
                content: FileContent {
                    len: Some(response.bytes),
                    digest: blob.digest.and_then(|digest| digest.parse().ok()),
                    etag: None,
                },
                root: blob.url,
                has_name_entry: self.is_stored(kept_path),
                candidate_keys: Vec::new(),
                plain_response: None,
            })
        };
        kept_paths.filter_map(to_file).collect()
    }

    /// Flags the files of `artifact` as kept or lost according to the kept `paths`, and adds the kept cache keys to the artifact.
    fn mark_kept_and_lost(&self, paths: &[&KeptRepositoryPath], artifact: &mut Artifact) {
        for &path in paths {
            let KeptRepositoryPath { response, subject, key } = path;
            let files = &mut artifact.files;
            let is_absent = response.was_stored && !self.is_stored(path);
            if let Some(name) = &subject.file {
                let first_index = files.partition_point(|file| file.name < *name);
                for file in files[first_index..].iter_mut().take_while(|file| file.name == *name) {
                    file.is_kept = true;
                    if response.was_stored {
                        file.missing = file.missing.and(Some(MissingReason::Lost));
                    }
                }
            } else {
                // An image's manifest may be lost even if its URL is still cached, because the URL mapping can outlive the body.
                let may_be_lost = is_absent || self.is_image && response.was_stored;
                artifact.has_lost_lists |= may_be_lost && !artifact.is_listed;
            }
            if artifact.has_version(pointer_in(self.repository.preset, subject)) {
                artifact.keys.extend(self.keys_of(path).iter().map(|key| key.key.clone()));
                artifact.absent_keys.extend(is_absent.then(|| key.clone()));
                artifact.kept_blobs.extend(response.blob.clone());
            }
        }
    }
}

fn is_same_version(keep: &RepositoryKeep, artifact: &Artifact) -> bool {
    artifact.has_version(Some(&keep.version))
}

/// Returns the positions in `versions` of the entries to which a keep with each commit, digest, version or tag belongs.
fn positions_by_version(versions: &[Artifact]) -> HashMap<String, BTreeSet<usize>> {
    let mut positions = HashMap::<_, BTreeSet<_>>::new();
    for (position, artifact) in versions.iter().enumerate() {
        for name in artifact.revision.iter().chain(&artifact.pointers).chain(&artifact.parts) {
            positions.entry(name.clone()).or_default().insert(position);
        }
    }
    positions
}
