//! Asks Linux which pages of this process have an entry in its page tables (`/proc/self/pagemap`).
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::residency::page_bytes;

/// Bytes of an entry, in the page map and in a page table.
const ENTRY_BYTES: usize = 8;
/// Pages that one call asks about.
const PAGES_AT_ONCE: usize = 320;
/// Pages of a small object.
const FEW_PAGES: usize = 16;
/// Bit 63 of an entry: "page present".
const PRESENT: u64 = 1 << 63;

/// The page map of this process.
#[derive(Debug)]
pub(crate) struct PageMap(File);

impl PageMap {
    /// Fails on other systems, without `/proc`, and in a process that is not dumpable.
    pub(crate) fn open() -> io::Result<Self> {
        File::open("/proc/self/pagemap").map(Self)
    }

    /// Calls `found` with the address of each page that a slice touches, and whether the page has an entry. Does not read
    /// the slice.
    pub(crate) fn scan(&self, mapped: &[u8], found: impl FnMut(usize, bool)) -> io::Result<()> {
        // Clearing the large buffer would be a good part of a small hit.
        if mapped.len() < FEW_PAGES * page_bytes() {
            self.scan_with(&mut [[0; ENTRY_BYTES]; FEW_PAGES + 1], mapped, found)
        } else {
            self.scan_with(&mut [[0; ENTRY_BYTES]; PAGES_AT_ONCE], mapped, found)
        }
    }

    fn scan_with(
        &self,
        entries: &mut [[u8; ENTRY_BYTES]],
        mapped: &[u8],
        mut found: impl FnMut(usize, bool),
    ) -> io::Result<()> {
        let (page, start) = (page_bytes(), mapped.as_ptr() as usize);
        let (mut next, end) = (start / page, (start + mapped.len()).div_ceil(page));
        let at_once = entries.len();
        while next < end {
            let entries = &mut entries[..(end - next).min(at_once)];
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
