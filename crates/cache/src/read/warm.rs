//! Finds out which bytes of an object are in memory, and reads and verifies the others on threads that may block.
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Instant;

use straightway_buffer::PooledBuffer;

use super::object::Pinned;
use crate::error::CacheError;
use crate::format::crc32c;
use crate::format::units::CHUNK_BYTES;
use crate::io::stall;
use crate::observe::Removal;
use crate::state::description::{Description, WINDOW, WINDOW_BYTES, WINDOW_CHUNKS};
use crate::zero_copy::FileRange;

/// Bytes found in memory count as present for this long, except while memory is short.
const RESIDENT_FOR_MS: u64 = 100;

/// Bytes that one call asks the system to read ahead. It finds memory for them first, and on most servers' kernels, a
/// network thread that wants the processor waits until the call returns.
const READ_AHEAD_BYTES: usize = 64 * 1024;

impl Pinned {
    /// The file range that holds a range of the body.
    pub(super) fn place(&self, range: &Range<u64>) -> FileRange {
        FileRange { offset: self.description.body + range.start, len: range.end - range.start }
    }

    /// Whether the range is verified and in memory.
    pub(super) fn is_ready(&self, range: &Range<u64>) -> bool {
        self.is_verified(range) && self.is_resident(self.place(range))
    }

    /// Whether the range was verified since the cache was opened.
    pub(super) fn is_verified(&self, range: &Range<u64>) -> bool {
        Description::windows(range).all(|window| self.description.is_verified(window))
    }

    /// Which range of the body lies in a part of the file, if the part lies in the body.
    pub(super) fn range_at(&self, part: FileRange) -> Option<Range<u64>> {
        if self.description.annex.divided.is_some() {
            // The body lies in other extents.
            return None;
        }
        let start = part.offset.checked_sub(self.description.body)?;
        let end = start.checked_add(part.len)?;
        (end <= self.description.meta.len).then_some(start..end)
    }

    /// Whether a part of the file is in memory. For a small object, the answer is reused for a moment. If it is wrong
    /// then, a send waits for the disk, and nothing worse happens.
    pub(super) fn is_resident(&self, part: FileRange) -> bool {
        self.is_resident_at(part, Instant::now())
    }

    /// As [`Self::is_resident`], for callers that know the time.
    pub(super) fn is_resident_at(&self, part: FileRange, now: Instant) -> bool {
        if self.description.meta.len > WINDOW_BYTES || self.range_at(part).is_none() {
            return self.is_resident_now(part);
        }
        let now_ms = self.reads.up_ms(now);
        if self.reads.pressure.is_on(|| now_ms) {
            return self.is_resident_now(part);
        }
        if self.description.was_resident(now_ms, RESIDENT_FOR_MS) {
            return true;
        }
        let whole = self.place(&(0..self.description.meta.len));
        if self.is_resident_now(whole) {
            self.description.set_resident(now_ms);
            return true;
        }
        part != whole && self.is_resident_now(part)
    }

    /// As [`Self::is_resident`], without reusing an earlier answer.
    fn is_resident_now(&self, part: FileRange) -> bool {
        // Without a mapping the bytes are copied, and the read itself reports missing pages.
        let Some(file) = self.reads.disk.mapped_file() else { return true };
        let part = self.reads.joined.resolve(part);
        part.and_then(|part| file.is_resident(part)).unwrap_or(true)
    }

    /// Reads the bytes from `start` on that are in memory, and returns their number.
    pub(super) fn read_now(&self, buffer: &mut [u8], start: u64) -> Result<usize, CacheError> {
        let read = self.reads.disk.device.read_now(buffer, self.description.body + start);
        let had = read.map_err(|source| self.unreadable(source))?;
        if had.is_some_and(|had| had < buffer.len()) {
            // Where the file is mapped, `warm` finds the missing pages and counts them.
            if self.reads.disk.mapped_file().is_none() {
                self.reads.zero_copy.count_cold();
            }
            // The call has started a read of the missing pages, but has not waited for it.
            stall::forget();
        }
        Ok(had.unwrap_or(0))
    }

