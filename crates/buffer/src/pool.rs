//! The pool: a bounded store of idle blocks that all threads share, behind a small cache in each thread.
//!
//! A thread acquires and returns buffers through its own cache, without a lock or an atomic read-modify-write. Each
//! transfer between a cache and the shared store moves half of the cache. So a buffer may return on any thread, and
//! where one thread acquires and another one returns, many buffers cost one lock.
use crate::config::PoolConfig;
use crate::error::BufferError;
#[cfg(not(loom))]
use crate::local;
use crate::pooled::PooledBuffer;
use crate::raw::block::{HomePool, NO_CLASS};
use crate::raw::slab::Slab;
use crate::stats::PoolStats;
use crate::store::{AcquireMode, BlockStore, IdleBlock};
use crate::sync::Arc;
use crate::watch::LeakReport;

/// A pool of reusable buffers in size classes. Clones share the pool, and buffers may outlive it. Dropping the last clone does not
/// immediately free the idle buffers in other threads' caches. Each thread frees those when it exits, returns a buffer of this pool, or
/// first uses another pool.
///
/// ```
/// use straightway_buffer::{BufferPool, PoolConfig, Reason};
///
/// let pool = BufferPool::new(PoolConfig::packets())?;
/// let mut buffer = pool.acquire(1400)?;
/// buffer.fill_from(b"straight", Reason::Ingest);
/// let packet = buffer.share();
/// let payload = packet.slice(3..8);
/// drop(packet);
/// assert_eq!(&payload[..], b"aight");
/// drop(payload);
/// assert_eq!(pool.stats().returns, 1);
/// # Ok::<(), straightway_buffer::BufferError>(())
/// ```
#[derive(Debug, Clone)]
pub struct BufferPool(Arc<Handle>);

/// Shared by the clones of a pool. The pool closes when the last clone is dropped, even if buffers are still in use.
#[derive(Debug)]
struct Handle(Arc<BlockStore>);

impl BufferPool {
    /// Creates an empty pool.
    ///
    /// # Errors
    /// [`BufferError::NoClasses`], [`BufferError::BadAlignment`].
    pub fn new(config: PoolConfig) -> Result<Self, BufferError> {
        Ok(Self(Arc::new(Handle(Arc::new(BlockStore::new(config)?)))))
    }

    /// Creates a pool of `len`-byte buffers, aligned for `O_DIRECT`. The first `count` buffers are reused, and are backed by huge pages if
    /// available. Additional buffers are freed after use. [`Self::trim`] does not release the huge pages.
    #[doc(hidden)]
    pub fn in_huge_pages(
        name: &'static str,
        len: usize,
        count: usize,
    ) -> Result<Self, BufferError> {
        let bytes = len.checked_next_multiple_of(4096).and_then(|len| len.checked_mul(count));
        let max_bytes_held = bytes.ok_or(BufferError::OutOfMemory { len })?;
        let mut store = BlockStore::new(PoolConfig {
            name,
            classes: vec![len],
            max_bytes_held,
            // Set no total limit. At the limit, the store would free its idle blocks, and the huge-page slab cannot reuse freed memory.
            max_bytes: usize::MAX,
            thread_cache: 0,
            ..PoolConfig::tiered()
        })?;
        store.slab = Slab::new(max_bytes_held).map(std::sync::Arc::new);
        Ok(Self(Arc::new(Handle(Arc::new(store)))))
    }

    /// Acquires an empty buffer with room for `len` bytes, from the smallest class that holds them. Above the largest class, the buffer is
    /// allocated for this call and freed afterwards. The memory is initialised, but may hold bytes left from an earlier use.
    ///
    /// # Errors
    /// [`BufferError::Exhausted`] if the pool's [`Exhaustion`](crate::Exhaustion) policy says so,
    /// [`BufferError::OutOfMemory`].
    #[cfg_attr(debug_assertions, track_caller)]
    #[inline]
    pub fn acquire(&self, len: usize) -> Result<PooledBuffer, BufferError> {
        self.acquire_with_mode(len, AcquireMode::Acquire)
    }

    /// Acquires an empty buffer with room for `len` bytes, but never waits if the pool is exhausted. Use this instead of [`Self::acquire`]
    /// while holding another buffer of this pool, because waiting could deadlock.
    ///
    /// # Errors
    /// As [`Self::acquire`].
    #[cfg_attr(debug_assertions, track_caller)]
    #[inline]
    pub fn try_acquire(&self, len: usize) -> Result<PooledBuffer, BufferError> {
        self.acquire_with_mode(len, AcquireMode::TryAcquire)
    }

    /// Acquires a buffer without waiting. Fill it with [`PooledBuffer::append_reserved`]. If `len` exceeds the largest size class, this
    /// allocates `len + slack` uninitialised bytes. Such a buffer reports a capacity of 0 at first, and the capacity grows as appends
    /// initialise the memory.
    #[doc(hidden)]
    #[cfg_attr(debug_assertions, track_caller)]
    pub fn try_reserve(&self, len: usize, slack: usize) -> Result<PooledBuffer, BufferError> {
        let has_class = self.store().classes.for_len(len).is_some();
        self.acquire_with_mode(
            if has_class { len } else { len.saturating_add(slack) },
            AcquireMode::TryReserve,
        )
    }

