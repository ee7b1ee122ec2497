//! Settings of a pool.
use std::time::Duration;

/// The policy for when no buffer is idle and another one would exceed [`PoolConfig::max_bytes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Exhaustion {
    /// Allocate beyond the limit. [`PoolStats::high_water_bytes`](crate::PoolStats::high_water_bytes) shows by how
    /// much.
    #[default]
    Allocate,
    /// Fail with [`crate::BufferError::Exhausted`].
    Fail,
    /// Block the thread until a buffer returns, and fail after this timeout. Not for async tasks.
    Wait(Duration),
}

/// Settings of a [`crate::BufferPool`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolConfig {
    /// Name in statistics.
    pub name: &'static str,
    /// Sizes of the buffers that are kept, in bytes.
    pub classes: Vec<usize>,
    /// Alignment of every buffer, a power of two: 4096 for O_DIRECT, 64 for packets.
    pub align: usize,
    /// Bytes that may be idle, in the shared store and in the caches of all threads together. Buffers that return
    /// beyond this limit are freed, so it is never exceeded.
    pub max_bytes_held: usize,
    /// Bytes that may exist at once, in use and idle. Only [`Exhaustion::Allocate`] exceeds it.
    pub max_bytes: usize,
    /// The policy for when `max_bytes` is reached.
    pub exhaustion: Exhaustion,
    /// Buffers of each class that a thread's cache may hold. The cache holds fewer large buffers: at most 256 KiB of
    /// each class, but at least two buffers, and none above 256 KiB. A thread has a cache only if the caches of all
    /// threads fit into half of `max_bytes_held`. Pools that may refuse a buffer have no caches, so that every thread
    /// can use all idle buffers.
    pub thread_cache: usize,
    /// Overwrite every buffer with zeros when it returns. For secrets; it costs a pass over the memory.
    pub wipe: bool,
}

impl PoolConfig {
    /// 4, 16 and 64 KiB, aligned for O_DIRECT.
    pub fn tiered() -> Self {
        Self {
            name: "buffers",
            classes: vec![4 << 10, 16 << 10, 64 << 10],
            align: 4096,
            max_bytes_held: 16 << 20,
            max_bytes: 256 << 20,
            exhaustion: Exhaustion::Allocate,
            thread_cache: 32,
            wipe: false,
        }
    }

    /// 256, 512, 1500, 2048 and 9216 bytes and 64 KiB, the usual sizes for packets.
    pub fn packets() -> Self {
        Self {
            name: "packets",
            classes: vec![256, 512, 1500, 2048, 9216, 64 << 10],
            align: 64,
            ..Self::tiered()
        }
    }
}

impl Default for PoolConfig {
    fn default() -> Self {
        Self::tiered()
    }
}
