//! Memory that reads as zeros and becomes resident only when it is written.
use std::ops::Deref;

use memmap2::{MmapMut, MmapOptions};

use crate::sync::AtomicU64;

/// A page-aligned array of 64-bit words with a fixed length, initially all zero.
#[derive(Debug)]
pub(crate) struct ZeroedWords {
    memory: MmapMut,
}

impl ZeroedWords {
    /// Allocates `words` zeroed 64-bit words. Aborts the process if the allocation fails.
    pub(crate) fn new(words: usize) -> Self {
        // Do not reserve swap. Otherwise the OS would refuse a mapping larger than its memory, even if little of it is ever used.
        let mapped =
            MmapOptions::new().len(words * size_of::<AtomicU64>()).no_reserve_swap().map_anon();
        let Ok(memory) = mapped else {
            let layout = std::alloc::Layout::array::<AtomicU64>(words);
            std::alloc::handle_alloc_error(layout.unwrap_or(std::alloc::Layout::new::<u64>()));
        };
        // Avoid huge pages, which would make 2 MiB resident at the first write.
        super::huge_pages::avoid(&memory);
        Self { memory }
    }
}

impl Deref for ZeroedWords {
    type Target = [AtomicU64];

    fn deref(&self) -> &[AtomicU64] {
        let words = self.memory.len() / size_of::<AtomicU64>();
        #[allow(clippy::cast_ptr_alignment, reason = "a mapping begins at a page boundary")]
        let start = self.memory.as_ptr().cast::<AtomicU64>();
        // SAFETY: mmap(2): an anonymous mapping is readable and writable, "initialized to zero" and begins at a page
        // boundary, so it holds `words` aligned atomics, for which every bit pattern is valid. It lives as long as
        // `self`, and nothing but these atomics ever reads or writes it: `memory` is private and lent out only here.
        unsafe { std::slice::from_raw_parts(start, words) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::Ordering;

    #[test]
    fn reads_as_zeros_and_keeps_what_is_stored() {
        let words = ZeroedWords::new(10_000);
        assert_eq!(words.len(), 10_000);
        assert!(words.iter().all(|word| word.load(Ordering::Relaxed) == 0));
        words[9_999].store(7, Ordering::Relaxed);
        assert_eq!(words[9_999].load(Ordering::Relaxed), 7);
    }
}
