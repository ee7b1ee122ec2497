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

    /// Encodes into a buffer from the pool, which may have no room left after the message.
    ///
    /// The codecs of this crate serialise the value once. Bytes that outgrow the first buffer pass through memory of the
    /// thread, which keeps about 4 MiB at most and is never wiped. For secrets, use [`Self::encode_into`].
    ///
    /// The provided method can only call [`Self::encode_into`], and so repeats it with a buffer of four times the size.
    ///
    /// # Errors
    /// [`CodecError::TooLarge`] beyond 16 MiB, [`CodecError::Buffer`].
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
