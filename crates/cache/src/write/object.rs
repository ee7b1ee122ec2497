//! [`ObjectWriter`] stores objects of any length.
//!
//! The first 64 KiB are buffered in memory. A shorter body goes to the packer (the small-object writer thread) together with its metadata.
//! A longer body is written in parts ([`crate::write::parts`]), and the packer writes only the metadata. With `share_writes`, the packer
//! also writes a short single-part body. The object becomes visible only on commit, so a writer that is dropped earlier leaves nothing
//! behind.
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use straightway_buffer::{BufferError, BufferTier, Reason, copy_counted};

use crate::durable::change::ExpectedExtent;
use crate::error::CacheError;
use crate::format::extent::{
    HeaderExtras, MAX_ATTRIBUTES_BYTES, MAX_CONTENT_TYPE_BYTES, MAX_TAG_BYTES, MAX_TAGS,
    MAX_TAGS_AND_ATTRIBUTES_BYTES,
};
use crate::format::units::{BLOCK, CHUNK_BYTES};
use crate::frames::buffer::BodyBuffer;
use crate::meta::{ObjectMeta, Version};
use crate::read::follow::Following;
use crate::state::disk::Disk;
use crate::state::progress::ProgressReporter;
use crate::state::rules::UploadPurgeGuard;
use crate::write::parts::PartWriter;
use crate::write::queue::ExtentContent;
use crate::write::side::WriteContext;
use crate::write::tail::BodyTail;

/// A precondition for a store, checked at the moment when the store takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Expect {
    /// No precondition. The new object replaces any earlier one.
    #[default]
    Any,
    /// No live object has this key.
    Absent,
    /// The key still has this version.
    Version(Version),
}

/// Settings and metadata of a new object.
#[derive(Debug, Clone, Default)]
pub struct StoreOptions {
    /// MIME type, at most 256 bytes.
    pub content_type: Option<String>,
    /// The object's time to live. `None` uses the cache's default, and zero expires the object immediately.
    pub ttl: Option<Duration>,
    /// At most 64 tags of at most 1024 bytes each. Tags and [attributes](ObjectWriter::set_attributes) have at most 17 KiB together.
    pub tags: Vec<String>,
    /// The precondition that must hold when the store takes effect.
    pub expect: Expect,
    /// When the content last changed; the time of storing when `None`.
    pub last_modified_ms: Option<u64>,
}

/// The result of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stored {
    /// Whether a live object of this key was replaced.
    pub replaced: bool,
    /// Body length in bytes.
    pub len: u64,
    /// The new version.
    pub version: Version,
}

/// A writer for a new object's body. Dropping it before [`Self::finish`] discards the object.
#[derive(Debug)]
pub struct ObjectWriter {
    writes: Arc<WriteContext>,
    key: String,
    hash: u64,
    announced_len: Option<u64>,
    /// Maximum allowed body length in bytes.
    max_len: u64,
    options: StoreOptions,
    extras: HeaderExtras,
    upload: UploadPurgeGuard,
    written_bytes: u64,
    /// The body bytes buffered since the last complete 64 KiB chunk.
    tail: BodyTail,
    /// A large buffer that collects several 64 KiB chunks of a long body. While this buffer is in use, `tail` is a view of its unfinished
    /// last chunk.
    long_buffer: Option<BodyBuffer>,
    part_writer: Option<Box<PartWriter>>,
    /// Reports write progress to readers that stream the body while it is written. `None` until [`Self::follow`] is called.
    reporter: Option<ProgressReporter>,
    shares_writes: bool,
    bypasses_memory: bool,
}

/// Allocates body buffers that the cache can write to disk, and retain in RAM, without copying them.
#[doc(hidden)]
#[derive(Debug)]
pub struct BodyBufferAllocator(Arc<Disk>);

impl BodyBufferAllocator {
    /// Allocates the next buffer for a body. `written` is the number of bytes written so far, and `remaining` is the number remaining, if
    /// known.
    pub fn next(&self, written: u64, remaining: Option<u64>) -> Result<BodyBuffer, BufferError> {
        if let Some(long_buffer) = self.0.body_buffer(written, remaining)? {
            return Ok(long_buffer);
        }
        let tier = remaining.and_then(|remaining| BufferTier::for_size(remaining.try_into().ok()?));
        self.0.memory.short.acquire_tier(tier.unwrap_or(BufferTier::Large)).map(BodyBuffer::from)
    }
}

