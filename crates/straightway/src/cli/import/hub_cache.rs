//! Reads the cache of the Hugging Face client.
use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use straightway_mirrors::bundle::ImportMode;
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile, is_safe_path};
use straightway_mirrors::{Algorithm, Digest, list_overrides};

use super::card;
use super::scan::{FolderScan, FoundFile, children, len_of, name_of, read_document};
use super::source::{BundleSource, SourceError, read_error_for};

const KIND: RecordKind = RecordKind::HuggingFace;
/// Maximum number of files per bundle manifest, which keeps the manifest below its size limit.
const MAX_FILES_PER_MANIFEST: usize = 10_000;
/// The hub keeps no longer files in Git.
const MAX_GIT_FILE_BYTES: u64 = 10 << 20;
/// Names of files that file managers leave behind.
const IGNORED_NAMES: [&str; 3] = [".DS_Store", "Thumbs.db", "desktop.ini"];

/// One commit in a Hugging Face cache folder: a record with the commit's file list, and the files actually found on disk.
type Snapshot = (ArtifactRecord, Vec<FoundFile>);

/// The content of `trees/COMMIT.json`, in which newer Hugging Face clients store a commit's file list.
#[derive(Deserialize)]
struct CachedTree {
    files: BTreeMap<String, TreeEntry>,
}

#[derive(Deserialize)]
struct TreeEntry {
    size: u64,
    blob_id: String,
    lfs_sha256: Option<String>,
    xet_hash: Option<String>,
}

pub(super) fn open(
    folder: &Path,
    mode: ImportMode,
    scan: &mut FolderScan,
) -> Result<BundleSource, SourceError> {
    let repositories = find_repositories(folder)?;
    let mut all_snapshots = Vec::new();
    if repositories.is_empty() {
        return Err(SourceError::UnknownFolder(folder.to_owned()));
    }
    for (path, repository) in repositories {
        if !KIND.rules().is_repository(&repository) {
            scan.report_omitted(&path, "its name is not that of a repository");
            continue;
        }
        let mut snapshots = list_snapshots(&path, &repository, scan)?;
        if mode == ImportMode::Blobs {
            // Small files must stay in their snapshots: the hub identifies them by Git's ID, so a mirror stores them by snapshot path.
            // Large files that are symlinked are listed separately below.
            for (model, local_files) in &mut snapshots {
                model.files.clear();
                local_files.retain(|file| match &file.expected_digest {
                    Some(digest) => {
                        digest.algorithm() != Algorithm::Sha256 || !file.path.is_symlink()
                    }
                    None => false,
                });
            }
            snapshots.extend(list_large_files(&path, &repository, &snapshots, scan)?);
        }
        all_snapshots.extend(snapshots);
    }
    scan.hash_all(all_snapshots.iter().flat_map(|(_, local_files)| local_files));
    let mut models = Vec::new();
    for (mut model, local_files) in all_snapshots {
        let listed_files = std::mem::replace(&mut model.files, scan.take_sound(&local_files));
        let entries: BTreeMap<_, _> =
            listed_files.iter().map(|file| (&file.name, &file.entry)).collect();
        for file in &mut model.files {
            file.entry = entries.get(&file.name).and_then(|entry| (*entry).clone());
        }
        if mode == ImportMode::Artifacts {
            model.description = card::read_description(&local_files, scan);
        }
        let verified_names: HashSet<_> = model.files.iter().map(|file| file.name.clone()).collect();
        model
            .files
            .extend(listed_files.into_iter().filter(|file| !verified_names.contains(&file.name)));
        models.push(model);
    }
    scan.build_bundle(folder, models)
}

/// Finds the cached repositories and returns each one's path and name. `folder` may be `HF_HOME`, `HF_HUB_CACHE` or a single repository's
/// folder.
pub(super) fn find_repositories(folder: &Path) -> Result<Vec<(PathBuf, String)>, SourceError> {
    let root = folder.canonicalize().map_err(read_error_for(folder))?;
    let children_of = |path: &Path| children(path).map_err(read_error_for(path));
    let paths = [children_of(&root)?, children_of(&root.join("hub"))?, vec![root]].concat();
    let folders = paths.into_iter().filter(|path| path.is_dir());
    Ok(folders.filter_map(|path| repository_of(&path).map(|name| (path, name))).collect())
}

/// Lists the files in a repository's `blobs` folder whose name is a SHA-256 digest, which excludes unfinished downloads. Splits the list
/// into groups that each fit in one bundle manifest.
fn list_large_files(
    folder: &Path,
    repository: &str,
    snapshots: &[Snapshot],
    scan: &mut FolderScan,
) -> Result<Vec<Snapshot>, SourceError> {
    let mut files = scan.list(&folder.join("blobs"), is_ignored)?;
    // Other IDs may have 64 digits too.
    let other_files = snapshots.iter().flat_map(|(_, local_files)| local_files);
    let other_blobs: HashSet<_> = other_files.filter_map(|file| blob_name(&file.path)).collect();
    files.retain(|file| !other_blobs.contains(&file.name));
    let mut groups = Vec::new();
    files.retain_mut(|file| {
        file.expected_digest = Digest::from_hex(Algorithm::Sha256, &file.name);
        file.expected_digest.is_some()
    });
    while !files.is_empty() {
        // Use a placeholder commit, because these files are looked up by their SHA-256 alone.
        let model =
            ArtifactRecord::new(KIND, repository.to_owned(), format!("{:040}", groups.len()));
        groups.push((model, files.split_off(files.len().saturating_sub(MAX_FILES_PER_MANIFEST))));
    }
    Ok(groups)
}

