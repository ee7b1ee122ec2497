//! A buffer whose first bytes are read while its owner fills the rest.
use bytes::Bytes;

use crate::error::BufferError;
use crate::pooled::PooledBuffer;
use crate::raw::block::{AppendBlock, FilledPrefix};
use crate::raw::buf_mut::{FixedBuffer, fixed_buf_mut};
use crate::store::BlockStore;
use crate::write::fixed_write;

/// An append-only pooled buffer whose filled bytes can be shared while the rest is still being written. Data from a socket can thus go to
/// readers as it arrives, and later to disk as one aligned `O_DIRECT` write. The buffer returns to its pool when the writer and all readers
/// have dropped it.
///
/// ```
/// use std::io::Read as _;
///
/// use straightway_buffer::{AppendBuffer, LargeBufferPool, PoolConfig};
///
/// let pool = LargeBufferPool::new(PoolConfig::default());
/// let mut buffer = AppendBuffer::from(pool.acquire(4096)?);
/// let read = b"straight".as_slice().read(buffer.unfilled())?;
/// buffer.advance(read)?;
/// let first = buffer.filled();
/// let read = b"way".as_slice().read(buffer.unfilled())?;
/// buffer.advance(read)?;
/// assert_eq!((&first[..], &buffer.filled()[..]), (&b"straight"[..], &b"straightway"[..]));
/// assert_eq!(first.as_ptr(), buffer.filled().as_ptr());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct AppendBuffer {
    block: AppendBlock<BlockStore>,
    /// The offset in `block` at which the data starts. The preceding bytes are the unused headroom of the original [`PooledBuffer`].
    start: usize,
}

impl AppendBuffer {
    /// Number of filled bytes.
    pub fn len(&self) -> usize {
        self.block.filled() - self.start
    }

    /// Whether no byte is filled.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory after the filled bytes. It is initialised, but may hold bytes left from an earlier use.
    pub fn unfilled(&mut self) -> &mut [u8] {
        self.block.unfilled()
    }

    /// Marks the first `len` bytes of [`Self::unfilled`] as filled, which makes them immutable.
    ///
    /// # Errors
    /// Returns [`BufferError::BeyondCapacity`] if `len` exceeds the unfilled space.
    pub fn advance(&mut self, len: usize) -> Result<(), BufferError> {
        let capacity = self.unfilled().len();
        if self.block.advance(len) {
            Ok(())
        } else {
            Err(BufferError::BeyondCapacity { len, capacity })
        }
    }

    /// Returns the bytes filled so far without copying them. Creating the [`Bytes`] handle costs one small allocation.
    pub fn filled(&self) -> Bytes {
        Bytes::from_owner(FilledBytes { prefix: self.block.prefix(), start: self.start })
    }
}

/// Converts the buffer without copying. Its existing content becomes the filled part.
impl From<PooledBuffer> for AppendBuffer {
    fn from(buffer: PooledBuffer) -> Self {
        let (block, start, len) = buffer.into_parts();
        Self { block: block.into_append_only(start + len), start }
    }
}

impl FixedBuffer for AppendBuffer {
    #[inline]
    fn spare_len(&self) -> usize {
        self.block.unfilled_len()
    }

    #[inline]
    fn spare(&mut self) -> &mut [u8] {
        self.block.unfilled()
    }

    #[inline]
    fn mark_filled(&mut self, len: usize) {
        self.block.advance(len);
    }
}

fixed_buf_mut!(AppendBuffer);
fixed_write!(AppendBuffer);

struct FilledBytes {
    prefix: FilledPrefix<BlockStore>,
    start: usize,
}

impl AsRef<[u8]> for FilledBytes {
    fn as_ref(&self) -> &[u8] {
        &self.prefix.bytes()[self.start..]
    }
}
