//! Reads large bodies through the [RAM cache](crate::frames).
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use straightway_buffer::{Reason, copy_counted};

use super::object::Object;
use super::window::saturate_usize;
use crate::error::CacheError;
use crate::format::part::DividedBody;
use crate::format::units::CHUNK_BYTES;
use crate::frames::{FRAME_WINDOW_BYTES, FrameCache, LoadGuard, WindowKey, WindowSource};
use crate::sys::arena::FrameBytes;
use crate::zero_copy::ReadPath;

/// A range of a body, up to 2 MiB long, that is cached in RAM as one unit.
#[derive(Debug, Clone)]
struct BodyWindow {
    layout: DividedBody,
    key: WindowKey,
    /// The window's byte range in the body.
    range: Range<u64>,
}

impl BodyWindow {
    fn len(&self) -> usize {
        saturate_usize(self.range.end - self.range.start)
    }

    /// Returns the portion of `bytes` (this window's content) that `range` selects. `range` is relative to the whole body, and is truncated
    /// at the end of the window.
    fn slice_to_range(&self, bytes: &FrameBytes, range: &Range<u64>) -> Option<FrameBytes> {
        let end = range.end.min(self.range.end);
        bytes.slice(
            saturate_usize(range.start - self.range.start)..saturate_usize(end - self.range.start),
        )
    }
}

impl Object {
    /// Whether the body is read through the RAM cache. If so, [`Self::next_bytes`] is cheaper than a memory-mapped [slice](Self::slice).
    #[doc(hidden)]
    pub fn uses_frame_cache(&self) -> bool {
        self.framed_layout().is_some()
    }

    /// Returns a prefix of `range` from the RAM cache, or `None` if that is not possible without waiting.
    #[doc(hidden)]
    pub fn try_next_bytes(&self, range: &Range<u64>) -> Option<Bytes> {
        self.check_range(range).ok().filter(|()| !range.is_empty())?;
        let window = self.window_containing(self.framed_layout()?, range.start);
        self.lend_frame(&window, &window.slice_to_range(&self.frames().peek(window.key)?, range)?)
    }

    /// Returns a prefix of `range` if the RAM cache can supply it without waiting. Does not affect the eviction order, so checking newly
    /// stored bytes does not displace data that clients read.
    #[doc(hidden)]
    pub fn peek_bytes(&self, range: &Range<u64>) -> Option<Bytes> {
        self.check_range(range).ok().filter(|()| !range.is_empty())?;
        let window = self.window_containing(self.framed_layout()?, range.start);
        self.frames().lend(&window.slice_to_range(&self.frames().peek(window.key)?, range)?)
    }

    /// Returns a verified prefix of `range`. The bytes come from the RAM cache, so they are safe to read and pin no disk space. If the RAM
    /// cache cannot supply them, returns a short copy instead.
    ///
    /// # Errors
    /// As for [`Self::prepare`].
    #[doc(hidden)]
    pub async fn next_bytes(&self, range: Range<u64>) -> Result<Bytes, CacheError> {
        self.check_range(&range)?;
        let first_chunk =
            range.start..range.end.min((range.start + 1).next_multiple_of(CHUNK_BYTES as u64));
        let Some(layout) = self.framed_layout().filter(|_| !range.is_empty()) else {
            return self.read(first_chunk, Reason::SmallRead).await;
        };
        let window = self.window_containing(layout, range.start);
        let Some(bytes) = self.read_via_frame(&window, &range).await? else {
            return self.read_parts(layout, first_chunk, Reason::SmallRead).await;
        };
        if let Some(bytes) = self.lend_frame(&window, &bytes) {
            return Ok(bytes);
        }
        let mut copy = self.buffer_for(&first_chunk)?;
        self.frames()
            .record_read(window.key, copy_counted(&mut copy, bytes.as_ref(), Reason::SmallRead));
        Ok(self.freeze_and_count(copy))
    }

    /// Returns the body's part layout if the body is read through the RAM cache, and `None` otherwise.
    pub(super) fn framed_layout(&self) -> Option<DividedBody> {
        self.part_layout().filter(|_| self.frames().is_enabled() && self.part_pins().is_some())
    }

    /// Implements [`Self::read`] through the RAM cache. The bytes are normally copied. If `reason` is `Encrypt` and `range` is within one 2
    /// MiB frame of the RAM cache, the copy can be avoided.
    pub(super) async fn read_framed(
        &self,
        layout: DividedBody,
        range: Range<u64>,
        reason: Reason,
    ) -> Result<Bytes, CacheError> {
        self.check_range(&range)?;
        let mut copy = None;
        let mut offset = range.start;
        while offset < range.end {
            let window = self.window_containing(layout, offset);
            let Some(bytes) = self.read_via_frame(&window, &(offset..range.end)).await? else {
                return self.read_parts(layout, range, reason).await;
            };
            if reason == Reason::Encrypt
                && bytes.len() as u64 == range.end - range.start
                && let Some(bytes) = self.lend_frame(&window, &bytes)
            {
                self.reads().zero_copy.record(ReadPath::Mapped, bytes.len() as u64);
                return Ok(bytes);
            }
            let copy = match &mut copy {
                Some(copy) => copy,
                none => none.insert(self.buffer_for(&range)?),
            };
            self.frames().record_read(window.key, bytes.len());
            offset += copy_counted(
                &mut copy[saturate_usize(offset - range.start)..],
                bytes.as_ref(),
                reason,
            ) as u64;
        }
        Ok(copy.map_or_else(Bytes::new, |copy| self.freeze_and_count(copy)))
    }

