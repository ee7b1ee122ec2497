//! Makes a model of the files in a folder.
use std::path::Path;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_mirrors::{ArtifactName, HubRequest};

use super::scan::{FolderScan, document, len_of};
use super::source::{BundleSource, SourceError};

/// Where git, `hf download --local-dir` and file managers have their own state.
const IGNORED: [&str; 5] = [".git", ".cache", ".DS_Store", "Thumbs.db", "desktop.ini"];
/// How the text begins that a clone without Git LFS has in place of a large file, and its greatest length.
const POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";
const MAX_POINTER_BYTES: u64 = 1024;

/// Reads the value of `--as`, and returns the repository.
pub(super) fn repository_named(typed: &str) -> Result<String, &'static str> {
    match typed.parse::<ArtifactName>().ok().filter(|name| name.kind.is_hub()) {
        Some(ArtifactName { repository, version: None, .. }) => Ok(repository),
        Some(_) => Err("leave out the revision, because the commit follows from the files"),
        None => Err("write huggingface:ORG/MODEL or huggingface:datasets/ORG/NAME"),
    }
}

pub(super) fn open(
    folder: &Path,
    repository: String,
    scan: &mut FolderScan,
) -> Result<BundleSource, SourceError> {
    let mut found = scan.list(folder, &IGNORED)?;
    for pointer in found.extract_if(.., |file| is_pointer(&file.path)) {
        scan.leave_out(&pointer.path, "it is only a pointer of Git LFS; run git lfs pull");
    }
    scan.announce(found.iter());
    let files = scan.check(&found);
    let model = ArtifactRecord::new(RecordKind::HuggingFace, repository, commit_of(&files));
    // A version that lacks a file must not replace a working one. The node gives the branch to the first version anyway.
    let tags = scan.is_flawless().then(|| HubRequest::MAIN.to_owned()).into_iter().collect();
    scan.bundle(folder, vec![ArtifactRecord { tags, files, is_own: true, ..model }])
}

fn is_pointer(path: &Path) -> bool {
    len_of(path).is_some_and(|len| len <= MAX_POINTER_BYTES)
        && matches!(document(path), Ok(Some(text)) if text.starts_with(POINTER))
}

/// Clients pin commits, so this must never change. The files are sorted, and no name has a line break.
fn commit_of(files: &[RecordedFile]) -> String {
    let mut hasher = Sha256::new();
    for file in files {
        hasher.update(format!("{}  {}\n", file.digest.hex(), file.name));
    }
    HEXLOWER.encode(&hasher.finalize()[..20])
}
