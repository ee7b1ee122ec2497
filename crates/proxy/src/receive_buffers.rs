//! The buffers into which bodies are received. The cache writes them to the device without a copy.
use straightway_buffer::{BufferError, BufferTier, LargeBufferPool, PoolConfig, PooledBuffer};

/// Bytes of a long body that are received at a time. Each read costs a system call, and an acknowledgement for the origin.
const LONG_BYTES: usize = 256 * 1024;

/// The cache's own buffers, and larger ones for long bodies.
#[derive(Debug)]
pub(crate) struct ReceiveBuffers {
    of_cache: LargeBufferPool,
    /// A pool of its own, because idle buffers of one size would leave no room in a pool for those of another.
    long: LargeBufferPool,
}

impl ReceiveBuffers {
    pub(crate) fn new(of_cache: LargeBufferPool) -> Self {
        let config =
            PoolConfig { name: "receive", max_bytes_held: 4 << 20, ..PoolConfig::default() };
        Self { of_cache, long: LargeBufferPool::with_tiers(config, [LONG_BYTES; 3]) }
    }

    /// The next buffer for a body of which `left` bytes are missing, if that is known. A long buffer is always filled, so a body
    /// never holds much more memory than its length.
    pub(crate) fn acquire(&self, left: Option<u64>) -> Result<PooledBuffer, BufferError> {
        let left = left.map(|left| usize::try_from(left).unwrap_or(usize::MAX));
        if left.is_some_and(|left| left >= LONG_BYTES) {
            return self.long.acquire(LONG_BYTES);
        }
        self.of_cache.acquire_tier(left.and_then(BufferTier::for_size).unwrap_or(BufferTier::Large))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_gets_a_long_buffer_if_it_is_sure_to_fill_it() {
        let buffers = ReceiveBuffers::new(LargeBufferPool::new(PoolConfig::default()));
        for (left, kib) in [
            (Some(1000), 4),
            (Some((256 << 10) - 1), 64),
            (Some(256 << 10), 256),
            (Some(u64::MAX), 256),
            (None, 64),
        ] {
            let buffer = buffers.acquire(left).expect("a buffer");
            assert_eq!((buffer.capacity(), buffer.as_ptr().addr() % 4096), (kib << 10, 0));
        }
    }
}
