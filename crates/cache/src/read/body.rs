//! Reads and verifies an object's body, whether it is stored contiguously or in several parts.
use std::ops::Range;

use bytes::Bytes;
use straightway_buffer::Reason;

use super::object::Object;
use super::slices::Slices;
use crate::error::CacheError;
use crate::logged::LoggedResult as _;
use crate::observe::Removal;
use crate::state::description::WINDOW_BYTES;
use crate::zero_copy::FileRange;

impl Object {
    /// Returns the whole body as a zero-copy slice of the memory-mapped file, with one small allocation. Returns `None` if the file is not
    /// mapped.
    ///
    /// If another process truncates the file, reading the slice raises SIGBUS, whereas passing it to a system call only fails with EFAULT.
    /// If the OS has evicted the pages, any access waits for the disk and gets unverified bytes, so check [`Self::is_in_memory`] first.
    ///
    /// Bodies above about 1 MiB (less in a cache below 1 GiB) are stored in several parts. The first call maps the parts contiguously, with
    /// one system call per part, so [`Self::slice`] is cheaper for a range. Such a body gives `None` on Windows, or if its parts are not
    /// page-aligned.
    pub fn bytes(&self) -> Option<Bytes> {
        self.register_as_owner();
        if let Some(layout) = self.part_layout() {
            if layout.part_count(self.len()) > 1 {
                return self
                    .joined_bytes(layout)
                    .ok_or_log("parts cannot be mapped side by side")?;
            }
            return self.slice(0..self.len());
        }
        let file = self.0.reads.disk.mapped_file()?;
        let len = usize::try_from(self.len()).ok()?;
        if len == 0 {
            return Some(Bytes::new());
        }
        let slice = file.slice(self.0.description.body_offset, len)?;
        Some(self.wrap_pinned(slice))
    }

    /// Returns the body range from offset `offset` to the end of its *window*: a piece of up to about 1 MiB that is contiguous in the file
    /// and is verified as a unit. The range is empty at the end of the body.
    pub fn window_at(&self, offset: u64) -> Range<u64> {
        let len = self.len();
        let end = match self.part_layout() {
            _ if offset >= len => offset,
            Some(layout) => layout.part_range(layout.part_at(offset, len), len).end,
            None => ((offset / WINDOW_BYTES + 1) * WINDOW_BYTES).min(len),
        };
        offset..end
    }

    /// Returns `range` as a slice of the memory-mapped file. The slice pins the object. Returns `None` if the file is not mapped, or if
    /// `range` is not contiguous in the file; a range within one [`Self::window_at`] always is. The caveats of [`Self::bytes`] apply.
    pub fn slice(&self, range: Range<u64>) -> Option<Bytes> {
        self.register_as_owner();
        self.slices()?.slice(range)
    }

    /// Returns a view of the memory-mapped body, from which slices can be taken without further allocations. `None` if the file is not
    /// mapped.
    pub fn slices(&self) -> Option<Slices> {
        let file = self.0.reads.disk.mapped_file()?.full_slice()?;
        Some(Slices { object: self.clone(), file_mapping: self.wrap_pinned(file) })
    }

    /// Whether `range` is verified and in memory, so that sending it now neither blocks nor risks corrupt bytes. If the OS does not report
    /// page evictions, memory-mapped ranges are never ready, so use [`Self::read`] instead.
    pub fn is_ready(&self, range: Range<u64>) -> bool {
        self.check_range(&range).is_ok()
            && match self.part_layout() {
                Some(layout) => self.are_parts_ready(layout, &range),
                None if self.0.is_ready(&range) => {
                    self.0.reads.record_sendable(self.0.to_file_range(&range));
                    true
                }
                None => false,
            }
    }

    /// Whether the checksums of `range` have been verified since the cache was opened. The bytes may since have left memory and been
    /// corrupted on disk, so check [`Self::is_ready`] before sending them.
    pub fn is_verified(&self, range: Range<u64>) -> bool {
        if let Some(layout) = self.part_layout() {
            return self.are_parts_verified(layout, &range);
        }
        self.0.was_verified(&range)
    }

    /// Whether the file range `file_range` has stayed in memory since it was verified, so that sending it neither blocks nor risks corrupt
    /// bytes. Check right before sending, because the OS may evict pages at any time. Makes a system call.
    ///
    /// If the OS does not report page evictions, this checks only that the range is in memory now.
    pub fn is_in_memory(&self, file_range: FileRange) -> bool {
        let reads = self.reads();
        match reads.disk.mapped_file().filter(|_| !reads.tracks_pages()) {
            Some(file) => reads
                .joined_maps
                .resolve(file_range)
                .is_none_or(|file_range| file.is_resident(file_range)),
            None => reads
                .joined_maps
                .resolve(file_range)
                .is_some_and(|file_range| reads.is_sendable(file_range)),
        }
    }

    /// Reads `file_range` of the cache file into memory on a blocking thread. If the range's owner is known, also verifies the checksums
    /// again. The known owners are this object and any object that has handed out a slice through [`Self::bytes`] or [`Self::slice`].
    ///
    /// # Errors
    /// As for [`Self::prepare`].
    pub fn page_in(
        &self,
        file_range: FileRange,
    ) -> impl Future<Output = Result<(), CacheError>> + Send + use<> {
        let object = self.clone();
        let job = self.0.reads.blocking_pool.run(move || {
            let file_range =
                object.reads().joined_maps.resolve(file_range).ok_or(CacheError::Closed)?;
            match object.reads().owner_of(Some(&object), file_range) {
                Some(owner) => owner.page_in_blocking(file_range),
                None => object.0.page_in_unverified(file_range),
            }
        });
        async move { job.await.ok_or(CacheError::Closed)? }
    }