impl ObjectWriter {
    pub(crate) fn new(
        writes: Arc<WriteContext>,
        key: &str,
        announced_len: Option<u64>,
        max_len: u64,
        options: StoreOptions,
    ) -> Result<Self, CacheError> {
        check_options(&options)?;
        if let Some(len) = announced_len {
            check_len(len, max_len)?;
            writes.check_budget(len, writes.catalog.kept_until(key).is_some())?;
        }
        let hash = writes.catalog.hash(key);
        let upload = writes.catalog.rules.begin_upload(hash);
        Ok(Self {
            upload,
            writes,
            key: key.to_owned(),
            hash,
            announced_len,
            max_len,
            options,
            extras: HeaderExtras::default(),
            written_bytes: 0,
            tail: BodyTail::default(),
            long_buffer: None,
            part_writer: None,
            reporter: None,
            shares_writes: false,
            bypasses_memory: false,
        })
    }

    /// Attaches up to 16 KiB of application data, which [`Object::attributes`](crate::Object::attributes) returns. The data is loaded
    /// together with the object's metadata. May be called at any time before [`Self::finish`]; the last call wins.
    ///
    /// # Errors
    /// [`CacheError::MetadataTooLong`]; the earlier attributes stay then.
    pub fn set_attributes(&mut self, attributes: Bytes) -> Result<(), CacheError> {
        check_tags_and_attributes(&self.options.tags, &attributes)?;
        self.extras.attributes = attributes;
        Ok(())
    }

    /// Retains the object after it expires, until its space is needed. [`RawDiskCache::open_expired`] still finds the object, and
    /// [`RawDiskCache::renew`] gives it a new lifetime. Intended for cached copies that the caller can revalidate.
    ///
    /// The expired object still appears in listings and purge counts, unless it was stored with a lifetime of zero.
    ///
    /// [`RawDiskCache::open_expired`]: crate::RawDiskCache::open_expired
    /// [`RawDiskCache::renew`]: crate::RawDiskCache::renew
    pub fn keep_when_expired(&mut self) {
        self.extras.outlives_expiry = true;
    }

    /// Lets [`Self::finish`] wait up to 8 ms, so that this object's disk write can be batched with others. This saves CPU time when storing
    /// many objects of up to 256 KiB. [`RawDiskCache::hurry`] ends the wait early.
    ///
    /// [`RawDiskCache::hurry`]: crate::RawDiskCache::hurry
    pub fn share_writes(&mut self) {
        self.shares_writes = true;
    }

    /// Makes [`Self::write`] leave no copy of the body in the [memory for large bodies](crate::RawDiskCache::set_memory).
    #[doc(hidden)]
    pub fn bypass_memory(&mut self) {
        self.bypasses_memory = true;
    }

    /// Makes a store or removal of the key cancel this upload, if it has happened since the writer was created.
    pub(crate) fn yield_to_changes(&mut self) {
        self.upload.yields_to_changes = true;
    }

    /// Returns a [`Following`] handle for reading the body while it is being written. Must be called before the first [`Self::write`].
    pub fn follow(&mut self) -> Following {
        let reporter = self.reporter.get_or_insert_with(ProgressReporter::default);
        Following::new(self.writes.reads.clone(), reporter.0.clone())
    }

