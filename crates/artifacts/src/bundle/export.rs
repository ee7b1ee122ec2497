//! Builds a bundle from stored artifacts, regardless of whose credentials fetched them.
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use straightway_mirrors::bundle::{
    BundleContents, END_OF_ARCHIVE, EarlierFile, EntryName, LayoutWriter, padding,
};
use straightway_mirrors::record::ArtifactRecord;
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{BodyHasher, BundleOperator, TransferError};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::describe::{ArtifactReader, unreadable_error};
use crate::inventory::Artifact;

/// A bundle that is ready to be written.
pub struct BundleExport {
    contents: BundleContents,
    reader: ArtifactReader,
}

/// Prepares a bundle: reads the metadata of `artifacts`, and hashes the files whose origin provides no SHA-256. The bundle omits the
/// contents of the files in `earlier_files`.
pub(crate) async fn prepare(
    proxy: &Arc<Proxy>,
    operator: &BundleOperator,
    artifacts: Vec<Artifact>,
    earlier_files: BTreeSet<EarlierFile>,
) -> Result<BundleExport, TransferError> {
    let mut reader = ArtifactReader::new(proxy, operator);
    let mut layout = LayoutWriter::default();
    for artifact in artifacts {
        reader.add_to(&mut layout, &artifact).await?;
    }
    let contents = spawn_blocking(|| layout.finish_since(earlier_files))
        .await
        .map_err(|_| TransferError::Interrupted)??;
    Ok(BundleExport { contents, reader })
}

impl std::fmt::Debug for BundleExport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BundleExport").finish_non_exhaustive()
    }
}

impl BundleExport {
    /// The length of the bundle.
    pub fn archive_len(&self) -> u64 {
        self.contents.archive_len()
    }

    /// The number of the bundle's artifacts.
    pub fn artifact_count(&self) -> usize {
        self.contents.artifacts.len()
    }

    /// The records of the bundle's artifacts.
    pub fn records(&self) -> &[ArtifactRecord] {
        &self.contents.artifacts
    }

    /// Streams the bundle to `sender`. On an error the end-of-archive marker is not sent, so an import rejects the truncated bundle.
    #[inline(never)]
    pub fn write(
        self,
        sender: mpsc::Sender<Bytes>,
    ) -> BoxFuture<'static, Result<(), TransferError>> {
        Box::pin(async move {
            let Self { contents, reader } = self;
            send(&sender, contents.head().into()).await?;
            for blob in &contents.blobs {
                let name = EntryName::Blob(blob.hex.clone());
                let source = reader.blobs.get(&blob.hex);
                let (site, file) =
                    source.ok_or_else(|| TransferError::Unreadable(name.to_string()))?;
                let (_, mut body) = reader.open(site, file).await?;
                send(&sender, name.header(blob.len).into()).await?;
                let digests = Vec::from_iter(blob.digest());
                let mut hasher = BodyHasher::new(&digests, blob.len);
                while let Some(bytes) = body.try_next().await? {
                    hasher.update(bytes.clone()).await?;
                    send(&sender, bytes).await?;
                }
                hasher.verify(&file.path).await.map_err(|_| unreadable_error(file))?;
                send(&sender, Bytes::from_static(padding(blob.len))).await?;
            }
            send(&sender, Bytes::from_static(END_OF_ARCHIVE)).await
        })
    }
}

async fn send(sender: &mpsc::Sender<Bytes>, bytes: Bytes) -> Result<(), TransferError> {
    if bytes.is_empty() {
        Ok(())
    } else {
        sender.send(bytes).await.map_err(|_| TransferError::Interrupted)
    }
}
