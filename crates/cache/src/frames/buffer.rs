//! Buffers for incoming bodies. A body can be received directly into the in-memory body cache, where readers then find it.
use bytes::Bytes;
use straightway_buffer::{AppendBuffer, BufferError, PooledBuffer};

use super::{FRAME_WINDOW_BYTES, FrameCache, WindowKey, WindowSource};
use crate::format::units::{CHUNK_BYTES, LONG_BUFFER_BYTES};
use crate::sys::arena::{FRAME_BYTES, FrameBytes, FrameSpace};

/// An aligned buffer that receives the next bytes of a body, like an [`AppendBuffer`]. It holds at most 256 KiB, so that the bytes are
/// still in the CPU cache when they are checksummed.
#[doc(hidden)]
#[derive(Debug)]
pub struct BodyBuffer(BufferBacking);

#[derive(Debug)]
enum BufferBacking {
    Pooled(AppendBuffer),
    /// Memory in the in-memory body cache. It extends to the end of the 2 MiB piece of the body that is being received.
    Framed(FrameSpace),
}

impl From<PooledBuffer> for BodyBuffer {
    fn from(buffer: PooledBuffer) -> Self {
        Self(BufferBacking::Pooled(buffer.into()))
    }
}

impl BodyBuffer {
    /// Returns the number of filled bytes.
    #[expect(clippy::len_without_is_empty, reason = "no caller asks that")]
    pub fn len(&self) -> usize {
        match &self.0 {
            BufferBacking::Pooled(buffer) => buffer.len(),
            BufferBacking::Framed(space) => space.len(),
        }
    }

    /// Returns the unfilled part of the buffer. Call [`Self::advance`] after writing to it.
    pub fn unfilled(&mut self) -> &mut [u8] {
        match &mut self.0 {
            BufferBacking::Pooled(buffer) => buffer.unfilled(),
            BufferBacking::Framed(space) => {
                let max_bytes = LONG_BUFFER_BYTES - space.len();
                let unfilled = space.unfilled();
                let len = unfilled.len().min(max_bytes);
                &mut unfilled[..len]
            }
        }
    }

    /// Marks `len` more bytes as filled. Fails if that exceeds the buffer's capacity.
    pub fn advance(&mut self, len: usize) -> Result<(), BufferError> {
        let capacity = self.unfilled().len();
        match &mut self.0 {
            BufferBacking::Pooled(buffer) => return buffer.advance(len),
            BufferBacking::Framed(space) if len <= capacity => space.advance(len),
            BufferBacking::Framed(_) => return Err(BufferError::BeyondCapacity { len, capacity }),
        }
        Ok(())
    }

    /// Returns the filled bytes without copying them.
    pub fn filled(&self) -> Bytes {
        match &self.0 {
            BufferBacking::Pooled(buffer) => buffer.filled(),
            BufferBacking::Framed(space) => space.filled().lend(),
        }
    }

    /// Turns this full buffer into a buffer for the next bytes of the same allocation. Returns `None` if the allocation is used up or came
    /// from a buffer pool.
    pub fn into_next(self) -> Option<Self> {
        let BufferBacking::Framed(mut space) = self.0 else { return None };
        space.skip_filled();
        (!space.unfilled().is_empty()).then_some(Self(BufferBacking::Framed(space)))
    }
}

impl FrameCache {
    /// Allocates a buffer that receives a body directly into this cache, starting at body offset `offset`. `remaining` is the number of
    /// remaining bytes, if known. Returns `None` if the body is short, `offset` is not a multiple of 2 MiB, or memory is scarce.
    pub(crate) fn allocate_buffer(
        &self,
        offset: u64,
        remaining: Option<u64>,
    ) -> Option<BodyBuffer> {
        // Most bodies of unknown length are short, so treat one as long only after its first 2 MiB.
        let is_long =
            offset > 0 || remaining.is_some_and(|remaining| remaining >= CHUNK_BYTES as u64);
        // Writers stop at 3/8 of the memory limit and readers at 1/2, so slow uploads and origins cannot starve the readers.
        let has_room = || self.bytes_in_use() < self.limit() / 8 * 3;
        if !is_long
            || !offset.is_multiple_of(FRAME_WINDOW_BYTES)
            || remaining == Some(0)
            || !has_room()
        {
            return None;
        }
        let remaining = remaining.and_then(|remaining| usize::try_from(remaining).ok());
        let space =
            self.allocate(remaining.map_or(FRAME_BYTES, |remaining| remaining.min(FRAME_BYTES)))?;
        Some(BodyBuffer(BufferBacking::Framed(space)))
    }
}

/// Adds a body to the in-memory cache while it is being written, one 2 MiB window at a time. Only bytes that were received contiguously
/// into the cache's memory are added.
#[derive(Debug)]
pub(crate) struct WindowInserter {
    body_id: u64,
    written_bytes: u64,
    /// The bytes received so far of the body's current 2 MiB piece, or `None` if this piece is not being cached.
    window: Option<FrameBytes>,
}

impl WindowInserter {
    pub(crate) fn new(body_id: u64) -> Self {
        Self { body_id, written_bytes: 0, window: None }
    }

    /// Adds the body's next `chunk` to the in-memory cache, if possible. Cached bytes count as verified, so `chunk` must be the very buffer
    /// that was checksummed.
    pub(crate) fn add(&mut self, frames: &FrameCache, chunk: &Bytes, is_last: bool) {
        if self.written_bytes.is_multiple_of(FRAME_WINDOW_BYTES) {
            self.window = frames.arena().and_then(|arena| arena.adopt(chunk));
        } else if !chunk.is_empty() {
            self.window.take_if(|window| !window.extend(chunk));
        }
        let key = WindowKey { body: self.body_id, number: self.written_bytes / FRAME_WINDOW_BYTES };
        self.written_bytes += chunk.len() as u64;
        // Publish the window even while it is incomplete, for readers that stream the body as it arrives.
        if let Some(window) = &self.window
            && (is_last || window.len().is_multiple_of(LONG_BUFFER_BYTES))
        {
            frames.insert(key, window.clone(), WindowSource::Writer);
        }
    }
}
