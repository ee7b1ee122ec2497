//! [`Uploads`]: the blobs that arrive in one request or in several.
//!
//! The key of a body has its digest, which a client states only at the end. So each chunk is stored as a blob of its own, with a *note* that
//! names it under the upload's ID and its position. Most uploads have one chunk, which is then the blob already.
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use straightway_ledger::File;
use straightway_mirrors::Digest;
use straightway_mirrors::bundle::BundleBlob;
use straightway_mirrors::push::{PushError, Upload};
use straightway_mirrors::record::RecordedFile;
use straightway_proxy::ProxyRequest;
use straightway_proxy::transfer::{
    EntrySelector, HolderCall, TransferError, TransferStream, collect, file_headers,
};

use super::target::{PushTarget, blob_file};
use crate::bundle::FileBytes;
use crate::error::KeepError;

/// A note has a digest and a length.
const MAX_NOTE_BYTES: u64 = 256;

/// The body of a request.
pub struct PushedBytes<'a> {
    /// Its length in bytes.
    pub len: u64,
    /// Its content.
    pub stream: TransferStream<'a>,
}

/// The uploads to one repository. All methods are cancel-safe.
#[derive(Debug, Clone, Copy)]
pub struct Uploads<'a>(pub &'a PushTarget<'a>);

impl Uploads<'_> {
    /// Returns how far `upload` has come. A client may name it as it was before its last chunks.
    ///
    /// # Errors
    /// The upload has ended, or a member does not answer.
    pub async fn current(self, mut upload: Upload) -> Result<Upload, KeepError> {
        if let Some(last) = upload.chunks.checked_sub(1) {
            self.chunk(upload, last).await?.ok_or(PushError::UnknownUpload)?;
        }
        while let Some(chunk) = self.chunk(upload, upload.chunks).await? {
            upload = upload.after(chunk.size)?;
        }
        Ok(upload)
    }

    /// Stores the next chunk of a [current](Self::current) upload. Returns the upload with it.
    ///
    /// The caller has computed the chunk's SHA-256 `digest`, which is not checked. Its stream must fail rather than end with other bytes.
    ///
    /// # Errors
    /// The chunk cannot be kept, or is one too many.
    pub async fn append(
        self,
        upload: Upload,
        PushedBytes { len, stream }: PushedBytes<'_>,
        digest: Digest,
    ) -> Result<Upload, KeepError> {
        if len == 0 {
            return Ok(upload);
        }
        let next = upload.after(len)?;
        let file = blob_file(&digest, len);
        let mut blob = self.0.pushed_blob(&file)?;
        blob.note = Some(self.note_file(upload, upload.chunks)?);
        self.0.store_blob(&file, FileBytes::Hashed(stream), blob).await?;
        self.store_note(upload, format!("{digest} {len}")).await?;
        Ok(next)
    }

    /// Makes the chunks of `upload` and the `last` bytes the blob with this `digest`. `last_digest` is trusted as in
    /// [`Self::append`].
    ///
    /// # Errors
    /// The bytes have another digest, a chunk is gone, or the blob cannot be kept.
    pub async fn finish(
        self,
        upload: Upload,
        digest: &Digest,
        (last, last_digest): (PushedBytes<'_>, Option<Digest>),
    ) -> Result<(), KeepError> {
        let target = self.0;
        let (upload, chunks) = match self.chunks(upload).await {
            // The note of a single chunk goes as soon as another push has published the same blob.
            Err(KeepError::Push(_)) if upload.chunks == 1 && last.len == 0 => {
                return self.confirm(digest).await;
            }
            outcome => outcome?,
        };
        if matches!(&chunks[..], [only] if only.digest == *digest) && last.len == 0 {
            return self.confirm(digest).await;
        }
        let len = chunks.iter().fold(last.len, |len, chunk| len.saturating_add(chunk.size));
        let bytes = if chunks.is_empty() && last_digest.as_ref() == Some(digest) {
            FileBytes::Hashed(last.stream)
        } else {
            let open = move |chunk: RecordedFile| async move {
                let bytes = target.read(target.repository, &chunk).await?;
                bytes.ok_or(TransferError::Lost(chunk.name))
            };
            let earlier = stream::iter(chunks).then(open).try_flatten();
            FileBytes::Unverified(earlier.chain(last.stream).boxed())
        };
        let file = blob_file(digest, len);
        let outcome = target.store_blob(&file, bytes, target.pushed_blob(&file)?).await;
        // After any other failure, the client may repeat this request.
        if matches!(outcome, Ok(()) | Err(KeepError::Push(_))) {
            self.cancel(upload).await?;
        }
        outcome
    }

    /// Lets the chunks of a [current](Self::current) upload go.
    ///
    /// # Errors
    /// The ledger takes no change now.
    pub async fn cancel(self, upload: Upload) -> Result<(), KeepError> {
        let notes = (0..upload.chunks).map(|position| self.note_file(upload, position));
        let notes: Vec<_> = notes.collect::<Result<_, _>>()?;
        if notes.is_empty() { Ok(()) } else { self.0.end_waits(notes).await }
    }

    /// Returns how far `upload` has come, and its chunks.
    async fn chunks(self, upload: Upload) -> Result<(Upload, Vec<RecordedFile>), KeepError> {
        let mut current = upload.start();
        let mut chunks = Vec::new();
        while let Some(chunk) = self.chunk(upload, current.chunks).await? {
            current = current.after(chunk.size)?;
            chunks.push(chunk);
        }
        if current.chunks < upload.chunks {
            return Err(PushError::UnknownUpload.into());
        }
        Ok((current, chunks))
    }

    async fn confirm(self, digest: &Digest) -> Result<(), KeepError> {
        if self.0.promise_blob(digest).await? {
            Ok(())
        } else {
            Err(PushError::UnknownUpload.into())
        }
    }

    async fn chunk(self, upload: Upload, position: u32) -> Result<Option<RecordedFile>, KeepError> {
        let request = self.note_request(upload, position)?;
        let note = self.0.holders.ask(&request, HolderCall::Read).await?;
        let parse = |note: Vec<u8>| {
            let (digest, len) = str::from_utf8(&note).ok()?.split_once(' ')?;
            Some(blob_file(&digest.parse().ok()?, len.parse().ok()?))
        };
        Ok(collect(note, MAX_NOTE_BYTES).await.and_then(parse))
    }

    /// Stores the note of the chunk that follows `upload`.
    async fn store_note(self, upload: Upload, note: String) -> Result<(), TransferError> {
        let request = self.note_request(upload, upload.chunks)?;
        let blob = BundleBlob::of(note.as_bytes());
        let headers = file_headers(&blob.digest().ok_or(TransferError::Interrupted)?, blob.len);
        let bytes = stream::iter([Ok(Bytes::from(note))]).boxed();
        self.0.holders.store(&request, (&headers, &[]), (blob.len, bytes)).await
    }

    fn note_request(self, upload: Upload, position: u32) -> Result<ProxyRequest, TransferError> {
        let path = format!("{}/{}", self.0.repository, note_name(upload, position));
        self.0.site.request(&path, &EntrySelector::Any)
    }

    fn note_file(self, upload: Upload, position: u32) -> Result<File, TransferError> {
        self.0.ledger_file(&note_name(upload, position), MAX_NOTE_BYTES)
    }
}

/// No client gets a response with this key, because the tags of an own name come from its records.
fn note_name(upload: Upload, position: u32) -> String {
    format!("tags/list?upload={}_{position}", upload.id())
}
