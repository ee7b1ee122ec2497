//! Settings of a pool.
use std::time::Duration;

/// What a pool does when it has no idle buffer, and allocating one would exceed [`PoolConfig::max_bytes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Exhaustion {
    /// Allocate beyond the limit. [`PoolStats::high_water_bytes`](crate::PoolStats::high_water_bytes) shows by how
    /// much.
    #[default]
    Allocate,
    /// Fail with [`crate::BufferError::Exhausted`].
    Fail,
    /// Block the thread until a buffer is returned to the pool, or fail after this timeout. Do not use this in async tasks.
    Wait(Duration),
}

/// Settings of a [`crate::BufferPool`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolConfig {
    /// The pool's name, as shown in statistics.
    pub name: &'static str,
    /// The pool's size classes: the buffer sizes in bytes that it retains for reuse.
    pub classes: Vec<usize>,
    /// Alignment of every buffer, a power of two: 4096 for O_DIRECT, 64 for packets.
    pub align: usize,
    /// Maximum total bytes of idle buffers, including those in per-thread caches. Buffers that are returned beyond this limit are freed, so
    /// it is never exceeded.
    pub max_bytes_held: usize,
    /// Maximum total bytes of all buffers, in use and idle. Only [`Exhaustion::Allocate`] exceeds it.
    pub max_bytes: usize,
    /// The policy for when `max_bytes` is reached.
    pub exhaustion: Exhaustion,
    /// Maximum number of idle buffers per size class in each thread's cache.
    ///
    /// Each class is also capped at 256 KiB or two buffers, whichever is more, and buffers above 256 KiB are never cached. All thread
    /// caches together must fit into half of `max_bytes_held`. Pools that enforce `max_bytes` have no thread caches, so that every thread
    /// can use all idle buffers.
    pub thread_cache: usize,
    /// Whether each buffer is zeroed when it returns to the pool. Use this for sensitive data; it costs one write of the whole buffer.
    pub wipe: bool,
}

impl PoolConfig {
    /// Settings for buffers of 4, 16 and 64 KiB, aligned for O_DIRECT.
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

    /// Settings for buffers of 256, 512, 1500, 2048 and 9216 bytes and 64 KiB, the usual sizes for packets.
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
