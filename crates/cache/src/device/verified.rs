//! Records which bytes of the page cache have passed their checksum.
//!
//! The system may drop a page at any time, and any reader of the file may bring it back with other bytes. So the record belongs
//! to the page in memory, not to its place in the file. Bytes count as verified while both of these hold:
//!
//! 1. Their page has an entry in the page tables of the *witness*, a second mapping of the file whose addresses are never read or
//!    handed out. A dropped page loses its entry, and no read of the file restores it.
//! 2. Their bit is set. There is one for each 64 bytes, because small objects share pages.
//!
//! Only [`VerifiedPages::verify`] maps pages into the witness. The kernel may then also map neighbouring pages in the same page table,
//! which would make their outdated bits count again. So `verify` first clears the bits of all unmapped pages in that table.
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use crate::device::writers::OtherWriters;
use crate::sys::mapping::Mapping;
use crate::sys::memory::{memory_bytes, page_bytes};
use crate::sys::page_map::{PageMap, table_span};

/// The number of file bytes covered by one bit of the verification bitmap. Stored objects are aligned to this size.
const BYTES_PER_BIT: usize = 64;
/// The number of file bytes covered by one `u64` of the verification bitmap. The page size is a multiple of this size.
const BYTES_PER_WORD: usize = 64 * BYTES_PER_BIT;
/// How many existing page tables are checked for release whenever a new table is tracked. More than 1, so that empty tables are released
/// faster than tables are added.
const SWEEPS_PER_NEW_TABLE: usize = 2;

/// Tracks which bytes of a mapped file have passed their checksums and stayed in the page cache since. Ranges are file offsets.
#[derive(Debug)]
pub(crate) struct VerifiedPages {
    witness: Mapping,
    /// The file mapping that readers use. When the tracker stops tracking a range, it also frees this mapping's page tables for that range.
    shared: Arc<Mapping>,
    page_map: PageMap,
    writers: OtherWriters,
    /// The size of the address range that one page table maps, in bytes.
    span: usize,
    /// The byte offset at which the tracker's own file mapping (`witness`) starts within its first page table: `address % span`.
    skew: usize,
    tables: RwLock<BTreeMap<usize, Arc<VerifiedBits>>>,
    /// A round-robin queue of the tracked page table numbers. [`Self::sweep`] takes the next candidate for release from the front.
    order: Mutex<VecDeque<usize>>,
    /// Maximum number of tracked page tables: enough to map twice the machine's memory.
    max_tables: usize,
}

/// The bits that mark verified bytes, for the pages of one page table.
#[derive(Debug)]
struct VerifiedBits {
    words: Box<[AtomicU64]>,
    /// The value of [`OtherWriters::count`] when the bits were last cleared. If the count has changed since, another process may have
    /// written to the file, and the bits are invalid.
    writers: AtomicU64,
    /// Held throughout a verification, so that no other thread can map a dropped page again while that page is being checked.
    checking: Mutex<()>,
}

impl VerifiedPages {
    /// Creates a tracker for a memory-mapped file, with no bytes verified yet. Fails if `/proc/self/pagemap` is unavailable or does not
    /// work.
    pub(crate) fn new(file: &File, reader_mapping: Arc<Mapping>) -> io::Result<Self> {
        let page_map = PageMap::open()?;
        let witness = Mapping::without_read_ahead(file, reader_mapping.len())?;
        let span = table_span();
        let pages = Self {
            skew: witness.address() % span,
            witness,
            shared: reader_mapping,
            page_map,
            writers: OtherWriters::watch(file),
            span,
            tables: RwLock::default(),
            order: Mutex::default(),
            max_tables: 2 * memory_bytes() / span,
        };
        let was_mapped = pages.are_pages_mapped(&(0..1));
        pages.witness.populate(0, 1);
        let page_map_works = !was_mapped && pages.are_pages_mapped(&(0..1));
        pages.release(file, 0);
        if page_map_works { Ok(pages) } else { Err(io::ErrorKind::Unsupported.into()) }
    }

