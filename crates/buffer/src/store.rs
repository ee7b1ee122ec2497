//! The store of idle blocks that all threads share, and the limits of a pool.
//!
//! Total memory is counted when a block is allocated or freed, and idle memory when a block enters or leaves the store. The limits on both
//! therefore hold at every moment. They cover the buffers' memory, but not each buffer's 64 bytes of metadata, nor the allocator's headers.
use crate::class::SizeClasses;
use crate::config::{Exhaustion, PoolConfig};
use crate::error::BufferError;
use crate::raw::block::{self, NO_CLASS};
use crate::raw::slab::Slab;
use crate::stats::{ClassCounts, PoolStats, SharedCounts, add};
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, Ordering, with};
#[cfg(not(loom))]
use crate::waiting::WaitQueue;
use crate::watch::LeakTracker;

/// A block of a pool that no buffer uses.
pub(crate) type IdleBlock = block::RawIdleBlock<BlockStore>;
/// A writable memory block of a pool, with a single owner.
pub(crate) type UniqueBlock = block::RawUniqueBlock<BlockStore>;
/// A read-only, reference-counted memory block of a pool.
pub(crate) type SharedBlock = block::RawSharedBlock<BlockStore>;

/// Maximum idle bytes per size class in one thread's cache.
const CACHED_CLASS_BYTES: usize = 256 << 10;

/// Which `BufferPool` method requested a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcquireMode {
    /// The request came from `acquire`, which may wait if the pool is exhausted.
    Acquire,
    TryAcquire,
    /// The request came from `try_reserve`. A block outside the size classes starts with capacity 0, so its memory need not be zeroed.
    TryReserve,
}

/// The shared state of a pool: idle blocks by size class, limits and counters. The pool, its buffers and the thread caches refer to it.
#[derive(Debug)]
pub(crate) struct BlockStore {
    pub(crate) config: PoolConfig,
    pub(crate) classes: SizeClasses,
    /// An optional area of huge pages, from which blocks are allocated until it runs out. A pool with a slab reuses only the slab's blocks,
    /// and frees any other block after use.
    pub(crate) slab: Option<std::sync::Arc<Slab>>,
    idle: Box<[Mutex<Vec<IdleBlock>>]>,
    /// The total size of the idle blocks in this store, in bytes. Excludes the thread-local caches.
    held: AtomicU64,
    /// Bytes of the idle-memory budget that are reserved for thread caches. The limit for `idle` is lowered by this amount.
    leased: AtomicU64,
    /// Bytes that one thread's cache may hold; 0 if threads have no caches.
    cache_bytes: u64,
    existing: AtomicU64,
    /// Bytes ever allocated.
    allocated: AtomicU64,
    high_water: AtomicU64,
    /// Counters for operations that bypass the thread-local caches, plus the totals of dropped caches.
    pub(crate) common: SharedCounts,
    /// Number of blocks that exist, in use and idle.
    blocks: AtomicU64,
    /// The counters of the thread-local caches, one entry per thread and size class.
    pub(crate) threads: Mutex<Vec<Arc<ClassCounts>>>,
    closed: AtomicBool,
    /// Whether returned blocks must take the slow path, because they must be zeroed or the pool is closed.
    careful: AtomicBool,
    waiting: WaitQueue,
    pub(crate) watch: LeakTracker,
}

impl BlockStore {
    /// Creates an empty store.
    ///
    /// # Errors
    /// [`BufferError::NoClasses`], [`BufferError::BadAlignment`].
    pub(crate) fn new(config: PoolConfig) -> Result<Self, BufferError> {
        let classes = SizeClasses::new(config.classes.clone(), config.align)?;
        let counter = || AtomicU64::new(0);
        let mut store = Self {
            careful: AtomicBool::new(config.wipe),
            config,
            slab: None,
            cache_bytes: 0,
            allocated: counter(),
            idle: classes.sizes().iter().map(|_| Mutex::new(Vec::new())).collect(),
            classes,
            held: counter(),
            leased: counter(),
            existing: counter(),
            blocks: counter(),
            high_water: counter(),
            common: SharedCounts::default(),
            threads: Mutex::new(Vec::new()),
            closed: AtomicBool::new(false),
            waiting: WaitQueue::default(),
            watch: LeakTracker::default(),
        };
        if store.config.exhaustion == Exhaustion::Allocate && store.config.thread_cache > 0 {
            let half = store.config.max_bytes_held / 2;
            let all = store.classes.sizes().iter().try_fold(0_usize, |sum, size| {
                let room = store.thread_cache_capacity(*size);
                sum.checked_add(store.classes.allocation_size(*size)?.checked_mul(room)?)
            });
            store.cache_bytes = all.filter(|all| *all <= half).map_or(0, |all| all as u64);
        }
        Ok(store)
    }

