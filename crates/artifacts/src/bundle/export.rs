//! Builds a bundle from stored artifacts, regardless of whose credentials fetched them.
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream};
use straightway_mirrors::bundle::{
    BundleContents, END_OF_ARCHIVE, EarlierFile, EntryName, LayoutWriter, padding,
};
use straightway_mirrors::record::ArtifactRecord;
use straightway_proxy::transfer::TransferError;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};

use super::describe::{ArtifactReader, DescribedArtifact, MAX_OPEN_FILES};
use crate::stored::pieces::PieceWriter;
use crate::stored::source_file::BlobSources;
use crate::stored::{Artifact, BundlePiece};

/// A task writes consecutive entries until they have this many bytes.
const TASK_BYTES: u64 = 1 << 20;

/// A bundle that is ready to be written.
pub struct BundleExport {
    contents: BundleContents,
    reader: ArtifactReader,
    sources: BlobSources,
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
    pub(crate) fn new(
        mut reader: ArtifactReader,
        earlier_files: BTreeSet<EarlierFile>,
        hashes_all: bool,
    ) -> Self {
        reader.hashes_all = hashes_all;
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

    /// Describes at least the first of `artifacts`, and beside it the next ones that are small. Hashes the files whose origin provides no
    /// SHA-256.
    pub(crate) async fn describe_next(
        &self,
        artifacts: &[Artifact],
    ) -> Vec<Result<DescribedArtifact, TransferError>> {
        let count = batch_len(artifacts.iter().map(|artifact| artifact.files.len()));
        let mut parts = Vec::new();
        for artifact in artifacts.iter().take(count) {
            parts.push(self.reader.build_part(artifact));
        }
        join_all(parts).await
    }

    /// Adds all or nothing of `artifact`. With `reads_all`, it reads the files that are still unread, because an artifact cannot be left
    /// out once the bundle is being written.
    pub(crate) async fn add(
        &mut self,
        artifact: &Artifact,
        DescribedArtifact { part, mut sources }: DescribedArtifact,
        reads_all: bool,
    ) -> Result<(), TransferError> {
        sources.retain(|hex, _| !self.sources.contains_key(hex));
        let mut unread: Vec<_> = part.blobs.iter().filter(|_| reads_all).collect();
        unread.retain(|blob| {
            sources.get(&blob.hex).is_some_and(|source| source.checksum.is_none())
                && !self.earlier_blobs.contains(&blob.hex)
        });
        let reads = stream::iter(0..unread.len()).map(|index| {
            self.reader
                .read_blob(&sources, unread[index], None)
                .map_ok(move |reading| (index, reading.checksum))
        });
        let checked: Vec<_> = reads.buffer_unordered(MAX_OPEN_FILES).try_collect().await?;
        for (index, checksum) in checked {
            if let Some(source) = sources.get_mut(&unread[index].hex) {
                source.checksum = checksum;
            }
        }
        if !artifact.pointers.is_empty() || !artifact.fallback_for.is_empty() {
            self.tagged_versions.insert(artifact.versioned_name().to_string().to_ascii_lowercase());
        }
        self.layout.append(part)?;
        self.sources.extend(sources);
        Ok(())
    }

    pub(crate) async fn finish(self) -> Result<BundleExport, TransferError> {
        let Self { reader, layout, sources, earlier_files, tagged_versions, .. } = self;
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
        let contents = spawn_blocking(|| layout.finish_since(earlier_files))
            .await
            .map_err(|_| TransferError::Interrupted)??;
        Ok(BundleExport { contents, reader, sources })
    }
}

/// The number of leading artifacts that together open at most [`MAX_OPEN_FILES`], or 1 if the first alone has more files.
fn batch_len(file_counts: impl Iterator<Item = usize>) -> usize {
    let mut total = 0;
    let batch = file_counts.take_while(|count| {
        total += count.max(&1);
        total <= MAX_OPEN_FILES
    });
    batch.count().max(1)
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

    /// Sends each byte of the bundle once, from up to `max_tasks` entries at a time. With one task, the pieces are in order. The manifests
    /// come first. The end-of-archive marker comes last and only after a success, so an import rejects any other result.
    ///
    /// Returns the number of bytes that the export has hashed.
    #[inline(never)]
    pub fn write_pieces(
        self,
        max_tasks: usize,
        sender: mpsc::Sender<BundlePiece>,
    ) -> BoxFuture<'static, Result<u64, TransferError>> {
        Box::pin(async move {
            let export = Arc::new(self);
            let blobs = &export.contents.blobs;
            let head = export.contents.head();
            let mut offset = head.len() as u64;
            sender.send((0, head.into())).await.map_err(|_| TransferError::Interrupted)?;
            let mut tasks = JoinSet::new();
            let mut next = 0;
            loop {
                while next < blobs.len() && tasks.len() < max_tasks.clamp(1, MAX_OPEN_FILES) {
                    let first = next;
                    let start = offset;
                    while let Some(blob) = blobs.get(next).filter(|_| offset - start < TASK_BYTES) {
                        offset += EntryName::Blob(blob.hex.clone()).archived_len(blob.len);
                        next += 1;
                    }
                    tasks.spawn(
                        export.clone().write_entries(first..next, PieceWriter::new(&sender, start)),
                    );
                }
                let Some(result) = tasks.join_next().await else { break };
                result.map_err(|_| TransferError::Interrupted)??;
            }
            let end = Bytes::from_static(END_OF_ARCHIVE);
            sender.send((offset, end)).await.map_err(|_| TransferError::Interrupted)?;
            Ok(export.reader.hashed_bytes.load(Ordering::Relaxed))
        })
    }

    async fn write_entries(
        self: Arc<Self>,
        indices: Range<usize>,
        mut output: PieceWriter,
    ) -> Result<(), TransferError> {
        for blob in &self.contents.blobs[indices] {
            output.write(EntryName::Blob(blob.hex.clone()).header(blob.len).into()).await?;
            self.reader.read_blob(&self.sources, blob, Some(&mut output)).await?;
            output.write(Bytes::from_static(padding(blob.len))).await?;
        }
        output.flush().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_artifacts_are_described_side_by_side() {
        let table: [(&[usize], usize); 5] =
            [(&[1; 20], 8), (&[0; 20], 8), (&[3, 5, 1], 2), (&[100, 1], 1), (&[1, 100, 1], 1)];
        for (file_counts, expected) in table {
            assert_eq!(batch_len(file_counts.iter().copied()), expected, "{file_counts:?}");
        }
    }
}