    /// Starts prefetching the first few windows (2 MiB each) of the body range `remaining` into the RAM cache. Resumes at offset
    /// `prefetched_to`, where the previous prefetch ended, and returns the new end offset.
    pub(super) fn read_windows_ahead(
        &self,
        layout: DividedBody,
        remaining: &Range<u64>,
        prefetched_to: u64,
    ) -> u64 {
        let prefetch_limit = (remaining.start / FRAME_WINDOW_BYTES + self.frames().windows_ahead())
            * FRAME_WINDOW_BYTES;
        let mut offset = prefetched_to;
        while offset < remaining.end.min(self.len()).min(prefetch_limit) {
            let window = self.window_containing(layout, offset);
            offset = window.range.end;
            if self.cached_window(&window).is_none()
                && let Ok(load_guard) = self.frames().begin_load(window.key)
            {
                let object = self.clone();
                let load = move || drop(object.load_window_blocking(&window, Some(load_guard)));
                self.reads().blocking_pool.try_run(load);
            }
        }
        offset.min(remaining.end)
    }

    /// Verifies the body ranges that are not in the RAM cache, unless the body was already verified since the cache was opened.
    pub(super) async fn verify_framed(&self, layout: DividedBody) -> Result<(), CacheError> {
        let body_range = 0..self.len();
        let mut prefetched_to = 0;
        if self.are_parts_verified(layout, &body_range) {
            return Ok(());
        }
        for offset in body_range.clone().step_by(saturate_usize(FRAME_WINDOW_BYTES)) {
            let window = self.window_containing(layout, offset);
            if self.cached_window(&window).is_some() {
                continue;
            }
            let remaining = window.range.end..body_range.end;
            prefetched_to =
                self.read_windows_ahead(layout, &remaining, prefetched_to.max(remaining.start));
            if self.load_window(window).await?.is_none() {
                return self.verify_parts(layout).await;
            }
        }
        let verified_flags =
            self.part_pins().into_iter().flat_map(|part_pins| &part_pins.locations.verified_flags);
        verified_flags.for_each(|is_verified| is_verified.store(true, Ordering::Release));
        Ok(())
    }

    fn lend_frame(&self, window: &BodyWindow, bytes: &FrameBytes) -> Option<Bytes> {
        self.frames()
            .lend(bytes)
            .inspect(|bytes| self.frames().record_read(window.key, bytes.len()))
    }

    /// Returns the prefix of `range` that is within `window`, loading the window into the RAM cache if needed. `None` means that the caller
    /// must read through the page cache instead.
    async fn read_via_frame(
        &self,
        window: &BodyWindow,
        range: &Range<u64>,
    ) -> Result<Option<FrameBytes>, CacheError> {
        let window_bytes = match self.cached_window(window) {
            // Use the page cache for a mid-window read if no frame can be lent. The reader would get only short copies, and each copy might
            // load the whole window again.
            None if range.start > window.range.start && !self.frames().may_lend() => None,
            None => Box::pin(self.load_window(window.clone())).await?,
            window_bytes => window_bytes,
        };
        Ok(window_bytes.and_then(|window_bytes| window.slice_to_range(&window_bytes, range)))
    }

    /// Loads `window` from disk into the RAM cache, or waits for a load that is already running.
    async fn load_window(&self, window: BodyWindow) -> Result<Option<FrameBytes>, CacheError> {
        let load_guard = match self.frames().begin_load(window.key) {
            Ok(load_guard) => Some(load_guard),
            Err(mut running_load) => {
                while running_load.changed().await.is_ok() {}
                if let Some(bytes) = self.cached_window(&window) {
                    return Ok(Some(bytes));
                }
                None
            }
        };
        let object = self.clone();
        let job = self
            .reads()
            .blocking_pool
            .run(move || object.load_window_blocking(&window, load_guard));
        job.await.ok_or(CacheError::Closed)?
    }

    fn load_window_blocking(
        &self,
        window: &BodyWindow,
        _load_guard: Option<LoadGuard>,
    ) -> Result<Option<FrameBytes>, CacheError> {
        if let Some(bytes) = self.cached_window(window) {
            return Ok(Some(bytes));
        }
        let Some(mut space) = self.frames().allocate(window.len()) else { return Ok(None) };
        self.read_window(window.layout, &window.range, space.unfilled())?;
        space.advance(window.len());
        self.frames().insert(window.key, space.filled(), WindowSource::Disk);
        Ok(Some(space.filled()))
    }

    /// Returns the [`BodyWindow`] that contains the body's byte at `offset`.
    fn window_containing(&self, layout: DividedBody, offset: u64) -> BodyWindow {
        let index = offset / FRAME_WINDOW_BYTES;
        let range = index * FRAME_WINDOW_BYTES..((index + 1) * FRAME_WINDOW_BYTES).min(self.len());
        BodyWindow { layout, key: WindowKey { body: layout.body_id, number: index }, range }
    }

    /// Returns the content of `window`, if all of it is in the RAM cache.
    fn cached_window(&self, window: &BodyWindow) -> Option<FrameBytes> {
        self.frames().peek(window.key)?.slice(0..window.len())
    }

    fn frames(&self) -> &FrameCache {
        self.reads().disk.frames()
    }
}
