//! The threads' caches. For each pool that it uses, a thread keeps a short stack of idle blocks of each class.
//!
//! The block that was returned last is taken first, because its lines are still in the processor's cache. When the
//! thread ends, the blocks go back to the shared store.
use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::ptr;

use crate::stats::{ClassCounts, add_unshared};
use crate::store::{BlockStore, IdleBlock};
use crate::sync::{Arc, with};

thread_local! {
    /// This thread's caches, one for each pool. `ManuallyDrop` avoids a thread-local destructor, which would add a check to every access.
    /// The destructor of `END` empties the list instead.
    static CACHES: RefCell<ManuallyDrop<Vec<Cache>>> =
        const { RefCell::new(ManuallyDrop::new(Vec::new())) };
    static END: CacheExitGuard = const { CacheExitGuard };
}

/// Empties a thread's caches when the thread ends.
struct CacheExitGuard;

/// The error returned if this thread's cache of the pool is unavailable, or does not hold the size class.
pub(crate) struct NoCache;

/// One thread's cache for one pool. It keeps the pool's store alive.
struct Cache {
    pool: Arc<BlockStore>,
    /// One stack of idle blocks for each size class.
    magazines: Box<[Magazine]>,
}

struct Magazine {
    /// The size in bytes of each buffer in this size class.
    size: usize,
    blocks: Vec<IdleBlock>,
    room: usize,
    counts: Arc<ClassCounts>,
}

/// Takes an idle block from this thread's cache, in the smallest size class that fits `len` bytes. Returns `None` if there is no such
/// block. This is the hot path, so it never refills the cache.
#[inline]
pub(crate) fn take(pool: &Arc<BlockStore>, len: usize) -> Option<IdleBlock> {
    let taken = CACHES.try_with(|caches| {
        let mut caches = caches.try_borrow_mut().ok()?;
        let cache = caches.iter_mut().find(|cache| Arc::ptr_eq(&cache.pool, pool))?;
        cache.magazines.iter_mut().find(|magazine| len <= magazine.size)?.take()
    });
    taken.ok().flatten()
}

/// Refills this thread's cache from the shared store and takes a block from it, creating the cache if needed. Returns `Ok(None)` if neither
/// the cache nor the store has an idle block of `class`.
#[cold]
pub(crate) fn refill(pool: &Arc<BlockStore>, class: usize) -> Result<Option<IdleBlock>, NoCache> {
    if !pool.has_thread_caches() {
        return Err(NoCache);
    }
    // Accessing `END` registers its destructor, which empties the caches at thread exit. The access fails if that has already happened, and
    // then no new cache may be created.
    END.try_with(|_| ()).map_err(|_| NoCache)?;
    let taken = CACHES.try_with(|caches| {
        let mut caches = caches.try_borrow_mut().map_err(|_| NoCache)?;
        let at = caches.iter().position(|cache| Arc::ptr_eq(&cache.pool, pool));
        let at = if let Some(at) = at {
            at
        } else {
            caches.retain(|cache| !cache.pool.is_closed());
            caches.push(Cache::new(pool).ok_or(NoCache)?);
            caches.len() - 1
        };
        caches.get_mut(at).ok_or(NoCache)?.refill(class)
    });
    taken.unwrap_or(Err(NoCache))
}

/// Puts a block into this thread's cache (the fast path). Returns the block as `Err` if the cache is missing or full, if the pool is
/// closed, or if the pool requires blocks to be zeroed.
#[inline]
pub(crate) fn put(block: IdleBlock) -> Result<(), IdleBlock> {
    // Keep the block outside the closure. If the thread-local is already destroyed, `try_with` drops the closure without calling it, which
    // would drop the block too.
    let mut block = Some(block);
    let put = CACHES.try_with(|caches| {
        let mut caches = caches.try_borrow_mut().ok()?;
        let pool = block.as_ref()?.pool().map_or(ptr::null(), Arc::as_ptr);
        let cache = caches.iter_mut().find(|cache| ptr::eq(Arc::as_ptr(&cache.pool), pool))?;
        if cache.pool.needs_slow_return() {
            return None;
        }
        let magazine = cache.magazines.get_mut(block.as_ref()?.class())?;
        let len = magazine.blocks.len();
        // Never grow the vector here, because allocating would slow down the hot path.
        if len >= magazine.room || len == magazine.blocks.capacity() {
            return None;
        }
        magazine.put(block.take()?);
        Some(())
    });
    put.ok().flatten();
    block.map_or(Ok(()), Err)
}

/// Puts `block` into this thread's cache after the fast path, [`put`], has failed. A full cache first moves blocks to the shared store.
/// Returns the block as `Err` if it cannot be cached. The caller must already have zeroed `block` if the pool requires that.
#[cold]
pub(crate) fn put_slow(pool: &Arc<BlockStore>, block: IdleBlock) -> Result<(), IdleBlock> {
    let mut block = Some(block);
    let put = CACHES.try_with(|caches| {
        let mut caches = caches.try_borrow_mut().ok()?;
        if pool.is_closed() {
            // Drop the caches of closed pools, because their blocks will never be acquired again.
            caches.retain(|cache| !cache.pool.is_closed());
            return None;
        }
        let cache = caches.iter_mut().find(|cache| Arc::ptr_eq(&cache.pool, pool))?;
        let magazine = cache.magazines.get_mut(block.as_ref()?.class())?;
        if magazine.blocks.len() >= magazine.room {
            magazine.spill(pool);
        }
        if magazine.room > 0 {
            magazine.put(block.take()?);
        }
        Some(())
    });
    put.ok().flatten();
    block.map_or(Ok(()), Err)
}

