//! Opens a folder with an OCI image layout or a Hugging Face cache as a bundle.
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use straightway_mirrors::bundle::{
    BundleBlob, BundleContents, BundleError, EntryName, ImportMode, LayoutWriter,
    MAX_DOCUMENT_BYTES, check_marker,
};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest, HubRequest};

use super::source::{BundleSource, SourceError, check_blobs, read_up_to, unreadable};

/// Files in one manifest, so that it stays below its limit.
const FILES_AT_ONCE: usize = 10_000;
/// Deepest folder of a snapshot that is read.
const MAX_DEPTH: usize = 32;

/// The blobs of a Hugging Face cache.
#[derive(Default)]
struct HubCache {
    layout: LayoutWriter,
    paths: BTreeMap<String, PathBuf>,
}

pub(super) fn open(folder: &Path) -> Result<BundleSource, SourceError> {
    match document(&folder.join(EntryName::Marker.to_string()))? {
        Some(marker) => {
            check_marker(&marker)?;
            open_layout(folder)
        }
        None => open_cache(folder),
    }
}

fn open_layout(folder: &Path) -> Result<BundleSource, SourceError> {
    let path_of = |hex: &str| folder.join(EntryName::Blob(hex.to_owned()).to_string());
    let name = EntryName::Index.to_string();
    let index = document(&folder.join(&name))?.ok_or(BundleError::Missing(name))?;
    let contents =
        BundleContents::read(index, ImportMode::Blobs, |blob| document(&path_of(&blob.hex)))?;
    check_blobs(&contents, |hex| len_of(&path_of(hex)))?;
    let paths = contents.blobs.iter().map(|blob| (blob.hex.clone(), path_of(&blob.hex))).collect();
    Ok(BundleSource::Folder(contents, paths))
}

/// Takes `HF_HOME`, `HF_HUB_CACHE` or the folder of one repository.
fn open_cache(folder: &Path) -> Result<BundleSource, SourceError> {
    let own = folder.canonicalize().map_err(unreadable(folder))?;
    let mut cache = HubCache::default();
    for path in [children(&own)?, children(&own.join("hub"))?, vec![own]].concat() {
        if let Some(repository) = repository_of(&path) {
            cache.add_large_files(&path, &repository)?;
            cache.add_small_files(&path, &repository)?;
        }
    }
    if cache.paths.is_empty() {
        return Err(SourceError::UnknownFolder(folder.to_owned()));
    }
    Ok(BundleSource::Folder(cache.layout.finish()?, cache.paths))
}

impl HubCache {
    /// The cache names each blob by its digest. Unfinished downloads have other names.
    fn add_large_files(&mut self, folder: &Path, repository: &str) -> Result<(), SourceError> {
        let mut files = Vec::new();
        for path in children(&folder.join("blobs"))? {
            let digest = Digest::from_hex(Algorithm::Sha256, name_of(&path));
            let Some((digest, len)) = digest.zip(len_of(&path)) else { continue };
            let hex = digest.hex();
            files.push(RecordedFile {
                blob: Some(hex.clone()),
                ..RecordedFile::new(hex.clone(), len, digest)
            });
            self.paths.insert(hex, path);
        }
        for (number, some) in files.chunks(FILES_AT_ONCE).enumerate() {
            // They are found by their SHA-256 alone, so any commit will do.
            let commit = format!("{number:040}");
            let model = ArtifactRecord::new(RecordKind::HuggingFace, repository.to_owned(), commit);
            self.layout.add_artifact(ArtifactRecord { files: some.to_vec(), ..model })?;
        }
        Ok(())
    }

    /// The hub knows a small file by git's SHA-1, so a mirror stores it beside its path in a snapshot.
    fn add_small_files(&mut self, folder: &Path, repository: &str) -> Result<(), SourceError> {
        let main = document(&folder.join("refs").join(HubRequest::MAIN))?.unwrap_or_default();
        for snapshot in children(&folder.join("snapshots"))? {
            let commit = name_of(&snapshot);
            let mut model = ArtifactRecord::new(
                RecordKind::HuggingFace,
                repository.to_owned(),
                commit.to_owned(),
            );
            model.tags.extend(
                (main.trim_ascii() == commit.as_bytes()).then(|| HubRequest::MAIN.to_owned()),
            );
            let mut pending = vec![(snapshot.clone(), 0)];
            while let Some((path, depth)) = pending.pop() {
                let Ok(target) = fs::read_link(&path) else {
                    pending.extend(
                        children(&path)?
                            .into_iter()
                            .map(|own| (own, depth + 1))
                            .filter(|_| depth < MAX_DEPTH),
                    );
                    continue;
                };
                let Some(digest) = Digest::from_hex(Algorithm::GitSha1, name_of(&target)) else {
                    continue;
                };
                let stored = folder.join("blobs").join(digest.hex());
                let name = path.strip_prefix(&snapshot).ok().and_then(Path::to_str);
                let bytes =
                    document(&stored)?.filter(|bytes| bytes.len() as u64 <= MAX_DOCUMENT_BYTES);
                let Some((name, BundleBlob { hex, len })) =
                    name.zip(bytes.as_deref().map(BundleBlob::of))
                else {
                    continue;
                };
                model.files.push(RecordedFile {
                    blob: Some(hex.clone()),
                    ..RecordedFile::new(name.to_owned(), len, digest)
                });
                self.paths.insert(hex, stored);
            }
            if !model.files.is_empty() {
                self.layout.add_artifact(model)?;
            }
        }
        Ok(())
    }
}

/// The repository of a folder such as `models--ORG--NAME`.
fn repository_of(folder: &Path) -> Option<String> {
    let (kind, name) = name_of(folder).split_once("--")?;
    let name = name.replacen("--", "/", 1);
    match kind {
        "models" => Some(name),
        "datasets" | "spaces" | "kernels" => Some(format!("{kind}/{name}")),
        _ => None,
    }
}

/// Empty for what is no folder.
fn children(folder: &Path) -> Result<Vec<PathBuf>, SourceError> {
    if !folder.is_dir() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(folder).map_err(unreadable(folder))?;
    entries.map(|entry| Ok(entry.map_err(unreadable(folder))?.path())).collect()
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// `None`: it is no plain file.
fn len_of(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().filter(fs::Metadata::is_file).map(|own| own.len())
}

/// The first bytes of a plain file: one more than a document may have.
fn document(path: &Path) -> Result<Option<Vec<u8>>, SourceError> {
    let read = |_| read_up_to(&mut File::open(path)?, MAX_DOCUMENT_BYTES + 1);
    len_of(path).map(read).transpose().map_err(unreadable(path))
}
