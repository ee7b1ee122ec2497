//! Reads a body in parts. Each part is pinned and verified like an object of its own.
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use straightway_buffer::Reason;

use crate::error::CacheError;
use crate::format::location::Location;
use crate::format::part::DividedBody;
use crate::format::units::{BLOCK_BYTES, UNIT_BYTES, large_extent_len};
use crate::meta::Version;
use crate::observe::Removal;
use crate::read::Object;
use crate::read::pin::PinGuard;
use crate::state::description::ExtentDescription;
use crate::sys::joined::JoinedMapping;
use crate::zero_copy::FileRange;

/// The number of one part of a large body, and a byte range within that part.
type PartRange = (u64, Range<u64>);

impl Object {
    /// Splits a body range at part boundaries. Yields each part's number and the range within that part.
    pub(crate) fn part_ranges(
        &self,
        layout: DividedBody,
        range: &Range<u64>,
    ) -> impl Iterator<Item = PartRange> + use<> {
        let len = self.len();
        let range = range.clone();
        let mut offset = range.start;
        std::iter::from_fn(move || {
            if offset >= range.end {
                return None;
            }
            let part = layout.part_at(offset, len);
            let part_range = layout.part_range(part, len);
            let range_in_part =
                offset - part_range.start..range.end.min(part_range.end) - part_range.start;
            offset = part_range.end;
            Some((part, range_in_part))
        })
    }

    pub(super) fn part_location(&self, part: u64) -> Result<(Location, Version), CacheError> {
        let entry = self
            .part_pins()
            .and_then(|part_pins| part_pins.locations.parts.get(usize::try_from(part).ok()?));
        let (location, seq) = *entry.ok_or(CacheError::Closed)?;
        Ok((location, Version { unit: location.offset_units(), seq }))
    }

    /// Returns the parsed header of body part number `part`, if that header is cached in memory.
    fn cached_part_header(&self, part: u64) -> Option<Arc<ExtentDescription>> {
        self.reads().descriptions.find(self.part_location(part).ok()?.1)
    }

    fn pin_part(
        &self,
        description: Arc<ExtentDescription>,
        location: Location,
    ) -> Result<Object, CacheError> {
        let reads = self.reads();
        let (first_region, _) = reads.catalog.try_pin(location).ok_or(CacheError::Closed)?;
        let guard = PinGuard::new(reads, first_region);
        Ok(guard.into_object(description, location, None))
    }

    async fn open_part(&self, part: u64) -> Result<Object, CacheError> {
        if let Some(description) = self.cached_part_header(part) {
            return self.pin_part(description, self.part_location(part)?.0);
        }
        let object = self.clone();
        let job = self.reads().blocking_pool.run(move || object.open_part_blocking(part));
        job.await.ok_or(CacheError::Closed)?
    }

    /// Opens a body part as an [`Object`], and caches its header for other readers. Blocks.
    fn open_part_blocking(&self, part: u64) -> Result<Object, CacheError> {
        let (location, _) = self.part_location(part)?;
        if let Some(description) = self.cached_part_header(part) {
            return self.pin_part(description, location);
        }
        if let Some(layout) = self.part_layout() {
            let part_range = layout.part_range(part, self.len());
            let offset = location.offset_units() * UNIT_BYTES;
            let len = large_extent_len(part_range.end - part_range.start);
            self.reads().read_folios_of_part(FileRange { offset, len }, self.len());
        }
        let part_object = self.open_part_uncached(part)?;
        let cached_description =
            self.reads().descriptions.get_or_insert(part_object.description().clone());
        self.pin_part(cached_description, location)
    }

    /// Opens a body part without caching its header, so that a background scan does not displace frequently used headers. Blocks.
    fn open_part_uncached(&self, part: u64) -> Result<Object, CacheError> {
        let (location, version) = self.part_location(part)?;
        let description = match self.reads().descriptions.find(version) {
            Some(description) => description,
            None => self
                .reads()
                .load_header_blocking(version)
                .map_err(|error| self.handle_part_error(error))?,
        };
        self.pin_part(description, location)
    }

    /// Whether `range` of a multi-part body is known to have passed its checksums since the cache was opened.
    pub(crate) fn are_parts_verified(&self, layout: DividedBody, range: &Range<u64>) -> bool {
        self.part_ranges(layout, range).all(|(part, range_in_part)| {
            self.is_part_verified(part)
                || self.cached_part_header(part).is_some_and(|description| {
                    ExtentDescription::window_indices(&range_in_part)
                        .all(|window| description.is_verified(window))
                })
        })
    }

