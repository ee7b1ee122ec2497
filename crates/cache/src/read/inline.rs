//! Reads bytes that are stored contiguously: a small object's body, or one part of a large body.
use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use straightway_buffer::{Reason, copy_counted};

use super::kept::MAX_CACHED_BODY_BYTES;
use super::object::{HOT_READS_PER_TICK, Object};
use super::verify::WaitPolicy;
use crate::error::CacheError;
use crate::state::description::{ExtentDescription, WINDOW_BYTES};
use crate::zero_copy::{ReadPath, ZeroCopyConfig};

impl Object {
    /// Whether to copy the body with [`Self::read`] rather than map it with [`Self::slices`]. True for small objects under memory pressure,
    /// when the OS may evict mapped pages while they are in use.
    pub fn is_better_copied(&self) -> bool {
        let reads = &self.0.reads;
        let len = self.len();
        self.has_memory_pressure()
            && len <= MAX_CACHED_BODY_BYTES
            && len < reads.zero_copy.config().mmap_threshold as u64
    }

    /// Chooses the [`ReadPath`] for sending `len` bytes of the body. `_local` is ignored.
    ///
    /// Uses the rules of [`ZeroCopyManager::choose`](crate::ZeroCopyManager::choose), but ignores the measured cost of each path under
    /// memory pressure. The measurements could favour `writev`, which blocks on the disk if the OS evicts a page during the copy.
    /// `sendfile` only takes page references, so it is much less likely to block.
    pub fn way_to_send(&self, len: u64, _local: bool) -> ReadPath {
        let zero_copy = &self.0.reads.zero_copy;
        let mut config = self.zero_copy_config();
        let frames = self.0.reads.disk.frames();
        config.enable_sendfile &=
            self.part_layout().is_none() || !frames.is_enabled() || frames.can_splice();
        zero_copy.choose_with_config(config, len)
    }

    /// The settings for reading this object now. They are not adaptive under memory pressure.
    pub(crate) fn zero_copy_config(&self) -> ZeroCopyConfig {
        let mut config = self.0.reads.zero_copy.config();
        config.adaptive &= !self.has_memory_pressure();
        config
    }

    pub(super) fn has_memory_pressure(&self) -> bool {
        let reads = &self.0.reads;
        reads.pressure.is_active(|| reads.uptime_ms(self.0.pinned_at))
    }

    pub(crate) async fn prepare_inline(&self, range: Range<u64>) -> Result<(), CacheError> {
        if self.0.is_ready(&range) {
            return Ok(());
        }
        let extent = self.0.clone();
        let job = self.0.reads.blocking_pool.run(move || extent.load_and_verify(&range));
        job.await.ok_or(CacheError::Closed)?
    }

    pub(crate) async fn verify_inline(&self) -> Result<(), CacheError> {
        if self.0.verify_if_in_memory()? {
            return Ok(());
        }
        let extent = self.0.clone();
        let body_range = 0..self.len();
        let job = self.0.reads.blocking_pool.run(move || extent.load_and_verify(&body_range));
        job.await.ok_or(CacheError::Closed)?
    }

    pub(crate) async fn read_inline(
        &self,
        range: Range<u64>,
        reason: Reason,
    ) -> Result<Bytes, CacheError> {
        let started_at = Instant::now();
        if range.is_empty() {
            return self.check_range(&range).map(|()| Bytes::new());
        }
        let is_always_copied = reason == Reason::Encrypt && self.len() <= MAX_CACHED_BODY_BYTES;
        if (is_always_copied || self.is_better_copied())
            && let Some(body) = self.cached_small_body(&range)
        {
            return Ok(body);
        }
        self.0.verify_if_in_memory()?;
        let is_whole_body = range.end - range.start == self.len();
        let mut buffer = self.buffer_for(&range)?;
        let len = buffer.len();
        // Under memory pressure, check that the pages are resident first. Even a non-blocking read allocates memory for missing pages, and
        // that allocation would be slow.
        let is_paged_out = self.len() <= WINDOW_BYTES
            && self.has_memory_pressure()
            && (self.0.reads.disk.mapped_file())
                .is_some_and(|file| !file.is_resident(self.0.to_file_range(&range)));
        if is_paged_out || !self.0.copy(&mut buffer, &range, WaitPolicy::Never)? {
            let object = self.clone();
            let job = self.0.reads.blocking_pool.run(move || {
                object.fill_from_disk(&mut buffer, &range)?;
                Ok::<_, CacheError>(buffer)
            });
            buffer = job.await.ok_or(CacheError::Closed)??;
        } else {
            // Record the copy time only for reads from memory, because waiting for the disk is not a cost of copying.
            let elapsed_ns = u64::try_from(started_at.elapsed().as_nanos()).unwrap_or(u64::MAX);
            self.0.reads.zero_copy.observe_copy(self.len(), elapsed_ns);
        }
        let is_hot =
            || is_always_copied && self.description().recent_copies.add() >= HOT_READS_PER_TICK;
        // Check `is_better_copied` again, because this read may have just detected memory pressure.
        if is_whole_body && (self.is_better_copied() || is_hot()) {
            let mut body = vec![0; len];
            copy_counted(&mut body, &buffer, reason);
            self.0.reads.small_bodies.insert(self.version(), body.into());
        }
        Ok(self.finish_copy(buffer, reason))
    }

