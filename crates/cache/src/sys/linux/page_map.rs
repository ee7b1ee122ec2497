//! Asks Linux which pages of this process have an entry in its page tables (`/proc/self/pagemap`).
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use crate::sys::memory::page_bytes;

/// Whether this platform normally has `/proc/self/pagemap`, so that its absence deserves a warning.
pub(crate) const IS_EXPECTED: bool = true;

/// Size in bytes of one `/proc/self/pagemap` entry, and also of one page table entry.
const ENTRY_BYTES: usize = 8;
/// Maximum number of page map entries read in one system call.
const PAGES_AT_ONCE: usize = 320;

/// Bit 63 of an entry: "page present".
const PRESENT: u64 = 1 << 63;

const PAGEMAP_SCAN: libc::Ioctl = libc::_IOWR::<ScanRequest>(b'f' as u32, 16);
const PAGE_IS_PRESENT: u64 = 1 << 3;

/// `struct pm_scan_arg` of `linux/fs.h`.
#[derive(Default)]
#[repr(C)]
struct ScanRequest {
    size: u64,
    flags: u64,
    start: u64,
    end: u64,
    walk_end: u64,
    vec: u64,
    vec_len: u64,
    max_pages: u64,
    category_inverted: u64,
    category_mask: u64,
    category_anyof_mask: u64,
    return_mask: u64,
}

#[cfg(test)]
thread_local! {
    /// Lets a test open a cache as on a system without a page map.
    pub(crate) static IS_MISSING: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// The open file `/proc/self/pagemap`, which tells which pages are in this process's page tables.
#[derive(Debug)]
pub(crate) struct PageMap(File);

impl PageMap {
    /// Opens the page map. Fails without `/proc`, and in a process that is not dumpable.
    pub(crate) fn open() -> io::Result<Self> {
        #[cfg(test)]
        if IS_MISSING.get() {
            return Err(io::ErrorKind::NotFound.into());
        }
        File::open("/proc/self/pagemap").map(Self)
    }

    /// Checks with one cheap system call whether all pages of `mapped` are present in the page tables. Returns `None` before Linux 6.7.
    /// Does not read the slice.
    pub(crate) fn has_all(&self, mapped: &[u8]) -> Option<bool> {
        let page = page_bytes() as u64;
        let start = mapped.as_ptr() as u64;
        // The kernel writes the first absent page here, as a `struct page_region` (start, end, categories).
        let mut first_absent = [0_u64; 3];
        let mut request = ScanRequest {
            size: size_of::<ScanRequest>() as u64,
            start: start / page * page,
            end: (start + mapped.len() as u64).next_multiple_of(page),
            vec: first_absent.as_mut_ptr() as u64,
            vec_len: 1,
            max_pages: 1,
            category_inverted: PAGE_IS_PRESENT,
            category_mask: PAGE_IS_PRESENT,
            ..ScanRequest::default()
        };
        // SAFETY: PAGEMAP_SCAN(2const): the call reads and writes the request, and writes at most `vec_len` regions to `vec`.
        // Both outlive it. Without flags it changes no page.
        let regions = unsafe { libc::ioctl(self.0.as_raw_fd(), PAGEMAP_SCAN, &raw mut request) };
        (regions >= 0).then_some(regions == 0)
    }

    /// Calls `found(address, is_present)` for each page that `mapped` overlaps, where `is_present` says whether the page is in the
    /// process's page tables. Does not read the slice.
    pub(crate) fn scan(&self, mapped: &[u8], mut found: impl FnMut(usize, bool)) -> io::Result<()> {
        let page = page_bytes();
        let start = mapped.as_ptr() as usize;
        let mut next = start / page;
        let end = (start + mapped.len()).div_ceil(page);
        let mut entries = [[0; ENTRY_BYTES]; PAGES_AT_ONCE];
        while next < end {
            let entries = &mut entries[..(end - next).min(PAGES_AT_ONCE)];
            self.0.read_exact_at(entries.as_flattened_mut(), (next * ENTRY_BYTES) as u64)?;
            for entry in entries {
                found(next * page, u64::from_ne_bytes(*entry) & PRESENT != 0);
                next += 1;
            }
        }
        Ok(())
    }
}

/// Bytes of memory that one page table covers: 2 MiB with pages of 4 KiB.
pub(crate) fn table_span() -> usize {
    page_bytes() / ENTRY_BYTES * page_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ways_find_the_pages_without_an_entry() {
        let Ok(map) = PageMap::open() else { return println!("SKIP there is no page map") };
        let page = page_bytes();
        let far = 2 * table_span();
        let mut memory = memmap2::MmapMut::map_anon(far + page).expect("memory");
        drop(memory.advise(memmap2::Advice::NoHugePage));
        memory[0] = 1;
        memory[page] = 1;
        memory[3 * page] = 1;
        // The last page has not even a page table.
        let cases = [
            (1..2 * page, true),
            (page..4 * page, false),
            (0..2 * page + 1, false),
            (far..far + 1, false),
        ];
        for (range, expected) in cases {
            let mut all = true;
            map.scan(&memory[range.clone()], |_, present| all &= present).expect("read");
            assert_eq!(all, expected, "{range:?}");
            assert_ne!(map.has_all(&memory[range.clone()]), Some(!expected), "{range:?}");
        }
    }
}
