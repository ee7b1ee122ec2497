//! Decides when bodies are read into large folios of the page cache, and not into pages of 4 KiB.
//!
//! The kernel reads, maps, checks and sends a 2 MiB folio at little more than the cost of one page. But it also caches and evicts a folio
//! as a whole, and a socket that holds one page pins the entire folio. So 4 KiB pages are still used for scattered small objects, for space
//! that is still being written, and while memory is short.
use std::sync::atomic::Ordering;

use super::side::ReadContext;
use crate::format::units::FOLIO_BYTES;
use crate::zero_copy::FileRange;

/// Minimum body length for reading in whole folios (2 MiB page cache units), even though that also reads neighbouring objects.
pub(super) const LONG_BODY_BYTES: u64 = FOLIO_BYTES / 4;
/// A short body is read in whole folios (2 MiB page cache units) if it is within this many bytes of the previous disk read. Nearby reads
/// suggest a roughly sequential scan, which will need the neighbouring objects too.
const NEARBY_READ_BYTES: u64 = 4 * FOLIO_BYTES;

impl ReadContext {
    /// Prefetches one extent of a body as folios (2 MiB page cache units). Does so only if the body is long, or the extent is near the
    /// previous disk read. Call this before reading the extent's header. That read would cache a 4 KiB page, over which the kernel cannot
    /// create a folio. Blocks.
    pub(super) fn read_folios_of_part(&self, extent: FileRange, body_len: u64) {
        let previous_offset = self.last_cold_part.swap(extent.offset, Ordering::Relaxed);
        let is_near = (1..=NEARBY_READ_BYTES).contains(&previous_offset.abs_diff(extent.offset));
        if body_len >= LONG_BODY_BYTES || is_near {
            self.read_folios(extent);
        }
    }

    /// Reads a pinned file range as folios (2 MiB page cache units) where possible. Returns `true` if the whole range is then known to be
    /// in memory. Blocks.
    pub(super) fn read_folios(&self, range: FileRange) -> bool {
        let Some(file) = self.disk.mapped_file() else { return false };
        let frames = self.disk.frames();
        // Check the RAM cache's memory budget too. Once slow clients have pinned all its frames, their reads fall back to this path before
        // the OS has signalled pressure by evicting a page.
        if self.has_memory_pressure()
            || frames.budget.exceeds_ceiling(frames.resident_bytes() + FOLIO_BYTES)
        {
            return false;
        }
        let mut offset = range.offset;
        let end = range.offset + range.len;
        let mut is_all_resident = true;
        while offset < end {
            let folio_start = offset / FOLIO_BYTES * FOLIO_BYTES;
            let folio = folio_start..folio_start + FOLIO_BYTES;
            let overlap = FileRange { offset, len: end.min(folio.end) - offset };
            // Read only folios that will not be written again. A write would evict the folio while it is in use, and the eviction would be
            // mistaken for memory pressure.
            is_all_resident &= file.is_resident(overlap)
                || self.catalog.segments.is_immutable(&folio)
                    && file.read_folio(folio_start, overlap);
            offset = folio.end;
        }
        is_all_resident
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(straightway_fallback), not(miri), not(loom)))]
mod tests {
    use std::time::Instant;

    use straightway_testing::{flip_on_disk, random_bytes, wait_until};
    use tempfile::TempDir;

    use super::*;
    use crate::segment::space::SegmentClass;
    use crate::{CacheError, Object, RawDiskCache};

    const MIB: usize = 1 << 20;

    /// Creates a cache with 4 MiB regions (two folios), and stores adjacent objects of the given `lengths` under the keys "0", "1" and so
    /// on. Returns `None` if the system cannot run the test.
    async fn cache_with(lengths: &[usize]) -> Option<(TempDir, RawDiskCache)> {
        let dir = tempfile::tempdir().expect("a folder");
        // Regions of two folios need a 1 GiB file. Create it sparse to save disk space, since the cache does not preallocate an existing
        // blank file.
        let path = dir.path().join("cache");
        std::fs::File::create(&path).and_then(|file| file.set_len(1 << 30)).expect("a sparse file");
        let builder = RawDiskCache::builder(path).size(1 << 30);
        let cache = builder.verify_ahead(0).open().await.expect("opens");
        if !cache.info().sendfile {
            println!("SKIP sendfile is not safe in the folder for temporary files");
            return None;
        }
        let probe = FileRange { offset: 512 << 20, len: FOLIO_BYTES };
        if !cache.engine().disk.mapped_file().expect("mapped").read_folio(probe.offset, probe) {
            println!("SKIP this system reads no whole folios");
            return None;
        }
        // Wait until the cache has stored its key index metadata, whose region would otherwise lie between the test objects.
        wait_until("the list of key runs is written", || cache.engine().catalog.index.len() > 0);
        for (key, len) in (0..).zip(lengths) {
            cache.store(&key.to_string(), random_bytes(key, *len).into()).await.expect("stored");
        }
        Some((dir, cache))
    }