    fn is_part_verified(&self, part: u64) -> bool {
        let Some(verified_flag) = self.verified_flag(part) else { return false };
        if !verified_flag.load(Ordering::Acquire)
            && self
                .cached_part_header(part)
                .is_some_and(|description| description.is_fully_verified())
        {
            verified_flag.store(true, Ordering::Release);
        }
        verified_flag.load(Ordering::Acquire)
    }

    fn verified_flag(&self, part: u64) -> Option<&AtomicBool> {
        self.part_pins()?.locations.verified_flags.get(usize::try_from(part).ok()?)
    }

    pub(crate) fn are_parts_ready(&self, layout: DividedBody, range: &Range<u64>) -> bool {
        self.are_parts_verified(layout, range)
            && self
                .part_ranges(layout, range)
                .all(|(part, range_in_part)| self.is_part_sendable(part, &range_in_part))
    }

    fn is_part_sendable(&self, part: u64, range_in_part: &Range<u64>) -> bool {
        self.part_file_range(part, range_in_part)
            .is_some_and(|file_range| self.reads().is_sendable(file_range))
    }

    fn part_file_range(&self, part: u64, range_in_part: &Range<u64>) -> Option<FileRange> {
        let body_offset =
            self.part_location(part).ok()?.0.offset_units() * UNIT_BYTES + BLOCK_BYTES;
        Some(FileRange {
            offset: body_offset + range_in_part.start,
            len: range_in_part.end - range_in_part.start,
        })
    }

    /// Returns where the bytes in `range` of a multi-part body are stored in the cache file. Returns `None` if `range` spans several parts.
    pub(crate) fn file_range_in_part(
        &self,
        layout: DividedBody,
        range: &Range<u64>,
    ) -> Option<FileRange> {
        let mut pieces = self.part_ranges(layout, range);
        let (part, range_in_part) = pieces.next()?;
        if pieces.next().is_some() {
            return None;
        }
        self.part_file_range(part, &range_in_part)
    }

    /// Loads `range` of a multi-part body into memory, and verifies its checksums.
    pub(crate) async fn prepare_parts(
        &self,
        layout: DividedBody,
        range: Range<u64>,
    ) -> Result<(), CacheError> {
        self.prepare_runs(range, |run| self.are_parts_ready(layout, run)).await
    }

    /// Verifies the parts that were not verified since the cache was opened.
    pub(crate) async fn verify_parts(&self, layout: DividedBody) -> Result<(), CacheError> {
        self.prepare_runs(0..self.len(), |run| self.are_parts_verified(layout, run)).await
    }

    /// Copies `range` of a multi-part body into a new buffer. A range that spans several parts is copied on the blocking thread pool.
    pub(crate) async fn read_parts(
        &self,
        layout: DividedBody,
        range: Range<u64>,
        reason: Reason,
    ) -> Result<Bytes, CacheError> {
        self.check_range(&range)?;
        let mut pieces = self.part_ranges(layout, &range);
        match (pieces.next(), pieces.next()) {
            (None, _) => Ok(Bytes::new()),
            (Some((part, range_in_part)), None) => {
                let part = self.open_part(part).await?;
                part.read_inline(range_in_part, reason)
                    .await
                    .map_err(|error| self.handle_part_error(error))
            }
            _ => {
                let object = self.clone();
                let mut buffer = self.buffer_for(&range)?;
                let job = self.reads().blocking_pool.run(move || {
                    object.fill_from_parts(layout, &range, &mut buffer)?;
                    Ok::<_, CacheError>(buffer)
                });
                Ok(self.finish_copy(job.await.ok_or(CacheError::Closed)??, reason))
            }
        }
    }

    pub(crate) fn prepare_parts_blocking(
        &self,
        layout: DividedBody,
        range: &Range<u64>,
    ) -> Result<(), CacheError> {
        for (part, range_in_part) in self.part_ranges(layout, range) {
            let part_object = self.open_part_blocking(part)?;
            part_object
                .prepare_inline_blocking(&range_in_part)
                .map_err(|error| self.handle_part_error(error))?;
            if let Some(verified_flag) = self.verified_flag(part)
                && part_object.description().is_fully_verified()
            {
                verified_flag.store(true, Ordering::Release);
            }
        }
        Ok(())
    }

