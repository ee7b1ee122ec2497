//! [`MemoryPools`]: the frames and buffers that all disks of a set share.
use std::sync::Arc;

use straightway_buffer::{BufferError, BufferPool, LargeBufferPool, PoolConfig};

use super::FrameCache;
use crate::format::units::LONG_BUFFER_BYTES;
use crate::memory::system::usable_memory;
use crate::sys::memory::memory_bytes;

/// Long buffers in huge pages that are kept for the next bodies: 12 MiB.
pub(crate) const KEPT_LONG_BUFFERS: usize = 48;

/// The frames and buffer pools of a cache. Clones share the memory. So a further disk adds none, and the disk with the
/// hottest bodies gets the most frames.
#[derive(Debug, Clone)]
pub(crate) struct MemoryPools {
    pub(crate) frames: Arc<FrameCache>,
    pub(crate) short: LargeBufferPool,
    /// Buffers for long bodies that get no frame. A pool of its own, because idle buffers of one size would leave no
    /// room in a pool for those of another.
    pub(crate) long: BufferPool,
    /// Buffers for long bodies, used while a few slow bodies hold all buffers of `long`.
    pub(crate) spare: BufferPool,
}

impl MemoryPools {
    pub(crate) fn new() -> Result<Self, BufferError> {
        let short = PoolConfig { name: "cache", max_bytes_held: 8 << 20, ..PoolConfig::default() };
        let spare = PoolConfig {
            name: "spare",
            classes: vec![LONG_BUFFER_BYTES],
            max_bytes_held: 4 << 20,
            thread_cache: 0,
            ..PoolConfig::tiered()
        };
        Ok(Self {
            frames: Arc::new(FrameCache::new(usable_memory().unwrap_or(memory_bytes() as u64))),
            short: LargeBufferPool::new(short),
            long: BufferPool::in_huge_pages("long", LONG_BUFFER_BYTES, KEPT_LONG_BUFFERS)?,
            spare: BufferPool::new(spare)?,
        })
    }
}
