//! Other names for the pools and their buffers. Code that does not use these names needs only the root of the crate.
//!
//! Most items are re-exports. The rest exist only for compatibility: explicit deallocation is unnecessary because a dropped buffer returns
//! to its pool, and [`BufferPool::stats`](crate::BufferPool::stats) provides the statistics of every pool.
//!
//! ```
//! use straightway_buffer::compat::buffer_pool::{get_buffer, return_buffer};
//! use straightway_buffer::compat::{LargeBufferPool, PoolConfig, PooledBuffer};
//!
//! let mut small = get_buffer(300);
//! small.extend_from_slice(b"straight");
//! return_buffer(small);
//!
//! let pool = LargeBufferPool::new(PoolConfig::default());
//! let large: PooledBuffer<'_> = pool.acquire(10_000)?;
//! drop(large);
//! assert_eq!((pool.stats().misses, pool.stats().returns), (1, 1));
//! # Ok::<(), straightway_buffer::BufferError>(())
//! ```
use std::ops::Deref;

use crate::cursor::ZeroCopyBuffer;
use crate::exact::MemoryPool;

pub use crate::config::PoolConfig;
pub use crate::packet::PacketBuffer;
pub use crate::shared::SharedPacket;
pub use crate::stats::PoolStats;
pub use crate::tiered::{BufferTier, LargeBufferPool};

/// A thread-local pool of packet buffers of 256, 512 and 1500 bytes.
pub mod buffer_pool {
    pub use crate::packet::{get_buffer, return_buffer};
}

/// An alias of [`crate::PooledBuffer`] for code that expects a lifetime parameter. The lifetime has no effect, because a buffer may outlive
/// its pool.
// The alias goes through `Deref::Target` so that it uses `'a`. With a plain alias, `struct Held<'a>(PooledBuffer<'a>)` would fail to
// compile with an unused lifetime.
pub type PooledBuffer<'a> = <&'a crate::pooled::PooledBuffer as Deref>::Target;

/// The state of a [`MemoryPool`], from [`MemoryPool::get_stats`].
///
/// ```
/// use straightway_buffer::MemoryPool;
///
/// let pool = MemoryPool::new(4096);
/// let in_use = pool.allocate(1000)?;
/// let idle = pool.allocate(2000)?;
/// drop(idle);
/// let stats = pool.get_stats();
/// println!("{} bytes allocated, {} buffers idle", stats.total_allocated, stats.total_pooled);
/// assert_eq!((stats.pool_count, stats.total_pooled), (7, 1));
/// # drop(in_use);
/// # Ok::<(), straightway_buffer::BufferError>(())
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryPoolStats {
    /// Bytes ever allocated.
    pub total_allocated: u64,
    /// Bytes freed so far.
    pub total_freed: u64,
    /// Number of size classes.
    pub pool_count: usize,
    /// Number of idle buffers.
    pub total_pooled: u64,
}

impl MemoryPool {
    /// Returns a buffer to the pool, as dropping it does.
    pub fn deallocate(&self, buffer: ZeroCopyBuffer) {
        drop(buffer);
    }

    /// Returns the number of size classes and idle buffers, and the total bytes allocated and freed.
    pub fn get_stats(&self) -> MemoryPoolStats {
        let stats = self.pool.stats();
        let (total_allocated, total_freed) = self.pool.store().lifetime_bytes();
        let total_pooled = self.pool.store().block_count().saturating_sub(stats.outstanding);
        MemoryPoolStats { total_allocated, total_freed, pool_count: self.classes, total_pooled }
    }
}
