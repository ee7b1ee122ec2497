//! A cursor over a pooled buffer: one position to write at, one to read from.
use std::io;

use bytes::Bytes;

use crate::copy::{Reason, copy_counted};
use crate::error::BufferError;
use crate::pooled::PooledBuffer;
use crate::raw::buf_mut::{FixedBuffer, fixed_buf_mut};
use crate::shared::SharedPacket;

/// A buffer of an exact size with one position for writing and one for reading.
///
/// Reads end at the last written byte. A write that does not fit returns the number of bytes written. Copies are
/// counted under [`Reason::Cursor`]; [`Self::read_slice`] reads without copying.
///
/// ```
/// use straightway_buffer::MemoryPool;
///
/// let pool = MemoryPool::new(64 * 1024);
/// let mut buffer = pool.allocate(8)?;
/// assert_eq!(buffer.write(b"straightway"), 8, "as much as fits");
/// assert_eq!((buffer.len(), buffer.remaining()), (8, 0));
/// let mut word = [0; 5];
/// assert_eq!(buffer.read(&mut word), 5);
/// assert_eq!((&word, buffer.read_slice(10)), (b"strai", &b"ght"[..]));
/// buffer.seek(2)?;
/// assert_eq!(buffer.read_slice(3), b"rai");
/// # Ok::<(), straightway_buffer::BufferError>(())
/// ```
#[derive(Debug)]
pub struct ZeroCopyBuffer {
    buffer: PooledBuffer,
    /// The write limit in bytes. The underlying buffer's capacity may be larger.
    size: usize,
    read_at: usize,
}

impl ZeroCopyBuffer {
    /// Clears `buffer`, and creates a cursor over its full capacity.
    pub fn new(mut buffer: PooledBuffer) -> Self {
        buffer.clear();
        let size = buffer.capacity();
        Self { buffer, size, read_at: 0 }
    }

    pub(crate) fn with_exact_size(buffer: PooledBuffer, size: usize) -> Self {
        Self { size, ..Self::new(buffer) }
    }

    /// Appends as much as fits. Returns the number of bytes written.
    #[must_use = "the bytes that did not fit were not written"]
    pub fn write(&mut self, bytes: &[u8]) -> usize {
        let fitting = &bytes[..bytes.len().min(self.remaining())];
        self.buffer.fill_from(fitting, Reason::Cursor)
    }

    /// Appends all of `bytes`. If they do not fit, fails and appends nothing.
    ///
    /// # Errors
    /// [`BufferError::BeyondCapacity`].
    pub fn write_all(&mut self, bytes: &[u8]) -> Result<(), BufferError> {
        if bytes.len() > self.remaining() {
            let len = self.len().saturating_add(bytes.len());
            return Err(BufferError::BeyondCapacity { len, capacity: self.size });
        }
        self.buffer.fill_from(bytes, Reason::Cursor);
        Ok(())
    }

    /// Copies unread bytes to `into`. Returns the number of bytes copied, which is 0 if all data has been read.
    pub fn read(&mut self, into: &mut [u8]) -> usize {
        let read = copy_counted(into, &self.buffer[self.read_at..], Reason::Cursor);
        self.read_at += read;
        read
    }

    /// Reads up to `len` bytes without copying them.
    pub fn read_slice(&mut self, len: usize) -> &[u8] {
        let start = self.read_at;
        self.read_at += len.min(self.unread());
        &self.buffer[start..self.read_at]
    }

    /// Sets the read position, as an offset from the start of the buffer.
    ///
    /// # Errors
    /// Returns [`BufferError::BeyondWritten`] if `position` is past the written data.
    pub fn seek(&mut self, position: usize) -> Result<(), BufferError> {
        let len = self.len();
        if position > len {
            return Err(BufferError::BeyondWritten { position, len });
        }
        self.read_at = position;
        Ok(())
    }

    /// Bytes written.
    pub fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Whether nothing was written.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Bytes that can still be written.
    pub fn remaining(&self) -> usize {
        self.size - self.buffer.len()
    }

    /// Bytes written and not yet read.
    pub fn unread(&self) -> usize {
        self.buffer.len() - self.read_at
    }

    /// All written bytes.
    pub fn written(&self) -> &[u8] {
        &self.buffer
    }

    /// Shares all written bytes without copying or allocating.
    pub fn share(self) -> SharedPacket {
        self.buffer.share()
    }

    /// Converts the written data into immutable [`Bytes`] without copying it.
    pub fn freeze(self) -> Bytes {
        self.buffer.freeze()
    }
}

impl io::Write for ZeroCopyBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(Self::write(self, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl io::Read for ZeroCopyBuffer {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        Ok(Self::read(self, into))
    }
}

impl FixedBuffer for ZeroCopyBuffer {
    #[inline]
    fn spare_len(&self) -> usize {
        self.remaining()
    }

    #[inline]
    fn spare(&mut self) -> &mut [u8] {
        let room = self.remaining();
        &mut self.buffer.spare()[..room]
    }

    #[inline]
    fn mark_filled(&mut self, len: usize) {
        self.buffer.mark_filled(len);
    }
}

fixed_buf_mut!(ZeroCopyBuffer);
