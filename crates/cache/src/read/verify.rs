//! Reads and verifies bodies through the page cache. Reads that bypass the page cache are in `window.rs`.
//!
//! Data that passed its checksums once may still be corrupt the next time it is read from disk. So bytes are handed out in only two ways:
//!
//! - A copy is compared with the checksums after it was made ([`PinnedExtent::copy`]).
//! - Pages are sent, or copied without that comparison, only while they are the very pages that passed ([`crate::device::verified`]).
//!
//! Other code may read the file without precautions, because the pages that it loads do not count as verified.
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::folios::LONG_BODY_BYTES;
use super::object::PinnedExtent;
use crate::error::CacheError;
use crate::format::crc32c;
use crate::format::units::{BLOCK_BYTES, CHUNK_BYTES};
use crate::io::stall;
use crate::observe::Removal;
use crate::state::description::{ExtentDescription, WINDOW_BYTES};
use crate::zero_copy::FileRange;

/// Maximum size of one read-ahead system call. The kernel allocates pages during the call, and on most servers it cannot be preempted while
/// doing so. A larger call would therefore delay the network threads.
const READ_AHEAD_BYTES: usize = 64 * 1024;
/// Up to this body length, recomputing the checksum is cheaper than asking the OS whether the verified pages are still in memory.
const SHORT_BODY_BYTES: u64 = 16 * 1024;
const CHUNK: u64 = CHUNK_BYTES as u64;

/// Whether a read may wait for the disk, or must use only bytes in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitPolicy {
    Never,
    ForDisk,
}

impl PinnedExtent {
    /// The file range that holds a range of the body.
    pub(super) fn to_file_range(&self, range: &Range<u64>) -> FileRange {
        FileRange {
            offset: self.description.body_offset + range.start,
            len: range.end - range.start,
        }
    }

    /// Translates `file_range` to a body range. Returns `None` if `file_range` is not within this extent's body.
    pub(super) fn to_body_range(&self, file_range: FileRange) -> Option<Range<u64>> {
        if self.description.extras.divided.is_some() {
            // This extent holds only metadata, because the body is stored in separate parts.
            return None;
        }
        let start = file_range.offset.checked_sub(self.description.body_offset)?;
        let end = start.checked_add(file_range.len)?;
        (end <= self.description.meta.len).then_some(start..end)
    }

    /// Whether the range has passed its checksums since the cache was opened. Its bytes may have been damaged since.
    pub(super) fn was_verified(&self, range: &Range<u64>) -> bool {
        ExtentDescription::window_indices(range).all(|window| self.description.is_verified(window))
    }

    /// Whether the body range is already verified, so that it can be served without first being loaded by [`Self::load_and_verify`].
    pub(super) fn is_ready(&self, range: &Range<u64>) -> bool {
        self.was_verified(range) && self.reads.is_sendable(self.to_file_range(range))
    }

    /// Verifies a short body without blocking, provided that the body and its checksums are in the page cache. Returns `true` if the whole
    /// body is now verified.
    pub(super) fn verify_if_in_memory(&self) -> Result<bool, CacheError> {
        let description = &self.description;
        let len = description.meta.len;
        let is_short =
            len <= SHORT_BODY_BYTES && description.trailer_offset == description.body_offset + len;
        if description.is_fully_verified() || !is_short {
            return Ok(description.is_fully_verified());
        }
        let len = usize::try_from(len).unwrap_or(CHUNK_BYTES);
        self.record_pack_tail();
        let result =
            self.reads.read_if_in_memory(description.body_offset, len + description.trailer_len());
        let Some(bytes) = result? else { return Ok(false) };
        self.parse_and_cache_checksums(&bytes[len..])?;
        self.check_chunk(0, &bytes[..len])?;
        description.set_verified(0);
        Ok(true)
    }

    /// Copies the body range `range` into `buffer`, and verifies the copy. With [`WaitPolicy::Never`], returns `false` if the range was
    /// never verified before or is not in memory.
    pub(super) fn copy(
        &self,
        buffer: &mut [u8],
        range: &Range<u64>,
        wait_policy: WaitPolicy,
    ) -> Result<bool, CacheError> {
        if range.is_empty() {
            return Ok(true);
        }
        if wait_policy == WaitPolicy::Never
            && !(self.was_verified(range) && self.description.checksums.get().is_some())
        {
            return Ok(false);
        }
        if !self.read(buffer, range.start, wait_policy)? {
            return Ok(false);
        }
        // Skip the checksums if the pages are still the verified ones. Test that after the copy, so that any page eviction before the copy
        // is noticed.
        let file = self.reads.disk.mapped_file();
        if self.description.meta.len > SHORT_BODY_BYTES
            && file.is_some_and(|file| file.is_verified(self.to_file_range(range)))
            && self.was_verified(range)
        {
            return Ok(true);
        }
        self.check_copy(buffer, range, wait_policy)
    }