    /// Fills the buffer with a verified range. It already holds the first `had` bytes. Blocks.
    pub(super) fn read_rest(
        &self,
        buffer: &mut [u8],
        had: usize,
        range: &Range<u64>,
    ) -> Result<(), CacheError> {
        let start = range.start + had as u64;
        self.warm(&(start..range.end))?;
        let rest = buffer.get_mut(had..).unwrap_or_default();
        let read = self.reads.disk.device.read_at(rest, self.description.body + start);
        read.map_err(|source| self.unreadable(source))
    }

    /// Reads a part of the file that belongs to another object into the page cache.
    pub(super) fn read_through(&self, part: FileRange) -> Result<(), CacheError> {
        let mut buffer = self.reads.disk.buffers.acquire(CHUNK_BYTES)?;
        let (mut at, end) = (part.offset, part.offset.saturating_add(part.len));
        while at < end {
            let len = usize::try_from(end - at).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
            buffer.set_len(len)?;
            let read = self.reads.disk.device.read_at(&mut buffer, at);
            read.map_err(|source| self.reads.disk.io_error("reading an object", source))?;
            at += len as u64;
        }
        Ok(())
    }

    /// Reads and verifies every window of the range that is not both in memory and verified. Runs where blocking is
    /// allowed. Reading through the page cache also prepares the pages for `sendfile`. An I/O error is returned here,
    /// and does not cause a SIGBUS later.
    pub(super) fn warm(&self, range: &Range<u64>) -> Result<(), CacheError> {
        let mut buffer = None;
        for window in Description::windows(range) {
            let bytes =
                window * WINDOW_BYTES..((window + 1) * WINDOW_BYTES).min(self.description.meta.len);
            if self.description.is_verified(window) {
                if self.is_resident_now(self.place(&bytes)) {
                    continue;
                }
                // It was in memory when it was verified.
                self.reads.pressure.note_dropped(self.reads.up_ms(Instant::now()));
            }
            let buffer = match &mut buffer {
                Some(buffer) => buffer,
                none => none.insert(self.reads.disk.buffers.acquire(CHUNK_BYTES)?),
            };
            self.reads.zero_copy.count_cold();
            self.read_ahead(bytes.start, range.end);
            self.verify_window(window, bytes, buffer)?;
        }
        Ok(())
    }

    /// Starts to read this window and the next one while the first is verified.
    fn read_ahead(&self, from: u64, end: u64) {
        let Some(file) = self.reads.disk.device.file() else { return };
        let end = end.min(from + 2 * WINDOW_BYTES);
        for at in (from..end).step_by(READ_AHEAD_BYTES) {
            let len = (end - at).min(READ_AHEAD_BYTES as u64);
            file.will_need(self.description.body + at, len);
        }
    }

    pub(super) fn verify_window(
        &self,
        window: u64,
        bytes: Range<u64>,
        buffer: &mut PooledBuffer,
    ) -> Result<(), CacheError> {
        let first_chunk = window * WINDOW_CHUNKS;
        let chunks =
            usize::try_from((bytes.end - bytes.start).div_ceil(CHUNK_BYTES as u64)).unwrap_or(0);
        let mut sums = [0u8; 4 * (WINDOW / CHUNK_BYTES)];
        let sums = &mut sums[..4 * chunks];
        self.reads
            .disk
            .device
            .read_at(sums, self.description.trailer + 4 * first_chunk)
            .map_err(|source| self.unreadable(source))?;
        let mut at = bytes.start;
        for expected in sums.chunks_exact(4) {
            let len =
                usize::try_from((bytes.end - at).min(CHUNK_BYTES as u64)).unwrap_or(CHUNK_BYTES);
            buffer.set_len(len)?;
            self.reads
                .disk
                .device
                .read_at(buffer, self.description.body + at)
                .map_err(|source| self.unreadable(source))?;
            if crc32c(buffer).to_le_bytes() != expected {
                self.damaged.store(true, Ordering::Relaxed);
                self.reads.catalog.drop_found(&self.description, self.location, Removal::Corrupt);
                return Err(CacheError::Corrupt { key: self.description.meta.key.clone() });
            }
            at += len as u64;
        }
        self.description.set_verified(window);
        Ok(())
    }

    /// Drops an object that cannot be read, so that the next reader gets a miss.
    fn unreadable(&self, source: io::Error) -> CacheError {
        self.damaged.store(true, Ordering::Relaxed);
        self.reads.catalog.drop_found(&self.description, self.location, Removal::Corrupt);
        self.reads.disk.io_error("reading an object", source)
    }
}
