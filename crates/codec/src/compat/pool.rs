//! A pool of vectors, by their capacity.
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

const MAX_PER_SIZE: usize = 100;
const MAX_SIZES: usize = 1024;
const MAX_IDLE_BYTES: usize = 128 << 20;

/// A pool of reusable byte vectors, grouped by exact capacity.
///
/// It keeps at most 100 vectors per capacity. If it exceeds 1,024 distinct capacities or 128 MiB in total, it frees the largest vectors
/// first. Vectors with the same capacity as the most recently returned vector are spared.
#[derive(Debug)]
pub struct MemoryPool {
    idle: BTreeMap<usize, Vec<Vec<u8>>>,
    max_pool_size: usize,
    allocated_bytes: usize,
    idle_bytes: usize,
}

/// Counters of a [`MemoryPool`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryPoolStats {
    /// Bytes that were newly allocated, since the pool was made.
    pub total_allocated: usize,
    /// Total capacity in bytes of the vectors that are now idle in the pool. Despite the name, this is not a running total.
    pub total_freed: usize,
    /// Number of free lists in the pool, one per vector capacity. Includes empty lists.
    pub pool_count: usize,
    /// Number of idle vectors.
    pub total_pooled: usize,
}

impl MemoryPool {
    /// Creates an empty pool that keeps vectors with a capacity of up to `max_pool_size` bytes.
    pub fn new(max_pool_size: usize) -> Self {
        Self { idle: BTreeMap::new(), max_pool_size, allocated_bytes: 0, idle_bytes: 0 }
    }

    /// Takes a vector of `size` zeros, whether it is new or reused.
    pub fn allocate(&mut self, size: usize) -> Vec<u8> {
        let mut buffer = self.take(size);
        buffer.resize(size, 0);
        buffer
    }

    /// Takes a vector back, or frees it if the pool has no room for it.
    pub fn deallocate(&mut self, mut buffer: Vec<u8>) {
        let size = buffer.capacity();
        let kept = self.idle.get(&size).map_or(0, Vec::len);
        if size > self.max_pool_size || kept >= MAX_PER_SIZE || size > MAX_IDLE_BYTES / (kept + 1) {
            return;
        }
        buffer.clear();
        self.idle.entry(size).or_default().push(buffer);
        self.idle_bytes += size;
        while self.idle.len() > MAX_SIZES || self.idle_bytes > MAX_IDLE_BYTES {
            let Some(&largest) = self.idle.keys().rfind(|other| **other != size) else { break };
            self.idle_bytes -= largest * self.idle.remove(&largest).map_or(0, |list| list.len());
        }
    }

    /// The pool's counters.
    pub fn get_stats(&self) -> MemoryPoolStats {
        MemoryPoolStats {
            total_allocated: self.allocated_bytes,
            total_freed: self.idle_bytes,
            pool_count: self.idle.len(),
            total_pooled: self.idle.values().map(Vec::len).sum(),
        }
    }

    /// Returns an empty vector with this capacity, reusing an idle one if possible.
    pub(super) fn take(&mut self, capacity: usize) -> Vec<u8> {
        if let Some(buffer) = self.idle.get_mut(&capacity).and_then(Vec::pop) {
            self.idle_bytes -= capacity;
            return buffer;
        }
        self.allocated_bytes = self.allocated_bytes.saturating_add(capacity);
        Vec::with_capacity(capacity)
    }
}

/// Locks a shared pool, ignoring poisoning. A panic under the lock leaves the pool consistent.
pub(super) fn lock(pool: &Mutex<MemoryPool>) -> MutexGuard<'_, MemoryPool> {
    pool.lock().unwrap_or_else(PoisonError::into_inner)
}
