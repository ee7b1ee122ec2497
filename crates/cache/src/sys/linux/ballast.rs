//! [`Ballast`], memory that the kernel takes back before it kills a process (`MADV_FREE`).
use std::io;

use memmap2::{MmapOptions, MmapRaw};

use crate::sys::memory::page_bytes;

/// The size of a huge page.
const PIECE_BYTES: usize = 2 << 20;

/// Dummy memory that the kernel may reclaim at any time (`MADV_FREE`), used to detect memory pressure. Reclaiming is safe, because the
/// pages are never read and are accessed only through raw pointers.
#[derive(Debug)]
pub(crate) struct Ballast {
    mapping: MmapRaw,
    /// The offset of the first huge page in the mapping.
    start: usize,
    len: usize,
    /// A byte for each page, for `mincore`.
    states: Box<[u8]>,
}

impl Ballast {
    /// Reserves addresses for at least `bytes`, and takes no memory yet.
    pub(crate) fn new(bytes: usize) -> io::Result<Self> {
        let len = bytes.next_multiple_of(PIECE_BYTES);
        let mapping = MmapRaw::from(MmapOptions::new().len(len + PIECE_BYTES).map_anon()?);
        // Ignore a refusal of huge pages, because small pages also work, only more slowly.
        let _refused = mapping.advise(super::huge_pages::advice_for(PIECE_BYTES));
        let start = mapping.as_ptr().addr().wrapping_neg() % PIECE_BYTES;
        Ok(Self { mapping, start, len, states: vec![0; len / page_bytes()].into() })
    }

    /// Frees and reallocates the dummy pages. They then count as recently used, so the kernel reclaims old page cache before them. Works in
    /// 2 MiB pieces, and marks each piece as reclaimable at once. If memory is short, the kernel can then reuse one piece for the next.
    pub(crate) fn renew(&mut self) -> io::Result<()> {
        self.advise(0, self.len, libc::MADV_DONTNEED)?;
        for piece in (0..self.len).step_by(PIECE_BYTES) {
            for page in (piece..piece + PIECE_BYTES).step_by(page_bytes()) {
                // SAFETY: `page` is below `len`, so the byte lies in the writable mapping, to which no reference exists.
                unsafe { self.at(page).write_volatile(1) };
            }
            self.advise(piece, PIECE_BYTES, libc::MADV_FREE)?;
        }
        Ok(())
    }

    /// Returns how many bytes of the dummy memory the kernel has not reclaimed.
    pub(crate) fn resident(&mut self) -> io::Result<usize> {
        let at = self.at(0).cast();
        let states = self.states.as_mut_ptr().cast();
        // SAFETY: mincore(2): "addr" is a multiple of the page size, and "vec" holds a byte for each page of "length".
        if unsafe { libc::mincore(at, self.len, states) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(self.states.iter().map(|state| usize::from(state & 1)).sum::<usize>() * page_bytes())
    }

    fn advise(&self, offset: usize, len: usize, advice: libc::c_int) -> io::Result<()> {
        // SAFETY: madvise(2): the range begins at a page and lies in the mapping. Its bytes may become zeros, but are never read.
        let result = unsafe { libc::madvise(self.at(offset).cast(), len, advice) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    fn at(&self, offset: usize) -> *mut u8 {
        self.mapping.as_mut_ptr().wrapping_add(self.start + offset)
    }
}