    /// Verifies the checksums of all body parts, for [`Object::verify_blocking`]. Calls `should_continue` with the byte count after each
    /// step, and stops early if it returns `false`.
    pub(crate) fn verify_parts_blocking(
        &self,
        layout: DividedBody,
        should_continue: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), CacheError> {
        let mut is_continuing = true;
        for (part, _) in self.part_ranges(layout, &(0..self.len())) {
            let part = self.open_part_uncached(part)?;
            let mut on_progress = |bytes| {
                is_continuing = should_continue(bytes);
                is_continuing
            };
            part.verify_inline_blocking(&mut on_progress)
                .map_err(|error| self.handle_part_error(error))?;
            if !is_continuing {
                break;
            }
        }
        Ok(())
    }

    /// Opens the part of a multi-part body that is stored where `range` starts in the cache file. Returns `None` if no part is stored
    /// there. Blocks.
    pub(crate) fn open_part_containing(
        &self,
        range: FileRange,
    ) -> Result<Option<Object>, CacheError> {
        self.part_number_containing(range).map(|part| self.open_part_blocking(part)).transpose()
    }

    pub(super) fn part_number_containing(&self, range: FileRange) -> Option<u64> {
        // Compute each part's exact length, because the length stored in its `Location` is rounded up.
        let mut parts = self.part_ranges(self.part_layout()?, &(0..self.len()));
        let part = parts.find(|(part, range_in_part)| {
            self.part_file_range(*part, range_in_part).is_some_and(|file_range| {
                range.offset >= file_range.offset
                    && range.offset - file_range.offset < file_range.len
            })
        });
        Some(part?.0)
    }

    /// Copies `range` of a multi-part body into `buffer`. Blocks.
    pub(crate) fn fill_from_parts(
        &self,
        layout: DividedBody,
        range: &Range<u64>,
        buffer: &mut [u8],
    ) -> Result<(), CacheError> {
        let mut filled_bytes = 0;
        for (part, range_in_part) in self.part_ranges(layout, range) {
            let part = self.open_part_blocking(part)?;
            let len =
                usize::try_from(range_in_part.end - range_in_part.start).unwrap_or(usize::MAX);
            let destination = buffer.get_mut(filled_bytes..filled_bytes + len).unwrap_or_default();
            part.fill_inline_blocking(destination, &range_in_part)
                .map_err(|error| self.handle_part_error(error))?;
            filled_bytes += len;
        }
        Ok(())
    }

    /// Returns a multi-part body as one slice, by memory-mapping its parts at adjacent addresses. Returns `None` if the file is not
    /// mapped, a part is missing, or there are too many mappings.
    pub(crate) fn joined_bytes(&self, layout: DividedBody) -> io::Result<Option<Bytes>> {
        let body_range = 0..self.len();
        let reads = self.reads();
        let Some(file) = reads.disk.mapped_file() else { return Ok(None) };
        let Some(pins) = self.part_pins() else { return Ok(None) };
        let locations = &pins.locations;
        let mut cached_mapping = locations.joined_mapping.lock();
        if let Some(mapping) = cached_mapping.upgrade() {
            return Ok(Some(self.wrap_pinned(JoinedBytes(mapping))));
        }
        if !reads.joined_maps.has_capacity_for(locations.parts.len()) {
            return Ok(None);
        }
        let ranges = self
            .part_ranges(layout, &body_range)
            .map(|(part, range_in_part)| self.part_file_range(part, &range_in_part));
        let Some(ranges) = ranges.collect::<Option<Vec<_>>>() else { return Ok(None) };
        let mapping = Arc::new(file.map_contiguous(&ranges)?);
        reads.joined_maps.add(&mapping);
        *cached_mapping = Arc::downgrade(&mapping);
        Ok(Some(self.wrap_pinned(JoinedBytes(mapping))))
    }

    pub(super) fn corrupt_error(&self) -> CacheError {
        CacheError::Corrupt { key: self.meta().key.clone() }
    }

    /// Handles an error from reading a body part, and returns the error to report. If the part is damaged, the whole object is removed.
    pub(super) fn handle_part_error(&self, error: CacheError) -> CacheError {
        match error {
            CacheError::Corrupt { .. } => {
                self.remove_and_stop_readers(Removal::Corrupt);
                self.corrupt_error()
            }
            CacheError::Io { .. }
                if self.reads().should_drop_object(&error, Some(&self.meta().key)) =>
            {
                self.remove_and_stop_readers(Removal::Corrupt);
                error
            }
            other => other,
        }
    }
}

/// Wraps the contiguous mapping of a body's parts, so that the mapping can back a [`Bytes`].
struct JoinedBytes(Arc<JoinedMapping>);

impl AsRef<[u8]> for JoinedBytes {
    fn as_ref(&self) -> &[u8] {
        (*self.0).as_ref()
    }
}
