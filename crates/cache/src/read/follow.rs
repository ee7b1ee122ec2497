//! Reading a body while it is being written.
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use straightway_buffer::Reason;

use crate::error::CacheError;
use crate::format::location::Location;
use crate::format::units::{BLOCK_BYTES, UNIT_BYTES};
use crate::read::pin::Unpin;
use crate::read::side::ReadSide;
use crate::state::progress::{Progress, Written};

/// A large body that is still being written. Readers get the bytes that are on the device, whether the object is ever
/// stored or not.
///
/// Bytes appear in steps of about 1 MiB. A body below 64 KiB is stored in one piece and is not shown here: reading it ends with
/// [`CacheError::Closed`] when the writer is done.
#[derive(Debug, Clone)]
pub struct Following {
    reads: Arc<ReadSide>,
    progress: Arc<Progress>,
}

impl Following {
    pub(crate) fn new(reads: Arc<ReadSide>, progress: Arc<Progress>) -> Self {
        Self { reads, progress }
    }

    /// The bytes from `at` on, up to the end of their part; waits for them. `None`: the body ends there. They are a slice of
    /// the mapping where there is one, and a copy otherwise.
    ///
    /// # Errors
    /// [`CacheError::Closed`] if the writer gave up, or has ended and the bytes were evicted.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn read(&self, at: u64) -> Result<Option<Bytes>, CacheError> {
        match self.progress.part_at(at).await? {
            Some(part) => self.read_part(part).await.map(Some),
            None => Ok(None),
        }
    }

    /// As [`Self::read`], but always a copy, of at most `most` bytes: for bytes that this program itself reads, such as to encrypt
    /// them, and for a socket that must not wait for the disk.
    ///
    /// # Errors
    /// As for [`Self::read`].
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn copy(&self, at: u64, most: usize) -> Result<Option<Bytes>, CacheError> {
        let Some((part, from, to)) = self.progress.part_at(at).await? else { return Ok(None) };
        let (location, _pin) = self.pin(part).ok_or(CacheError::Closed)?;
        self.copy_part(location, from..to.min(from.saturating_add(most as u64))).await.map(Some)
    }

    async fn read_part(&self, (part, from, to): (Written, u64, u64)) -> Result<Bytes, CacheError> {
        let (location, pin) = self.pin(part).ok_or(CacheError::Closed)?;
        let len = usize::try_from(to - from).map_err(|_| CacheError::Closed)?;
        let offset = offset_of(location, from);
        if let Some(slice) = self.reads.disk.mapped_file().and_then(|file| file.slice(offset, len))
        {
            return Ok(pin.pinning(slice));
        }
        self.copy_part(location, from..to).await
    }

    async fn copy_part(&self, location: Location, range: Range<u64>) -> Result<Bytes, CacheError> {
        let offset = offset_of(location, range.start);
        let len = usize::try_from(range.end - range.start).map_err(|_| CacheError::Closed)?;
        let buffer = self.reads.disk.buffers.acquire(len)?;
        let read = self.reads.disk.io.read(buffer, offset, len).await;
        straightway_buffer::count_copied(len, Reason::SmallRead);
        read.map(straightway_buffer::PooledBuffer::freeze)
            .map_err(|source| self.reads.disk.io_error("reading an object", source))
    }

    /// Pins a part where it was written, or where it has been moved since.
    fn pin(&self, part: Written) -> Option<(Location, Unpin<'_>)> {
        if let Some((leader, seq)) = self.reads.catalog.try_pin(part.location) {
            let pin = Unpin::new(&self.reads, leader);
            // Another segment may have taken the place, with the same low bits in its number.
            if seq == part.seq {
                return Some((part.location, pin));
            }
        }
        let (location, (leader, _)) = self.reads.catalog.pin_now(part.hash)?;
        Some((location, Unpin::new(&self.reads, leader)))
    }
}

/// Where a byte of a part's body lies in the cache file.
fn offset_of(part: Location, from: u64) -> u64 {
    part.unit() * UNIT_BYTES + BLOCK_BYTES + from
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