fn list_snapshots(
    folder: &Path,
    repository: &str,
    scan: &mut FolderScan,
) -> Result<Vec<Snapshot>, SourceError> {
    let refs = read_refs(folder, scan)?;
    let mut all = Vec::new();
    for snapshot_dir in scan.readable_children(&folder.join("snapshots")) {
        let commit = name_of(&snapshot_dir);
        if !KIND.rules().is_version(commit) {
            continue;
        }
        let mut model = ArtifactRecord::new(KIND, repository.to_owned(), commit.to_owned());
        model.tags.extend(refs.get(commit).into_iter().flatten().cloned());
        // The list is optional, so an unreadable one does not fail the import.
        let file_list = read_file_list(folder, &snapshot_dir).unwrap_or_default();
        let mut local_files = scan.list(&snapshot_dir, is_ignored)?;
        local_files.retain_mut(|file| {
            // Take the expected digest from the symlink's target, or else from the file list. On a file system without symlinks, the
            // Hugging Face client puts the file itself in the snapshot.
            let link_digest = linked_digest(&file.path, commit);
            let listed_file = file_list.as_ref().and_then(|all| all.get(&file.name));
            file.expected_digest = match listed_file {
                Some(listed) if list_overrides(&listed.digest, link_digest.as_ref()) => {
                    Some(listed.digest.clone())
                }
                _ => link_digest.or_else(|| listed_file.map(|listed| listed.digest.clone())),
            };
            // Only its length can show that such a file is damaged.
            if let Some(listed) = listed_file
                && !listed.digest.is_verifiable()
                && len_of(&file.path) != Some(listed.size)
            {
                scan.report_omitted(&file.path, "it does not have its length; download it again");
                return false;
            }
            listed_file.is_some() || file_list.is_none()
        });
        model.files.extend(file_list.into_iter().flat_map(BTreeMap::into_values));
        all.push((model, local_files));
    }
    Ok(all)
}

/// Reads a repository's `refs` folder, and maps each commit hash to the branches and tags that point to it.
fn read_refs(
    folder: &Path,
    scan: &mut FolderScan,
) -> Result<BTreeMap<String, Vec<String>>, SourceError> {
    let rules = KIND.rules();
    let mut refs_by_commit = BTreeMap::<_, Vec<_>>::new();
    for FoundFile { name, path, .. } in scan.list(&folder.join("refs"), is_ignored)? {
        let text = read_document(&path).ok().flatten().unwrap_or_default();
        let commit = str::from_utf8(text.trim_ascii()).unwrap_or_default();
        if !rules.is_version(commit) {
            scan.report_omitted(&path, "it names no commit");
        } else if rules.is_tag(&name) {
            refs_by_commit.entry(commit.to_owned()).or_default().push(name);
        }
    }
    Ok(refs_by_commit)
}

/// Reads the complete file list of a snapshot's commit, keyed by file name. `None` if the client has not cached a usable list.
fn read_file_list(
    folder: &Path,
    snapshot: &Path,
) -> Result<Option<BTreeMap<String, RecordedFile>>, SourceError> {
    let path = folder.join("trees").join(format!("{}.json", name_of(snapshot)));
    let Some(document) = read_document(&path)? else { return Ok(None) };
    let CachedTree { files } =
        serde_json::from_slice(&document).map_err(|error| SourceError::Read(path, error.into()))?;
    let to_recorded_file = |(name, entry): (String, TreeEntry)| {
        if !is_safe_path(&name) {
            return None;
        }
        let digest = match (&entry.lfs_sha256, &entry.xet_hash) {
            (Some(hex), _) => Digest::from_hex(Algorithm::Sha256, hex),
            (None, Some(hex)) => Digest::from_hex(Algorithm::Xet, hex),
            (None, None) => Digest::from_git_id(&entry.blob_id),
        }?;
        let is_omitted = snapshot.join(&name).symlink_metadata().is_err();
        let xet_entry = entry.xet_hash.map(|hash| {
            [("xetHash".to_owned(), serde_json::Value::from(hash))].into_iter().collect()
        });
        Some((
            name.clone(),
            RecordedFile {
                is_omitted,
                entry: xet_entry,
                ..RecordedFile::new(name, entry.size, digest)
            },
        ))
    };
    Ok(files.into_iter().map(to_recorded_file).collect())
}

fn is_ignored(path: &Path) -> bool {
    IGNORED_NAMES.contains(&name_of(path))
}

/// The name of the blob to which a snapshot's file links. It is the file's tag at the hub.
fn blob_name(path: &Path) -> Option<String> {
    fs::read_link(path).ok().map(|blob| name_of(&blob).to_owned())
}

/// The digest in the link of a file of `commit`. If Git's IDs have 64 digits too, only the bytes tell which of the two it is.
fn linked_digest(path: &Path, commit: &str) -> Option<Digest> {
    let hex = blob_name(path)?;
    let git_id = Digest::from_git_id(&hex)?;
    let Some(sha256) = Digest::from_hex(Algorithm::Sha256, &hex) else { return Some(git_id) };
    let is_in_git = commit.len() == hex.len()
        && len_of(path).is_some_and(|len| len <= MAX_GIT_FILE_BYTES)
        && fs::read(path).is_ok_and(|bytes| git_id.compute(&bytes).as_ref() == Some(&git_id));
    Some(if is_in_git { git_id } else { sha256 })
}

/// Derives the repository name from a cache folder's name: `models--ORG--NAME` gives `ORG/NAME`.
fn repository_of(folder: &Path) -> Option<String> {
    let (kind, name) = name_of(folder).split_once("--")?;
    let name = name.replacen("--", "/", 1);
    match kind {
        "models" => Some(name),
        "datasets" | "spaces" | "kernels" => Some(format!("{kind}/{name}")),
        _ => None,
    }
}
