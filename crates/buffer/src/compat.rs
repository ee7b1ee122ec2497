//! Alternative forms of the API, under names that the design documents use.
//!
//! Programs written to these names keep working. The rest of the crate does not need them: a buffer returns to its pool when it is
//! dropped, and [`BufferPool::stats`](crate::BufferPool::stats) counts for all pools.
use bytes::BytesMut;

use crate::cursor::ZeroCopyBuffer;
use crate::exact::MemoryPool;
use crate::packet::pool::{Local, allocate, give_back, has_room, take, with_local};

/// The state of a [`MemoryPool`], from [`MemoryPool::get_stats`].
///
/// ```
/// use straightway_buffer::MemoryPool;
///
/// let pool = MemoryPool::new(4096);
/// let (in_use, idle) = (pool.allocate(1000)?, pool.allocate(2000)?);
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
    /// Size classes.
    pub pool_count: usize,
    /// Number of idle buffers.
    pub total_pooled: u64,
}

impl MemoryPool {
    /// Returns a buffer to the pool, as dropping it does.
    pub fn deallocate(&self, buffer: ZeroCopyBuffer) {
        drop(buffer);
    }

    /// The size classes, the idle buffers, and the bytes allocated and freed so far.
    pub fn get_stats(&self) -> MemoryPoolStats {
        let stats = self.pool.stats();
        let (total_allocated, total_freed) = self.pool.store().lifetime_bytes();
        let total_pooled = self.pool.store().blocks().saturating_sub(stats.outstanding);
        MemoryPoolStats { total_allocated, total_freed, pool_count: self.classes, total_pooled }
    }
}

/// As [`take_buffer`](crate::packet::take_buffer), but returns the [`BytesMut`] itself. It reaches the pool again only through
/// [`return_buffer`], and moving it costs time.
///
/// ```
/// use straightway_buffer::packet::{get_buffer, return_buffer};
///
/// let mut buffer = get_buffer(300);
/// buffer.extend_from_slice(b"straightway");
/// return_buffer(buffer);
/// ```
///
/// # Panics
/// If there is no memory for `size` bytes, as [`BytesMut`] does.
#[inline]
pub fn get_buffer(size: usize) -> BytesMut {
    let Some(mut boxed) = take(size) else { return allocate(size) };
    let buffer = std::mem::take(&mut *boxed);
    with_local(|Local { empty, .. }| {
        if has_room(empty) {
            empty.push(boxed);
        }
    });
    buffer
}

/// Returns a buffer to this thread's pool, whether it came from there or not. The pool keeps it in the largest class whose size it
/// still has, and counts memory that was split off or advanced over if no other handle uses it. It frees buffers that are too small
/// or too large, and those above [`PER_CLASS`](crate::packet::PER_CLASS).
#[inline]
pub fn return_buffer(mut buffer: BytesMut) {
    let mut boxed = with_local(|local| local.empty.pop()).flatten().unwrap_or_default();
    std::mem::swap(&mut *boxed, &mut buffer);
    give_back(boxed);
}