    /// Brings the range into memory and verifies it, off the caller's thread.
    ///
    /// # Errors
    /// [`CacheError::Corrupt`] when the bytes fail their checksum, [`CacheError::Io`] when they cannot be read; the
    /// object is dropped from the cache in both cases, unless it is kept and the disk fails as a whole or in many places.
    pub async fn prepare(&self, range: Range<u64>) -> Result<(), CacheError> {
        self.check_range(&range)?;
        match self.part_layout() {
            Some(layout) => self.prepare_parts(layout, range).await,
            None => self.prepare_inline(range).await,
        }
    }

    /// Verifies the body's checksums if its length is within the [`verify_ahead`](crate::CacheBuilder::verify_ahead) limit. Does nothing
    /// for a longer body.
    ///
    /// # Errors
    /// As for [`Self::prepare`].
    #[doc(hidden)]
    pub async fn verify_ahead(&self) -> Result<(), CacheError> {
        if self.len() <= self.reads().verify_ahead_bytes { self.verify().await } else { Ok(()) }
    }

    /// Verifies the checksums of all body ranges not yet verified since the cache was opened. A second call returns immediately even if the
    /// OS has evicted the pages, so senders must check [`Self::is_in_memory`].
    pub(crate) async fn verify(&self) -> Result<(), CacheError> {
        match self.part_layout() {
            Some(layout) if self.uses_frame_cache() => self.verify_framed(layout).await,
            Some(layout) => self.verify_parts(layout).await,
            None => self.verify_inline().await,
        }
    }

    /// Returns a verified copy of `range`, and records the copy in the statistics under `reason`. Uses a pooled buffer up to 64 KiB, and
    /// allocates above that. Disk reads run on a blocking thread.
    ///
    /// If the [RAM cache](crate::RawDiskCache::set_memory) is enabled, a read for [`Reason::Encrypt`] may return a slice of that cache
    /// instead of a copy.
    pub async fn read(&self, range: Range<u64>, reason: Reason) -> Result<Bytes, CacheError> {
        match self.part_layout() {
            Some(layout) if self.uses_frame_cache() => {
                self.read_framed(layout, range, reason).await
            }
            Some(layout) => self.read_parts(layout, range, reason).await,
            None => self.read_inline(range, reason).await,
        }
    }

    /// Returns a verified copy of `range` of the body. Blocks.
    pub(crate) fn read_blocking(&self, range: &Range<u64>) -> Result<Bytes, CacheError> {
        let mut buffer = self.buffer_for(range)?;
        self.fill_blocking(&mut buffer, range)?;
        Ok(self.finish_copy(buffer, Reason::SmallRead))
    }

    /// Copies `range` of the body into `buffer`, which must have the same length, and verifies the bytes. Blocks.
    pub(crate) fn fill_blocking(
        &self,
        buffer: &mut [u8],
        range: &Range<u64>,
    ) -> Result<(), CacheError> {
        match self.part_layout() {
            Some(layout) => self.fill_from_parts(layout, range, buffer),
            None => self.fill_inline_blocking(buffer, range),
        }
    }

    /// Starts reading `range` into memory in the background. Does not wait, and may do nothing if the I/O threads are busy.
    pub fn prefetch(&self, range: Range<u64>) {
        if let Some(layout) = self.framed_layout() {
            self.read_windows_ahead(layout, &range, range.start);
            return;
        }
        if self.check_range(&range).is_err() || self.is_ready(range.clone()) {
            return;
        }
        let object = self.clone();
        self.0.reads.blocking_pool.try_run(move || drop(object.prepare_blocking(&range)));
    }

    /// Reads `range` of the body into memory, and verifies its checksums. Blocks.
    pub(crate) fn prepare_blocking(&self, range: &Range<u64>) -> Result<(), CacheError> {
        match self.part_layout() {
            Some(layout) => self.prepare_parts_blocking(layout, range),
            None => self.0.load_and_verify(range),
        }
    }

    /// Reads the file range `part` into memory, and verifies its checksums. The range must be within this object's body. Blocks.
    pub(crate) fn page_in_blocking(&self, part: FileRange) -> Result<(), CacheError> {
        let part_object = self.open_part_containing(part)?;
        let extent = part_object.as_ref().map_or(&self.0, |part| &part.0);
        let result = extent.load_and_verify(&extent.to_body_range(part).ok_or(CacheError::Closed)?);
        if part_object.is_some()
            && let Err(error) = &result
            && self.reads().should_drop_object(error, Some(&self.meta().key))
        {
            // Remove the whole object, because one of its parts is damaged.
            self.remove_and_stop_readers(Removal::Corrupt);
        }
        result
    }

    /// Returns a verified copy of `file_range`, which must be within this object's body. Blocks.
    pub(crate) fn copy_file_range(&self, file_range: FileRange) -> Result<Bytes, CacheError> {
        let part = self.open_part_containing(file_range)?;
        let extent = part.as_ref().unwrap_or(self);
        extent.read_blocking(&extent.0.to_body_range(file_range).ok_or(CacheError::Closed)?)
    }

    /// Verifies the whole body, reading from disk if needed. Calls `should_continue` with the byte count after each step of up to 1 MiB,
    /// and stops early if it returns `false`. Blocks.
    pub(crate) fn verify_blocking(
        &self,
        should_continue: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), CacheError> {
        if let Some(layout) = self.part_layout() {
            return self.verify_parts_blocking(layout, should_continue);
        }
        self.verify_inline_blocking(should_continue)
    }
}
