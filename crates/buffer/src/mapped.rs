//! Large buffers mapped by the system, on huge pages where it has them.
use std::io;
use std::ops::{Deref, DerefMut};

use bytes::Bytes;

use crate::error::BufferError;
use crate::sys;

/// Which pages a [`MappedBuffer`] asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum HugePages {
    /// Pages of the system's normal size.
    #[default]
    No,
    /// Transparent huge pages (`madvise(MADV_HUGEPAGE)`), which the kernel provides when available.
    Transparent,
    /// Reserved huge pages of 2 MiB (`MAP_HUGETLB`), or transparent ones if none are reserved.
    Explicit,
}

/// The kind of memory that backs a [`MappedBuffer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backing {
    /// Reserved huge pages.
    ExplicitHugePages,
    /// An anonymous mapping for which transparent huge pages were requested.
    TransparentHugePages,
    /// A plain mapping.
    Mapping,
    /// Heap memory, used if the buffer is empty or an anonymous mapping could not be created.
    Heap,
}

/// Zeroed memory outside the heap, for large and long-lived buffers.
///
/// The system allocates each page when it is first touched, near the processor that touches it. So create or
/// [prefault](Self::prefault) the buffer on the thread that will use it. This does not apply to [`Backing::Heap`],
/// where all pages are written at once.
///
/// ```
/// use straightway_buffer::{HugePages, MappedBuffer};
///
/// let mut memory = MappedBuffer::new(8 << 20, HugePages::Transparent)?;
/// memory.prefault();
/// memory[..8].copy_from_slice(b"straight");
/// assert_eq!(memory.len(), 8 << 20);
/// # Ok::<(), straightway_buffer::BufferError>(())
/// ```
#[derive(Debug)]
pub struct MappedBuffer {
    memory: MappedMemory,
    backing: Backing,
    len: usize,
}

#[derive(Debug)]
enum MappedMemory {
    Mapped(memmap2::MmapMut),
    Heap(Vec<u8>),
}

/// The smallest page size of any supported system, in bytes. Writing one byte at this stride touches every page.
const MIN_PAGE_BYTES: usize = 4096;

impl MappedBuffer {
    /// Maps `len` zeroed bytes with the page kind in `pages`. Falls back to the next best kind if the system lacks it.
    ///
    /// # Errors
    /// [`BufferError::OutOfMemory`].
    pub fn new(len: usize, pages: HugePages) -> Result<Self, BufferError> {
        if len == 0 {
            return Self::on_heap(len);
        }
        Self::try_map(len, pages).or_else(|_| Self::on_heap(len))
    }

    fn on_heap(len: usize) -> Result<Self, BufferError> {
        let mut memory = Vec::new();
        memory.try_reserve_exact(len).map_err(|_| BufferError::OutOfMemory { len })?;
        memory.resize(len, 0);
        Ok(Self { memory: MappedMemory::Heap(memory), backing: Backing::Heap, len })
    }

    fn try_map(len: usize, pages: HugePages) -> io::Result<Self> {
        let found = |map, backing| Ok(Self { memory: MappedMemory::Mapped(map), backing, len });
        if pages == HugePages::Explicit
            && let Some(memory) = sys::map_huge_pages(len)
        {
            return found(memory, Backing::ExplicitHugePages);
        }
        let memory = memmap2::MmapMut::map_anon(len)?;
        if pages != HugePages::No && sys::advise_huge_pages(&memory) {
            return found(memory, Backing::TransparentHugePages);
        }
        found(memory, Backing::Mapping)
    }

    /// The kind of memory behind the buffer.
    pub fn backing(&self) -> Backing {
        self.backing
    }

    /// Touches every page on this thread, so that later writes cause no page faults. The contents do not change.
    pub fn prefault(&mut self) {
        for page in self.chunks_mut(MIN_PAGE_BYTES) {
            if let Some(first) = page.first_mut() {
                // Write the byte back to fault the page in. `black_box` stops the compiler from removing a write that changes nothing.
                *first = std::hint::black_box(*first);
            }
        }
    }

    /// Shares the buffer without copying. It is unmapped when the last reader is gone.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Deref for MappedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.memory {
            MappedMemory::Mapped(memory) => &memory[..self.len],
            MappedMemory::Heap(memory) => memory,
        }
    }
}

impl DerefMut for MappedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            MappedMemory::Mapped(memory) => &mut memory[..self.len],
            MappedMemory::Heap(memory) => memory,
        }
    }
}

impl AsRef<[u8]> for MappedBuffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_page_gives_zeroed_writable_memory() {
        for pages in [HugePages::No, HugePages::Transparent, HugePages::Explicit] {
            for len in [0, 1, 4097, 3 << 20] {
                let mut memory = MappedBuffer::new(len, pages).expect("memory");
                assert_eq!(memory.len(), len);
                assert!(memory.iter().all(|byte| *byte == 0), "{pages:?} {len}");
                memory.prefault();
                memory.fill(7);
                let backing = memory.backing();
                assert_eq!(backing == Backing::Heap, len == 0, "{backing:?}");
                assert!(memory.freeze().iter().all(|byte| *byte == 7));
            }
        }
    }

    #[test]
    fn memory_that_does_not_exist_is_an_error() {
        let refused = MappedBuffer::new(usize::MAX / 2, HugePages::Explicit).err();
        assert_eq!(refused, Some(BufferError::OutOfMemory { len: usize::MAX / 2 }));
    }
}
