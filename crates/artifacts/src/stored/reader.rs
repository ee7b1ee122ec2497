//! [`StoredReader`]: reads the files of stored artifacts.
use std::sync::Arc;

use straightway_mirrors::record::ArtifactRecord;
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{
    BundleOperator, FoundBody, HolderClient, TransferError, TransferMirror, collect,
};

use super::artifact::{Artifact, ArtifactFile};
use super::source_file::SourceFile;

/// Reads stored files, regardless of whose credentials fetched them.
pub(crate) struct StoredReader {
    proxy: Arc<Proxy>,
    operator: BundleOperator,
    pub(crate) holders: HolderClient,
}

impl StoredReader {
    pub(crate) fn new(proxy: &Arc<Proxy>, operator: &BundleOperator) -> Self {
        Self { proxy: proxy.clone(), operator: operator.clone(), holders: proxy.holders() }
    }

    /// A client like [`Self::holders`], for another thread.
    pub(crate) fn new_holders(&self) -> HolderClient {
        self.proxy.holders()
    }

    /// Opens a stored file as a stream.
    pub(crate) async fn open_file(
        &self,
        artifact: &Artifact,
        file: &ArtifactFile,
    ) -> Result<FoundBody, TransferError> {
        let (site, _) = self.begin_record(artifact)?;
        SourceFile::from_file(&site, file).open(&self.holders).await
    }

    /// Reads a stored file into memory. Fails if the file is unreadable or longer than `max_bytes`.
    pub(crate) async fn read_file(
        &self,
        artifact: &Artifact,
        file: &ArtifactFile,
        max_bytes: u64,
    ) -> Result<Vec<u8>, TransferError> {
        let body = self.open_file(artifact, file).await?;
        collect(Some(body), max_bytes)
            .await
            .ok_or_else(|| TransferError::Unreadable(file.path.clone()))
    }

    /// Finds the mirror of a stored version, and creates the version's record with an empty file list.
    pub(crate) fn begin_record(
        &self,
        artifact: &Artifact,
    ) -> Result<(Arc<TransferMirror>, ArtifactRecord), TransferError> {
        let preset_info = artifact.name.kind.about();
        let path = &artifact.route.settings.path;
        let kind =
            artifact.name.kind.record_kind().ok_or(TransferError::NoMirror(preset_info.name))?;
        let route_operator = BundleOperator {
            route: Some(artifact.route.name().to_string()),
            ..self.operator.clone()
        };
        let main_site = self.proxy.select_mirror(&self.operator, kind, Some(preset_info.path));
        let record = ArtifactRecord {
            tags: artifact.pointers.iter().cloned().collect(),
            mirror: Some(path.clone()),
            is_own: artifact.is_own(),
            is_extra: main_site.is_ok_and(|main_site| main_site.route().settings.path != *path),
            ..ArtifactRecord::new(
                kind,
                artifact.name.repository.clone(),
                artifact.revision.clone().unwrap_or_default(),
            )
        };
        Ok((Arc::new(self.proxy.select_mirror(&route_operator, kind, None)?), record))
    }
}
