//! Reading a body while it is being written.
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use straightway_buffer::{Reason, copy_counted};

use crate::error::CacheError;
use crate::format::location::Location;
use crate::frames::{FRAME_WINDOW_BYTES, WindowKey};
use crate::meta::Version;
use crate::read::Object;
use crate::read::object::PIN_GRACE_PERIOD;
use crate::read::pin::PinGuard;
use crate::read::side::ReadContext;
use crate::read::window::saturate_usize;
use crate::state::progress::{WriteProgress, WrittenPart};

/// A reader for a large body that is still being written. It returns the bytes that have reached the disk or the RAM cache, even if the
/// object is never committed.
///
/// Bytes appear in steps of about 1 MiB. A body below 64 KiB is stored in one piece and is not shown here: reading it ends with
/// [`CacheError::Closed`] when the writer is done.
#[derive(Debug, Clone)]
pub struct Following {
    reads: Arc<ReadContext>,
    progress: Arc<WriteProgress>,
}

/// A guard that keeps the written parts of an unfinished body ([`Following`]) readable, even if the object is removed or never committed.
#[doc(hidden)]
#[derive(Debug)]
pub struct PinnedParts {
    reads: Arc<ReadContext>,
    first_regions: Vec<u32>,
    pinned_at: Instant,
}

impl PinnedParts {
    /// Whether the caller should drop these pins, because they have been held too long and writers are waiting for space.
    pub fn is_revoked(&self) -> bool {
        self.reads.catalog.is_short_of_space() && self.pinned_at.elapsed() > PIN_GRACE_PERIOD
    }
}

impl Drop for PinnedParts {
    fn drop(&mut self) {
        for first_region in &self.first_regions {
            self.reads.segments.unpin(*first_region);
        }
    }
}

impl Following {
    pub(crate) fn new(reads: Arc<ReadContext>, progress: Arc<WriteProgress>) -> Self {
        Self { reads, progress }
    }