    /// Verifies `copy`, which holds the body range `range`, against the per-chunk checksums. A partly covered chunk is read in full.
    /// Returns `false` if that needs a disk read that `wait_policy` forbids, and an error on a mismatch.
    fn check_copy(
        &self,
        copy: &[u8],
        range: &Range<u64>,
        wait_policy: WaitPolicy,
    ) -> Result<bool, CacheError> {
        let to_usize = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        for chunk in range.start / CHUNK..range.end.div_ceil(CHUNK) {
            let chunk_range = chunk * CHUNK..((chunk + 1) * CHUNK).min(self.description.meta.len);
            let start = chunk_range.start.max(range.start);
            let end = chunk_range.end.min(range.end);
            let copied = &copy[to_usize(start - range.start)..to_usize(end - range.start)];
            if (start..end) == chunk_range {
                self.check_chunk(chunk, copied)?;
                continue;
            }
            let mut buffer =
                self.reads.disk.short_buffer(to_usize(chunk_range.end - chunk_range.start))?;
            buffer.set_len(to_usize(chunk_range.end - chunk_range.start))?;
            if !self.read(&mut buffer, chunk_range.start, wait_policy)? {
                return Ok(false);
            }
            self.check_chunk(chunk, &buffer)?;
            if buffer[to_usize(start - chunk_range.start)..to_usize(end - chunk_range.start)]
                != *copied
            {
                return Err(self.drop_as_corrupt());
            }
        }
        Ok(true)
    }

    /// Reads the body at offset `start` into `buffer`, without verifying it. Returns `false` if that would need a disk read that
    /// `wait_policy` forbids.
    fn read(
        &self,
        buffer: &mut [u8],
        start: u64,
        wait_policy: WaitPolicy,
    ) -> Result<bool, CacheError> {
        let device = &self.reads.device;
        let offset = self.description.body_offset + start;
        if wait_policy == WaitPolicy::ForDisk {
            self.read_from_disk(buffer, offset)?;
            return Ok(true);
        }
        // Treat an error as "not in memory". The caller then does a blocking read, which diagnoses the error.
        let read_len = device.read_now(buffer, offset).unwrap_or(None);
        if read_len.is_some_and(|read_len| read_len < buffer.len()) {
            if self.reads.disk.mapped_file().is_some() {
                // Report the page eviction now. `load_and_verify` will count the cold read, but the pages may be back in memory by then.
                self.report_page_eviction();
            } else {
                self.reads.zero_copy.count_cold();
            }
            // Reset the stall detector, because `read_now` started a disk read of the missing pages but did not block on it.
            stall::reset_baseline();
        }
        Ok(read_len == Some(buffer.len()))
    }

    /// Loads `file_range` into the page cache, without verifying it. Used for ranges outside this object's body.
    pub(super) fn page_in_unverified(&self, file_range: FileRange) -> Result<(), CacheError> {
        let mut buffer = self.reads.disk.short_buffer(CHUNK_BYTES)?;
        let mut offset = file_range.offset;
        let end = file_range.offset.saturating_add(file_range.len);
        while offset < end {
            let len = usize::try_from(end - offset).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
            buffer.set_len(len)?;
            let result = self.reads.device.read_at(&mut buffer, offset);
            result.map_err(|source| self.reads.disk.io_error("reading an object", source))?;
            offset += len as u64;
        }
        Ok(())
    }

    /// Loads and verifies the windows (1 MiB body ranges) of `range` that are not ready to send. Blocks. An I/O error is returned here
    /// instead of causing a SIGBUS later.
    pub(super) fn load_and_verify(&self, range: &Range<u64>) -> Result<(), CacheError> {
        for window in ExtentDescription::window_indices(range) {
            let window_range = self.description.window_range(window);
            if self.is_ready(&window_range) {
                continue;
            }
            let _guard = self.description.verify_lock.lock();
            // Check again, because another reader may have verified the window while this thread waited for the lock.
            if self.is_ready(&window_range) {
                continue;
            }
            let file = self.reads.disk.mapped_file();
            let file_range = self.to_file_range(&window_range);
            if self.was_verified(&window_range)
                && file.is_some_and(|file| !file.is_resident(file_range))
            {
                self.report_page_eviction();
            }
            self.record_pack_tail();
            self.reads.zero_copy.count_cold();
            if self.description.meta.len < CHUNK {
                self.reads.disk.frames().budget.record_small_miss(file_range.len + BLOCK_BYTES);
            }
            self.read_ahead(window_range.start, range.end.max(window_range.end));
            match file {
                Some(file) => file.verify(file_range, || self.check_window(window))?,
                None => self.check_window(window)?,
            }
        }
        Ok(())
    }

