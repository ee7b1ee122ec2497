//! Builds a vectored write as a list of [`Bytes`]. Small parts are copied into one buffer, and large parts are held by reference.
use std::io::IoSlice;

use bytes::{Bytes, BytesMut};
use straightway_buffer::{Reason, count_copied};

use crate::crc::{Crc32c, crc32c};
use crate::limits::LARGE_MESSAGE_THRESHOLD;

/// The default minimum size at which [`Segments`] holds a payload by reference. For smaller payloads, a copy is cheaper than an extra slice
/// in `writev`.
pub const CUT: usize = 512;
/// The minimum size at which [`Segments`] should hold a payload by reference when sending over QUIC. The QUIC library copies anything
/// smaller than a packet anyway.
pub const QUIC_CUT: usize = 1453;
/// Initial size of the buffer into which [`Segments`] copies headers and small payloads.
const INITIAL_HEAD_BYTES: usize = 4 << 10;
/// Maximum capacity that [`Segments::clear`] retains in the buffer for headers and small payloads. A larger buffer is freed.
const MAX_RETAINED_HEAD_BYTES: usize = 512 << 10;

/// A position in [`Segments`], to measure or remove the bytes after it. Invalid after [`Segments::finish`] and [`Segments::clear`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    head: usize,
    large: usize,
    len: usize,
    generation: u32,
}

/// A read position in a [`Segments`] list, which tracks the progress of [`Segments::move_into`].
#[derive(Debug, Default)]
pub(crate) struct SegmentCursor {
    head: usize,
    large: usize,
}

/// An ordered list of byte strings for one vectored write. Headers and other small parts are copied into one buffer, and parts of at least
/// `cut` bytes are held by reference. Once its buffers have grown, the list can be reused without allocating, provided that the parts
/// returned by `finish` are dropped first.
///
/// ```
/// use bytes::Bytes;
/// use straightway_wire::Segments;
///
/// let body = Bytes::from(vec![7; 1000]);
/// let mut segments = Segments::new(512);
/// segments.put_slice(&1000_u32.to_le_bytes());
/// segments.push(body.clone());
/// segments.put_slice(b"end");
/// let parts = segments.finish();
/// assert_eq!(parts.len(), 3);
/// assert_eq!(parts[1].as_ptr(), body.as_ptr());
/// ```
#[derive(Debug)]
pub struct Segments {
    cut: usize,
    /// Messages of more than this many bytes are sent in chunks.
    threshold: usize,
    /// The buffer into which headers and small payloads are copied, in order.
    head: BytesMut,
    /// The large parts, held by reference. Each has the offset in `head` at which it belongs in the output.
    large: Vec<(usize, Bytes)>,
    len: usize,
    /// A counter that is incremented when the list is finished or cleared. A saved position ([`Mark`]) is valid only while this is
    /// unchanged.
    generation: u32,
    finished: Vec<Bytes>,
}

impl Default for Segments {
    fn default() -> Self {
        Self::new(CUT)
    }
}

impl Segments {
    /// Creates an empty list. Payloads of at least `cut` bytes will be held by reference instead of being copied.
    pub fn new(cut: usize) -> Self {
        Self {
            cut,
            threshold: LARGE_MESSAGE_THRESHOLD,
            head: BytesMut::new(),
            large: Vec::new(),
            len: 0,
            generation: 0,
            finished: Vec::new(),
        }
    }

    /// Sets the payload size above which [`encode_message`](crate::encode_message) and
    /// [`encode_raft_message`](crate::raft::encode_raft_message) split a message into chunks. The default is [`LARGE_MESSAGE_THRESHOLD`].
    ///
    /// A higher threshold saves chunk headers, but large frames delay other messages for longer. A threshold below the chunk size of 64 KiB
    /// has no benefit. Peers need not use the same threshold.
    #[must_use]
    pub fn with_threshold(mut self, threshold: usize) -> Self {
        self.threshold = threshold;
        self
    }

    /// Returns the size in bytes above which a message is split into chunks. See [`Segments::with_threshold`].
    pub fn threshold(&self) -> usize {
        self.threshold
    }

    /// Reserves capacity for `count` more payloads that are held by reference.
    pub(crate) fn reserve_parts(&mut self, count: usize) {
        self.large.reserve(count);
    }

    /// Returns the minimum size at which a payload is held by reference instead of being copied.
    pub fn cut(&self) -> usize {
        self.cut
    }

    /// Whether nothing was written since the last [`Segments::clear`].
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Number of bytes written since the last [`Segments::clear`].
    pub fn len_bytes(&self) -> usize {
        self.len
    }

    /// Appends a copy of framing bytes, such as lengths, tags and headers. They are not recorded in the payload copy statistics.
    #[inline]
    pub fn put_slice(&mut self, bytes: &[u8]) {
        if self.head.is_empty() {
            self.reserve_head_buffer();
        }
        self.head.extend_from_slice(bytes);
        self.len += bytes.len();
    }