    /// Returns `range` from the heap cache of small bodies, or `None` if the body is not cached there.
    fn cached_small_body(&self, range: &Range<u64>) -> Option<Bytes> {
        let body = self.0.reads.small_bodies.find(self.version())?;
        let start = usize::try_from(range.start).ok()?;
        let end = usize::try_from(range.end).ok()?;
        let bytes = (start <= end && end <= body.len()).then(|| body.slice(start..end))?;
        self.0.reads.zero_copy.record(ReadPath::Pread, bytes.len() as u64);
        Some(bytes)
    }

    /// Reads `range` of a contiguously stored body into memory, and verifies its checksums. Blocks.
    pub(crate) fn prepare_inline_blocking(&self, range: &Range<u64>) -> Result<(), CacheError> {
        self.0.load_and_verify(range)
    }

    /// Copies `range` of the body into `buffer`, which must have the same length, and verifies the bytes. Blocks.
    pub(crate) fn fill_inline_blocking(
        &self,
        buffer: &mut [u8],
        range: &Range<u64>,
    ) -> Result<(), CacheError> {
        // If the file is not mapped, try a non-blocking read first, because only that detects and counts page cache misses.
        if self.0.reads.disk.mapped_file().is_none()
            && self.0.copy(buffer, range, WaitPolicy::Never)?
        {
            return Ok(());
        }
        self.fill_from_disk(buffer, range)
    }

    /// Copies `range` of the body into `buffer`, for a short random read. Verifies only the 64 KiB chunks that `range` touches, instead of
    /// the surrounding 1 MiB. Blocks.
    pub(crate) fn fill_sparsely_blocking(
        &self,
        buffer: &mut [u8],
        range: &Range<u64>,
    ) -> Result<(), CacheError> {
        self.0.copy(buffer, range, WaitPolicy::ForDisk).map(drop)
    }

    /// Fills `buffer` with verified bytes, and may wait for the disk. Reads whole windows (1 MiB body ranges), because the next read is
    /// likely to be sequential.
    fn fill_from_disk(&self, buffer: &mut [u8], range: &Range<u64>) -> Result<(), CacheError> {
        // Skip reloading an already verified range if the mapping cannot detect page evictions. The range would never count as ready, and
        // `copy` verifies the checksums anyway.
        if self.0.reads.tracks_pages()
            || self.0.reads.disk.mapped_file().is_none()
            || !self.0.was_verified(range)
        {
            self.0.load_and_verify(range)?;
        }
        self.0.copy(buffer, range, WaitPolicy::ForDisk).map(drop)
    }

    /// Verifies the whole body, reading from disk if needed. Calls `should_continue` with the byte count after each step of up to 1 MiB,
    /// and stops early if it returns `false`. Blocks.
    pub(crate) fn verify_inline_blocking(
        &self,
        should_continue: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), CacheError> {
        for window in ExtentDescription::window_indices(&(0..self.len())) {
            self.0.check_window(window)?;
            let range = self.description().window_range(window);
            if !should_continue(range.end - range.start) {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RawDiskCache;

    #[cfg(all(target_os = "linux", not(straightway_fallback)))]
    #[tokio::test]
    async fn a_small_object_is_copied_for_encryption_only_until_it_is_hot() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let cache = builder.open().await.expect("opens");
        let copied = || cache.zero_copy().stats().bytes_copied;
        for byte in [1, 2] {
            cache.store("k", vec![byte; 1000].into()).await.expect("stored");
            let object = cache.open("k").await.expect("looked up").expect("found");
            let is_copied = async |range: Range<u64>, reason| {
                let before = copied();
                let len = range.clone().count();
                assert_eq!(object.read(range, reason).await.expect("read"), vec![byte; len]);
                copied() > before
            };
            let mut copies = 0;
            while is_copied(0..1000, Reason::Encrypt).await {
                copies += 1;
                assert!(copies < 100_000, "no copy is kept");
            }
            assert!(copies >= HOT_READS_PER_TICK);
            assert!(!is_copied(10..20, Reason::Encrypt).await);
            assert!(is_copied(0..1000, Reason::SmallRead).await);
        }
    }

    #[tokio::test]
    async fn measured_costs_do_not_count_while_memory_is_short() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(16 << 20);
        let cache = builder.open().await.expect("opens");
        if !cache.info().sendfile {
            return println!("SKIP sendfile is not safe in the folder for temporary files");
        }
        cache.store("k", vec![7; 100_000].into()).await.expect("stored");
        let object = cache.open_expired("k").await.expect("looked up").expect("found");
        let manager = cache.zero_copy();
        manager.set_config(ZeroCopyConfig { adaptive: true, ..manager.config() });
        let send = |_| {
            let way = object.way_to_send(100_000, false);
            manager.observe(way, 100_000, if way == ReadPath::Mapped { 1000 } else { 9000 });
            way
        };
        assert!((0..5000).map(send).any(|way| way == ReadPath::Mapped));
        cache
            .engine()
            .reads
            .pressure
            .record_page_eviction(cache.engine().reads.uptime_ms(Instant::now()));
        assert!((0..5000).map(send).all(|way| way == ReadPath::Sendfile));
    }
}
