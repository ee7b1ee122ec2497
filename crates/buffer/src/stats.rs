//! Counters of a pool.
use crate::sync::{AtomicU64, Ordering};

/// Counters of a pool since it was created. While other threads use the pool, the values are from slightly different
/// moments: a buffer that moves between a thread's cache and the shared store may be counted in both.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolStats {
    /// Buffers that were acquired without an allocation.
    pub hits: u64,
    /// The number of buffers allocated because their size class had no idle buffer. Excludes oversize buffers.
    pub misses: u64,
    /// The number of buffers returned to the pool and kept for reuse.
    pub returns: u64,
    /// The number of buffers freed on return, for example because the pool was full or they fit no size class.
    pub drops: u64,
    /// The total number of buffers allocated: `misses + oversize`.
    pub allocations: u64,
    /// The number of buffers allocated for requests above the largest size class.
    pub oversize: u64,
    /// Buffers in use.
    pub outstanding: u64,
    /// Bytes in idle buffers.
    pub bytes_held: u64,
    /// Peak total bytes of all buffers, in use and idle.
    pub high_water_bytes: u64,
}

impl PoolStats {
    /// The counters of a new pool.
    pub(crate) const ZERO: Self = Self {
        hits: 0,
        misses: 0,
        returns: 0,
        drops: 0,
        allocations: 0,
        oversize: 0,
        outstanding: 0,
        bytes_held: 0,
        high_water_bytes: 0,
    };

    /// Returns `hits / (hits + misses)`, or 1 if both are zero. Oversize buffers are not counted.
    pub fn hit_rate(&self) -> f64 {
        let total = self.hits + self.misses;
        if total == 0 { 1.0 } else { self.hits as f64 / total as f64 }
    }
}

/// Pool counters shared by all threads. They cover operations that bypass the thread-local caches, plus the totals of dropped caches.
#[derive(Debug, Default)]
pub(crate) struct SharedCounts {
    pub(crate) hits: AtomicU64,
    pub(crate) misses: AtomicU64,
    pub(crate) returns: AtomicU64,
    pub(crate) drops: AtomicU64,
    pub(crate) oversize: AtomicU64,
}

/// Counters for one size class in one thread's cache. Only that thread writes them. The number of cached blocks is computed from these
/// counters instead of being stored, so acquiring or returning a block updates a single counter.
#[derive(Debug, Default)]
pub(crate) struct ClassCounts {
    /// Allocation size of each block of the class, in bytes.
    bytes: u64,
    pub(crate) hits: AtomicU64,
    /// The number of blocks returned to this thread's cache, including blocks that were later freed.
    pub(crate) returns: AtomicU64,
    /// The number of blocks moved from the shared store into this thread's cache.
    pub(crate) filled: AtomicU64,
    /// The number of blocks handed from this thread's cache to the shared store.
    pub(crate) spilled: AtomicU64,
    /// The number of blocks that the shared store freed instead of accepting them from this thread's cache.
    pub(crate) unkept: AtomicU64,
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl SharedCounts {
    pub(crate) fn add_to(&self, stats: &mut PoolStats) {
        stats.hits += read(&self.hits);
        stats.misses += read(&self.misses);
        stats.returns += read(&self.returns);
        stats.drops += read(&self.drops);
        stats.oversize += read(&self.oversize);
    }

    /// Adds the final counters of a thread-local cache that is being dropped.
    pub(crate) fn absorb(&self, ended: &ClassCounts) {
        let unkept = read(&ended.unkept);
        add(&self.hits, read(&ended.hits));
        add(&self.returns, read(&ended.returns).saturating_sub(unkept));
        add(&self.drops, unkept);
    }
}

impl ClassCounts {
    /// Creates zeroed counters for a size class whose blocks are `bytes` long.
    pub(crate) fn with_block_size(bytes: usize) -> Self {
        Self { bytes: bytes as u64, ..Self::default() }
    }

    pub(crate) fn add_to(&self, stats: &mut PoolStats) {
        let hits = read(&self.hits);
        let returns = read(&self.returns);
        let unkept = read(&self.unkept);
        stats.hits += hits;
        stats.returns += returns.saturating_sub(unkept);
        stats.drops += unkept;
        let idle = (read(&self.filled) + returns).saturating_sub(hits + read(&self.spilled));
        stats.bytes_held += idle * self.bytes;
    }
}

/// Adds to a counter that only this thread writes, without a locked instruction.
#[inline]
pub(crate) fn add_unshared(counter: &AtomicU64, n: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
}

/// Adds to a counter that any thread may write.
pub(crate) fn add(counter: &AtomicU64, n: u64) {
    counter.fetch_add(n, Ordering::Relaxed);
}
