//! Builds a bundle from a folder that holds a user-supplied model, for `import --as`.
use std::path::Path;

use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile, own_commit};
use straightway_mirrors::{ArtifactName, Family, HubRequest};

use super::card;
use super::inspect::{FileLengths, inspect, is_hidden};
use super::scan::{FolderScan, FoundFile, len_of, name_of};
use super::secrets::may_contain_secrets;
use super::source::{BundleSource, SourceError};

/// Names of the files and folders in which git, `hf download --local-dir` and file managers keep their state.
const IGNORED_NAMES: [&str; 5] = [".git", ".cache", ".DS_Store", "Thumbs.db", "desktop.ini"];

/// Parses the value of `--as`, such as `huggingface:ORG/MODEL`, and returns the repository name.
pub(super) fn parse_repository(input: &str) -> Result<String, &'static str> {
    match input.parse::<ArtifactName>().ok().filter(|name| name.kind.family() == Family::Hub) {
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
    let local_files = list_without_secrets(folder, scan)?;
    let files = check_model(folder, &local_files, scan)?;
    let hidden_files = files.iter().filter(|file| is_hidden(&file.name));
    scan.warn(hidden_files.map(|file| {
        format!("the hidden file {} is published to all clients of the mirror", file.name)
    }));
    let commit = own_commit(files.iter().map(|file| (&*file.name, &file.digest)));
    let model = ArtifactRecord::new(RecordKind::HuggingFace, repository, commit);
    // Point `main` at this version only if no file was omitted, so that an incomplete version never replaces a working one. The node always
    // assigns `main` to a model's first version.
    let tags = scan.has_no_omissions().then(|| HubRequest::MAIN.to_owned()).into_iter().collect();
    let description = card::read_description(&local_files, scan);
    scan.build_bundle(
        folder,
        vec![ArtifactRecord { tags, files, description, is_own: true, is_local: true, ..model }],
    )
}

fn list_without_secrets(
    folder: &Path,
    scan: &mut FolderScan,
) -> Result<Vec<FoundFile>, SourceError> {
    let mut warnings = Vec::new();
    let local_files = scan.list(folder, |path| {
        let is_secret = may_contain_secrets(path);
        if is_secret {
            let name = path.strip_prefix(folder).unwrap_or(path).display();
            warnings.push(format!("{name} is left out, because it may hold secrets; if clients need it, copy it to another name"));
        }
        is_secret || IGNORED_NAMES.contains(&name_of(path))
    })?;
    warnings.sort();
    scan.warn(warnings);
    Ok(local_files)
}

/// Checks that the files form a complete model, and hashes them.
fn check_model(
    folder: &Path,
    local_files: &[FoundFile],
    scan: &mut FolderScan,
) -> Result<Vec<RecordedFile>, SourceError> {
    let listed_lengths: FileLengths = local_files
        .iter()
        .filter_map(|file| Some((file.name.clone(), len_of(&file.path)?)))
        .collect();
    let warnings = inspect(folder, &listed_lengths)?;
    scan.hash_all(local_files.iter());
    let files = scan.take_sound(local_files);
    // Inspect the model again if the files have changed. Hashing takes minutes, during which a shard may be rewritten or turn out to be
    // unreadable.
    let hashed_lengths: FileLengths =
        files.iter().map(|file| (file.name.clone(), file.size)).collect();
    scan.warn(if hashed_lengths == listed_lengths {
        warnings
    } else {
        inspect(folder, &hashed_lengths)?
    });
    Ok(files)
}
