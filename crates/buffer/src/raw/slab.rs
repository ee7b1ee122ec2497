//! A huge-page memory mapping from which a pool allocates its first blocks.
//!
//! For a direct write, the kernel pins each page and builds a scatter-gather list. A buffer within a huge page is physically contiguous, so
//! it needs only one list entry.
use std::ptr::NonNull;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::mapped::{HugePages, MappedBuffer};

/// Size of a huge page in bytes, on systems with 4 KiB base pages.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A memory region for bump allocation: each part is handed out once, in order. Pages become resident on first use.
///
/// Invariant: `start` points to `len` zeroed bytes of `_memory`, which is not used in any other way. The first `taken` of them belong to
/// the callers of [`Self::allocate`].
#[derive(Debug)]
pub(crate) struct Slab {
    _memory: MappedBuffer,
    start: NonNull<u8>,
    len: usize,
    taken: AtomicUsize,
}

// SAFETY: the slab never reads or writes through its pointer, and the memory has no thread affinity.
unsafe impl Send for Slab {}
// SAFETY: as for `Send`; its only state is atomic.
unsafe impl Sync for Slab {}

impl Slab {
    /// Maps a slab of `len` bytes, in huge pages if the system has some. `None` if the mapping
    /// fails.
    pub(crate) fn new(len: usize) -> Option<Self> {
        let pages = if cfg!(miri) { HugePages::No } else { HugePages::Transparent };
        let mut memory = MappedBuffer::new(len.checked_add(HUGE_PAGE_BYTES)?, pages).ok()?;
        if memory.backing() == crate::mapped::Backing::Heap {
            return None;
        }
        let address = memory.as_ptr().addr();
        let skipped = address.next_multiple_of(HUGE_PAGE_BYTES) - address;
        let start = NonNull::from(&mut memory[skipped..skipped + len]).cast();
        Some(Self { _memory: memory, start, len, taken: AtomicUsize::new(0) })
    }

    /// Allocates `bytes` zeroed bytes from the slab, aligned to `align`. The range overlaps no other allocation, and is valid while the
    /// slab lives. Returns `None` if the slab is used up.
    pub(super) fn allocate(&self, bytes: usize, align: usize) -> Option<NonNull<u8>> {
        let end = |taken: usize| {
            let end = taken.checked_next_multiple_of(align)?.checked_add(bytes)?;
            (end <= self.len && align <= HUGE_PAGE_BYTES).then_some(end)
        };
        let taken = self.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, end).ok()?;
        NonNull::new(self.start.as_ptr().wrapping_add(taken.next_multiple_of(align)))
    }
}