/// Empties this thread's cache for a pool into the shared store.
pub(crate) fn flush(pool: &Arc<BlockStore>) {
    let flushed = CACHES.try_with(|caches| {
        if let Ok(mut caches) = caches.try_borrow_mut() {
            caches.retain(|cache| !Arc::ptr_eq(&cache.pool, pool) && !cache.pool.is_closed());
        }
    });
    // Ignore the error. It means that the thread is exiting, and its caches have been flushed already.
    flushed.unwrap_or_default();
}

impl Drop for CacheExitGuard {
    fn drop(&mut self) {
        let caches = CACHES
            .try_with(|caches| caches.try_borrow_mut().map(|mut all| std::mem::take(&mut **all)));
        drop(caches);
    }
}

impl Cache {
    /// Creates this thread's cache for a pool. Returns `None` if other threads have used up the pool's budget for thread caches.
    fn new(pool: &Arc<BlockStore>) -> Option<Self> {
        if !pool.reserve_cache_budget() {
            return None;
        }
        let magazine = |size: &usize| {
            let room = pool.thread_cache_capacity(*size);
            let counts =
                ClassCounts::with_block_size(pool.classes.allocation_size(*size).unwrap_or(0));
            let counts = Arc::new(counts);
            Magazine { size: *size, blocks: Vec::with_capacity(room), room, counts }
        };
        let magazines: Box<[_]> = pool.classes.sizes().iter().map(magazine).collect();
        let counts = magazines.iter().map(|magazine| magazine.counts.clone());
        with(&pool.threads, |threads| threads.extend(counts));
        Some(Self { pool: pool.clone(), magazines })
    }

    fn refill(&mut self, class: usize) -> Result<Option<IdleBlock>, NoCache> {
        let magazine = self.magazines.get_mut(class).ok_or(NoCache)?;
        if magazine.room == 0 {
            // Blocks of this size are never cached by a thread.
            return Err(NoCache);
        }
        if magazine.blocks.is_empty() {
            let half = magazine.room.div_ceil(2);
            let filled = self.pool.take_many(class, half, &mut magazine.blocks);
            add_unshared(&magazine.counts.filled, filled as u64);
        }
        Ok(magazine.take())
    }
}

impl Magazine {
    #[inline]
    fn take(&mut self) -> Option<IdleBlock> {
        let block = self.blocks.pop()?;
        add_unshared(&self.counts.hits, 1);
        Some(block)
    }

    #[inline]
    fn put(&mut self, block: IdleBlock) {
        self.blocks.push(block);
        add_unshared(&self.counts.returns, 1);
    }

    /// Moves the older half of the blocks to the shared store.
    fn spill(&mut self, pool: &BlockStore) {
        // The newer half stays, because it may still be in the processor's cache.
        for spilled in self.blocks.drain(..self.room.div_ceil(2)) {
            add_unshared(&self.counts.spilled, 1);
            if !pool.add_idle(spilled) {
                add_unshared(&self.counts.unkept, 1);
            }
        }
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        let pool = &self.pool;
        // Add the cached blocks to the store's idle total before releasing this cache's budget, so that they count against the idle-memory
        // limit at every moment.
        let blocks = || self.magazines.iter().flat_map(|magazine| &magazine.blocks);
        pool.add_idle_bytes(blocks().map(|block| block.size_bytes() as u64).sum());
        pool.release_cache_budget();
        for magazine in &mut self.magazines {
            for block in magazine.blocks.drain(..) {
                add_unshared(&magazine.counts.spilled, 1);
                if !pool.add_idle_counted(block) {
                    add_unshared(&magazine.counts.unkept, 1);
                }
            }
        }
        let is_own = |counts: &Arc<ClassCounts>| {
            self.magazines.iter().any(|magazine| Arc::ptr_eq(counts, &magazine.counts))
        };
        with(&pool.threads, |threads| {
            threads.retain(|counts| !is_own(counts));
            self.magazines.iter().for_each(|magazine| pool.common.absorb(&magazine.counts));
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::config::PoolConfig;
    use crate::pool::BufferPool;

    fn caches() -> usize {
        CACHES.with(|caches| caches.borrow().len())
    }

    #[test]
    fn a_buffer_that_comes_back_to_a_closed_pool_takes_the_cache_with_it() {
        let pool = BufferPool::new(PoolConfig::packets()).expect("a pool");
        let of_thread = pool.clone();
        let (uses, in_use) = channel();
        let (close, closed) = channel();
        let other = std::thread::spawn(move || {
            let buffers = [(); 2].map(|()| of_thread.acquire(100).expect("a buffer"));
            let [idle, last] = buffers;
            drop((idle, of_thread));
            uses.send(caches()).expect("heard");
            closed.recv().expect("told");
            let before = caches();
            drop(last);
            (before, caches())
        });
        assert_eq!(in_use.recv(), Ok(1));
        drop(pool);
        close.send(()).expect("heard");
        assert_eq!(other.join().expect("content"), (1, 0));
    }
}