    /// Whether `range` has passed [`Self::verify`] and its pages have stayed in the page cache since. Does not wait for the disk.
    pub(crate) fn contains(&self, range: &Range<usize>) -> bool {
        // Check the pages before the bits. `verify` clears outdated bits before it maps a page again, so this order never pairs old bits
        // with a reloaded page.
        range.is_empty() || (self.are_pages_mapped(range) && self.are_bits_set(range))
    }

    /// Loads `range` into the page cache, runs `check`, and marks `range` as verified if `check` succeeds. Blocks, and waits for other
    /// checks in the same page tables.
    pub(crate) fn verify<E>(
        &self,
        file: &File,
        range: &Range<usize>,
        check: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        self.with_tables(file, range, |tables| {
            for (table_number, table) in tables {
                self.clear_dropped(*table_number, table);
            }
            // Map the pages before running the check. A page that is evicted during the check is then left unmapped, and does not count as
            // verified.
            self.witness.populate(range.start, range.len());
            let result = check();
            for (table_number, table) in tables {
                for (word, mask) in self.word_masks(*table_number, range) {
                    match result {
                        Ok(()) => table.words[word].fetch_or(mask, Ordering::AcqRel),
                        Err(_) => table.words[word].fetch_and(!mask, Ordering::AcqRel),
                    };
                }
            }
            result
        })
    }

    /// Calls `read` to load a folio (a large page), and blocks verification of the range `folio` meanwhile. The tracker knows that a page
    /// was evicted only because the page is no longer mapped. A concurrent verification would map the whole new folio and so hide the
    /// eviction. The reloaded pages could then wrongly count as verified.
    pub(crate) fn with_checks_blocked<T>(
        &self,
        file: &File,
        folio: &Range<usize>,
        read: impl FnOnce() -> T,
    ) -> T {
        self.with_tables(file, folio, |_| read())
    }

    /// Locks the bitmap of each page table that overlaps `range`, and calls `work` with the `(table number, bitmap)` pairs.
    fn with_tables<T>(
        &self,
        file: &File,
        range: &Range<usize>,
        work: impl FnOnce(&[(usize, Arc<VerifiedBits>)]) -> T,
    ) -> T {
        let tables: Vec<_> = self
            .table_numbers(range)
            .map(|table_number| (table_number, self.table(file, table_number)))
            .collect();
        let _guards: Vec<_> = tables.iter().map(|(_, table)| table.checking.lock()).collect();
        work(&tables)
    }

    /// Tells the kernel to treat the pages of `range` as not yet accessed, so that verification does not make them look hot.
    pub(crate) fn clear_accessed(&self, range: &Range<usize>) {
        self.witness.forget_use(range.start, range.len());
    }

    fn are_pages_mapped(&self, range: &Range<usize>) -> bool {
        self.witness.get(range).and_then(|mapped| self.page_map.has_all(mapped)).unwrap_or_else(
            || {
                let mut all_present = true;
                self.scan(range, |_, present| all_present &= present) && all_present
            },
        )
    }

    fn are_bits_set(&self, range: &Range<usize>) -> bool {
        let writer_count = self.writers.count();
        let tables = self.tables.read();
        self.table_numbers(range).all(|table_number| {
            tables.get(&table_number).is_some_and(|table| {
                let is_set = |(word, mask): (usize, u64)| {
                    table.words[word].load(Ordering::Acquire) & mask == mask
                };
                table.writers.load(Ordering::Acquire) == writer_count
                    && self.word_masks(table_number, range).all(is_set)
            })
        })
    }

    /// Marks pages of page table `table_number` as unverified if the kernel has unmapped them. Marks all its pages as unverified if the
    /// scan fails or another process may have written to the file.
    fn clear_dropped(&self, table_number: usize, table: &VerifiedBits) {
        let clear = |words: &[AtomicU64]| {
            for word in words {
                word.store(0, Ordering::Release);
            }
        };
        let writer_count = self.writers.count();
        let file_range = self.table_range(table_number);
        let is_scanned = self.is_known_mapped(&file_range)
            || self.scan(&file_range, |address, present| {
                if !present {
                    let first_word = address % self.span / BYTES_PER_WORD;
                    clear(&table.words[first_word..first_word + page_bytes() / BYTES_PER_WORD]);
                }
            });
        if !is_scanned || table.writers.load(Ordering::Acquire) != writer_count {
            clear(&table.words);
            table.writers.store(writer_count, Ordering::Release);
        }
    }