    /// Appends a chunk. Waits while too many earlier chunks are still on their way to the device.
    ///
    /// # Errors
    /// [`CacheError::TooLarge`] or [`CacheError::LengthMismatch`] as soon as the body runs over its limit or its
    /// announced length; [`CacheError::NoSpace`]; [`CacheError::Io`]. After an error, drop the writer.
    ///
    /// # Cancel safety
    /// Not cancel safe: after a dropped call, drop the writer.
    pub async fn write(&mut self, chunk: &[u8]) -> Result<(), CacheError> {
        self.check_growth(chunk.len())?;
        let mut rest = chunk;
        while !rest.is_empty() {
            if let Some(long_buffer) = self.take_long_buffer()? {
                let copied_bytes = self.append(long_buffer, rest)?;
                rest = &rest[copied_bytes..];
                if self.tail.len() == CHUNK_BYTES {
                    let full_chunk = std::mem::take(&mut self.tail).into_bytes();
                    self.put_chunk(full_chunk).await?;
                }
                continue;
            }
            let mut buffer = match std::mem::take(&mut self.tail) {
                BodyTail::Owned(buffer) if buffer.remaining() > 0 => buffer,
                tail if tail.is_empty() => {
                    self.writes.disk.short_buffer(self.chunk_len(rest.len()))?
                }
                // The tail is read-only or its small buffer is full, so copy it into a buffer of a full chunk's size and continue there.
                tail => {
                    let mut chunk_buffer = self.writes.disk.short_buffer(CHUNK_BYTES)?;
                    chunk_buffer.fill_from(&tail, Reason::Ingest);
                    chunk_buffer
                }
            };
            let copied_bytes = buffer.fill_from(rest, Reason::Ingest);
            rest = &rest[copied_bytes..];
            self.written_bytes += copied_bytes as u64;
            if buffer.len() >= CHUNK_BYTES {
                self.put_chunk(buffer.freeze()).await?;
            } else {
                self.tail = BodyTail::Owned(buffer);
            }
        }
        Ok(())
    }

    /// Appends `chunk` to the body, without copying if possible. That requires a chunk address that is a multiple of 4096, and a body
    /// length so far that is a multiple of 64 KiB. Full 64 KiB buffers from [`RawDiskCache::buffers`](crate::RawDiskCache::buffers),
    /// followed by one shorter buffer, meet both conditions.
    ///
    /// # Errors
    /// As for [`Self::write`].
    ///
    /// # Cancel safety
    /// As for [`Self::write`].
    pub async fn write_shared(&mut self, mut chunk: Bytes) -> Result<(), CacheError> {
        if !self.tail.is_empty() || !chunk.as_ptr().addr().is_multiple_of(BLOCK) {
            return self.write(&chunk).await;
        }
        self.check_growth(chunk.len())?;
        self.written_bytes += chunk.len() as u64;
        while chunk.len() >= CHUNK_BYTES {
            self.put_chunk(chunk.split_to(CHUNK_BYTES)).await?;
        }
        self.tail = BodyTail::Shared(chunk);
        Ok(())
    }

    /// Returns an allocator for buffers that [`Self::write_shared`] can write without copying.
    #[doc(hidden)]
    pub fn buffers(&self) -> BodyBufferAllocator {
        BodyBufferAllocator(self.writes.disk.clone())
    }

    /// Bytes written so far.
    pub fn written(&self) -> u64 {
        self.written_bytes
    }

    /// Commits the object and makes it visible to readers. `digest` is the body's SHA-256, if known. Once this returns, the object survives
    /// a process crash. If it replaced another object, it also survives a power failure.
    ///
    /// # Errors
    /// [`CacheError::LengthMismatch`] when the body is shorter than announced, [`CacheError::PreconditionFailed`] when
    /// [`StoreOptions::expect`] does not hold; nothing is visible then.
    pub async fn finish(mut self, digest: Option<[u8; 32]>) -> Result<Stored, CacheError> {
        if let Some(expected_len) = self.announced_len
            && expected_len != self.written_bytes
        {
            return Err(self.length_mismatch_error(expected_len, self.written_bytes));
        }
        let meta = self.take_meta(digest);
        let (expected_extent, replaces_live) = self.check_precondition().await?;
        // Box the futures for large bodies, so that their state does not enlarge the future of every small store.
        let (body, parts_guard, part) = match self.part_writer.take() {
            None => (self.tail.into_bytes(), None, None),
            Some(part_writer) if self.shares_writes => {
                let (parts_guard, part) = Box::pin(part_writer.finish_batched(self.tail)).await?;
                (Bytes::new(), Some(parts_guard), part)
            }
            Some(part_writer) => {
                (Bytes::new(), Some(Box::pin(part_writer.finish(self.tail)).await?), None)
            }
        };
        let layout = parts_guard.as_ref().map(|parts_guard| parts_guard.layout);
        let extras = HeaderExtras { divided: layout, ..self.extras };
        let generation = self.upload.generation;
        let content = Box::new(ExtentContent {
            meta,
            extras,
            hash: self.hash,
            generation,
            body,
            part,
            is_renewal: false,
        });
        let packer = &self.writes.packer;
        let is_urgent = !self.shares_writes;
        let outcome =
            packer.store(content, expected_extent, self.upload, parts_guard, is_urgent).await?;
        let Some(version) = outcome.version else {
            return Err(CacheError::PreconditionFailed { key: self.key });
        };
        Ok(Stored {
            replaced: replaces_live && outcome.previous_location.is_some(),
            len: self.written_bytes,
            version,
        })
    }

