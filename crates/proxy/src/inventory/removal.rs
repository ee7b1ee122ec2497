//! [`RemovalPlan`]: the purges that remove artifacts, and leave what others share with them.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use straightway_cache::Purge;
use straightway_mirrors::ArtifactName;

use super::artifact::{Artifact, ArtifactFile};
use super::files::FileContent;
use super::question::{InventoryError, StoredKey};
use super::repository::{KeyForm, StoredRepository};
use super::service::Inventory;

/// What has to be purged.
#[derive(Debug, Default)]
pub struct RemovalPlan {
    /// The artifacts that go.
    pub artifacts: Vec<Artifact>,
    /// Their names and documents, and the bodies that lie beside those.
    pub names: Vec<Purge>,
    /// The number of objects that these purges cover.
    pub objects: usize,
    /// The keys of their blobs that no other name has.
    pub blobs: BTreeSet<String>,
}

impl Inventory<'_> {
    /// Plans the removal of all that a name selects. It reads the lists of all repositories of that kind, because any may share a blob.
    ///
    /// # Errors
    /// A cache cannot be read.
    pub fn plan_removal(&self, name: &ArtifactName) -> Result<RemovalPlan, InventoryError> {
        let (mut plan, mut shared) = (RemovalPlan::default(), HashSet::new());
        let mut folders: BTreeMap<String, Vec<Purge>> = BTreeMap::new();
        let scope = if name.kind.has_blobs() { ArtifactName::all(name.kind) } else { name.clone() };
        self.each_repository(&scope, |repository, versions| {
            let is_selected = name.selects(&repository.name);
            let goes = |own: &Artifact| is_selected && own.has_version(name.version.as_deref());
            let (going, staying): (Vec<_>, Vec<_>) = versions.into_iter().partition(goes);
            let is_whole =
                is_selected && (name.version.is_none() || staying.is_empty() && !going.is_empty());
            let mut keys: HashSet<_> = going.iter().flat_map(|own| &own.keys).collect();
            for key in staying.iter().flat_map(|own| &own.keys) {
                keys.remove(key);
            }
            let mut own_blobs = Vec::new();
            for key in &repository.keys {
                let blob = blob_in_path(repository, key);
                if !is_whole && !keys.contains(&key.key) {
                    shared.extend(blob);
                    // The image `app/blobs` lies in a folder of `app`, and is visited after it.
                    let folder = folders.range_mut::<String, _>(..=&key.key).next_back();
                    if let Some((_, own)) = folder.filter(|(own, _)| key.key.starts_with(*own)) {
                        plan.names.append(own);
                    }
                    continue;
                }
                own_blobs.extend(blob);
                plan.objects += 1;
                let purges = match folder_of(repository, key).filter(|_| is_whole) {
                    Some(folder) => folders.entry(folder).or_default(),
                    None => &mut plan.names,
                };
                purges.push(Purge::Key(key.key.clone()));
            }
            // A branch that has moved leaves blobs behind, to which only the list of their commit leads.
            let freed =
                going.iter().flat_map(|own| blobs_of(own, |file| file.is_named || file.has_body));
            plan.blobs.extend(own_blobs.into_iter().chain(freed));
            shared.extend(staying.iter().flat_map(|own| blobs_of(own, |file| file.is_named)));
            plan.artifacts.extend(going);
        })?;
        folders.retain(|_, keys| !keys.is_empty());
        plan.names.extend(folders.into_keys().map(Purge::Prefix));
        plan.blobs.retain(|key| !shared.contains(key));
        Ok(plan)
    }
}

/// The keys of the blobs of an artifact's manifests, and of those of its files that count.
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
    files.chain(manifests).filter(|key| key.contains("#sha256:")).cloned()
}

/// The blob of a name whose path has the digest, such as a layer or an object of Git LFS. No list or manifest may speak of it.
fn blob_in_path(repository: &StoredRepository, key: &StoredKey) -> Option<String> {
    let may_have = key.form() == KeyForm::Name && !key.target().contains("/resolve/");
    let digest = may_have.then(|| repository.preset.classify(&key.place().path, ""))??.digest;
    FileContent { digest, ..FileContent::default() }.blob_key(repository.preset, key.root())
}

/// The beginning of a key that only its repository has, such as `ROOT/ORG/MODEL/resolve/`. Its purge also reaches members that are away.
fn folder_of(repository: &StoredRepository, key: &StoredKey) -> Option<String> {
    let name = repository.preset.repository(key.target())?;
    let (action, _) = key.target().strip_prefix(name)?.split_once('/')?;
    Some(format!("{}{name}{action}/", key.root()))
}