    /// Appends a payload, by reference if it has at least [`Segments::cut`] bytes. A smaller payload is copied, which is recorded in the
    /// copy statistics.
    pub fn push(&mut self, part: Bytes) {
        if part.len() < self.cut {
            return self.push_copy(&part);
        }
        self.push_shared(part);
    }

    fn push_shared(&mut self, part: Bytes) {
        self.len += part.len();
        self.large.push((self.head.len(), part));
    }

    /// Appends a copy of a borrowed payload, and records it in the copy statistics.
    pub fn push_copy(&mut self, part: &[u8]) {
        if !part.is_empty() {
            count_copied(part.len(), Reason::Gather);
            self.put_slice(part);
        }
    }

    /// Moves `remaining` bytes, starting at the cursor `from`, to the end of `out`, and advances the cursor. Parts that are held by
    /// reference are not copied.
    pub(crate) fn move_into(
        &mut self,
        from: &mut SegmentCursor,
        out: &mut Self,
        mut remaining: usize,
    ) {
        while remaining > 0 {
            let end = self.large.get(from.large).map_or(self.head.len(), |(at, _)| *at);
            let head = self.head.get(from.head..end).unwrap_or_default();
            if !head.is_empty() {
                let head = head.get(..remaining).unwrap_or(head);
                out.put_slice(head);
                from.head += head.len();
                remaining -= head.len();
                continue;
            }
            let Some((_, part)) = self.large.get_mut(from.large) else { break };
            let piece = part.split_to(part.len().min(remaining));
            if part.is_empty() {
                from.large += 1;
            }
            remaining -= piece.len();
            out.push_shared(piece);
        }
    }

    /// Returns the current end position, so that bytes appended later can be measured or removed.
    pub fn mark(&self) -> Mark {
        let Self { len, generation, .. } = *self;
        Mark { head: self.head.len(), large: self.large.len(), len, generation }
    }

    /// Whether `mark` is valid: the list was neither finished nor cleared since.
    pub(crate) fn is_current(&self, mark: Mark) -> bool {
        mark.generation == self.generation
    }

    /// Number of bytes written since `mark`; 0 if the mark is invalid.
    pub fn len_since(&self, mark: Mark) -> usize {
        if self.is_current(mark) { self.len.saturating_sub(mark.len) } else { 0 }
    }

    /// CRC-32C of the bytes written since `mark`; 0 if the mark is invalid.
    pub fn crc_since(&self, mark: Mark) -> u32 {
        if !self.is_current(mark) {
            return 0;
        }
        if self.large.len() <= mark.large {
            return crc32c(self.head.get(mark.head..).unwrap_or_default());
        }
        let mut sum = Crc32c::default();
        self.visit_since(mark, |part| sum.update(part));
        sum.sum()
    }

    /// Returns the range of `head`, the buffer of headers and small payloads, between the marks `from` and `to`. This lets the caller patch
    /// a frame header. Returns `None` if either mark is no longer valid.
    pub(crate) fn heads_between(&mut self, from: Mark, to: Mark) -> Option<&mut [u8]> {
        let current = self.is_current(from) && self.is_current(to);
        self.head.get_mut(from.head..to.head).filter(|_| current)
    }

    /// Removes everything that was written since `mark`. Does nothing if the mark is invalid.
    pub fn truncate(&mut self, mark: Mark) {
        if !self.is_current(mark) {
            return;
        }
        self.head.truncate(mark.head);
        self.large.truncate(mark.large);
        self.len = self.len.min(mark.len);
    }

    /// Returns the contents as a sequence of [`Bytes`] for one vectored write. The caller may consume them in place, and a second call
    /// returns whatever remains. Call [`Segments::clear`] before reusing the list.
    pub fn finish(&mut self) -> &mut [Bytes] {
        self.generation = self.generation.wrapping_add(1);
        let mut taken = 0;
        for (at, part) in self.large.drain(..) {
            if at > taken {
                self.finished.push(self.head.split_to(at - taken).freeze());
                taken = at;
            }
            self.finished.push(part);
        }
        if !self.head.is_empty() {
            self.finished.push(self.head.split().freeze());
        }
        &mut self.finished
    }