    /// Writes the rest of the body for the readers that [follow](Self::follow) it, but does not commit the object. The bytes stay readable
    /// until their space is needed.
    ///
    /// # Errors
    /// [`CacheError::NoSpace`]; [`CacheError::Io`].
    pub async fn finish_unstored(mut self) -> Result<(), CacheError> {
        if let Some(part_writer) = self.part_writer.take() {
            part_writer.finish(self.tail).await?;
        }
        Ok(())
    }

    /// Checks that the body may grow by `len` bytes.
    fn check_growth(&self, len: usize) -> Result<(), CacheError> {
        let total = self.written_bytes + len as u64;
        match self.announced_len {
            Some(expected) if total > expected => Err(self.length_mismatch_error(expected, total)),
            Some(_) => Ok(()),
            None => check_len(total, self.max_len),
        }
    }

    /// Takes the current large buffer, or allocates one, for the next bytes of the body. `None` means that the caller must use a small
    /// buffer.
    fn take_long_buffer(&mut self) -> Result<Option<BodyBuffer>, CacheError> {
        let long_buffer = self
            .long_buffer
            .take()
            .filter(|long_buffer| long_buffer.len() % CHUNK_BYTES == self.tail.len());
        if long_buffer.is_some() || !self.tail.is_empty() {
            return Ok(long_buffer);
        }
        let remaining = self.announced_len.map(|len| len - self.written_bytes);
        let disk = &self.writes.disk;
        if self.bypasses_memory {
            return Ok(disk.long_buffer(remaining.unwrap_or(0))?.map(BodyBuffer::from));
        }
        Ok(disk.body_buffer(self.written_bytes, remaining)?)
    }

    /// Copies a prefix of `bytes` into the buffer `long_buffer`, stopping at the next 64 KiB chunk boundary. Returns the number of bytes
    /// copied.
    fn append(&mut self, mut long_buffer: BodyBuffer, bytes: &[u8]) -> Result<usize, CacheError> {
        let start = long_buffer.len() - self.tail.len();
        let bytes = &bytes[..bytes.len().min(CHUNK_BYTES - self.tail.len())];
        let copied_bytes = copy_counted(long_buffer.unfilled(), bytes, Reason::Ingest);
        long_buffer.advance(copied_bytes)?;
        self.written_bytes += copied_bytes as u64;
        let mut tail = long_buffer.filled();
        tail.advance(start);
        self.tail = BodyTail::Shared(tail);
        self.long_buffer = if long_buffer.unfilled().is_empty() {
            long_buffer.into_next()
        } else {
            Some(long_buffer)
        };
        Ok(copied_bytes)
    }

    fn chunk_len(&self, min_len: usize) -> usize {
        let remaining =
            self.announced_len.map_or(CHUNK_BYTES as u64, |len| len - self.written_bytes);
        let expected_len = usize::try_from(remaining).unwrap_or(CHUNK_BYTES);
        if self.part_writer.is_some() {
            CHUNK_BYTES
        } else {
            expected_len.max(min_len.min(CHUNK_BYTES)).clamp(1, CHUNK_BYTES)
        }
    }

