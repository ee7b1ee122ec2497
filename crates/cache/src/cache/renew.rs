//! Gives a stored object a new description without writing its body again.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use straightway_buffer::Reason;

use crate::cache::RawDiskCache;
use crate::durable::change::Current;
use crate::engine::Engine;
use crate::error::CacheError;
use crate::format::extent::Annex;
use crate::format::units::CHUNK_BYTES;
use crate::meta::Version;
use crate::read::Object;
use crate::state::claim::Claim;
use crate::write::parts::PartWriter;
use crate::write::queue::Content;
use crate::write::tail::Tail;

impl RawDiskCache {
    /// Gives a stored object new attributes and a new lifetime, which starts now (the cache's own if `None`). The rest
    /// of its description stays, including the time of storing. The body is copied only if it has less than 64 KiB or
    /// version 0.1 stored it. Observers are not notified.
    ///
    /// The change is not flushed. A crash may bring back the former description, but never another body.
    ///
    /// # Errors
    /// [`CacheError::PreconditionFailed`] when the key does not lead to this object any more; those of storing an object where the
    /// body is copied.
    pub async fn renew(
        &self,
        object: &Object,
        attributes: Bytes,
        ttl: Option<Duration>,
    ) -> Result<Version, CacheError> {
        let (engine, description) = (self.engine(), object.description());
        crate::write::object::check_tags_and_attributes(&description.meta.tags, &attributes)?;
        let upload = engine.catalog.rules.begin(description.hash);
        let (body, claim) = match description.annex.divided {
            Some(_) => (Bytes::new(), None),
            None if object.len() < CHUNK_BYTES as u64 => {
                (object.read(0..object.len(), Reason::Relocate).await?, None)
            }
            None => (Bytes::new(), Some(divide(engine, object).await?)),
        };
        let divided = claim.as_ref().map(|claim| claim.divided).or(description.annex.divided);
        let mut meta = description.meta.clone();
        meta.expires_ms = engine.writes.expires_ms(engine.catalog.clock.now_ms(), ttl);
        let content = Content {
            meta,
            annex: Annex { attributes, divided, ..description.annex.clone() },
            hash: description.hash,
            // Purges that cover the stored object still cover the renewed one.
            generation: description.generation,
            body,
            part: None,
            renews: true,
        };
        let current = Current::Is(Some(object.location()));
        let (committed, version) =
            engine.writes.packer.store(content, current, upload, claim, true).await?;
        if committed.applied {
            Ok(version)
        } else {
            Err(CacheError::PreconditionFailed { key: description.meta.key.clone() })
        }
    }

    /// As [`Self::open`], but also finds an object whose lifetime has ended, if its writer
    /// [keeps it](crate::ObjectWriter::keep_when_expired).
    pub async fn open_expired(&self, key: &str) -> Result<Option<Object>, CacheError> {
        self.engine().reads.open_expired(key).await
    }
}

/// Copies a large body that lies in one extent into parts.
async fn divide(engine: &Engine, object: &Object) -> Result<Claim, CacheError> {
    let description = object.description();
    let mut parts =
        PartWriter::new(&engine.writes, description.hash, description.generation, Arc::default())?;
    let mut at = 0;
    loop {
        let end = object.len().min(at + CHUNK_BYTES as u64);
        let bytes = object.read(at..end, Reason::Relocate).await?;
        if bytes.is_empty() {
            return parts.finish(Tail::default()).await;
        }
        let mut chunk = engine.disk.buffers.acquire(CHUNK_BYTES)?;
        chunk.fill_from(&bytes, Reason::Relocate);
        if bytes.len() < CHUNK_BYTES {
            return parts.finish(Tail::Own(chunk)).await;
        }
        parts.put(chunk.freeze()).await?;
        at = end;
    }
}
