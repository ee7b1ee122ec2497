//! The compression of a message's payload. Without the feature `zstd`, payloads are sent plain and compressed ones refused.
use straightway_buffer::{BufferPool, PooledBuffer};

#[cfg(feature = "zstd")]
use crate::compress::{EVENTS, plain_len};
use crate::error::CodecError;

/// Compresses `plain` and appends the result to `into`. Returns `false` and appends nothing if the result is not smaller or does not fit.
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
    // Check the limit again, because a zstd frame need not declare its size, and the pool may have returned a buffer larger than `limit`.
    if EVENTS.decompress(packed, &mut plain)? > limit {
        return Err(CodecError::TooLarge { limit });
    }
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

#[cfg(test)]
#[cfg(feature = "zstd")]
mod tests {
    use straightway_buffer::PoolConfig;

    use super::*;

    #[test]
    fn the_limit_applies_to_a_frame_without_a_size() {
        // The magic number, a header without a size, and one uncompressed block of five bytes (RFC 8878 §3.1.1).
        let packed = b"\x28\xb5\x2f\xfd\x00\x00\x29\x00\x00hello";
        let pool = BufferPool::new(PoolConfig::tiered()).expect("a pool");
        assert_eq!(unpack(packed, &pool, 5).expect("it fits").len(), 5);
        assert!(matches!(unpack(packed, &pool, 4), Err(CodecError::TooLarge { limit: 4 })));
    }
}
