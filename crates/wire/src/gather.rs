//! A payload that arrives in pieces, gathered into one buffer.
use bytes::buf::Limit;
use bytes::{BufMut, Bytes};
use straightway_buffer::{Reason, count_copied};

use crate::limits::CHUNK_BYTES;

/// For a message up to this length, the buffer grows to its final size in one step. This avoids copying a whole chunk again when the
/// message is only slightly longer than a chunk.
const MAX_SINGLE_GROW_BYTES: usize = 2 * CHUNK_BYTES;
/// Maximum number of bytes allocated for the first read of a payload. It is small, so that a peer cannot force a large allocation just by
/// declaring a large length.
const MAX_INITIAL_BYTES: usize = 4 << 10;
/// The factor by which a full payload buffer grows. A factor of 2 would reserve less memory, but reallocate more often.
const GROWTH_FACTOR: usize = 4;

/// A buffer that reassembles a payload. It grows as bytes arrive, up to the declared length. It is not pooled, because Raft log entries
/// keep references into it for a long time.
#[derive(Debug)]
pub(crate) struct GatherBuffer {
    bytes: Vec<u8>,
    total: usize,
    copied: u64,
}

impl GatherBuffer {
    /// Creates an empty buffer for `total` bytes. Nothing is allocated yet.
    pub(crate) fn new(total: usize) -> Self {
        Self { bytes: Vec::new(), total, copied: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Number of bytes that have not arrived.
    pub(crate) fn missing_bytes(&self) -> usize {
        self.total - self.bytes.len()
    }

    /// Returns the bytes received so far, starting at offset `from`.
    pub(crate) fn bytes_from(&self, from: usize) -> &[u8] {
        self.bytes.get(from..).unwrap_or_default()
    }

    /// Number of bytes copied so far, including moves to a larger buffer.
    pub(crate) fn copied(&self) -> u64 {
        self.copied
    }

    /// Splits off the bytes after `end`. They belong to the next frame, but were read in the same call.
    pub(crate) fn split_off(&mut self, end: usize) -> Option<Bytes> {
        let rest = self.bytes.get(end..).filter(|rest| !rest.is_empty())?;
        let rest = Bytes::copy_from_slice(rest);
        self.bytes.truncate(end);
        Some(rest)
    }

    /// Appends bytes from `piece` until the announced length is reached. Returns the number of bytes appended.
    pub(crate) fn append(&mut self, piece: &[u8]) -> usize {
        let taken = piece.len().min(self.missing_bytes());
        let Some(piece) = piece.get(..taken).filter(|piece| !piece.is_empty()) else { return 0 };
        self.grow(taken);
        self.bytes.extend_from_slice(piece);
        self.record_copy(taken);
        taken
    }

    /// Reserves capacity for the next read, and returns a writer that accepts at most `max_len` bytes.
    pub(crate) fn reserve_spare(&mut self, max_len: usize) -> Limit<&mut Vec<u8>> {
        if self.bytes.is_empty() {
            // Start with a small allocation, because the peer has declared a length but not yet sent any of the payload.
            let first = self.missing_bytes().min(max_len).min(MAX_INITIAL_BYTES);
            self.bytes.reserve_exact(first);
            return (&mut self.bytes).limit(first);
        }
        let more = self.missing_bytes().min(max_len);
        self.grow(more);
        (&mut self.bytes).limit(more)
    }

    /// Returns the whole payload, without another copy.
    pub(crate) fn finish(self) -> Bytes {
        Bytes::from(self.bytes)
    }

    fn grow(&mut self, more: usize) {
        let len = self.bytes.len();
        let needed = len + more;
        if needed <= self.bytes.capacity() {
            return;
        }
        let first = if self.total <= MAX_SINGLE_GROW_BYTES { self.total } else { CHUNK_BYTES };
        let next = first.max(len.saturating_mul(GROWTH_FACTOR)).max(needed).min(self.total);
        self.bytes.reserve_exact(next - len);
        self.record_copy(len);
    }

    fn record_copy(&mut self, len: usize) {
        count_copied(len, Reason::Gather);
        self.copied += len as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_allocated_for_bytes_that_have_not_come() {
        let mut gather = GatherBuffer::new(100 << 20);
        assert_eq!(gather.bytes.capacity(), 0);
        let mut arrived = 0;
        while arrived < 1 << 20 {
            arrived += gather.append(&[7; 1000]);
            let allowed = (GROWTH_FACTOR * arrived).max(CHUNK_BYTES);
            assert!(gather.bytes.capacity() <= allowed, "{arrived}");
        }
    }

    #[test]
    fn little_is_allocated_to_read_the_first_bytes_to() {
        let mut gather = GatherBuffer::new(100_000);
        assert_eq!(gather.reserve_spare(CHUNK_BYTES).remaining_mut(), MAX_INITIAL_BYTES);
        assert_eq!(gather.bytes.capacity(), MAX_INITIAL_BYTES);
        gather.reserve_spare(CHUNK_BYTES).put_slice(b"first");
        assert_eq!(gather.reserve_spare(CHUNK_BYTES).remaining_mut(), CHUNK_BYTES);
        assert_eq!(gather.bytes.capacity(), 100_000);
    }

    #[test]
    fn a_complete_payload_has_no_spare_capacity_and_does_not_move() {
        let mut gather = GatherBuffer::new(200_000);
        while gather.missing_bytes() > 0 {
            gather.append(&[7; 1424]);
        }
        assert_eq!(gather.append(b"more"), 0);
        assert_eq!(gather.bytes.capacity(), 200_000);
        let place = gather.bytes.as_ptr();
        let copied = gather.copied();
        assert!(copied < 200_000 + 70_000, "{copied}");
        let bytes = gather.finish();
        assert_eq!((bytes.as_ptr(), bytes.len()), (place, 200_000));
    }
}
