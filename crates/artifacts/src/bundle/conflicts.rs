//! [`Conflicts`]: the files in the ledger for which a bundle has other bytes.
//!
//! The key of a package's file, or of the name of a model's file, is its URL. Storing it takes effect at once, so an import that failed
//! later would already have destroyed what may be the only copy.
use std::collections::{BTreeMap, HashMap, HashSet};

use futures_util::{StreamExt as _, TryStreamExt as _};
use straightway_ledger::{Item, Text};
use straightway_mirrors::bundle::BundleBlob;
use straightway_mirrors::record::RecordedFile;
use straightway_mirrors::{Algorithm, Family, Hasher};
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::transfer::{
    BodyHasher, EntrySelector, HolderCall, HolderClient, TransferError, TransferMirror,
    TransferStream,
};

use super::access::ImportAccess;
use super::reuse::RecordWithMirror;
use super::update::repository_of;

/// What an import would replace.
#[derive(Default)]
pub(super) struct Conflicts {
    /// The hex digests of the blobs that would be stored under the URL of such a file.
    pub(super) blobs: HashSet<String>,
    /// The keys of those files that are kept.
    pub(super) kept_keys: HashSet<Text>,
    /// For each other blob of a package, the positions of its artifacts in the bundle.
    packages: BTreeMap<String, Vec<usize>>,
}

impl Conflicts {
    pub(super) async fn find(
        access: &ImportAccess,
        holders: &HolderClient,
        artifacts: &[RecordWithMirror],
    ) -> Self {
        let mut conflicts = Self::default();
        for (position, artifact @ (site, record)) in artifacts.iter().enumerate() {
            let is_package = record.kind.family().is_package();
            for (file, differs) in compare_with_records(access, artifact) {
                let Some(hex) = file.blob.clone() else { continue };
                let path = record.path_of(file);
                let kept_key = KeepablePath::relative_to(site.route(), &path)
                    .map(|path| Text::from(path.stem()))
                    .filter(|key| access.ledger.read().is_held(key));
                let differs = match (differs, &kept_key) {
                    (None, Some(key)) => has_other_body(access, holders, site, (&path, key), file)
                        .await
                        .unwrap_or(true),
                    _ => differs == Some(true),
                };
                if differs {
                    conflicts.kept_keys.extend(kept_key);
                    // A model's body with a SHA-256 is stored under that digest, where it replaces nothing.
                    if is_package || file.digest.algorithm() != Algorithm::Sha256 {
                        conflicts.blobs.insert(hex);
                    }
                } else if is_package {
                    conflicts.packages.entry(hex).or_default().push(position);
                }
                tokio::task::consume_budget().await;
            }
        }
        conflicts
    }

    /// Makes `bytes` fail before their end replaces a package's file that another command has recorded since [`Self::find`].
    pub(super) fn guard<'a>(
        &'a self,
        access: &'a ImportAccess,
        artifacts: &'a [RecordWithMirror],
        blob: &'a BundleBlob,
        bytes: TransferStream<'a>,
    ) -> TransferStream<'a> {
        let Some(positions) = self.packages.get(&blob.hex) else { return bytes };
        let mut remaining = blob.len;
        let checked = bytes.map(move |chunk| {
            let chunk = chunk?;
            remaining -= chunk.len() as u64;
            if remaining > 0 {
                return Ok(chunk);
            }
            for package in positions.iter().map(|position| &artifacts[*position]) {
                for (file, differs) in compare_with_records(access, package) {
                    if differs == Some(true) && file.blob.as_ref() == Some(&blob.hex) {
                        return Err(TransferError::Overtaken(package.1.name()));
                    }
                }
            }
            Ok(chunk)
        });
        checked.boxed()
    }
}

/// Tells for each file of a version whether the ledger records another digest. `None` if it records none of the same algorithm.
fn compare_with_records<'a>(
    access: &ImportAccess,
    (site, record): &'a RecordWithMirror,
) -> Vec<(&'a RecordedFile, Option<bool>)> {
    // Each URL of an image contains its digest.
    if record.kind.family() == Family::Image {
        return Vec::new();
    }
    let id = repository_of(site, record).version(record.version.as_str());
    let mut digests = HashMap::new();
    for known in access.ledger.read().item(&id).into_iter().flat_map(Item::records) {
        digests
            .extend(known.chosen_files().map(|file| (record.path_of(file), file.digest.clone())));
    }
    let compare = |file: &'a RecordedFile| {
        let known = digests.get(&record.path_of(file));
        let known = known.filter(|digest| digest.algorithm() == file.digest.algorithm());
        (file, known.map(|digest| *digest != file.digest))
    };
    record.files.iter().map(compare).collect()
}

/// Whether `path` is stored with other bytes than those of `file`. A body that breaks off does not count, because the import mends it.
async fn has_other_body(
    access: &ImportAccess,
    holders: &HolderClient,
    site: &TransferMirror,
    (path, key): (&str, &Text),
    file: &RecordedFile,
) -> Result<bool, TransferError> {
    let stored = access.files.contents(&[key.to_string()]).await.pop().unwrap_or_default();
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