    #[cfg_attr(debug_assertions, track_caller)]
    #[inline]
    fn acquire_with_mode(
        &self,
        len: usize,
        request: AcquireMode,
    ) -> Result<PooledBuffer, BufferError> {
        let store = &self.0.0;
        let block = match local::take(store, len) {
            Some(block) => block,
            None => take_or_allocate(store, len, request)?,
        };
        store.watch.lent(&block);
        Ok(PooledBuffer::new(block.into_unique()))
    }

    /// Counters of the pool.
    pub fn stats(&self) -> PoolStats {
        self.0.0.stats()
    }

    /// Frees the idle buffers in the shared store and in this thread's cache. Returns the number of bytes.
    pub fn trim(&self) -> usize {
        local::flush(&self.0.0);
        self.0.0.drain()
    }

    /// Returns the pool's shared state: its idle blocks, limits and counters.
    pub(crate) fn store(&self) -> &BlockStore {
        &self.0.0
    }

    /// The pool's name in statistics.
    pub fn name(&self) -> &'static str {
        self.0.0.config.name
    }

    /// The buffers in use: their number and, in debug builds, where they were acquired.
    ///
    /// ```
    /// # use straightway_buffer::{BufferPool, PoolConfig};
    /// let pool = BufferPool::new(PoolConfig::packets())?;
    /// let forgotten = pool.acquire(100)?;
    /// assert_eq!(pool.leak_report().outstanding, 1);
    /// println!("{}", pool.leak_report());
    /// # Ok::<(), straightway_buffer::BufferError>(())
    /// ```
    pub fn leak_report(&self) -> LeakReport {
        self.0.0.watch.report(self.name(), self.stats().outstanding)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.close();
        local::flush(&self.0);
        self.0.drain();
    }
}

/// Takes an idle block from the shared store, or allocates a new block.
#[cold]
fn take_or_allocate(
    store: &Arc<BlockStore>,
    len: usize,
    request: AcquireMode,
) -> Result<IdleBlock, BufferError> {
    let Some(class) = store.classes.for_len(len) else {
        return BlockStore::create(store, len, NO_CLASS, request);
    };
    let idle =
        if let Ok(block) = local::refill(store, class) { block } else { store.take_shared(class) };
    match idle {
        Some(block) => Ok(block),
        None => BlockStore::create(store, store.classes.size(class), class, request),
    }
}

/// Recycles a block into the current thread's cache if possible. Otherwise the block goes to the shared store or is freed.
impl HomePool for BlockStore {
    fn give_back(block: IdleBlock) {
        if let Some(pool) = block.pool() {
            pool.watch.back(&block);
        }
        if let Err(block) = local::put(block) {
            recycle_slow(block);
        }
    }
}

#[cold]
fn recycle_slow(mut block: IdleBlock) {
    // Clone the pool's `Arc`, because the block that holds it may be freed below.
    let Some(pool) = block.pool().cloned() else { return };
    if pool.config.wipe {
        block.wipe();
    }
    if let Err(block) = local::put_slow(&pool, block) {
        pool.recycle(block);
    }
}

/// Under loom there are no caches per thread: the models cover the shared store and the blocks.
#[cfg(loom)]
mod local {
    use super::{Arc, BlockStore, IdleBlock};

    pub(super) struct NoCache;

    pub(super) fn take(_: &Arc<BlockStore>, _: usize) -> Option<IdleBlock> {
        None
    }

    pub(super) fn refill(_: &Arc<BlockStore>, _: usize) -> Result<Option<IdleBlock>, NoCache> {
        Err(NoCache)
    }

    pub(super) fn put(block: IdleBlock) -> Result<(), IdleBlock> {
        Err(block)
    }

    pub(super) fn put_slow(_: &Arc<BlockStore>, block: IdleBlock) -> Result<(), IdleBlock> {
        Err(block)
    }

    pub(super) fn flush(_: &Arc<BlockStore>) {}
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::Exhaustion;

    #[test]
    fn reserved_memory_becomes_capacity_as_it_is_written() {
        let config =
            PoolConfig { classes: vec![100], align: 64, wipe: true, ..PoolConfig::tiered() };
        let pool = BufferPool::new(config).expect("a pool");
        let mut buffer = pool.try_reserve(150, 50).expect("a buffer");
        assert_eq!(buffer.capacity(), 0);
        assert!(buffer.append_reserved(&[1; 150]));
        buffer.set_len(100).expect("within the capacity");
        assert!(!buffer.append_reserved(&[2; 157]));
        assert!(buffer.append_reserved(&[3; 140]));
        assert_eq!(buffer.as_mut_capacity(), [[1; 100].as_slice(), &[3; 140]].concat());

        let mut of_class = pool.try_reserve(100, 50).expect("a buffer");
        assert!(of_class.append_reserved(&[1; 100]));
        assert!(!of_class.append_reserved(&[1]), "the capacity of a class is fixed");
    }

    #[test]
    fn only_acquire_waits() {
        let exhaustion = Exhaustion::Wait(Duration::from_hours(1));
        let config = PoolConfig { max_bytes: 4096, exhaustion, ..PoolConfig::tiered() };
        let pool = BufferPool::new(config).expect("a pool");
        let _in_use = pool.acquire(1).expect("a buffer");
        assert!(matches!(pool.try_acquire(1), Err(BufferError::Exhausted { .. })));
        assert!(matches!(pool.try_reserve(1, 0), Err(BufferError::Exhausted { .. })));
    }
}
