//! The cluster's objects in this node's cache.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use straightway_buffer::Reason;
use straightway_cache::{CacheError, Object, ObjectMeta, StoreOptions};
use straightway_cluster::catalogue::Entry;
use straightway_cluster::{
    BoxFuture, ObjectId, ObjectInfo, ObjectReader, ObjectSink, ObjectStore, StoreError, Written,
};
use straightway_mirrors::Sha256;
use straightway_proxy::{BackgroundHasher, TimedWriter};

use crate::clock::now_ms;
use crate::objects::names::object_key;
use crate::storage::Storage;

/// Converts a cluster catalogue entry into the object metadata shown to clients.
pub(crate) fn meta_of(entry: &Entry) -> ObjectMeta {
    ObjectMeta {
        key: entry.key.to_string(),
        len: entry.len,
        content_type: (!entry.content_type.is_empty()).then(|| entry.content_type.to_string()),
        tags: entry.tags.iter().map(ToString::to_string).collect(),
        stored_ms: entry.last_modified_ms,
        expires_ms: (entry.expires_ms != 0).then_some(entry.expires_ms),
        last_modified_ms: entry.last_modified_ms,
        digest: Some(entry.digest),
    }
}

/// Implements the cluster's [`ObjectStore`] on top of this node's cache.
#[derive(Debug)]
pub(crate) struct CacheStore(Storage);

impl CacheStore {
    /// Creates a store that holds cluster objects in `storage`.
    pub(crate) fn new(storage: Storage) -> Self {
        Self(storage)
    }
}

fn store_error(operation: &'static str) -> impl FnOnce(CacheError) -> StoreError {
    move |error| match error {
        CacheError::NoSpace { len } | CacheError::TooLarge { len, .. } => {
            StoreError::Full { len: Some(len) }
        }
        other => StoreError::Failed { what: operation, source: Box::new(other) },
    }
}

impl ObjectStore for CacheStore {
    fn open(
        &self,
        id: ObjectId,
    ) -> BoxFuture<'_, Result<Option<Box<dyn ObjectReader>>, StoreError>> {
        Box::pin(async move {
            let object =
                self.0.open(&object_key(id)).await.map_err(store_error("opening an object"))?;
            Ok(object.map(|object| Box::new(ReplicaReader::new(object)) as Box<dyn ObjectReader>))
        })
    }

    fn describe(
        &self,
        id: ObjectId,
    ) -> BoxFuture<'_, Result<Option<(ObjectInfo, Bytes)>, StoreError>> {
        Box::pin(async move {
            let description =
                self.0.describe(&object_key(id)).await.map_err(store_error("reading an object"))?;
            Ok(description.map(|(meta, attributes)| (info_of(&meta), attributes)))
        })
    }

    fn create<'a>(
        &'a self,
        id: ObjectId,
        info: &'a ObjectInfo,
    ) -> BoxFuture<'a, Result<Box<dyn ObjectSink>, StoreError>> {
        Box::pin(async move {
            let options = store_options(info, now_ms());
            let writer = self
                .0
                .writer(&object_key(id), info.len, options)
                .await
                .map_err(store_error("storing an object"))?;
            let hasher = BackgroundHasher::new(Sha256::new(), |sha256, bytes| sha256.update(bytes));
            Ok(Box::new(ReplicaWriter { writer, hasher }) as Box<dyn ObjectSink>)
        })
    }

    fn forget(&self, ids: Vec<ObjectId>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // A crash may undo this removal. That is harmless, because object IDs are never reused and the periodic sweep removes the
            // objects again.
            let keys: Vec<String> = ids.into_iter().map(object_key).collect();
            if let Err(error) = self.0.discard(&keys).await {
                // A warning is enough, because clients can no longer request these objects and their space will be reused.
                tracing::warn!(%error, "objects of the cluster could not be removed");
            }
        })
    }
}

/// Builds the cache options for storing a cluster object. They omit the object's key and tags, which only the catalogue holds.
pub(crate) fn store_options(info: &ObjectInfo, now_ms: u64) -> StoreOptions {
    let ttl = (info.expires_ms != 0)
        .then(|| Duration::from_millis(info.expires_ms.saturating_sub(now_ms)));
    StoreOptions {
        content_type: (!info.content_type.is_empty()).then(|| info.content_type.clone()),
        ttl,
        last_modified_ms: Some(info.last_modified_ms),
        ..StoreOptions::default()
    }
}

/// Reads a local object for transfer to other members.
#[derive(Debug)]
struct ReplicaReader {
    object: Object,
    info: ObjectInfo,
}

impl ReplicaReader {
    fn new(object: Object) -> Self {
        let info = info_of(object.meta());
        Self { object, info }
    }
}

fn info_of(meta: &ObjectMeta) -> ObjectInfo {
    ObjectInfo {
        key: meta.key.clone(),
        len: Some(meta.len),
        digest: meta.digest,
        content_type: meta.content_type.clone().unwrap_or_default(),
        expires_ms: meta.expires_ms.unwrap_or(0),
        last_modified_ms: meta.last_modified_ms,
        ..ObjectInfo::default()
    }
}

impl ObjectReader for ReplicaReader {
    fn info(&self) -> &ObjectInfo {
        &self.info
    }

    fn attributes(&self) -> Bytes {
        self.object.attributes().clone()
    }

    fn read(&self, offset: u64, max_len: usize) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let end = offset.saturating_add(max_len as u64).min(self.object.len());
            if offset >= end {
                return Ok(Bytes::new());
            }
            // Copy the bytes into a pooled buffer for encryption. Reading them through the memory map would crash the process if the file
            // were truncated.
            let result = self.object.read(offset..end, Reason::Encrypt).await;
            let bytes = result.map_err(store_error("reading an object"))?;
            if end < self.object.len() {
                self.object.prefetch(end..end.saturating_add(1 << 20).min(self.object.len()));
            }
            Ok(bytes)
        })
    }
}

fn hash_error(error: std::io::Error) -> StoreError {
    StoreError::Failed { what: "hashing an object", source: error.into() }
}

/// Writes an object received from another member to the cache, and hashes it.
#[derive(Debug)]
struct ReplicaWriter {
    writer: TimedWriter,
    hasher: BackgroundHasher<Sha256>,
}

impl ObjectSink for ReplicaWriter {
    fn write(&mut self, chunk: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            self.hasher.update(chunk.clone()).await.map_err(hash_error)?;
            self.writer.write(&chunk).await.map_err(store_error("storing an object"))
        })
    }

    fn follow(&mut self) -> Option<Arc<dyn Written>> {
        Some(Arc::new(self.writer.follow()))
    }

    fn set_attributes(&mut self, attributes: Bytes) -> Result<(), StoreError> {
        self.writer.set_attributes(attributes).map_err(store_error("storing an object"))
    }

    fn finish(
        self: Box<Self>,
        digest: Option<[u8; 32]>,
    ) -> BoxFuture<'static, Result<[u8; 32], StoreError>> {
        Box::pin(async move {
            let Self { writer, mut hasher } = *self;
            let actual_digest: [u8; 32] = hasher.finish().await.map_err(hash_error)?.finalize();
            if digest.is_some_and(|expected_digest| expected_digest != actual_digest) {
                return Err(StoreError::Digest);
            }
            writer.finish(Some(actual_digest)).await.map_err(store_error("storing an object"))?;
            Ok(actual_digest)
        })
    }
}
