//! One read-only mapping of the whole file for the life of the process: nothing is mapped or unmapped per request.
use std::fs::File;
use std::io;
use std::sync::Arc;

use memmap2::{Mmap, MmapOptions};

use super::residency;

/// The mapped file.
#[derive(Debug)]
pub(crate) struct Mapping(Mmap);

/// Part of a mapping, which it keeps mapped.
///
/// Reading its bytes reads the file. If another process truncates the file, such a read causes a SIGBUS. The node
/// passes the bytes only to system calls, which fail with EFAULT instead.
#[derive(Debug, Clone)]
pub(crate) struct MappedSlice {
    mapping: Arc<Mapping>,
    start: usize,
    len: usize,
}

impl Mapping {
    /// Maps the first `len` bytes of a file.
    pub(crate) fn new(file: &File, len: usize) -> io::Result<Self> {
        // SAFETY: `Mmap::map` asks that the file is not changed in a way that matters to holders of a slice of the map. This process
        // changes only ranges that no pin holds (`segment/pin.rs`, proved by its loom model), and the exclusive lock keeps other nodes
        // away. The operator must not let other programs truncate the file, as documented. The node itself never reads through the map in
        // user code.
        let map = unsafe { MmapOptions::new().len(len).map(file)? };
        Ok(Self(map))
    }

    /// The offset of a slice in the mapping, computed from its address.
    pub(crate) fn locate(&self, slice: &[u8]) -> Option<usize> {
        let start = self.0.as_ptr() as usize;
        let offset = (slice.as_ptr() as usize).checked_sub(start)?;
        (offset.checked_add(slice.len())? <= self.0.len()).then_some(offset)
    }

    /// Whether a range is in memory; `None`: it lies outside, or the system does not say.
    pub(crate) fn is_resident(&self, start: usize, len: usize) -> Option<bool> {
        residency::is_resident(self.0.get(start..start.checked_add(len)?)?)
    }

    /// Waits until a range is in memory and maps its pages, so that no later access to it waits. Blocks. Does nothing on
    /// systems without `MADV_POPULATE_READ` (Linux 5.14).
    pub(crate) fn populate(&self, start: usize, len: usize) {
        #[cfg(target_os = "linux")]
        if let Err(error) = self.0.advise_range(memmap2::Advice::PopulateRead, start, len) {
            tracing::debug!(%error, "pages could not be mapped ahead");
        }
        #[cfg(not(target_os = "linux"))]
        let _ = (start, len);
    }

    /// Lets the pages of a range count as not used yet.
    pub(crate) fn forget_use(&self, start: usize, len: usize) {
        if let Some(range) = start.checked_add(len).and_then(|end| self.0.get(start..end)) {
            residency::forget_use(range);
        }
    }

    pub(crate) fn slice(self: &Arc<Self>, start: usize, len: usize) -> Option<MappedSlice> {
        (start.checked_add(len)? <= self.0.len()).then(|| MappedSlice {
            mapping: self.clone(),
            start,
            len,
        })
    }
}

impl AsRef<[u8]> for MappedSlice {
    fn as_ref(&self) -> &[u8] {
        &self.mapping.0[self.start..self.start + self.len]
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(miri)))]
mod tests {
    use std::fs;

    use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
    use straightway_testing::wait_until;

    use super::*;

    /// KiB of the mapping that the system considers used.
    fn used_kib(mapping: &Mapping) -> Option<u64> {
        let start = format!("{:x}-", mapping.0.as_ptr() as usize);
        let all = fs::read_to_string("/proc/self/smaps").ok()?;
        let mut of_it = all.lines().skip_while(|line| !line.starts_with(&start));
        let field = of_it.find_map(|line| line.strip_prefix("Referenced:"))?;
        field.trim().strip_suffix(" kB")?.parse().ok()
    }

    #[test]
    fn pages_that_were_brought_into_memory_do_not_count_as_used() {
        // `MADV_COLD` skips new pages that still wait in the list of another processor.
        let mut this_processor = CpuSet::new();
        this_processor.set(sched_getcpu());
        sched_setaffinity(None, &this_processor).expect("pinned");
        // Memory stands for a disk here if /tmp is a tmpfs, and `MADV_COLD` works there too.
        let mut file = tempfile::tempfile().expect("a file");
        let len = 64 * 1024;
        // Page by page, because one write makes one large folio, which `MADV_COLD` skips if it is mapped across a 2 MiB boundary.
        for page in vec![7; len].chunks(4096) {
            io::Write::write_all(&mut file, page).expect("written");
        }
        let mapping = Mapping::new(&file, len).expect("mapped");
        mapping.populate(0, len);
        if used_kib(&mapping) != Some(64) {
            println!(
                "SKIP: this system does not say which pages were used, or cannot map them ahead"
            );
            return;
        }
        // It also skips pages that the kernel has locked for a moment.
        wait_until("no page counts as used", || {
            mapping.forget_use(0, len);
            used_kib(&mapping) == Some(0)
        });
        assert_eq!(mapping.is_resident(0, len), Some(true));
    }
}
