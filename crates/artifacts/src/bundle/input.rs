//! Divides the incoming bytes of a bundle into metadata for the parser and a stream for each blob.
use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use straightway_mirrors::Digest;
use straightway_mirrors::bundle::{
    BundleBlob, BundleContents, BundleError, BundleReader, BundleStep, EntryName, ImportMode,
};
use straightway_mirrors::record::ArtifactRecord;
use straightway_proxy::transfer::{BodyHasher, TransferError, TransferStream};
use tokio::task::spawn_blocking;

use super::source::{BlobSource, for_each_blob};

/// Maximum size of bundle metadata that is parsed inline. Larger input is parsed on a blocking thread.
const MAX_INLINE_PARSE_BYTES: usize = 64 * 1024;

/// The incoming bytes of a bundle. `buffer` holds the unconsumed rest of the last chunk.
pub(super) struct BundleInput<'a> {
    stream: TransferStream<'a>,
    buffer: Bytes,
    /// The verified documents that are files too, as the manifests of images are, and are yet to be handed out.
    documents: std::vec::IntoIter<(String, Vec<u8>)>,
    /// The parser, and the item that it has reached. `None` after the end.
    reader: Option<(BundleReader, BundleStep)>,
    /// The source that supplies the blobs in place of `stream`, and the blobs that are yet to be handed out.
    on_demand: Option<(&'a dyn BlobSource, Vec<BundleBlob>)>,
}

impl<'a> BundleInput<'a> {
    /// Reads a bundle's metadata, and stops before the first file.
    pub(super) async fn open(
        mode: ImportMode,
        stream: TransferStream<'a>,
        source: Option<&'a dyn BlobSource>,
    ) -> Result<(Self, BundleContents), TransferError> {
        let mut input = Self {
            stream,
            buffer: Bytes::new(),
            documents: Vec::new().into_iter(),
            reader: None,
            on_demand: None,
        };
        let (mut reader, step) = input.advance(BundleReader::new(mode)).await?;
        let mut contents = reader.take_contents().ok_or(BundleError::Truncated)?;
        let files = contents.artifacts.iter().flat_map(|record| &record.files);
        let file_blobs: HashSet<_> = files.filter_map(|file| file.blob.as_ref()).collect();
        contents.documents.retain(|(hex, _)| file_blobs.contains(hex));
        input.documents = std::mem::take(&mut contents.documents).into_iter();
        match source {
            Some(source) => input.on_demand = Some((source, std::mem::take(&mut contents.blobs))),
            None => input.reader = Some((reader, step)),
        }
        Ok((input, contents))
    }

    /// Takes the blobs that can be read in any order, and their source. [`Self::next_blob`] returns the others.
    pub(super) fn take_source(&mut self) -> Option<(&'a dyn BlobSource, Vec<BundleBlob>)> {
        self.on_demand.take()
    }

    /// Returns the next blob with its unverified bytes, which the caller must read to their end.
    pub(super) async fn next_blob(
        &mut self,
    ) -> Result<Option<(BundleBlob, TransferStream<'_>)>, TransferError> {
        if let Some((hex, document)) = self.documents.next() {
            let blob = BundleBlob { hex, len: document.len() as u64 };
            return Ok(Some((blob, stream::iter([Ok(Bytes::from(document))]).boxed())));
        }
        let Some((mut reader, mut step)) = self.reader.take() else { return Ok(None) };
        if step == BundleStep::More {
            (reader, step) = self.advance(reader).await?;
        }
        let BundleStep::Blob(blob) = step else { return Ok(None) };
        self.reader = Some((reader, BundleStep::More));
        let bytes = self.next_bytes(blob.len);
        Ok(Some((blob, bytes)))
    }

    /// Verifies the rest of the bundle, also against the digests that `records` state, and stores nothing.
    pub(super) async fn verify(
        &mut self,
        records: Vec<&ArtifactRecord>,
    ) -> Result<(), TransferError> {
        let mut stated = BTreeMap::<_, Vec<Digest>>::new();
        for file in records.into_iter().flat_map(|record| &record.files) {
            let Some(hex) = &file.blob else { continue };
            let digests = stated.entry(hex).or_default();
            if file.digest.hex() != *hex && !digests.contains(&file.digest) {
                digests.push(file.digest.clone());
            }
        }
        if let Some((source, blobs)) = self.take_source() {
            let verify = |blob: BundleBlob| {
                let digests = stated.get(&blob.hex).cloned().unwrap_or_default();
                async move {
                    if digests.is_empty() && source.sealed_hash(&blob).await.is_some() {
                        return Ok(());
                    }
                    verify_blob(&blob, digests, source.open(&blob).await?).await
                }
            };
            for_each_blob(blobs, verify).await?;
        }
        while let Some((blob, bytes)) = self.next_blob().await? {
            verify_blob(&blob, stated.remove(&blob.hex).unwrap_or_default(), bytes).await?;
        }
        Ok(())
    }

    /// Feeds input to the bundle parser until it reaches the next blob or the end of the bundle.
    async fn advance(
        &mut self,
        mut reader: BundleReader,
    ) -> Result<(BundleReader, BundleStep), TransferError> {
        loop {
            let mut bytes = Vec::new();
            while bytes.len() < reader.wanted()
                && let Some(chunk) = self.next((reader.wanted() - bytes.len()) as u64).await?
            {
                bytes.extend_from_slice(&chunk);
            }
            let step;
            (reader, step) = if bytes.len() > MAX_INLINE_PARSE_BYTES {
                let parse_task =
                    spawn_blocking(move || reader.feed(bytes).map(|step| (reader, step)));
                parse_task.await.map_err(|_| TransferError::Interrupted)??
            } else {
                reader.feed(bytes).map(|step| (reader, step))?
            };
            if step != BundleStep::More {
                return Ok((reader, step));
            }
        }
    }

    /// Returns a stream of the bundle's next `len` bytes, which fails if the bundle is truncated.
    fn next_bytes(&mut self, len: u64) -> TransferStream<'_> {
        let chunks = stream::try_unfold((self, len), |(input, remaining)| async move {
            if remaining == 0 {
                return Ok(None);
            }
            let chunk = input.next(remaining).await?.ok_or(BundleError::Truncated)?;
            let remaining = remaining - chunk.len() as u64;
            Ok(Some((chunk, (input, remaining))))
        });
        chunks.boxed()
    }

    async fn next(&mut self, max_len: u64) -> Result<Option<Bytes>, TransferError> {
        while self.buffer.is_empty() {
            let Some(bytes) = self.stream.try_next().await? else { return Ok(None) };
            self.buffer = bytes;
        }
        Ok(Some(
            self.buffer.split_to(self.buffer.len().min(max_len.try_into().unwrap_or(usize::MAX))),
        ))
    }
}

/// Checks that `bytes` have the digest in the name of `blob`, and all further `digests`.
pub(super) async fn verify_blob(
    blob: &BundleBlob,
    mut digests: Vec<Digest>,
    mut bytes: TransferStream<'_>,
) -> Result<(), TransferError> {
    digests.push(blob.digest().ok_or(BundleError::Truncated)?);
    let mut hasher = BodyHasher::new(&digests, blob.len);
    while let Some(chunk) = bytes.try_next().await? {
        hasher.update(chunk).await?;
    }
    hasher.verify(&EntryName::Blob(blob.hex.clone()).to_string()).await
}
