//! Updates a stored object's metadata without rewriting its body.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use straightway_buffer::Reason;

use crate::cache::RawDiskCache;
use crate::durable::change::ExpectedExtent;
use crate::engine::Engine;
use crate::error::CacheError;
use crate::format::extent::HeaderExtras;
use crate::format::units::CHUNK_BYTES;
use crate::meta::{ObjectMeta, Version};
use crate::read::Object;
use crate::state::claim::PartsGuard;
use crate::write::parts::PartWriter;
use crate::write::queue::ExtentContent;
use crate::write::tail::BodyTail;

impl RawDiskCache {
    /// Replaces a stored object's attributes and restarts its lifetime with `ttl` (`None`: the cache's default). Other metadata is
    /// unchanged, including the time of storing. The body is copied only if it is smaller than 64 KiB or was stored by version 0.1.
    /// Observers are not notified.
    ///
    /// The change is not flushed. A crash may restore the previous metadata, but never a different body.
    ///
    /// # Errors
    /// [`CacheError::PreconditionFailed`] if `object` is no longer the current version of its key. If the body is copied, any error of
    /// [`Self::store`] is also possible.
    pub async fn renew(
        &self,
        object: &Object,
        attributes: Bytes,
        ttl: Option<Duration>,
    ) -> Result<Version, CacheError> {
        self.renew_with_tags(object, attributes, ttl, object.meta().tags.clone()).await
    }

    /// Replaces a stored object's attributes and tags, and restarts its lifetime (see [`Self::renew`]). If the tags change, any concurrent
    /// prefix or tag purge makes the call fail with [`CacheError::PreconditionFailed`].
    #[doc(hidden)]
    pub async fn renew_with_tags(
        &self,
        object: &Object,
        attributes: Bytes,
        ttl: Option<Duration>,
        tags: Vec<String>,
    ) -> Result<Version, CacheError> {
        let engine = self.engine();
        let description = object.description();
        crate::write::object::check_tags_and_attributes(&tags, &attributes)?;
        let precondition_error =
            || CacheError::PreconditionFailed { key: description.meta.key.clone() };
        let mut upload = engine.catalog.rules.begin_upload(description.hash);
        upload.changes_tags = tags != description.meta.tags;
        // A purge that covers the old object must also cover the renewed object. New tags could escape the purge, so refuse to retag a
        // purged object.
        if upload.changes_tags && engine.catalog.rules.is_purged(description) {
            return Err(precondition_error());
        }
        let generation =
            if upload.changes_tags { upload.generation } else { description.generation };
        let (body, parts_guard) = match description.extras.divided {
            Some(_) => (Bytes::new(), None),
            None if object.len() < CHUNK_BYTES as u64 => {
                (object.read(0..object.len(), Reason::Relocate).await?, None)
            }
            None => (Bytes::new(), Some(copy_into_parts(engine, object).await?)),
        };
        let divided = parts_guard
            .as_ref()
            .map(|parts_guard| parts_guard.layout)
            .or(description.extras.divided);
        let mut meta = ObjectMeta { tags, ..description.meta.clone() };
        meta.expires_ms = engine.writes.expires_ms(engine.catalog.clock.now_ms(), ttl);
        let content = Box::new(ExtentContent {
            meta,
            extras: HeaderExtras { attributes, divided, ..description.extras.clone() },
            hash: description.hash,
            generation,
            body,
            part: None,
            is_renewal: true,
        });
        let expected_extent = ExpectedExtent::Is(Some(object.location()));
        let committed =
            engine.writes.packer.store(content, expected_extent, upload, parts_guard, true).await?;
        committed.version.ok_or_else(precondition_error)
    }

    /// Opens the object under `key`. Unlike [`Self::open`], also finds an expired object that was stored with
    /// [`keep_when_expired`](crate::ObjectWriter::keep_when_expired).
    pub async fn open_expired(&self, key: &str) -> Result<Option<Object>, CacheError> {
        self.engine().reads.open_expired(key, true).await
    }

    /// Opens the object under `key`, even if it has expired. The object is one slice of a larger body, and `total_len` is that body's
    /// length. If `total_len` exceeds the `verify_ahead` limit, this call skips checksum verification. The caller should then call
    /// [`Object::verify_ahead`] before reading.
    #[doc(hidden)]
    pub async fn open_slice(
        &self,
        key: &str,
        total_len: u64,
    ) -> Result<Option<Object>, CacheError> {
        self.engine().reads.open_slice(key, total_len).await
    }

    /// Opens the object under `key`, including an object retained past its expiry. The call counts as a lookup and affects the eviction
    /// order only if `counts_as_use` is true.
    #[doc(hidden)]
    pub async fn find_including_expired(
        &self,
        key: &str,
        counts_as_use: bool,
    ) -> Result<Option<Object>, CacheError> {
        self.engine().reads.open_expired(key, counts_as_use).await
    }
}

/// Separates a large body from its header on disk, by copying the body into parts (separately stored pieces). After that, a metadata change
/// only writes a new header that refers to the same parts.
async fn copy_into_parts(engine: &Engine, object: &Object) -> Result<PartsGuard, CacheError> {
    let description = object.description();
    let mut part_writer =
        PartWriter::new(&engine.writes, description.hash, description.generation, Arc::default())?;
    let mut offset = 0;
    loop {
        let end = object.len().min(offset + CHUNK_BYTES as u64);
        let bytes = object.read(offset..end, Reason::Relocate).await?;
        if bytes.is_empty() {
            return part_writer.finish(BodyTail::default()).await;
        }
        let mut chunk = engine.disk.short_buffer(CHUNK_BYTES)?;
        chunk.fill_from(&bytes, Reason::Relocate);
        if bytes.len() < CHUNK_BYTES {
            return part_writer.finish(BodyTail::Owned(chunk)).await;
        }
        part_writer.put(chunk.freeze()).await?;
        offset = end;
    }
}

#[cfg(test)]
mod tests {
    use crate::{Purge, RawDiskCache, StoreOptions};

    #[tokio::test]
    async fn purges_follow_the_tags_of_a_renewal_and_no_renewal_escapes_one() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let cache = builder.open().await.expect("opens");
        // With enough other objects, a purge finds its own through the sorted names.
        for number in 0..20 {
            cache.store(&number.to_string(), "other".into()).await.expect("stored");
        }
        let stored = async |key| {
            let options = StoreOptions { tags: vec!["old".into()], ..StoreOptions::default() };
            cache.store_with(key, "body".into(), options).await.expect("stored");
            cache.open(key).await.expect("read").expect("found")
        };
        let retag = async |object| {
            cache.renew_with_tags(&object, "head".into(), None, vec!["new".into()]).await
        };
        let purge = async |tag: &str| cache.purge(Purge::Tag(tag.into())).await.expect("purged");
        let early = stored("early").await;
        let late = stored("late").await;
        retag(early).await.expect("renewed");
        assert_eq!(purge("old").await.objects, 1);
        assert!(retag(late).await.is_err());
        assert!(cache.contains("early").await.expect("read"));
        assert_eq!(purge("new").await.objects, 1);
        assert!(!cache.contains("early").await.expect("read"));
    }
}
