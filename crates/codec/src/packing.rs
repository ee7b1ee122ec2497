//! The compression of an envelope's payload. Without the feature `zstd`, payloads are sent plain and compressed ones refused.
use straightway_buffer::{BufferPool, PooledBuffer};

#[cfg(feature = "zstd")]
use crate::compress::{EVENTS, plain_len};
use crate::error::CodecError;

/// Appends the compressed form if it is smaller, and returns whether it did.
#[cfg(feature = "zstd")]
pub(crate) fn pack(plain: &[u8], into: &mut PooledBuffer) -> Result<bool, CodecError> {
    Ok(EVENTS.compress(plain, into)?.is_some())
}

/// Decompresses a payload. Fails if the result would exceed `limit` bytes.
#[cfg(feature = "zstd")]
pub(crate) fn unpack(
    packed: &[u8],
    pool: &BufferPool,
    limit: usize,
) -> Result<PooledBuffer, CodecError> {
    let len = plain_len(packed).unwrap_or(limit);
    if len > limit {
        return Err(CodecError::TooLarge { limit });
    }
    let mut plain = pool.acquire(len.max(1))?;
    EVENTS.decompress(packed, &mut plain)?;
    Ok(plain)
}

#[cfg(not(feature = "zstd"))]
#[expect(clippy::unnecessary_wraps, reason = "the signature is the same with zstd")]
pub(crate) fn pack(_: &[u8], _: &mut PooledBuffer) -> Result<bool, CodecError> {
    Ok(false)
}

#[cfg(not(feature = "zstd"))]
pub(crate) fn unpack(_: &[u8], _: &BufferPool, _: usize) -> Result<PooledBuffer, CodecError> {
    Err(CodecError::Compression { what: "message", act: "decompressed without the feature `zstd`" })
}
