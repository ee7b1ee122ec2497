//! Refuses a bundle that has other bytes for a file in the ledger.
//!
//! The key of a package's file, or of the name of a model's file, is its URL. Storing it takes effect at once, so an import that failed
//! later would already have destroyed what may be the only copy.
use std::collections::HashMap;

use futures_util::TryStreamExt as _;
use straightway_ledger::Item;
use straightway_mirrors::Hasher;
use straightway_mirrors::record::{ArtifactShape, RecordedFile};
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::transfer::{
    BodyHasher, EntrySelector, HolderCall, HolderClient, TransferError, TransferMirror,
};

use super::reuse::{RecordWithMirror, name_list};
use super::update::repository_of;
use crate::keep::Keeps;

/// Checks all files of a bundle.
pub(super) async fn check_bundle(
    keeps: &Keeps,
    holders: &HolderClient,
    artifacts: &[RecordWithMirror],
) -> Result<(), TransferError> {
    let mut names = Vec::new();
    for artifact @ (site, record) in artifacts {
        let unrecorded_files = check_records(keeps, artifact);
        let mut differs = unrecorded_files.is_err();
        for file in unrecorded_files.unwrap_or_default() {
            differs |= has_other_body(keeps, holders, site, &record.path_of(file), file).await?;
            tokio::task::consume_budget().await;
        }
        names.extend(differs.then(|| record.name()));
        tokio::task::consume_budget().await;
    }
    if names.is_empty() {
        return Ok(());
    }
    Err(TransferError::OtherBytes(name_list(names.iter().collect())))
}

/// Compares the files of a version with its records in the ledger. Returns those for which no record has a digest of the same algorithm.
pub(super) fn check_records<'a>(
    keeps: &Keeps,
    (site, record): &'a RecordWithMirror,
) -> Result<Vec<&'a RecordedFile>, TransferError> {
    // Each URL of an image contains its digest.
    if record.kind.shape() == ArtifactShape::Image {
        return Ok(Vec::new());
    }
    let id = repository_of(site, record).version(record.version.as_str());
    let mut digests = HashMap::new();
    for known in keeps.ledger.read().item(&id).into_iter().flat_map(Item::records) {
        digests
            .extend(known.chosen_files().map(|file| (record.path_of(file), file.digest.clone())));
    }
    let mut unrecorded_files = Vec::new();
    for file in record.files.iter().filter(|file| file.blob.is_some()) {
        let known = digests.get(&record.path_of(file));
        match known.filter(|digest| digest.algorithm() == file.digest.algorithm()) {
            Some(digest) if *digest == file.digest => {}
            Some(_) => return Err(TransferError::OtherBytes(record.name())),
            None => unrecorded_files.push(file),
        }
    }
    Ok(unrecorded_files)
}

/// Whether `path` is kept with other bytes than those of `file`. A body that breaks off does not count, because the import mends it.
async fn has_other_body(
    keeps: &Keeps,
    holders: &HolderClient,
    site: &TransferMirror,
    path: &str,
    file: &RecordedFile,
) -> Result<bool, TransferError> {
    let stem = KeepablePath::relative_to(site.route(), path).map(|path| path.stem());
    let Some(stem) = stem.filter(|stem| keeps.ledger.read().is_held(&stem.as_str().into())) else {
        return Ok(false);
    };
    let stored = keeps.contents(&[stem]).await.pop().unwrap_or_default();
    let digest = stored.digest.and_then(|digest| digest.parse().ok());
    let form =
        digest.map_or(EntrySelector::Any, |digest| EntrySelector::Bytes(digest, stored.bytes));
    let call = HolderCall::ReadAny { file: None, skip: 0 };
    let Some((len, mut body)) = holders.ask(&site.request(path, &form)?, call).await? else {
        return Ok(false);
    };
    let mut hasher = BodyHasher::new(std::slice::from_ref(&file.digest), len);
    while let Some(chunk) = body.try_next().await? {
        hasher.update(chunk).await?;
    }
    Ok(hasher.finish().await.is_ok_and(|hashers| !hashers.iter().all(Hasher::matches)))
}