    /// Waits for the body's bytes at offset `offset`, and returns them up to the end of their part (about 1 MiB). Returns `None` at the end
    /// of the body. The bytes are verified, and are a slice of the memory-mapped file if possible, or else a copy.
    ///
    /// # Errors
    /// [`CacheError::Closed`] if the writer gave up, or has ended and the bytes were evicted. [`CacheError::Corrupt`] or
    /// [`CacheError::Io`] if they are damaged or cannot be read.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn read(&self, offset: u64) -> Result<Option<Bytes>, CacheError> {
        let Some((part, start, end)) = self.progress.part_at(offset).await? else {
            return Ok(None);
        };
        let part = self.open(part).await?;
        match part.slice(start..end) {
            Some(slice) => part.prepare(start..end).await.map(|()| Some(slice)),
            None => part.read(start..end, Reason::SmallRead).await.map(Some),
        }
    }

    /// Waits for the body's bytes at `offset`, and returns up to `max_len` of them, or `None` at the end of the body. Unlike
    /// [`Self::read`], never returns a slice of the mapped file. Use it when the process itself reads the bytes (for example, to encrypt
    /// them), or when a socket write must not wait for the disk.
    ///
    /// # Errors
    /// As for [`Self::read`].
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn copy(&self, offset: u64, max_len: usize) -> Result<Option<Bytes>, CacheError> {
        // Try the RAM cache before waiting for the disk write, because the bytes reach RAM first.
        if let Some(bytes) = self.read_from_frame(offset, max_len) {
            return Ok(Some(bytes));
        }
        let Some((part, start, end)) = self.progress.part_at(offset).await? else {
            return Ok(None);
        };
        if let Some(bytes) = self.read_from_frame(offset, max_len) {
            return Ok(Some(bytes));
        }
        let range = start..end.min(start.saturating_add(max_len as u64));
        self.open(part).await?.read(range, Reason::SmallRead).await.map(Some)
    }

    /// Returns up to `max_len` bytes at `offset`, if they are still in the RAM cache.
    fn read_from_frame(&self, offset: u64, max_len: usize) -> Option<Bytes> {
        let frames = self.reads.disk.frames();
        let window = frames.peek(WindowKey {
            body: *self.progress.body_id.get()?,
            number: offset / FRAME_WINDOW_BYTES,
        })?;
        let start = saturate_usize(offset % FRAME_WINDOW_BYTES);
        let bytes = window.slice(start..window.len().min(start.saturating_add(max_len)));
        let bytes = bytes.filter(|bytes| bytes.len() > 0)?;
        frames.bytes_from_memory.add(bytes.len() as u64);
        frames.lend(&bytes).or_else(|| {
            let mut copy = vec![0; bytes.len()];
            copy_counted(&mut copy, bytes.as_ref(), Reason::SmallRead);
            Some(copy.into())
        })
    }

    /// Pins the body parts written so far, so that their disk space is not reused until the returned guard is dropped.
    #[doc(hidden)]
    pub fn pin_parts(&self) -> PinnedParts {
        let mut first_regions = Vec::new();
        self.progress.change_parts(|part| {
            let Some((location, seq, pin)) = self.pin(*part) else { return };
            // Save the part's current location. The part may have moved, and the index can no longer find it once the object is removed.
            part.location = location;
            part.seq = seq;
            if first_regions.last() != Some(&pin.first_region) {
                first_regions.push(pin.into_raw().1);
            }
        });
        PinnedParts { reads: self.reads.clone(), first_regions, pinned_at: Instant::now() }
    }

    /// Opens a written body part as an [`Object`], so that the usual read and verification code applies.
    async fn open(&self, part: WrittenPart) -> Result<Object, CacheError> {
        let (location, seq, pin) = self.pin(part).ok_or(CacheError::Closed)?;
        let version = Version { unit: location.offset_units(), seq };
        let cached_description = self.reads.descriptions.find(version);
        let description = if cached_description.is_some() {
            cached_description
        } else {
            self.reads.load_header(version).await?
        };
        let description = description.filter(|description| description.hash == part.hash);
        let description = description.ok_or(CacheError::Corrupt { key: String::new() })?;
        Ok(pin.into_object(description, location, None))
    }

    /// Pins a body part, following it if eviction has moved it. Returns its location, its segment's sequence number and the pin, or `None`
    /// if the part is gone.
    fn pin(&self, part: WrittenPart) -> Option<(Location, u64, PinGuard<'_>)> {
        if let Some((first_region, seq)) = self.reads.catalog.try_pin(part.location) {
            let pin = PinGuard::new(&self.reads, first_region);
            // Compare the full sequence number, because the space may have been reused by a segment whose number has the same low bits.
            if seq == part.seq {
                return Some((part.location, seq, pin));
            }
        }
        let (location, (first_region, seq)) = self.reads.catalog.find_and_pin(part.hash)?;
        Some((location, seq, PinGuard::new(&self.reads, first_region)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::RawDiskCache;
    use crate::format::location::SEQ_LOW_BITS;
    use crate::write::object::StoreOptions;

    #[tokio::test]
    async fn a_part_is_read_where_it_is_now_and_never_from_a_segment_that_took_its_place() {
        let dir = tempfile::tempdir().expect("a folder");
        let cache = RawDiskCache::new(dir.path().join("c"), 16 << 20, 4096, Duration::ZERO).await;
        let cache = cache.expect("opens");
        let mut writer = cache.writer("k", None, StoreOptions::default()).await.expect("a writer");
        let following = writer.follow();
        writer.write(&vec![7; 100_000]).await.expect("written");
        writer.finish(None).await.expect("stored");
        let read = async || following.read(99_990).await;
        assert_eq!(read().await.expect("read").as_deref(), Some(&[7; 10][..]));
        // Pretend that the part was written to an earlier segment and moved here.
        following.progress.change_parts(|part| part.seq += 1 << SEQ_LOW_BITS);
        assert_eq!(read().await.expect("read").as_deref(), Some(&[7; 10][..]));
        following.progress.change_parts(|part| part.hash += 1);
        let found = read().await;
        assert!(matches!(found, Err(CacheError::Closed)), "{found:?}");
    }
}