    /// Records whether the body ends in the disk block to which small objects are still being appended. Each append evicts that block from
    /// the page cache, which must not be mistaken for memory pressure. Call this before reading the body.
    fn record_pack_tail(&self) {
        let description = &self.description;
        let mark =
            self.reads.pack_tail.write_counter_at(description.body_offset + description.meta.len);
        description.tail_mark.store(mark.map_or(0, NonZeroU64::get), Ordering::Relaxed);
    }

    /// Reports memory pressure, because a page of this body has left the page cache. Appending a small object to the body's last block also
    /// drops a page. If that may be the cause, reports nothing.
    fn report_page_eviction(&self) {
        let mark = NonZeroU64::new(self.description.tail_mark.load(Ordering::Relaxed));
        if mark.is_none_or(|mark| !self.reads.pack_tail.is_written_since(mark)) {
            self.reads.pressure.record_page_eviction(self.reads.uptime_ms(Instant::now()));
        }
    }

    /// Starts prefetching up to 2 MiB of the body range `from..end`, so that disk reads overlap with verification.
    fn read_ahead(&self, from: u64, end: u64) {
        let Some(file) = self.reads.device.file() else { return };
        let end = end.min(from + 2 * WINDOW_BYTES);
        if self.description.meta.len >= LONG_BODY_BYTES
            && self.reads.read_folios(self.to_file_range(&(from..end)))
        {
            return;
        }
        for offset in (from..end).step_by(READ_AHEAD_BYTES) {
            let len = (end - offset).min(READ_AHEAD_BYTES as u64);
            file.will_need(self.description.body_offset + offset, len);
        }
    }

    /// Reads the 1 MiB body range with index `window`, and verifies its checksums. Blocks.
    pub(super) fn check_window(&self, window: u64) -> Result<(), CacheError> {
        let window_range = self.description.window_range(window);
        let mut buffer = self.reads.disk.short_buffer(CHUNK_BYTES)?;
        for offset in window_range.clone().step_by(CHUNK_BYTES) {
            buffer.set_len(
                usize::try_from((window_range.end - offset).min(CHUNK)).unwrap_or(CHUNK_BYTES),
            )?;
            self.read(&mut buffer, offset, WaitPolicy::ForDisk)?;
            self.check_chunk(offset / CHUNK, &buffer)?;
        }
        self.description.set_verified(window);
        Ok(())
    }

    /// Verifies `bytes` against the checksum of chunk number `chunk`. Blocks if the checksums must be loaded first.
    fn check_chunk(&self, chunk: u64, bytes: &[u8]) -> Result<(), CacheError> {
        let checksums = match self.description.checksums.get() {
            Some(checksums) => checksums,
            None => self.load_checksums()?,
        };
        let expected = usize::try_from(chunk).ok().and_then(|chunk| checksums.get(chunk));
        if expected == Some(&crc32c(bytes).to_le_bytes()) {
            Ok(())
        } else {
            Err(self.drop_as_corrupt())
        }
    }

    fn load_checksums(&self) -> Result<&[[u8; 4]], CacheError> {
        let description = &self.description;
        let mut trailer = vec![0; description.trailer_len()];
        self.read_from_disk(&mut trailer, description.trailer_offset)?;
        self.parse_and_cache_checksums(&trailer)
    }

    fn parse_and_cache_checksums(&self, trailer: &[u8]) -> Result<&[[u8; 4]], CacheError> {
        let checksums =
            self.description.parse_checksums(trailer).ok_or_else(|| self.drop_as_corrupt())?;
        Ok(self.description.checksums.get_or_init(|| checksums.into()))
    }

    fn drop_as_corrupt(&self) -> CacheError {
        self.drop_damaged();
        CacheError::Corrupt { key: self.description.meta.key.clone() }
    }

    /// Fills a buffer from a file offset in this extent. Blocks.
    fn read_from_disk(&self, buffer: &mut [u8], offset: u64) -> Result<(), CacheError> {
        let read = || self.reads.device.read_at(buffer, offset);
        let key =
            (!self.location.is_part_or_internal()).then_some(self.description.meta.key.as_str());
        match self.reads.read_with_retry("reading an object", read) {
            Err(error) if self.reads.should_drop_object(&error, key) => {
                self.drop_damaged();
                Err(error)
            }
            outcome => outcome,
        }
    }

    /// Drops the object, so that the next reader gets a miss.
    fn drop_damaged(&self) {
        self.is_revoked.store(true, Ordering::Relaxed);
        self.reads.catalog.drop_unusable(&self.description, self.location, Removal::Corrupt);
    }
}
