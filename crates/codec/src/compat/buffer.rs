//! A buffer with a position, whose memory returns to a pool.
use std::sync::{Arc, Mutex};

use straightway_buffer::{Reason, copy_counted};

use super::error::ZeroCopyError;
use super::pool::{MemoryPool, lock};

/// A buffer of fixed length with one position for reads and writes, like a file.
///
/// Creating and dropping it lock the pool, so the thread must not hold that lock.
#[derive(Debug)]
pub struct ZeroCopyBuffer {
    data: Vec<u8>,
    position: usize,
    pool: Arc<Mutex<MemoryPool>>,
}

impl ZeroCopyBuffer {
    /// Creates a buffer of `size` zeroed bytes from `pool`, positioned at the start.
    pub fn new(size: usize, pool: Arc<Mutex<MemoryPool>>) -> Self {
        let data = lock(&pool).allocate(size);
        Self { data, position: 0, pool }
    }

    /// Writes as much of `data` as fits, advances the position, and returns the number of bytes written. Never returns an error.
    pub fn write(&mut self, data: &[u8]) -> Result<usize, ZeroCopyError> {
        let written = copy_counted(&mut self.data[self.position..], data, Reason::Cursor);
        self.position += written;
        Ok(written)
    }

    /// Reads from the current position into `buffer`, advances the position, and returns the number of bytes read. Never returns an error.
    pub fn read(&mut self, buffer: &mut [u8]) -> Result<usize, ZeroCopyError> {
        let read = copy_counted(buffer, &self.data[self.position..], Reason::Cursor);
        self.position += read;
        Ok(read)
    }

    /// Sets the read and write position, in bytes from the start of the buffer.
    ///
    /// # Errors
    /// [`ZeroCopyError::InvalidPosition`] if `position` is past the end. The position is left unchanged.
    pub fn seek(&mut self, position: usize) -> Result<(), ZeroCopyError> {
        if position > self.len() {
            return Err(ZeroCopyError::InvalidPosition { position, max: self.len() });
        }
        self.position = position;
        Ok(())
    }

    /// The fixed length of the buffer in bytes.
    pub fn len(&self) -> usize {
        self.data.len()
    }

    /// Whether the buffer's length is 0.
    pub fn is_empty(&self) -> bool {
        self.data.is_empty()
    }

    /// Bytes between the position and the end.
    pub fn remaining(&self) -> usize {
        self.len() - self.position
    }
}

/// Borrows the whole buffer regardless of the position, so that an archive can be read without a copy.
impl AsRef<[u8]> for ZeroCopyBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for ZeroCopyBuffer {
    fn drop(&mut self) {
        lock(&self.pool).deallocate(std::mem::take(&mut self.data));
    }
}
