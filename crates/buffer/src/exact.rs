//! A pool for buffers of exact sizes.
use crate::config::PoolConfig;
use crate::cursor::ZeroCopyBuffer;
use crate::error::BufferError;
use crate::pool::BufferPool;

/// A pool of [`ZeroCopyBuffer`]s of exactly the size that is asked for.
///
/// Internally, allocations are rounded up to powers of two, because buffers pooled by exact size would stay idle forever if that size is
/// rare. The caller still sees a buffer of the exact size.
#[derive(Debug, Clone)]
pub struct MemoryPool {
    pub(crate) pool: BufferPool,
    pub(crate) classes: usize,
}

impl MemoryPool {
    /// Creates an empty pool that holds up to 16 MiB of idle buffers. Its largest size class is `max_buffer` bytes, rounded up to a power
    /// of two and to at least 64. Larger buffers are freed after use.
    pub fn new(max_buffer: usize) -> Self {
        let classes: Vec<usize> = std::iter::successors(Some(64usize), |size| {
            size.checked_mul(2).filter(|_| *size < max_buffer)
        })
        .collect();
        let count = classes.len();
        let config = PoolConfig { name: "memory", classes, align: 64, ..PoolConfig::tiered() };
        match BufferPool::new(config) {
            Ok(pool) => Self { pool, classes: count },
            Err(error) => unreachable!("at least one class, and a power of two: {error}"),
        }
    }

    /// Acquires an empty buffer that holds exactly `size` bytes.
    ///
    /// # Errors
    /// [`BufferError::OutOfMemory`].
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn allocate(&self, size: usize) -> Result<ZeroCopyBuffer, BufferError> {
        self.pool.acquire(size).map(|buffer| ZeroCopyBuffer::with_exact_size(buffer, size))
    }
}
