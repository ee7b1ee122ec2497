//! The traits through which the cluster stores object bodies on a node. They make no assumptions about files.
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use straightway_arrival::Written;

use crate::ids::ObjectId;

/// Maximum size of an object's attributes, in bytes.
pub const MAX_ATTRIBUTES_BYTES: usize = 16 * 1024;

/// A future that a trait object can return.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// An object's metadata, which is the same on every node that holds the object.
#[derive(
    Debug, Clone, PartialEq, Eq, Default, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct ObjectInfo {
    /// The key by which clients request the object.
    pub key: String,
    /// Body length in bytes, or `None` if it is not known when storing begins.
    pub len: Option<u64>,
    /// SHA-256 of the body, or `None` if it is not known when storing begins.
    pub digest: Option<[u8; 32]>,
    /// MIME type.
    pub content_type: String,
    /// Content coding, empty if none.
    pub content_encoding: String,
    /// Labels by which the object can be purged together with other objects.
    pub tags: Vec<String>,
    /// When the object stops being served, in milliseconds since the Unix epoch, or 0 for never.
    pub expires_ms: u64,
    /// When the object was last changed, in milliseconds since the Unix epoch.
    pub last_modified_ms: u64,
}

/// Why the store could not do what was requested.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store has no space for the object. Retry later or on another member.
    #[error("no room to store {len:?} bytes")]
    Full {
        /// The number of bytes that were to be stored, if known.
        len: Option<u64>,
    },
    /// The body does not match its expected digest or length.
    #[error("the bytes are not those that were announced")]
    Digest,
    /// The store failed for any other reason.
    #[error("{what} failed")]
    Failed {
        /// The operation that failed.
        what: &'static str,
        /// Why the operation failed.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// A node's local storage for object bodies. Each [`ObjectId`] identifies one version of an object. Only the cluster can see the stored
/// objects.
pub trait ObjectStore: fmt::Debug + Send + Sync + 'static {
    /// Opens the complete object `id`. Returns `None` if it is not here.
    fn open(
        &self,
        id: ObjectId,
    ) -> BoxFuture<'_, Result<Option<Box<dyn ObjectReader>>, StoreError>>;
    /// Returns an object's metadata and its opaque attribute bytes, without reading the body. Returns `None` if the store does not have the
    /// object.
    fn describe(
        &self,
        id: ObjectId,
    ) -> BoxFuture<'_, Result<Option<(ObjectInfo, Bytes)>, StoreError>> {
        Box::pin(async move {
            let object = self.open(id).await?;
            Ok(object.map(|object| (object.info().clone(), object.attributes())))
        })
    }
    /// Begins to store an object. It is not visible before [`ObjectSink::finish`]; dropping the sink discards the written bytes.
    fn create<'a>(
        &'a self,
        id: ObjectId,
        info: &'a ObjectInfo,
    ) -> BoxFuture<'a, Result<Box<dyn ObjectSink>, StoreError>>;
    /// Deletes objects. A missing object is no error.
    fn forget(&self, ids: Vec<ObjectId>) -> BoxFuture<'_, ()>;
}

/// An object that is open for reading.
pub trait ObjectReader: fmt::Debug + Send + Sync {
    /// The object's description, with length and digest.
    fn info(&self) -> &ObjectInfo;
    /// The attributes from [`ObjectSink::set_attributes`]; empty if there were none.
    fn attributes(&self) -> Bytes {
        Bytes::new()
    }
    /// Reads up to `max` verified bytes at `offset`, without copying if possible. The result is empty only at the end of the object.
    fn read(&self, offset: u64, max: usize) -> BoxFuture<'_, Result<Bytes, StoreError>>;
}

/// An object that is being stored.
pub trait ObjectSink: fmt::Debug + Send {
    /// Appends bytes.
    fn write(&mut self, chunk: Bytes) -> BoxFuture<'_, Result<(), StoreError>>;
    /// Returns a handle for reading the bytes written so far, or `None` if the store does not support this. Without the handle, a client
    /// that lags behind the transfer must wait until the object is complete.
    fn follow(&mut self) -> Option<Arc<dyn Written>> {
        None
    }
    /// Stores up to [`MAX_ATTRIBUTES_BYTES`] of opaque metadata with the body. The default implementation discards it.
    fn set_attributes(&mut self, attributes: Bytes) -> Result<(), StoreError> {
        drop(attributes);
        Ok(())
    }
    /// Completes the object and returns its digest. Fails with [`StoreError::Digest`] if `digest` is given and does not match the bytes.
    fn finish(
        self: Box<Self>,
        digest: Option<[u8; 32]>,
    ) -> BoxFuture<'static, Result<[u8; 32], StoreError>>;
}
