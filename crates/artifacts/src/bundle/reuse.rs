//! Finds stored copies of the files that an update (an incremental bundle) omits.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use straightway_mirrors::bundle::{EarlierFile, ReusedBlob};
use straightway_mirrors::record::{ArtifactRecord, RecordKind};
use straightway_mirrors::{Digest, Family};
use straightway_proxy::Proxy;
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::transfer::{
    BundleOperator, EntrySelector, ExpectedFile, HolderCall, HolderClient, TransferError,
    TransferMirror, TransferStream,
};

/// Maximum number of artifacts listed in an error message.
const MAX_NAMES_IN_ERROR: usize = 20;

/// An artifact and its mirror.
pub(crate) type RecordWithMirror = (Arc<TransferMirror>, ArtifactRecord);

/// A cache location that may hold a file which an incremental bundle omits.
pub(super) struct ReuseSource {
    site: Arc<TransferMirror>,
    path: String,
    digest: Digest,
    len: u64,
}

/// Maps the hex digest of each blob that an incremental bundle omits to the location of a stored copy.
pub(super) type ReuseSources = BTreeMap<String, ReuseSource>;

/// Finds the local mirror to import into: the mirror with the same `path` as at the exporting site, or else the first mirror of this kind.
pub(super) fn site_for(
    proxy: &Proxy,
    operator: &BundleOperator,
    kind: RecordKind,
    path: Option<&str>,
) -> Result<TransferMirror, TransferError> {
    proxy.select_mirror(operator, kind, path.or(Some(kind.preset().about().path)))
}

/// Returns an image's repository name in the mirror's canonical form. Bundles from other tools may include the registry host or omit
/// `library/`.
pub(crate) fn image_name(site: &TransferMirror, record: &ArtifactRecord) -> Option<String> {
    let file = record.files.first().filter(|_| record.kind.family() == Family::Image)?;
    KeepablePath::relative_to(site.route(), &record.path_of(file))?.repository()
}

/// Searches the caches for each blob in `reused_blobs`. Blobs that are not found are missing from the result.
pub(super) async fn find_sources(
    (proxy, holders): (&Proxy, &HolderClient),
    operator: &BundleOperator,
    artifacts: &[RecordWithMirror],
    reused_blobs: &[ReusedBlob],
) -> Result<ReuseSources, TransferError> {
    // Try the paths of the bundle's own versions before the paths of earlier versions. The bundle can then be imported again after the
    // earlier versions have been removed.
    let mut candidates_by_blob: BTreeMap<_, _> =
        reused_blobs.iter().map(|file| (&file.blob.hex, Vec::new())).collect();
    for (site, record) in artifacts {
        for file in &record.files {
            if let Some(blob_candidates) =
                file.blob.as_ref().and_then(|hex| candidates_by_blob.get_mut(hex))
            {
                let path = record.path_of(file);
                let digest = file.digest.clone();
                blob_candidates.push(ReuseSource {
                    site: site.clone(),
                    path,
                    digest,
                    len: file.size,
                });
            }
        }
    }
    let mut sources = ReuseSources::new();
    for ReusedBlob { blob, files } in reused_blobs {
        let mut candidates = candidates_by_blob.remove(&blob.hex).unwrap_or_default();
        candidates.extend(files.iter().filter_map(|file| {
            let site = Arc::new(site_for(proxy, operator, file.kind, file.mirror.as_deref()).ok()?);
            Some(ReuseSource {
                site,
                path: file.path.clone(),
                digest: file.digest.parse().ok()?,
                len: blob.len,
            })
        }));
        for source in candidates {
            tokio::task::coop::consume_budget().await;
            if source.is_stored(holders).await? {
                sources.insert(blob.hex.clone(), source);
                break;
            }
        }
    }
    Ok(sources)
}

/// Pairs each file that an incremental bundle omits with its stored copy in `sources`. Skips files that `artifacts` do not need. If a
/// needed file has no stored copy, the error lists the artifacts to import first.
pub(super) fn needed_sources(
    artifacts: &[RecordWithMirror],
    reused: Vec<ReusedBlob>,
    mut sources: ReuseSources,
) -> Result<Vec<(ReusedBlob, ReuseSource)>, TransferError> {
    if artifacts.is_empty() {
        return Err(missing_files_error(reused.iter().flat_map(|reused| &reused.files)));
    }
    let files = artifacts.iter().flat_map(|(_, record)| &record.files);
    let needed_blobs: BTreeSet<_> = files.filter_map(|file| file.blob.as_ref()).collect();
    let mut found_sources = Vec::new();
    let mut missing_files = Vec::new();
    for reused in reused.into_iter().filter(|reused| needed_blobs.contains(&reused.blob.hex)) {
        match sources.remove(&reused.blob.hex) {
            Some(source) => found_sources.push((reused, source)),
            None => missing_files.extend(reused.files),
        }
    }
    if missing_files.is_empty() {
        Ok(found_sources)
    } else {
        Err(missing_files_error(&missing_files))
    }
}

/// Builds the error for an incremental bundle that depends on `files`, which are not stored.
pub(super) fn missing_files_error<'a>(
    files: impl IntoIterator<Item = &'a EarlierFile>,
) -> TransferError {
    let artifacts: BTreeSet<_> = files.into_iter().map(|file| &file.artifact).collect();
    let omitted_count = artifacts.len().saturating_sub(MAX_NAMES_IN_ERROR);
    let mut names: Vec<_> = artifacts.into_iter().take(MAX_NAMES_IN_ERROR).cloned().collect();
    names.extend((omitted_count > 0).then(|| format!("and {omitted_count} more")));
    TransferError::NoEarlierFiles(names.join(", "))
}

impl ReuseSource {
    /// Opens the blob on any member that stores it. Returns `None` if the blob is not found.
    pub(super) async fn open(
        &self,
        holders: &HolderClient,
    ) -> Result<Option<TransferStream<'static>>, TransferError> {
        self.call_holder(holders, HolderCall::ReadAny { file: Some(self.wanted_file()), skip: 0 })
            .await
    }

    /// Whether any member stores the blob. Starts with a cheap existence check on the member assigned to the key. Falls back to opening the
    /// blob on any member, because the assignment may have changed.
    async fn is_stored(&self, holders: &HolderClient) -> Result<bool, TransferError> {
        let check = HolderCall::Check { file: Some(self.wanted_file()), is_use: true };
        let is_at_owner = self.call_holder(holders, check).await?.is_some();
        Ok(is_at_owner || self.open(holders).await?.is_some())
    }

    async fn call_holder(
        &self,
        holders: &HolderClient,
        call: HolderCall,
    ) -> Result<Option<TransferStream<'static>>, TransferError> {
        let form = EntrySelector::Bytes(self.digest.clone(), self.len);
        let Ok(request) = self.site.request(&self.path, &form) else { return Ok(None) };
        Ok(holders.ask(&request, call).await?.map(|(_, bytes)| bytes))
    }

    fn wanted_file(&self) -> ExpectedFile {
        ExpectedFile { digest: Some(self.digest.to_string()), len: Some(self.len), seen_at: None }
    }
}
