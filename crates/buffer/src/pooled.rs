//! A buffer in use: writable until it is shared.
use std::ops::{Deref, DerefMut};

use bytes::Bytes;

use crate::copy::{Reason, copy_counted};
use crate::error::BufferError;
use crate::raw::buf_mut::{FixedBuffer, fixed_buf_mut};
use crate::store::UniqueBlock;
use crate::write::fixed_write;

/// A writable buffer with one owner. It returns to its pool when it is dropped, on any thread. Dereferences to the
/// bytes filled so far. It is a [`BufMut`](bytes::BufMut) and an [`io::Write`](std::io::Write) of a fixed capacity.
///
/// Space can be reserved in front of the bytes, for headers that are known later:
/// ```
/// use straightway_buffer::{BufferPool, PoolConfig, Reason};
///
/// let pool = BufferPool::new(PoolConfig::packets())?;
/// let mut packet = pool.acquire(100)?;
/// packet.set_headroom(16)?;
/// packet.fill_from(b"payload", Reason::Ingest);
/// packet.prepend(4)?.copy_from_slice(b"head");
/// assert_eq!(&packet[..], b"headpayload");
/// # Ok::<(), straightway_buffer::BufferError>(())
/// ```
// The field order avoids a store-forwarding stall. The compiler writes and moves this struct as a pair of words plus one word. Loading a
// pair of which only one word was just written stalls for about as long as a whole `acquire` takes.
#[derive(Debug)]
#[repr(C)]
pub struct PooledBuffer {
    start: usize,
    len: usize,
    block: UniqueBlock,
}

impl PooledBuffer {
    pub(crate) fn new(block: UniqueBlock) -> Self {
        Self { start: 0, len: 0, block }
    }

    pub(crate) fn from_parts(block: UniqueBlock, start: usize, len: usize) -> Self {
        Self { start, len, block }
    }

    /// The memory, and the start and length of the filled bytes.
    pub(crate) fn into_parts(self) -> (UniqueBlock, usize, usize) {
        (self.block, self.start, self.len)
    }

    /// The buffer's capacity in bytes, excluding the headroom (space reserved in front for headers).
    pub fn capacity(&self) -> usize {
        self.block.capacity() - self.start
    }

    /// Bytes that can still be added.
    pub fn remaining(&self) -> usize {
        self.capacity() - self.len
    }

    /// Sets how many bytes count as filled. The memory is always initialised, but may hold bytes left from an earlier use.
    ///
    /// # Errors
    /// [`BufferError::BeyondCapacity`].
    pub fn set_len(&mut self, len: usize) -> Result<(), BufferError> {
        if len > self.capacity() {
            return Err(BufferError::BeyondCapacity { len, capacity: self.capacity() });
        }
        self.len = len;
        Ok(())
    }

    /// Empties the buffer and removes the headroom.
    pub fn clear(&mut self) {
        self.start = 0;
        self.len = 0;
    }

    /// Empties the buffer and reserves `headroom` bytes in front.
    ///
    /// # Errors
    /// [`BufferError::BeyondCapacity`].
    pub fn set_headroom(&mut self, headroom: usize) -> Result<(), BufferError> {
        let capacity = self.block.capacity();
        if headroom > capacity {
            return Err(BufferError::BeyondCapacity { len: headroom, capacity });
        }
        self.start = headroom;
        self.len = 0;
        Ok(())
    }

    /// Grows the buffer at the front by `len` bytes, taken from the reserved headroom. Returns the new bytes for the caller to fill.
    ///
    /// # Errors
    /// [`BufferError::BeyondCapacity`] if the headroom is smaller.
    pub fn prepend(&mut self, len: usize) -> Result<&mut [u8], BufferError> {
        let beyond = BufferError::BeyondCapacity { len, capacity: self.start };
        self.start = self.start.checked_sub(len).ok_or(beyond)?;
        self.len += len;
        Ok(&mut self[..len])
    }

    /// All memory after the headroom, filled or not.
    #[inline]
    pub fn as_mut_capacity(&mut self) -> &mut [u8] {
        let start = self.start;
        &mut self.block.bytes_mut()[start..]
    }

    /// Appends as much of `src` as fits, and returns the number of bytes appended. Records them in the copy statistics under `reason`.
    pub fn fill_from(&mut self, src: &[u8], reason: Reason) -> usize {
        let start = self.len;
        let taken = copy_counted(&mut self.as_mut_capacity()[start..], src, reason);
        self.len += taken;
        taken
    }

    /// Appends all of `src` and returns `true`, or appends nothing and returns `false` if `src` does not fit. Can use the uninitialised
    /// memory reserved by [`BufferPool::try_reserve`](crate::BufferPool::try_reserve). Does not update the copy statistics.
    #[doc(hidden)]
    pub fn append_reserved(&mut self, src: &[u8]) -> bool {
        let (within, beyond) = src.split_at(src.len().min(self.remaining()));
        if !beyond.is_empty() && !self.block.grow(beyond) {
            return false;
        }
        self.spare()[..within.len()].copy_from_slice(within);
        self.len += src.len();
        true
    }

    /// Shares the filled bytes as [`Bytes`] without copying them, at the cost of one small allocation for the handle. The buffer returns to
    /// its pool when the last clone or slice is dropped.
    pub fn freeze(self) -> Bytes {
        if self.is_empty() { Bytes::new() } else { Bytes::from_owner(self) }
    }
}

impl Deref for PooledBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.block.bytes()[self.start..self.start + self.len]
    }
}

impl DerefMut for PooledBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        let len = self.len;
        &mut self.as_mut_capacity()[..len]
    }
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl FixedBuffer for PooledBuffer {
    #[inline]
    fn spare_len(&self) -> usize {
        self.remaining()
    }

    #[inline]
    fn spare(&mut self) -> &mut [u8] {
        let end = self.start + self.len;
        self.block.bytes_mut().get_mut(end..).unwrap_or_default()
    }

    #[inline]
    fn mark_filled(&mut self, len: usize) {
        self.len += len;
    }
}

fixed_buf_mut!(PooledBuffer);
fixed_write!(PooledBuffer);
