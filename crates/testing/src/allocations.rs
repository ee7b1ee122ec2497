//! Counts heap allocations: those of the current thread, or those of threads chosen by name.
//!
//! ```
//! use straightway_testing::{CountingAllocator, allocations};
//!
//! #[global_allocator]
//! static ALLOCATOR: CountingAllocator = CountingAllocator::new();
//!
//! assert_eq!(allocations(|| drop(Box::new([1_u8; 10]))), 1);
//! assert_eq!(allocations(|| assert_eq!(1 + 1, 2)), 0);
//! ```
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

thread_local! {
    /// Allocations of this thread, and their bytes.
    static ALLOCATED: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
    /// The bytes that this thread has allocated and not freed since [`peak_bytes`] began, and their maximum.
    static HELD: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
    /// Whether [`Watch`] counts this thread; `None` until its name was looked up.
    static IS_WATCHED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// The system's allocator with counters. A test binary that counts declares it as its `#[global_allocator]`.
#[derive(Debug)]
pub struct CountingAllocator {
    /// The name prefix of the threads that [`Self::watch`] counts.
    threads: &'static str,
    watching: AtomicBool,
    allocations: AtomicU64,
    bytes: AtomicU64,
}

impl CountingAllocator {
    /// An allocator whose [`Self::watch`] counts all threads.
    pub const fn new() -> Self {
        Self::for_threads("")
    }

    /// An allocator whose [`Self::watch`] counts only threads whose names begin with `prefix`.
    pub const fn for_threads(prefix: &'static str) -> Self {
        Self {
            threads: prefix,
            watching: AtomicBool::new(false),
            allocations: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        }
    }

    /// Counts allocations of several threads until [`Watch::finish`]. One watch at a time.
    pub fn watch(&self) -> Watch<'_> {
        self.allocations.store(0, Ordering::SeqCst);
        self.bytes.store(0, Ordering::SeqCst);
        let other = self.watching.swap(true, Ordering::SeqCst);
        assert!(!other, "another watch is counting");
        Watch(self)
    }

    fn count(&self, bytes: usize) {
        let bytes = bytes as u64;
        ALLOCATED.set((ALLOCATED.get().0 + 1, ALLOCATED.get().1 + bytes));
        let (held, peak) = HELD.get();
        HELD.set((held + bytes, peak.max(held + bytes)));
        if self.watching.load(Ordering::Relaxed) && self.is_watched() {
            self.allocations.fetch_add(1, Ordering::Relaxed);
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    fn is_watched(&self) -> bool {
        if self.threads.is_empty() {
            return true;
        }
        IS_WATCHED.get().unwrap_or_else(|| {
            // The lookup may allocate. That must not look the name up again.
            IS_WATCHED.set(Some(false));
            let thread = std::thread::current();
            let watched = thread.name().is_some_and(|name| name.starts_with(self.threads));
            IS_WATCHED.set(Some(watched));
            watched
        })
    }
}

impl Default for CountingAllocator {
    fn default() -> Self {
        Self::new()
    }
}

#[expect(unsafe_code, reason = "an allocator that counts")]
// SAFETY: every call is passed on to `System` unchanged; counting touches nothing that `System` manages.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.count(layout.size());
        // SAFETY: the caller's promises about `layout` are `System`'s.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let (held, peak) = HELD.get();
        HELD.set((held.saturating_sub(layout.size() as u64), peak));
        // SAFETY: `pointer` came from `System` with this layout, as the caller promises.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// Counts the allocations of several threads.
#[derive(Debug)]
#[must_use = "`finish` returns what it counted"]
pub struct Watch<'a>(&'a CountingAllocator);

impl Watch<'_> {
    /// The number of allocations since the watch began, and their bytes.
    pub fn finish(self) -> (u64, u64) {
        let allocator = self.0;
        drop(self);
        (allocator.allocations.load(Ordering::SeqCst), allocator.bytes.load(Ordering::SeqCst))
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.0.watching.store(false, Ordering::SeqCst);
    }
}

/// The number of allocations that `act` makes on this thread. Other threads do not count, so tests may run in parallel.
pub fn allocations(act: impl FnOnce()) -> u64 {
    allocations_and_bytes(act).0
}

/// The number of allocations that `act` makes on this thread, and their bytes.
pub fn allocations_and_bytes(act: impl FnOnce()) -> (u64, u64) {
    let before = ALLOCATED.get();
    drop(black_box(Box::new(0_u8)));
    let start = ALLOCATED.get();
    assert_ne!(start, before, "declare a `CountingAllocator` as the `#[global_allocator]`");
    act();
    let end = ALLOCATED.get();
    (end.0 - start.0, end.1 - start.1)
}

/// The most memory that `act` holds at a time on this thread. A buffer that grows counts twice while it moves.
pub fn peak_bytes(act: impl FnOnce()) -> u64 {
    HELD.set((0, 0));
    allocations(act);
    HELD.get().1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: CountingAllocator = CountingAllocator::for_threads("counted");

    #[test]
    fn allocations_of_this_thread_are_counted_with_their_bytes() {
        assert_eq!(allocations_and_bytes(|| drop(black_box(vec![1_u8; 100]))), (1, 100));
        let mut grows = Vec::<u8>::with_capacity(10);
        assert_eq!(allocations_and_bytes(|| grows.reserve_exact(20)), (1, 20), "moving counts");
        assert_eq!(allocations(|| grows.push(1)), 0);
    }

    #[test]
    fn freed_memory_does_not_add_to_the_peak() {
        let allocate = |len| drop(black_box(vec![1_u8; len]));
        assert_eq!(peak_bytes(|| [100, 300, 200].into_iter().for_each(allocate)), 300);
    }

    #[test]
    fn a_watch_counts_the_threads_that_it_names() {
        let allocate = |name: &str| {
            let thread = std::thread::Builder::new().name(name.to_owned());
            let started = thread.spawn(|| drop(black_box(vec![1_u8; 12_345])));
            started.expect("a thread").join().expect("it ends");
        };
        let watch = ALLOCATOR.watch();
        allocate("other");
        let (_, other) = watch.finish();
        assert!(other < 12_345, "{other}");
        let watch = ALLOCATOR.watch();
        allocate("counted-1");
        let (allocations, bytes) = watch.finish();
        assert!(allocations >= 1 && bytes >= 12_345, "{allocations} of {bytes} bytes");
    }
}
