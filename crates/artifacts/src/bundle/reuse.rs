//! Finds the stored files that an update has left out.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use straightway_mirrors::Digest;
use straightway_mirrors::bundle::{EarlierFile, ReusedBlob};
use straightway_mirrors::record::{ArtifactRecord, RecordKind};
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{
    BundleOperator, HolderCall, MirrorSite, ResponseForm, ResponseHolders, TransferError,
    TransferStream, WantedFile,
};

/// Most artifacts that a refusal names.
const MAX_NAMED: usize = 20;

/// A place that may have the bytes of a [`ReusedBlob`].
pub(super) struct ReuseSource {
    site: Arc<MirrorSite>,
    path: String,
    digest: Digest,
    len: u64,
}

/// The mirror at the path that it had at the other site, or else the first of its kind.
pub(super) fn site_for(
    proxy: &Proxy,
    operator: &BundleOperator,
    kind: RecordKind,
    path: Option<&str>,
) -> Result<MirrorSite, TransferError> {
    let usual = straightway_mirrors::named(kind.name()).map(|preset| preset.about().path);
    proxy.site(operator, kind, path.or(usual))
}

/// Finds a stored file for each blob, in their order, or fails with the names of the missing artifacts.
pub(super) async fn find_sources(
    (proxy, holders): (&Proxy, &ResponseHolders),
    operator: &BundleOperator,
    artifacts: &[(Arc<MirrorSite>, ArtifactRecord)],
    reused: &[ReusedBlob],
) -> Result<Vec<ReuseSource>, TransferError> {
    // The update's own places come first, so that it can be imported again after the earlier versions were removed.
    let mut places: BTreeMap<_, _> =
        reused.iter().map(|file| (&file.blob.hex, Vec::new())).collect();
    for (site, record) in artifacts {
        for file in &record.files {
            if let Some(all) = file.blob.as_ref().and_then(|hex| places.get_mut(hex)) {
                let path = record.path_of(file);
                let digest = file.digest.clone();
                all.push(ReuseSource { site: site.clone(), path, digest, len: file.size });
            }
        }
    }
    let mut sources = Vec::new();
    let mut missing = Vec::<&EarlierFile>::new();
    'blobs: for ReusedBlob { blob, files } in reused {
        let mut candidates = places.remove(&blob.hex).unwrap_or_default();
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
                sources.push(source);
                continue 'blobs;
            }
        }
        missing.extend(files);
    }
    if missing.is_empty() { Ok(sources) } else { Err(lack_of(missing)) }
}

/// The refusal of an update for which these files are missing.
pub(super) fn lack_of<'a>(files: impl IntoIterator<Item = &'a EarlierFile>) -> TransferError {
    let all: BTreeSet<_> = files.into_iter().map(|file| &file.artifact).collect();
    let more = all.len().saturating_sub(MAX_NAMED);
    let mut names: Vec<_> = all.into_iter().take(MAX_NAMED).cloned().collect();
    names.extend((more > 0).then(|| format!("and {more} more")));
    TransferError::NoEarlierFiles(names.join(", "))
}

impl ReuseSource {
    /// Its bytes, from any member that has them.
    pub(super) async fn open(
        &self,
        holders: &ResponseHolders,
    ) -> Result<Option<TransferStream<'static>>, TransferError> {
        self.ask(holders, HolderCall::ReadAny { file: Some(self.wanted()), skip: 0 }).await
    }

    /// The check reads no bytes, but only asks the owner, which may have changed since the earlier import.
    async fn is_stored(&self, holders: &ResponseHolders) -> Result<bool, TransferError> {
        let check = HolderCall::Check { file: Some(self.wanted()), is_use: true };
        let is_at_owner = self.ask(holders, check).await?.is_some();
        Ok(is_at_owner || self.open(holders).await?.is_some())
    }

    async fn ask(
        &self,
        holders: &ResponseHolders,
        call: HolderCall,
    ) -> Result<Option<TransferStream<'static>>, TransferError> {
        let form = ResponseForm::Bytes(self.digest.clone(), self.len);
        let Ok(request) = self.site.request(&self.path, &form) else { return Ok(None) };
        Ok(holders.ask(&request, call).await?.map(|(_, bytes)| bytes))
    }

    fn wanted(&self) -> WantedFile {
        WantedFile { digest: Some(self.digest.to_string()), len: Some(self.len), seen_at: None }
    }
}