    /// Adds up the counts of all threads.
    pub(crate) fn stats(&self) -> PoolStats {
        let mut stats = PoolStats {
            bytes_held: self.held.load(Ordering::Relaxed),
            high_water_bytes: self.high_water.load(Ordering::Relaxed),
            ..PoolStats::default()
        };
        with(&self.threads, |threads| {
            self.common.add_to(&mut stats);
            for counts in threads.iter() {
                counts.add_to(&mut stats);
            }
        });
        stats.allocations = stats.misses + stats.oversize;
        stats.outstanding =
            (stats.hits + stats.allocations).saturating_sub(stats.returns + stats.drops);
        stats
    }

    /// The bytes ever allocated, and the bytes ever freed.
    pub(crate) fn lifetime_bytes(&self) -> (u64, u64) {
        let allocated = self.allocated.load(Ordering::Relaxed);
        (allocated, allocated.saturating_sub(self.existing.load(Ordering::Relaxed)))
    }

    /// Blocks that exist, in use and idle.
    pub(crate) fn block_count(&self) -> u64 {
        self.blocks.load(Ordering::Relaxed)
    }

    /// Closes the pool: blocks that come back from now on are freed.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.careful.store(true, Ordering::SeqCst);
    }

    /// Takes an idle block of a class from the store.
    pub(crate) fn take_shared(&self, class: usize) -> Option<IdleBlock> {
        let block = with(self.idle.get(class)?, Vec::pop)?;
        self.held.fetch_sub(block.size_bytes() as u64, Ordering::SeqCst);
        add(&self.common.hits, 1);
        Some(block)
    }

    /// Moves up to `n` idle blocks of a class to `into`. Returns their number.
    pub(crate) fn take_many(&self, class: usize, n: usize, into: &mut Vec<IdleBlock>) -> usize {
        let Some(idle) = self.idle.get(class) else { return 0 };
        let (taken, bytes) = with(idle, |idle| {
            let from = idle.len().saturating_sub(n);
            let bytes: u64 = idle[from..].iter().map(|block| block.size_bytes() as u64).sum();
            let taken = idle.len() - from;
            into.extend(idle.drain(from..));
            (taken, bytes)
        });
        self.held.fetch_sub(bytes, Ordering::Relaxed);
        taken
    }

    /// Allocates a new block, if the pool's byte limit or its exhaustion policy allows it.
    pub(crate) fn create(
        store: &Arc<Self>,
        capacity: usize,
        class: usize,
        request: AcquireMode,
    ) -> Result<IdleBlock, BufferError> {
        let no_memory = BufferError::OutOfMemory { len: capacity };
        let bytes = store.classes.allocation_size(capacity).ok_or(no_memory)?;
        if isize::try_from(bytes).is_err() {
            return Err(no_memory);
        }
        let (admitted, drained) = store.try_reserve(bytes as u64);
        if drained {
            // The reservation freed idle blocks, perhaps more than this allocation needs. Wake the threads that wait for memory.
            store.waiting.wake();
        }
        if !admitted {
            match store.config.exhaustion {
                Exhaustion::Allocate => store.add_existing_bytes(bytes as u64),
                Exhaustion::Fail => return Err(store.exhausted_error()),
                // Fail at once if the caller must not wait, or if the request alone exceeds the limit, so that waiting could never help.
                Exhaustion::Wait(_)
                    if request != AcquireMode::Acquire || bytes > store.config.max_bytes =>
                {
                    return Err(store.exhausted_error());
                }
                Exhaustion::Wait(at_most) => {
                    if let Some(block) = store.wait_for(class, bytes as u64, at_most)? {
                        return Ok(block);
                    }
                }
            }
        }
        let align = store.classes.align();
        let usable = match (class, request) {
            (NO_CLASS, AcquireMode::TryReserve) => 0,
            // An oversize buffer belongs to no size class, so it may use its whole rounded-up allocation.
            (NO_CLASS, _) => bytes,
            _ => capacity,
        };
        let slab = store.slab.as_ref().filter(|_| class != NO_CLASS);
        let block = slab
            .and_then(|slab| IdleBlock::from_slab(slab, bytes, align, usable, class, store.clone()))
            .or_else(|| IdleBlock::allocate(bytes, align, usable, class, store.clone()));
        let Some(block) = block else {
            store.existing.fetch_sub(bytes as u64, Ordering::SeqCst);
            store.waiting.wake();
            return Err(no_memory);
        };
        store.blocks.fetch_add(1, Ordering::Relaxed);
        store.high_water.fetch_max(store.existing.load(Ordering::SeqCst), Ordering::Relaxed);
        add(if class == NO_CLASS { &store.common.oversize } else { &store.common.misses }, 1);
        add(&store.allocated, bytes as u64);
        Ok(block)
    }

    /// Reserves `bytes` under the pool's `max_bytes` limit before an allocation. If there is no room, frees the store's idle blocks and
    /// retries. Returns `(reserved, freed_any)`.
    fn try_reserve(&self, bytes: u64) -> (bool, bool) {
        let limit = self.config.max_bytes as u64;
        let fits = || {
            let fit = |existing: u64| existing.checked_add(bytes).filter(|sum| *sum <= limit);
            self.existing.try_update(Ordering::SeqCst, Ordering::SeqCst, fit)
        };
        if bytes > limit {
            return (false, false);
        }
        if fits().is_ok() {
            return (true, false);
        }
        let freed = self.drain();
        (fits().is_ok(), freed > 0)
    }

    fn add_existing_bytes(&self, bytes: u64) {
        self.existing.fetch_add(bytes, Ordering::SeqCst);
    }

    fn exhausted_error(&self) -> BufferError {
        let existing = self.existing.load(Ordering::Relaxed);
        BufferError::Exhausted {
            existing: usize::try_from(existing).unwrap_or(usize::MAX),
            limit: self.config.max_bytes,
        }
    }

    /// Returns a block to the store, or frees it if the store holds enough.
    pub(crate) fn recycle(&self, block: IdleBlock) {
        if self.add_idle(block) {
            add(&self.common.returns, 1);
        } else {
            add(&self.common.drops, 1);
        }
        self.waiting.wake();
    }

    /// Adds an idle block to the store for reuse. Frees the block and returns `false` if the store is full or closed, or does not pool this
    /// kind of block.
    pub(crate) fn add_idle(&self, block: IdleBlock) -> bool {
        let bytes = block.size_bytes() as u64;
        // Add the block's size to `held` before storing the block, so that the idle limit is never exceeded, even briefly.
        let limit = self.store_limit();
        let fit = |held: u64| held.checked_add(bytes).filter(|sum| *sum <= limit);
        let kept = self.idle.get(block.class()).is_some()
            && block.is_in_slab() == self.slab.is_some()
            && !self.is_closed()
            && self.held.try_update(Ordering::SeqCst, Ordering::SeqCst, fit).is_ok();
        if !kept {
            self.free(block);
            return false;
        }
        self.push(block);
        true
    }

    /// Adds an idle block to the store, or frees it and returns `false` if the store cannot take it. The caller must already have accounted
    /// for the block's size with [`Self::add_idle_bytes`].
    pub(crate) fn add_idle_counted(&self, block: IdleBlock) -> bool {
        let over = self.held.load(Ordering::SeqCst) > self.store_limit();
        if over || self.is_closed() || self.idle.get(block.class()).is_none() {
            self.held.fetch_sub(block.size_bytes() as u64, Ordering::SeqCst);
            self.free(block);
            return false;
        }
        self.push(block);
        true
    }

    /// Adds `bytes` to the idle total, for blocks that are about to enter the store.
    pub(crate) fn add_idle_bytes(&self, bytes: u64) {
        self.held.fetch_add(bytes, Ordering::SeqCst);
    }

    fn push(&self, block: IdleBlock) {
        let Some(idle) = self.idle.get(block.class()) else { return };
        with(idle, |idle| idle.push(block));
        if self.is_closed() {
            // The pool was closed concurrently, and its final `drain` may have missed this block, so drain again.
            self.drain();
        }
        // Enforce the idle limit again, because another thread may have lowered it meanwhile by reserving budget for a new thread cache.
        self.shrink();
    }

    /// Returns the maximum idle bytes in the shared store: `max_bytes_held` minus the budget reserved for thread caches.
    fn store_limit(&self) -> u64 {
        let leased = self.leased.load(Ordering::SeqCst);
        (self.config.max_bytes_held as u64).saturating_sub(leased)
    }

    /// Frees a block's memory.
    pub(crate) fn free(&self, block: IdleBlock) {
        let bytes = block.size_bytes() as u64;
        // Free the memory before lowering the counters, so that they never understate the memory in use.
        drop(block);
        self.blocks.fetch_sub(1, Ordering::Relaxed);
        self.existing.fetch_sub(bytes, Ordering::SeqCst);
    }

    /// Frees all idle blocks of the store. Returns the number of bytes.
    pub(crate) fn drain(&self) -> usize {
        let mut freed = 0;
        for idle in &self.idle {
            for block in with(idle, std::mem::take) {
                freed += block.size_bytes();
                self.held.fetch_sub(block.size_bytes() as u64, Ordering::SeqCst);
                self.free(block);
            }
        }
        freed
    }

    pub(crate) fn needs_slow_return(&self) -> bool {
        self.careful.load(Ordering::SeqCst)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Reserves part of the idle-memory budget for one thread's cache. Returns `false` if all thread caches together would exceed
    /// `max_bytes_held / 2`.
    pub(crate) fn reserve_cache_budget(&self) -> bool {
        let half = self.config.max_bytes_held as u64 / 2;
        let fit = |leased: u64| Some(leased + self.cache_bytes).filter(|sum| *sum <= half);
        let leased = self.leased.try_update(Ordering::SeqCst, Ordering::SeqCst, fit).is_ok();
        if leased {
            self.shrink();
        }
        leased
    }

    pub(crate) fn release_cache_budget(&self) {
        self.leased.fetch_sub(self.cache_bytes, Ordering::SeqCst);
    }

    /// Number of idle buffers of a class that a thread's cache may hold.
    pub(crate) fn thread_cache_capacity(&self, size: usize) -> usize {
        if size > CACHED_CLASS_BYTES {
            return 0;
        }
        self.config.thread_cache.min((CACHED_CLASS_BYTES / size.max(1)).max(2))
    }

    /// Whether threads have caches for this pool.
    pub(crate) fn has_thread_caches(&self) -> bool {
        self.cache_bytes > 0
    }

    /// Frees idle blocks, large ones first, until the store is within its limit.
    fn shrink(&self) {
        for idle in self.idle.iter().rev() {
            while self.held.load(Ordering::SeqCst) > self.store_limit() {
                let Some(block) = with(idle, Vec::pop) else { break };
                self.held.fetch_sub(block.size_bytes() as u64, Ordering::SeqCst);
                self.free(block);
            }
        }
    }

    #[cfg(not(loom))]
    fn wait_for(
        &self,
        class: usize,
        bytes: u64,
        at_most: std::time::Duration,
    ) -> Result<Option<IdleBlock>, BufferError> {
        let try_take = || {
            let block = self.take_shared(class);
            (block.is_some() || self.try_reserve(bytes).0).then_some(block)
        };
        self.waiting.wait_until(at_most, try_take).ok_or_else(|| self.exhausted_error())
    }

    #[cfg(loom)]
    fn wait_for(
        &self,
        _class: usize,
        _bytes: u64,
        _at_most: std::time::Duration,
    ) -> Result<Option<IdleBlock>, BufferError> {
        Err(self.exhausted_error())
    }
}

#[cfg(loom)]
#[derive(Debug, Default)]
struct WaitQueue(());
#[cfg(loom)]
#[expect(clippy::unused_self, reason = "the interface of the real queue")]
impl WaitQueue {
    fn wake(&self) {}
}