    /// Returns the whole contents as borrowed slices for `writev`. It can be called before or after [`Segments::finish`]. Skipping `finish`
    /// is cheaper, because that avoids reference counting.
    pub fn io_slices(&self) -> impl Iterator<Item = IoSlice<'_>> {
        let pairs = self.large.iter().scan(0, |taken, (at, part)| {
            let head = self.head.get(*taken..*at).unwrap_or_default();
            *taken = *at;
            Some([head, part])
        });
        let from = self.large.last().map_or(0, |(at, _)| *at);
        let tail = self.head.get(from..).unwrap_or_default();
        let finished = self.finished.iter().map(|part| &part[..]);
        let all = finished.chain(pairs.flatten()).chain([tail]);
        all.filter(|part| !part.is_empty()).map(IoSlice::new)
    }

    /// Returns the contents as one contiguous slice. Returns `None` if any payload is held by reference, or the contents have been through
    /// [`Segments::finish`].
    pub(crate) fn as_contiguous(&self) -> Option<&[u8]> {
        (self.finished.is_empty() && self.large.is_empty()).then_some(&self.head)
    }

    /// An upper bound for the number of parts in [`Segments::io_slices`].
    pub(crate) fn max_slices(&self) -> usize {
        self.finished.len() + 2 * self.large.len() + 1
    }

    /// Empties the list. Keeps its memory, unless parts of it are still in use.
    pub fn clear(&mut self) {
        self.generation = self.generation.wrapping_add(1);
        self.finished.clear();
        self.large.clear();
        self.head.clear();
        // Free `head` if it has grown too large. `try_reclaim` tests the size of the whole allocation, including the bytes that were split
        // off and consumed by the caller.
        if self.len > MAX_RETAINED_HEAD_BYTES && self.head.try_reclaim(MAX_RETAINED_HEAD_BYTES + 1)
        {
            self.head = BytesMut::new();
        }
        self.len = 0;
    }

    /// Reserves the buffer for headers and small payloads, reusing the previous write's memory if possible.
    fn reserve_head_buffer(&mut self) {
        self.head.reserve(INITIAL_HEAD_BYTES);
    }

    fn visit_since(&self, mark: Mark, mut visit: impl FnMut(&[u8])) {
        let mut taken = mark.head;
        let large = self.large.get(mark.large..).unwrap_or_default();
        for (at, part) in large {
            visit(self.head.get(taken..*at).unwrap_or_default());
            visit(part);
            taken = *at;
        }
        visit(self.head.get(taken..).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn joined(parts: &[Bytes]) -> Vec<u8> {
        parts.concat()
    }

    #[test]
    fn large_parts_keep_their_memory_and_small_ones_are_gathered() {
        let large = Bytes::from(vec![1; 600]);
        let mut segments = Segments::new(512);
        segments.put_slice(&[9]);
        segments.push(Bytes::from_static(b"small"));
        segments.push(large.clone());
        segments.push(large.slice(..511));
        segments.push(large.slice(1..));
        let expected = segments.len_bytes();
        let parts = segments.finish();
        assert_eq!(parts.iter().map(Bytes::len).collect::<Vec<_>>(), [6, 600, 511, 599]);
        assert_eq!(parts[1].as_ptr(), large.as_ptr());
        assert_eq!(parts[3].as_ptr(), large[1..].as_ptr());
        assert_eq!(parts.iter().map(Bytes::len).sum::<usize>(), expected);
        assert_eq!(segments.io_slices().map(|slice| slice.len()).sum::<usize>(), expected);
    }

    #[test]
    fn the_same_memory_is_used_again() {
        let mut segments = Segments::new(512);
        let mut place = std::ptr::null();
        for round in 0..4 {
            segments.clear();
            segments.put_slice(b"head");
            segments.push(Bytes::from(vec![0; 600]));
            segments.put_slice(b"tail");
            let parts = segments.finish();
            assert!(round == 0 || parts[0].as_ptr() == place, "round {round}");
            place = parts[0].as_ptr();
        }
    }

    #[test]
    fn parts_in_use_are_not_overwritten() {
        let mut segments = Segments::new(512);
        segments.put_slice(b"first");
        let held = segments.finish()[0].clone();
        segments.clear();
        segments.put_slice(b"other");
        assert_eq!(joined(segments.finish()), b"other");
        assert_eq!(&held[..], b"first");
    }

    proptest! {
        #[test]
        fn order_length_and_sum_are_those_of_the_parts(
            parts in proptest::collection::vec((any::<bool>(), proptest::collection::vec(any::<u8>(), 0..40)), 0..20),
            cut in 0..40_usize,
            from in 0..20_usize,
        ) {
            let mut segments = Segments::new(cut);
            let mut expected = Vec::new();
            let mut mark = (segments.mark(), 0);
            for (index, (head, part)) in parts.iter().enumerate() {
                if index == from {
                    mark = (segments.mark(), expected.len());
                }
                if *head { segments.put_slice(part) } else { segments.push(Bytes::copy_from_slice(part)) }
                expected.extend_from_slice(part);
            }
            prop_assert_eq!(segments.len_bytes(), expected.len());
            prop_assert_eq!(segments.len_since(mark.0), expected.len() - mark.1);
            prop_assert_eq!(segments.crc_since(mark.0), crate::crc::crc32c(&expected[mark.1..]));
            prop_assert_eq!(joined(segments.finish()), expected);
        }
    }
}
