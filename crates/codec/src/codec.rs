//! The common interface of the encodings.
use straightway_buffer::{BufferPool, PooledBuffer};

use crate::error::CodecError;
use crate::output::{FIRST_BUFFER_BYTES, MAX_MESSAGE_BYTES};

/// An encoding of values of type `T`.
pub trait Codec<T> {
    /// The result of [`Self::access`]: a reference into the bytes if the encoding allows it.
    type View<'a>
    where
        Self: 'a,
        T: 'a;

    /// The media type of the bytes.
    fn content_type(&self) -> &'static str;

    /// Appends the encoded value to a buffer, and returns its length.
    ///
    /// # Errors
    /// [`CodecError::Full`] when it does not fit. The buffer is then unchanged, but the call may take as long as a successful one.
    fn encode_into(&self, value: &T, into: &mut PooledBuffer) -> Result<usize, CodecError>;

    /// Decodes an owned value, which does not borrow from `bytes`.
    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError>;

    /// Validates the bytes and reads the value in place, if the encoding allows that.
    fn access<'a>(&'a self, bytes: &'a [u8]) -> Result<Self::View<'a>, CodecError>
    where
        T: 'a;

    /// Encodes `value` into a buffer from `pool`. The buffer may have no spare capacity afterwards.
    ///
    /// This crate's codecs serialise the value only once. Output that overflows the first buffer passes through thread-local scratch memory
    /// (up to about 4 MiB is retained), which is never wiped. For secrets, use [`Self::encode_into`].
    ///
    /// The default implementation retries [`Self::encode_into`], quadrupling the buffer size until the value fits.
    ///
    /// # Errors
    /// [`CodecError::TooLarge`] if the message exceeds 16 MiB, or [`CodecError::Buffer`] if no buffer is available.
    fn encode(&self, value: &T, pool: &BufferPool) -> Result<PooledBuffer, CodecError> {
        let mut len = FIRST_BUFFER_BYTES;
        loop {
            let mut buffer = pool.acquire(len)?;
            match self.encode_into(value, &mut buffer) {
                Err(CodecError::Full { .. }) if len < MAX_MESSAGE_BYTES => {
                    len = buffer.capacity().saturating_mul(4).min(MAX_MESSAGE_BYTES);
                }
                Ok(_) if buffer.len() <= MAX_MESSAGE_BYTES => return Ok(buffer),
                Ok(_) | Err(CodecError::Full { .. }) => {
                    return Err(CodecError::TooLarge { limit: MAX_MESSAGE_BYTES });
                }
                Err(error) => return Err(error),
            }
        }
    }
}