    /// Whether all pages of `range` are mapped, as far as one cheap system call can tell. If `false`, the caller must scan page by page.
    fn is_known_mapped(&self, range: &Range<usize>) -> bool {
        self.witness.get(range).and_then(|mapped| self.page_map.has_all(mapped)) == Some(true)
    }

    /// Calls `visit(address, is_mapped)` for each page in the file range `range`. Returns `false` if the scan failed.
    fn scan(&self, range: &Range<usize>, visit: impl FnMut(usize, bool)) -> bool {
        self.witness.get(range).is_some_and(|mapped| self.page_map.scan(mapped, visit).is_ok())
    }

    /// Returns the bitmap for page table `table_number`, creating the bitmap if necessary.
    fn table(&self, file: &File, table_number: usize) -> Arc<VerifiedBits> {
        if let Some(table) = self.tables.read().get(&table_number) {
            return table.clone();
        }
        for _ in 0..SWEEPS_PER_NEW_TABLE {
            self.sweep(file);
        }
        let new_table = || {
            self.order.lock().push_back(table_number);
            let words = (0..self.span / BYTES_PER_WORD).map(|_| AtomicU64::new(0)).collect();
            let writer_count = AtomicU64::new(self.writers.count());
            Arc::new(VerifiedBits { words, writers: writer_count, checking: Mutex::default() })
        };
        self.tables.write().entry(table_number).or_insert_with(new_table).clone()
    }

    /// Tries to free the next tracked page table, because the kernel keeps even empty page tables until the file is unmapped. The table is
    /// freed if it is empty, or if too many tables are tracked. A table that is in use is skipped.
    fn sweep(&self, file: &File) {
        let Some(table_number) = self.order.lock().pop_front() else { return };
        let mut has_pages = self.is_known_mapped(&self.table_range(table_number));
        if !has_pages {
            self.scan(&self.table_range(table_number), |_, present| has_pages |= present);
        }
        let mut tables = self.tables.write();
        let is_in_use = tables.get(&table_number).is_some_and(|table| Arc::strong_count(table) > 1);
        if is_in_use || (has_pages && tables.len() < self.max_tables) {
            self.order.lock().push_back(table_number);
            return;
        }
        tables.remove(&table_number);
        drop(tables);
        self.release(file, table_number);
    }

    fn release(&self, file: &File, table_number: usize) {
        for mapping in [&self.witness, &*self.shared] {
            if let Err(error) = mapping.release_tables(file, &self.table_range(table_number)) {
                tracing::debug!(%error, "page tables could not be released");
            }
        }
    }

    /// Returns the numbers of the page tables that map the file range `range`.
    fn table_numbers(&self, range: &Range<usize>) -> Range<usize> {
        (range.start + self.skew) / self.span..(range.end + self.skew).div_ceil(self.span)
    }

    /// Returns the file range that page table `table_number` maps.
    fn table_range(&self, table_number: usize) -> Range<usize> {
        let end = (table_number + 1) * self.span - self.skew;
        (table_number * self.span).saturating_sub(self.skew)..end.min(self.witness.len())
    }