    async fn put_chunk(&mut self, chunk: Bytes) -> Result<(), CacheError> {
        let part_writer = match &mut self.part_writer {
            Some(part_writer) => part_writer,
            none => {
                let progress = self.reporter.as_ref().map_or_default(|reporter| reporter.0.clone());
                let generation = self.upload.generation;
                let part_writer = PartWriter::new(&self.writes, self.hash, generation, progress)?;
                let is_kept = self.writes.catalog.kept_until(&self.key).is_some();
                none.insert(Box::new(part_writer.with_len(self.announced_len).with_kept(is_kept)))
            }
        };
        part_writer.put(chunk).await
    }

    fn length_mismatch_error(&self, expected: u64, actual: u64) -> CacheError {
        CacheError::LengthMismatch { key: self.key.clone(), expected, actual }
    }

    fn take_meta(&mut self, digest: Option<[u8; 32]>) -> ObjectMeta {
        let now_ms = self.writes.clock.now_ms();
        let expires_ms = self.writes.expires_ms(now_ms, self.options.ttl);
        ObjectMeta {
            key: self.key.clone(),
            len: self.written_bytes,
            content_type: self.options.content_type.take(),
            tags: std::mem::take(&mut self.options.tags),
            stored_ms: now_ms,
            expires_ms,
            last_modified_ms: self.options.last_modified_ms.unwrap_or(now_ms),
            digest,
        }
    }

    /// Checks the store's precondition ([`StoreOptions::expect`]). Returns the index state that must still hold at commit time, and whether
    /// an unexpired object will be replaced.
    async fn check_precondition(&self) -> Result<(ExpectedExtent, bool), CacheError> {
        let indexed_location = self.writes.catalog.index.find(self.hash);
        // Box the lookup to keep this future small. It rarely runs, because most keys are new.
        let lookup = if indexed_location.is_some() {
            Box::pin(self.writes.reads.peek(&self.key)).await
        } else {
            Ok(None)
        };
        let live_object = match lookup {
            // An I/O error means that the existing object is kept (exempt from eviction) but currently unreadable. An unconditional store
            // can still replace it.
            Err(CacheError::Io { .. }) if self.options.expect == Expect::Any => {
                return Ok((ExpectedExtent::Any, true));
            }
            lookup => lookup?,
        };
        let precondition_error = || Err(CacheError::PreconditionFailed { key: self.key.clone() });
        match self.options.expect {
            Expect::Any => Ok((ExpectedExtent::Any, live_object.is_some())),
            Expect::Absent if live_object.is_some() => precondition_error(),
            Expect::Absent => Ok((ExpectedExtent::Is(indexed_location), false)),
            Expect::Version(version) => match live_object {
                Some(description) if description.version == version => {
                    Ok((ExpectedExtent::Is(Some(description.location())), true))
                }
                _ => precondition_error(),
            },
        }
    }
}

fn check_len(len: u64, limit: u64) -> Result<(), CacheError> {
    if len > limit { Err(CacheError::TooLarge { len, limit }) } else { Ok(()) }
}

fn check_options(options: &StoreOptions) -> Result<(), CacheError> {
    check_metadata(
        "content type",
        options.content_type.as_ref().map_or(0, String::len),
        MAX_CONTENT_TYPE_BYTES,
    )?;
    check_tags_and_attributes(&options.tags, &[])
}

pub(crate) fn check_tags_and_attributes(
    tags: &[String],
    attributes: &[u8],
) -> Result<(), CacheError> {
    let lens = || tags.iter().map(String::len);
    check_metadata("list of tags", tags.len(), MAX_TAGS)?;
    check_metadata("text of a tag", lens().max().unwrap_or(0), MAX_TAG_BYTES)?;
    check_metadata("text of the attributes", attributes.len(), MAX_ATTRIBUTES_BYTES)?;
    let total_len = lens().sum::<usize>() + attributes.len();
    check_metadata("text of the tags and attributes", total_len, MAX_TAGS_AND_ATTRIBUTES_BYTES)
}

fn check_metadata(field: &'static str, len: usize, limit: usize) -> Result<(), CacheError> {
    if len > limit { Err(CacheError::MetadataTooLong { what: field, len, limit }) } else { Ok(()) }
}
