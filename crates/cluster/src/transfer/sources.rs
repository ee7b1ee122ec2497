//! Sources of the bytes that are sent.
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use straightway_wire::CHUNK_BYTES;

use crate::ids::ObjectId;
use crate::store::{BoxFuture, ObjectReader, ObjectStore, StoreError};

/// A stream of chunks that supplies the body of an outgoing transfer.
pub trait ChunkSource: Send {
    /// Returns the next non-empty chunk, or `None` at the end.
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, StoreError>>;

    /// Whether the sender should use [`ChunkSource::digest`]. If false, the sender hashes the bytes while sending them.
    fn knows_digest(&self) -> bool {
        false
    }

    /// Returns the SHA-256 of all chunks. Called after the last chunk. Returns `None` if the receiver needs no digest, as for a byte range.
    fn digest(&self) -> Option<[u8; 32]> {
        None
    }
}

/// A [`ChunkSource`] that reads an open stored object, or a byte range of it.
#[derive(Clone)]
pub struct ReaderSource {
    reader: Arc<dyn ObjectReader>,
    offset: u64,
    end: u64,
    is_whole_object: bool,
}

impl fmt::Debug for ReaderSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReaderSource").field("offset", &self.offset).finish_non_exhaustive()
    }
}

impl ReaderSource {
    /// A source that reads the whole object.
    pub fn new(reader: Arc<dyn ObjectReader>) -> Self {
        Self::part(reader, 0, None)
    }

    /// A source that reads at most `len` bytes from `offset` on.
    pub fn part(reader: Arc<dyn ObjectReader>, offset: u64, len: Option<u64>) -> Self {
        let end = len.map_or(u64::MAX, |len| offset.saturating_add(len));
        Self { reader, offset, end, is_whole_object: offset == 0 && len.is_none() }
    }
}

impl ChunkSource for ReaderSource {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, StoreError>> {
        Box::pin(async {
            let remaining =
                usize::try_from(self.end.saturating_sub(self.offset)).unwrap_or(CHUNK_BYTES);
            if remaining == 0 {
                return Ok(None);
            }
            let chunk = self.reader.read(self.offset, remaining.min(CHUNK_BYTES)).await?;
            self.offset = self.offset.saturating_add(chunk.len() as u64);
            Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
        })
    }

    fn knows_digest(&self) -> bool {
        !self.is_whole_object || self.reader.info().digest.is_some()
    }

    fn digest(&self) -> Option<[u8; 32]> {
        self.reader.info().digest.filter(|_| self.is_whole_object)
    }
}

/// A [`ChunkSource`] that opens a stored object lazily, when the first chunk is requested.
#[derive(Debug)]
pub struct StoredSource {
    store: Arc<dyn ObjectStore>,
    object: ObjectId,
    digest: Option<[u8; 32]>,
    reader: Option<ReaderSource>,
}

impl StoredSource {
    /// Creates a source that reads all of `object` from `store`. `digest` is the object's SHA-256, if known.
    pub fn new(store: Arc<dyn ObjectStore>, object: ObjectId, digest: Option<[u8; 32]>) -> Self {
        Self { store, object, digest, reader: None }
    }
}

impl ChunkSource for StoredSource {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, StoreError>> {
        Box::pin(async {
            let reader = match &mut self.reader {
                Some(reader) => reader,
                empty_slot => {
                    let object = self.store.open(self.object).await?;
                    empty_slot
                        .insert(ReaderSource::new(Arc::from(object.ok_or_else(evicted_error)?)))
                }
            };
            reader.next().await
        })
    }

    fn knows_digest(&self) -> bool {
        self.digest.is_some()
    }

    fn digest(&self) -> Option<[u8; 32]> {
        self.digest
    }
}

fn evicted_error() -> StoreError {
    StoreError::Failed {
        what: "finding an object that has been stored",
        source: "it has been evicted: the cache is too small for what is being stored".into(),
    }
}