    /// Yields `(word index, bit mask)` for the bits that cover `range` in the bitmap of page table `table_number`.
    fn word_masks(
        &self,
        table_number: usize,
        range: &Range<usize>,
    ) -> impl Iterator<Item = (usize, u64)> {
        let offset_in_table = |offset: usize| {
            (offset + self.skew).saturating_sub(table_number * self.span).min(self.span)
        };
        let first_bit = offset_in_table(range.start) / BYTES_PER_BIT;
        let end_bit = offset_in_table(range.end).div_ceil(BYTES_PER_BIT);
        (first_bit / 64..end_bit.div_ceil(64)).map(move |word| {
            let low = first_bit.saturating_sub(word * 64);
            let high = (end_bit - word * 64).min(64);
            (word, (u64::MAX << low) & (u64::MAX >> (64 - high)))
        })
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(straightway_fallback), not(miri)))]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn pages_of(len: usize) -> Option<(File, VerifiedPages)> {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(len as u64).expect("a length");
        let shared = Arc::new(Mapping::without_read_ahead(&file, len).expect("mapped"));
        let pages = VerifiedPages::new(&file, shared);
        let pages = pages.inspect_err(|error| println!("SKIP no page map: {error}")).ok()?;
        Some((file, pages))
    }

    fn pass(file: &File, pages: &VerifiedPages, range: Range<usize>) {
        pages.verify(file, &range, || Ok::<_, ()>(())).expect("accepted");
    }

    /// Simulates page cache eviction by removing the page table entries for `range`.
    fn unmap(file: &File, pages: &VerifiedPages, range: Range<usize>) {
        pages.witness.release_tables(file, &range).expect("released");
    }

    #[test]
    fn only_the_bytes_that_passed_are_verified() {
        let Some((file, pages)) = pages_of(8 * MIB) else { return };
        pass(&file, &pages, 128..200);
        pass(&file, &pages, MIB + 64..5 * MIB);
        assert!(pages.verify(&file, &(256..320), || Err(())).is_err());
        for range in [128..200, 130..131, MIB + 64..5 * MIB, 2 * MIB - 1..2 * MIB + 1] {
            assert!(pages.contains(&range), "{range:?}");
        }
        for range in [127..200, 128..257, 256..320, MIB..MIB + 65, 5 * MIB - 1..5 * MIB + 1] {
            assert!(!pages.contains(&range), "{range:?}");
        }
    }

    #[test]
    fn a_page_that_comes_back_for_a_neighbour_is_not_verified() {
        let Some((file, pages)) = pages_of(8 * MIB) else { return };
        pass(&file, &pages, 0..64);
        unmap(&file, &pages, 0..1);
        assert!(!pages.contains(&(0..64)));
        pass(&file, &pages, 64..128);
        assert!(pages.contains(&(64..128)) && !pages.contains(&(0..64)));
    }

    #[test]
    fn a_page_that_is_dropped_during_its_check_is_not_verified() {
        let Some((file, pages)) = pages_of(8 * MIB) else { return };
        let check = || pages.witness.release_tables(&file, &(0..1));
        pages.verify(&file, &(0..64), check).expect("accepted");
        assert!(!pages.contains(&(0..64)));
    }

    fn page_table_kib() -> usize {
        let status = std::fs::read_to_string("/proc/self/status").expect("a status");
        let field = status.lines().find_map(|line| line.strip_prefix("VmPTE:")).expect("VmPTE");
        field.trim().trim_end_matches(" kB").parse().expect("a number")
    }

    /// Touches one page in every 2 MiB of an 8 GiB file. The page tables would take 32 MiB if none were released.
    #[test]
    fn page_tables_are_released_and_their_number_is_limited() {
        let Some((file, mut pages)) = pages_of(8192 * MIB) else { return };
        pages.max_tables = 64;
        let before = page_table_kib();
        for at in (0..8192 * MIB).step_by(2 * MIB) {
            pass(&file, &pages, at..at + 64);
            pages.shared.populate(at, 1);
        }
        let grown = page_table_kib().saturating_sub(before);
        assert!(grown < 4096, "page tables grew by {grown} KiB");
        assert!(pages.tables.read().len() <= 64);
    }

    #[test]
    fn tables_without_pages_are_released_and_others_stay() {
        let Some((file, pages)) = pages_of(256 * MIB) else { return };
        pass(&file, &pages, 0..64);
        for at in (4 * MIB..256 * MIB).step_by(2 * MIB) {
            pass(&file, &pages, at..at + 64);
            unmap(&file, &pages, at..at + 64);
        }
        assert!(pages.contains(&(0..64)));
        assert!(pages.tables.read().len() <= 3);
    }
}
