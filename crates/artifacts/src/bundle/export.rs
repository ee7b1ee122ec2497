//! Builds a bundle from stored artifacts, regardless of whose credentials fetched them.
use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use straightway_mirrors::bundle::{
    BundleBlob, BundleContents, END_OF_ARCHIVE, EarlierFile, EntryName, LayoutWriter, padding,
};
use straightway_mirrors::record::ArtifactRecord;
use straightway_proxy::transfer::{BodyHasher, TransferError};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::describe::{ArtifactReader, BlobSources, unreadable_error};
use crate::inventory::Artifact;

/// A bundle that is ready to be written.
pub struct BundleExport {
    contents: BundleContents,
    reader: ArtifactReader,
}

/// Collects the artifacts of a bundle.
pub(crate) struct ExportBuilder {
    reader: ArtifactReader,
    layout: LayoutWriter,
    sources: BlobSources,
    /// The files whose contents the bundle omits.
    earlier_files: BTreeSet<EarlierFile>,
    /// The lower-case names of the added versions that have a tag.
    tagged_versions: BTreeSet<String>,
    earlier_blobs: BTreeSet<String>,
}

impl ExportBuilder {
    pub(crate) fn new(reader: ArtifactReader, earlier_files: BTreeSet<EarlierFile>) -> Self {
        let earlier_blobs = earlier_files.iter().map(|file| file.blob.clone()).collect();
        Self {
            reader,
            layout: LayoutWriter::default(),
            sources: BlobSources::new(),
            earlier_files,
            tagged_versions: BTreeSet::new(),
            earlier_blobs,
        }
    }

    /// Adds all or nothing of `artifact`. Hashes the files whose origin provides no SHA-256. With `verifies`, it reads the others too,
    /// because an artifact cannot be left out once the bundle is being written.
    pub(crate) async fn add(
        &mut self,
        artifact: &Artifact,
        verifies: bool,
    ) -> Result<(), TransferError> {
        self.reader.blobs.clear();
        let part = self.reader.build_part(artifact).await?;
        self.reader.blobs.retain(|hex, _| !self.sources.contains_key(hex));
        for blob in &part.blobs {
            if verifies
                && self.reader.blobs.contains_key(&blob.hex)
                && !self.earlier_blobs.contains(&blob.hex)
            {
                read_blob(&self.reader, blob, None).await?;
            }
        }
        if !artifact.pointers.is_empty() || !artifact.fallback_for.is_empty() {
            self.tagged_versions.insert(artifact.versioned_name().to_string().to_ascii_lowercase());
        }
        self.layout.append(part)?;
        self.sources.extend(std::mem::take(&mut self.reader.blobs));
        Ok(())
    }

    pub(crate) async fn finish(self) -> Result<BundleExport, TransferError> {
        let Self { mut reader, layout, sources, earlier_files, tagged_versions, .. } = self;
        let earlier_files = earlier_files.into_iter().map(|mut file| {
            // A version without tags repeats none.
            if file.bundle.is_none()
                && !tagged_versions.contains(&file.artifact.to_ascii_lowercase())
            {
                file.tags.clear();
            }
            file
        });
        let earlier_files = earlier_files.collect();
        reader.blobs = sources;
        let contents = spawn_blocking(|| layout.finish_since(earlier_files))
            .await
            .map_err(|_| TransferError::Interrupted)??;
        Ok(BundleExport { contents, reader })
    }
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
                send(&sender, EntryName::Blob(blob.hex.clone()).header(blob.len).into()).await?;
                read_blob(&reader, blob, Some(&sender)).await?;
                send(&sender, Bytes::from_static(padding(blob.len))).await?;
            }
            send(&sender, Bytes::from_static(END_OF_ARCHIVE)).await
        })
    }
}

/// Reads and verifies a blob, and passes its bytes to `sender`.
async fn read_blob(
    reader: &ArtifactReader,
    blob: &BundleBlob,
    sender: Option<&mpsc::Sender<Bytes>>,
) -> Result<(), TransferError> {
    let source = reader.blobs.get(&blob.hex);
    let (site, file) = source.ok_or_else(|| TransferError::Unreadable(blob.digest_text()))?;
    let (_, mut body) = reader.open(site, file).await?;
    let digests = Vec::from_iter(blob.digest());
    let mut hasher = BodyHasher::new(&digests, blob.len);
    while let Some(bytes) = body.try_next().await? {
        hasher.update(bytes.clone()).await?;
        if let Some(sender) = sender {
            send(sender, bytes).await?;
        }
    }
    hasher.verify(&file.path).await.map_err(|_| unreadable_error(file))
}

async fn send(sender: &mpsc::Sender<Bytes>, bytes: Bytes) -> Result<(), TransferError> {
    if bytes.is_empty() {
        Ok(())
    } else {
        sender.send(bytes).await.map_err(|_| TransferError::Interrupted)
    }
}
