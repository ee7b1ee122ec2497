//! [`MemoryPools`]: the frames and buffers that all disks of a set share.
use std::sync::Arc;

use straightway_buffer::{BufferError, BufferPool, LargeBufferPool, PoolConfig};

use super::FrameCache;
use crate::format::units::LONG_BUFFER_BYTES;
use crate::logged::LoggedResult as _;
use crate::memory::system::usable_memory;
use crate::sys::memory::memory_bytes;

/// The number of 256 KiB body buffers that are pooled in huge pages (12 MiB in total).
pub(crate) const POOLED_LONG_BUFFERS: usize = 48;

/// The in-memory body cache and the I/O buffer pools, shared by all disks through clones. Adding a disk therefore needs no more of this
/// memory, and the disk with the hottest bodies uses the most.
#[derive(Debug, Clone)]
pub(crate) struct MemoryPools {
    pub(crate) frames: Arc<FrameCache>,
    pub(crate) short: LargeBufferPool,
    /// Buffers for large bodies that bypass the in-memory body cache. Separate from `short`, because idle buffers of one size would crowd
    /// out the other size.
    pub(crate) long: BufferPool,
    /// Fallback buffers for large bodies, used when slow transfers have exhausted the `long` pool.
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
            frames: Arc::new(FrameCache::new(
                usable_memory()
                    .ok_or_log("the size of the memory cannot be read")
                    .flatten()
                    .unwrap_or(memory_bytes() as u64),
            )),
            short: LargeBufferPool::new(short),
            long: BufferPool::in_huge_pages("long", LONG_BUFFER_BYTES, POOLED_LONG_BUFFERS)?,
            spare: BufferPool::new(spare)?,
        })
    }
}
