//! Control over the pages and page tables of a [`Mapping`].
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::ops::Range;

use memmap2::{Advice, MmapOptions};
use rustix::mm::{MapFlags, ProtFlags};

use super::page_map::table_span;
use super::residency;
use crate::sys::mapping::Mapping;
use crate::sys::memory::page_bytes;

/// Maximum number of pages that [`Mapping::touch`] faults in with one system call.
const TOUCHED_AT_ONCE: usize = 512;

impl Mapping {
    /// Maps the first `len` bytes of `file` with read-ahead disabled (`MADV_RANDOM`). Since Linux 6.3, access through such a mapping also
    /// does not mark pages as recently used.
    pub(crate) fn without_read_ahead(file: &File, len: usize) -> io::Result<Self> {
        let Self { map, .. } = Self::new(file, len)?;
        map.advise(Advice::Random)?;
        Ok(Self { map, advice: Advice::Random })
    }

    /// Reads one huge page's worth of `file`, starting at `offset`, into the page cache as a single large folio. Blocks.
    ///
    /// Linux 5.18 and later create the folio if the file system supports large folios, a huge page is free, and none of the range is cached
    /// yet. Otherwise they read small pages. Older kernels read only the first page, or fail.
    pub(crate) fn read_folio(file: &File, offset: u64) -> io::Result<()> {
        // SAFETY: as in `new`. No slice of this mapping is made.
        let map = unsafe { MmapOptions::new().offset(offset).len(table_span()).map(file)? };
        // Disable read-ahead, which would also read the next huge page.
        map.advise(Advice::Random)?;
        map.advise(Advice::HugePage)?;
        map.advise_range(Advice::PopulateRead, 0, 1)
    }

    /// Frees the page tables that cover `range`, by remapping that part of the file in place. `file` must be the file of this mapping.
    pub(crate) fn release_tables(&self, file: &File, range: &Range<usize>) -> io::Result<()> {
        let span = table_span();
        let address = self.address();
        let start = ((address + range.start) / span * span).saturating_sub(address);
        let end = ((address + range.end).next_multiple_of(span) - address).min(self.len());
        let old = self.map.get(start..end).ok_or(io::ErrorKind::InvalidInput)?;
        let at = old.as_ptr().cast_mut().cast();
        let flags = MapFlags::SHARED | MapFlags::FIXED;
        // SAFETY: mmap(2): MAP_FIXED replaces the pages in one step, and they all lie in this mapping. They get the same bytes of the same
        // file with the same protection, so no holder of a slice sees a change.
        let mapped =
            unsafe { rustix::mm::mmap(at, old.len(), ProtFlags::READ, flags, file, start as u64) };
        if mapped.is_err() && self.is_resident(start, old.len()).is_none() {
            // Abort, because a failed `mmap` on an older kernel may leave the range unmapped. Unrelated memory could then be mapped there
            // and sent to clients.
            tracing::error!(
                "a part of the cache file could not be mapped again; restart with more memory"
            );
            std::process::abort();
        }
        mapped?;
        // Restore the original advice, so that the kernel merges the remapped range with the rest of the mapping.
        self.map.advise_range(self.advice, start, old.len())
    }

    /// Whether the range is in memory. Returns `None` if the range is out of bounds or the system call fails.
    pub(crate) fn is_resident(&self, start: usize, len: usize) -> Option<bool> {
        residency::is_resident(self.map.get(start..start.checked_add(len)?)?)
    }

    /// Waits until a range is in memory and maps its pages. Blocks. Pages that cannot be read stay unmapped.
    pub(crate) fn populate(&self, start: usize, len: usize) {
        match self.map.advise_range(Advice::PopulateRead, start, len) {
            // Linux before 5.14 lacks `MADV_POPULATE_READ`, so fall back to `touch`.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            _ => return,
        }
        if let Err(error) = self.touch(start, len) {
            tracing::debug!(%error, "pages could not be mapped ahead");
        }
    }

    /// Faults in a range by writing one byte of each page to a pipe. The kernel does the reading, so an I/O error cannot cause a SIGBUS.
    fn touch(&self, start: usize, len: usize) -> io::Result<()> {
        let pages = (start / page_bytes() * page_bytes()..start + len).step_by(page_bytes());
        let bytes: Vec<_> =
            pages.filter_map(|at| self.map.get(at..=at)).map(IoSlice::new).collect();
        for some in bytes.chunks(TOUCHED_AT_ONCE) {
            let (_reader, mut writer) = io::pipe()?;
            if writer.write_vectored(some)? < some.len() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Marks the pages of a range as cold (`MADV_COLD`), so that the kernel reclaims them sooner.
    pub(crate) fn forget_use(&self, start: usize, len: usize) {
        if let Some(range) = start.checked_add(len).and_then(|end| self.map.get(start..end)) {
            residency::forget_use(range);
        }
    }
}

#[cfg(test)]
#[cfg(not(miri))]
mod tests {
    use std::fs;

    use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
    use straightway_testing::wait_until;

    use super::*;

    /// Returns how many KiB of the mapping the kernel marks as recently accessed (`Referenced` in `/proc/self/smaps`).
    fn used_kib(mapping: &Mapping) -> Option<u64> {
        let start = format!("{:x}-", mapping.map.as_ptr() as usize);
        let all = fs::read_to_string("/proc/self/smaps").ok()?;
        let mut of_it = all.lines().skip_while(|line| !line.starts_with(&start));
        let field = of_it.find_map(|line| line.strip_prefix("Referenced:"))?;
        field.trim().strip_suffix(" kB")?.parse().ok()
    }

    #[test]
    fn pages_are_mapped_without_the_call_of_newer_systems_too() {
        let Ok(page_map) = crate::sys::page_map::PageMap::open() else {
            return println!("SKIP this system does not show its page tables");
        };
        let file = tempfile::tempfile().expect("a file");
        let len = 3 << 20;
        file.set_len(len as u64).expect("a length");
        let mapping = Mapping::without_read_ahead(&file, len).expect("mapped");
        mapping.touch(100, len - 100).expect("touched");
        page_map.scan(&mapping.map, |_, present| assert!(present)).expect("scanned");
    }

    #[test]
    fn pages_that_were_brought_into_memory_do_not_count_as_used() {
        // Pin the thread to one CPU, because `MADV_COLD` skips new pages that are still on another CPU's pending list.
        let mut this_processor = CpuSet::new();
        this_processor.set(sched_getcpu());
        sched_setaffinity(None, &this_processor).expect("pinned");
        // The file need not be on a disk, because `MADV_COLD` also works if /tmp is a tmpfs.
        let mut file = tempfile::tempfile().expect("a file");
        let len = 64 * 1024;
        // Write page by page. A single write would create one large folio, and `MADV_COLD` skips a folio that is mapped across a 2 MiB
        // boundary.
        for page in vec![7; len].chunks(4096) {
            io::Write::write_all(&mut file, page).expect("written");
        }
        let mapping = Mapping::new(&file, len).expect("mapped");
        mapping.populate(0, len);
        if used_kib(&mapping) != Some(64) {
            println!(
                "SKIP this system does not say which pages were used, or cannot map them ahead"
            );
            return;
        }
        // Retry, because `MADV_COLD` skips pages that the kernel has briefly locked.
        wait_until("no page counts as used", || {
            mapping.forget_use(0, len);
            used_kib(&mapping) == Some(0)
        });
        assert_eq!(mapping.is_resident(0, len), Some(true));
    }
}
