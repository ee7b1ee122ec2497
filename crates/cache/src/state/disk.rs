//! [`Disk`], the cache file and the means to read and write it.
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use straightway_buffer::{BufferError, PooledBuffer};

use crate::device::{CacheFile, Device};
use crate::error::CacheError;
use crate::format::extent::{ExtentHeader, MAX_HEADER_BYTES};
use crate::format::layout::FileLayout;
use crate::format::units::{BLOCK, BLOCK_BYTES, LONG_BUFFER_BYTES};
use crate::frames::FrameCache;
use crate::frames::buffer::BodyBuffer;
use crate::frames::pools::{MemoryPools, POOLED_LONG_BUFFERS};
use crate::io::IoEngine;
use crate::io::pool::BlockingPool;
use crate::state::pack_tail::PackTail;
use crate::stats::CacheCounters;

/// Low-level access to the cache file: the device, the I/O backend and the buffer pools. Deals in bytes, not objects.
pub(crate) struct Disk {
    pub(crate) path: PathBuf,
    pub(crate) layout: FileLayout,
    /// Large extents begin at multiples of this many bytes.
    pub(crate) align: u64,
    /// The device, for reads and writes on threads that may block.
    pub(crate) device: Arc<dyn Device>,
    /// The I/O backend, for reads and writes on threads that must not block.
    pub(crate) io: Arc<dyn IoEngine>,
    pub(crate) blocking_pool: Arc<BlockingPool>,
    pub(crate) memory: MemoryPools,
    pub(crate) counters: Arc<CacheCounters>,
    pub(crate) pack_tail: Arc<PackTail>,
    /// The number of flushes that have failed. Locked during a flush.
    pub(crate) failed_flushes: Mutex<u64>,
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Disk {
    /// The size of one region of the cache file, in bytes.
    pub(crate) fn region_size(&self) -> u64 {
        self.layout.region_size
    }

    /// The cache file if it is mapped.
    pub(crate) fn mapped_file(&self) -> Option<&CacheFile> {
        self.device.file().filter(|file| file.is_mapped())
    }

    /// Flushes the device. On success, returns the total number of earlier flushes that failed.
    ///
    /// A failed flush may lose the writes of all threads, but the OS reports the error to only one of them. So a write is durable only if
    /// this count is unchanged since before the write.
    pub(crate) fn flush(&self) -> io::Result<u64> {
        let mut failed_flushes = self.failed_flushes.lock();
        self.device.sync().inspect_err(|_| *failed_flushes += 1)?;
        Ok(*failed_flushes)
    }

    /// Flushes the device. `failed_flushes` is the failure count from before the caller's writes. Fails if any flush has failed since then,
    /// because those writes may be lost.
    pub(crate) fn flush_since(&self, failed_flushes: u64) -> io::Result<()> {
        if self.flush()? == failed_flushes {
            Ok(())
        } else {
            Err(io::Error::other("an earlier flush of the device has failed"))
        }
    }

    /// Returns the RAM cache for large bodies, which all disks of a multi-disk cache share.
    pub(crate) fn frames(&self) -> &FrameCache {
        &self.memory.frames
    }

    /// Acquires an empty buffer with room for `len` bytes from the pool of small buffers.
    pub(crate) fn short_buffer(&self, len: usize) -> Result<PooledBuffer, BufferError> {
        self.memory.short.acquire(len)
    }

    /// Acquires an empty buffer with room for `len` bytes, without using up the pooled buffers for long bodies.
    pub(crate) fn spare_buffer(&self, len: usize) -> Result<PooledBuffer, BufferError> {
        self.memory.spare.acquire(len)
    }

    /// Acquires a pooled buffer with room for one journal block.
    pub(crate) fn journal_block(&self) -> io::Result<PooledBuffer> {
        self.aligned_buffer(BLOCK)
    }

    /// Acquires a pooled buffer with room for `len` bytes, aligned for direct I/O.
    pub(crate) fn aligned_buffer(&self, len: usize) -> io::Result<PooledBuffer> {
        self.short_buffer(len).map_err(|error| io::Error::new(io::ErrorKind::OutOfMemory, error))
    }

    /// Acquires an empty buffer for writing a long body. `written` is the number of bytes written so far, and `remaining` is the number
    /// remaining, if known. Tries the RAM cache's memory first. Otherwise takes a large pooled buffer if `remaining` would fill it, or else
    /// returns `None`. Implements [`RawDiskCache::body_buffer`](crate::RawDiskCache::body_buffer).
    pub(crate) fn body_buffer(
        &self,
        written: u64,
        remaining: Option<u64>,
    ) -> Result<Option<BodyBuffer>, BufferError> {
        match self.memory.frames.allocate_buffer(written, remaining) {
            None => Ok(self.long_buffer(remaining.unwrap_or(0))?.map(BodyBuffer::from)),
            frame_buffer => Ok(frame_buffer),
        }
    }

    /// Acquires a large buffer if the `remaining` bytes of a body would fill it. Returns `None` otherwise, so that a short body
    /// does not waste memory.
    pub(crate) fn long_buffer(&self, remaining: u64) -> Result<Option<PooledBuffer>, BufferError> {
        if remaining < LONG_BUFFER_BYTES as u64 {
            return Ok(None);
        }
        let has_pooled_buffer = self.memory.long.stats().outstanding < POOLED_LONG_BUFFERS as u64;
        let pool = if has_pooled_buffer { &self.memory.long } else { &self.memory.spare };
        pool.acquire(LONG_BUFFER_BYTES).map(Some)
    }

    pub(crate) fn io_error(&self, operation: &'static str, source: io::Error) -> CacheError {
        self.counters.io_errors.add(1);
        CacheError::Io { what: operation, path: self.path.clone(), source }
    }

    /// Returns the size of the first read for the header at `offset`: one block, or less at the end of the file.
    /// [`Self::longer_header_len`] tells whether a second read is needed.
    pub(crate) fn header_read_len(&self, offset: u64) -> usize {
        usize::try_from((self.layout.size - offset).min(BLOCK_BYTES)).unwrap_or(0)
    }

    /// Returns the full length of the header at `offset`, if the bytes read so far (`prefix`) hold only its beginning. Returns `None` if
    /// the header is complete or invalid.
    pub(crate) fn longer_header_len(&self, prefix: &[u8], offset: u64) -> Option<usize> {
        let len = ExtentHeader::peek_len(prefix)?.min(MAX_HEADER_BYTES);
        let is_in_bounds = len as u64 <= self.layout.size - offset;
        (len > prefix.len() && is_in_bounds).then_some(len)
    }

    /// Reads the header of the object or body part at file offset `offset`. Blocks.
    pub(crate) fn read_header(&self, offset: u64) -> io::Result<PooledBuffer> {
        let mut len = self.header_read_len(offset);
        loop {
            let mut buffer = self.aligned_buffer(len)?;
            buffer.set_len(len).map_err(io::Error::other)?;
            self.device.read_at(&mut buffer, offset)?;
            match self.longer_header_len(&buffer, offset) {
                Some(header_len) => len = header_len,
                None => return Ok(buffer),
            }
        }
    }
}