    /// Opens the object for `key` and reads its first byte. Returns the object and the file range of the folio that contains that byte.
    async fn begin(cache: &RawDiskCache, key: usize) -> (Object, FileRange) {
        let object = cache.open(&key.to_string()).await.expect("opened").expect("a hit");
        object.prepare(0..1).await.expect("sound");
        let first = cache.locate(&object.slice(0..1).expect("mapped")).expect("in the file");
        (object, FileRange { offset: first.offset / FOLIO_BYTES * FOLIO_BYTES, len: FOLIO_BYTES })
    }

    fn is_resident(cache: &RawDiskCache, range: FileRange) -> bool {
        cache.engine().disk.mapped_file().expect("mapped").is_resident(range)
    }

    fn wait_until_settled(cache: &RawDiskCache) {
        let start = cache.engine().disk.layout.data_offset;
        let segments = &cache.engine().catalog.segments;
        wait_until("the writers are done", || {
            let mut folios = (0..8).map(|number| start + number * FOLIO_BYTES);
            folios.any(|at| segments.is_immutable(&(at..at + FOLIO_BYTES)))
        });
    }

    #[tokio::test]
    async fn a_long_body_is_read_in_folios_whose_other_bytes_are_not_verified_by_that() {
        let Some((dir, cache)) = cache_with(&[3 * MIB]).await else { return };
        wait_until_settled(&cache);
        let (object, folio) = begin(&cache, 0).await;
        wait_until("the whole folio is read", || is_resident(&cache, folio));
        let second = object.window_at(object.window_at(0).end);
        assert!(!object.is_ready(second.clone()));
        let place = cache.locate(&object.slice(second.clone()).expect("mapped")).expect("a place");
        object.prepare(second.clone()).await.expect("sound");

        let _writer = flip_on_disk(&dir.path().join("cache"), place.offset);
        cache.engine().reads.read_folios(folio);
        object.prepare(0..1).await.expect("sound");
        assert!(!object.is_ready(second.clone()), "the folio came back for a neighbour");
        assert!(matches!(object.prepare(second).await, Err(CacheError::Corrupt { .. })));
    }

    #[tokio::test]
    async fn short_bodies_are_read_in_folios_only_in_the_order_of_storing() {
        let Some((_dir, cache)) = cache_with(&[200_000; 48]).await else { return };
        wait_until_settled(&cache);
        let (_, folio) = begin(&cache, 9).await;
        assert!(!is_resident(&cache, folio));
        for key in [12, 27] {
            let (_, folio) = begin(&cache, key).await;
            wait_until("the whole folio is read", || is_resident(&cache, folio));
        }
    }

    #[tokio::test]
    async fn no_folio_is_read_while_memory_is_short() {
        let Some((_dir, cache)) = cache_with(&[3 * MIB]).await else { return };
        wait_until_settled(&cache);
        let reads = &cache.engine().reads;
        reads.pressure.record_page_eviction(reads.uptime_ms(Instant::now()));
        let (_, folio) = begin(&cache, 0).await;
        assert!(!is_resident(&cache, folio));
    }

    #[tokio::test]
    async fn no_folio_is_read_where_a_write_may_follow() {
        let Some((_dir, cache)) = cache_with(&[MIB]).await else { return };
        let (_, folio) = begin(&cache, 0).await;
        assert!(!is_resident(&cache, folio));
        let segments = &cache.engine().catalog.segments;
        let is_settled = || segments.is_immutable(&(folio.offset..folio.offset + folio.len));
        let unwritten = segments.try_reserve(SegmentClass::LargeProbation, FOLIO_BYTES, 4096);
        assert!(unwritten.is_some() && !is_settled());
        drop(unwritten);
        wait_until("the writers are done", is_settled);
    }
}
