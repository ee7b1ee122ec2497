//! The RAM cache's memory: one address range, divided into frames of one huge page each.
//!
//! ```text
//! Arena ── take ──> Frame ── cut ──> FrameSpace ── advance ──> FrameBytes ── lend ──> Bytes
//!                                    one writer               never changes again
//! ```
//! Space within a frame is bump-allocated. The whole frame returns to the arena once nothing refers to it.
use std::io;
use std::ops::Range;
use std::slice;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::memory::{self, ReservedAddresses};

/// Size of a frame, the RAM cache's unit of memory. Equals one huge page on systems with 4 KiB pages.
pub(crate) const FRAME_BYTES: usize = 2 << 20;
/// Each [`FrameSpace`] begins at a multiple of this many bytes, as direct I/O requires.
const ALIGN: usize = 4096;

/// The address space reserved for the RAM cache, divided into 2 MiB frames. Physical memory is allocated only when a frame is handed out.
///
/// Invariant: each slot (a frame's place in the arena) is either owned by a single [`Frame`] or listed once in `free`, never both.
#[derive(Debug)]
pub(crate) struct Arena {
    map: ReservedAddresses,
    /// The offset of the first frame in the mapping.
    start: usize,
    slots: Box<[FrameSlot]>,
    free: Mutex<FreeSlots>,
    lent: AtomicUsize,
}

#[derive(Debug, Default)]
struct FrameSlot {
    frame: Mutex<Weak<Frame>>,
    /// Whether the slot's pages were passed to `vmsplice`, so that a socket may still refer to them.
    is_spliced: AtomicBool,
}

#[derive(Debug)]
struct FreeSlots {
    with_pages: Vec<usize>,
    without_pages: Vec<usize>,
    /// Number of slots in use, meaning on neither free list.
    in_use: usize,
}

/// An allocated 2 MiB block of the RAM cache. Returns to its [`Arena`] when dropped.
#[derive(Debug)]
pub(crate) struct Frame {
    arena: Arc<Arena>,
    index: usize,
    /// Number of bytes allocated from this frame so far, which is also the offset of the next allocation.
    cut: AtomicUsize,
    loans: AtomicUsize,
}

/// A guard that marks a [`Frame`] as in use by a reader or a writer.
#[derive(Debug)]
struct Loan(Arc<Frame>);

/// An exclusively owned, append-only buffer within a [`Frame`].
///
/// Invariant: no other value refers to the bytes in `unfilled`, and `unfilled.start` never decreases.
#[derive(Debug)]
pub(crate) struct FrameSpace {
    loan: Loan,
    start: usize,
    unfilled: Range<usize>,
}

/// An immutable byte range of a [`Frame`], previously written through a [`FrameSpace`].
#[derive(Debug, Clone)]
pub(crate) struct FrameBytes {
    frame: Arc<Frame>,
    range: Range<usize>,
}

impl Arena {
    /// Reserves address space for `frames` frames of 2 MiB, without allocating physical memory.
    pub(crate) fn new(frames: usize) -> io::Result<Arc<Self>> {
        let len = frames.checked_add(1).and_then(|frames| frames.checked_mul(FRAME_BYTES));
        let map = memory::reserve(len.ok_or(io::ErrorKind::OutOfMemory)?)?;
        super::huge_pages::advise_frames(&map, FRAME_BYTES);
        let address = map.as_ptr().addr();
        let without_pages = (0..frames).rev().collect();
        Ok(Arc::new(Self {
            map,
            start: address.next_multiple_of(FRAME_BYTES) - address,
            slots: (0..frames).map(|_| FrameSlot::default()).collect(),
            free: Mutex::new(FreeSlots { with_pages: Vec::new(), without_pages, in_use: 0 }),
            lent: AtomicUsize::new(0),
        }))
    }

    /// Returns the maximum number of frames that the arena can hold.
    pub(crate) fn capacity(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn in_use(&self) -> usize {
        self.free.lock().in_use
    }

    /// The number of frames that take memory, in use or not.
    pub(crate) fn resident(&self) -> usize {
        let free = self.free.lock();
        free.in_use + free.with_pages.len()
    }

    /// The number of frames that readers or writers hold.
    pub(crate) fn lent(&self) -> usize {
        self.lent.load(Ordering::Relaxed)
    }

    /// Allocates a frame, which may contain stale data. Returns `None` if `limit` frames are in use or no memory is available.
    pub(crate) fn take(self: &Arc<Self>, limit: usize) -> Option<Arc<Frame>> {
        let mut free = self.free.lock();
        if free.in_use >= limit {
            return None;
        }
        let is_new = free.with_pages.is_empty();
        let index = free.with_pages.pop().or_else(|| free.without_pages.pop())?;
        free.in_use += 1;
        drop(free);
        // Replace pages that a socket may still refer to. Releasing them just before repopulating usually gets the same page back from the
        // OS, so a virtual machine need not request memory from its host.
        let is_spliced = self.slots[index].is_spliced.load(Ordering::Relaxed);
        if is_spliced && !self.release(index) {
            return None;
        }
        if (is_new || is_spliced) && !self.populate(index) {
            self.return_without_pages(index);
            return None;
        }
        let frame = Arc::new(Frame {
            arena: self.clone(),
            index,
            cut: AtomicUsize::new(0),
            loans: AtomicUsize::new(0),
        });
        *self.slots[index].frame.lock() = Arc::downgrade(&frame);
        Some(frame)
    }

    /// Returns the memory of unused frames to the OS, until at most `limit` frames are resident or no unused frame is left.
    pub(crate) fn trim(&self, limit: usize) {
        loop {
            let mut free = self.free.lock();
            let is_over = free.in_use + free.with_pages.len() > limit;
            let Some(index) = free.with_pages.pop_if(|_| is_over) else { return };
            free.in_use += 1;
            drop(free);
            if self.release(index) {
                self.return_without_pages(index);
            }
        }
    }

    fn return_without_pages(&self, index: usize) {
        let mut free = self.free.lock();
        free.in_use -= 1;
        free.without_pages.push(index);
    }

    /// Returns the pages of slot `index` to the OS, so that reusing the slot cannot change data still queued on a socket. The caller must
    /// own the slot. Returns `false` on failure, after which the slot must never be reused.
    fn release(&self, index: usize) -> bool {
        // SAFETY: the slot lies in the mapping and has no frame, so nothing refers to it. `take` populates it before its next use.
        let released = unsafe { memory::discard(&self.map, self.offset_of(index), FRAME_BYTES) };
        if let Err(error) = &released {
            tracing::warn!(%error, "a frame cannot get new pages, and is no longer used");
        }
        self.slots[index].is_spliced.store(false, Ordering::Relaxed);
        released.is_ok()
    }

    /// Faults in the pages of slot `index`, so that the OS stops reporting that memory as available. The caller must own the slot. Returns
    /// `false` if the OS is out of memory.
    fn populate(&self, index: usize) -> bool {
        let start = self.offset_of(index);
        if !memory::commit(&self.map, start, FRAME_BYTES) {
            return false;
        }
        for page in (start..start + FRAME_BYTES).step_by(ALIGN) {
            // SAFETY: the byte lies in the writable mapping. The slot has no frame, so nothing refers to it.
            unsafe { self.map.as_mut_ptr().wrapping_add(page).write_volatile(0) };
        }
        true
    }

    fn offset_of(&self, index: usize) -> usize {
        self.start + index * FRAME_BYTES
    }

    /// Returns the slot of the frame that contains `slice`, and the slice's byte range within that frame. Compares addresses without
    /// reading the bytes.
    fn locate(&self, slice: &[u8]) -> Option<(&FrameSlot, Range<usize>)> {
        let offset = slice.as_ptr().addr().checked_sub(self.map.as_ptr().addr() + self.start)?;
        let range = offset % FRAME_BYTES..offset % FRAME_BYTES + slice.len();
        let slot = self.slots.get(offset / FRAME_BYTES)?;
        (!slice.is_empty() && range.end <= FRAME_BYTES).then_some((slot, range))
    }

    /// Whether a slice lies in a frame.
    pub(crate) fn contains(&self, slice: &[u8]) -> bool {
        self.locate(slice).is_some()
    }

    /// Records that `slice` is being passed to `vmsplice`, so a socket may refer to its pages after it is dropped. Returns `false` if the
    /// slice is not in a frame.
    #[cfg(all(target_os = "linux", not(straightway_fallback)))]
    pub(super) fn note_spliced(&self, slice: &[u8]) -> bool {
        // A relaxed store suffices. The slice keeps its frame alive, and dropping the frame later locks `free`, which publishes the flag to
        // the slot's next user.
        self.locate(slice).map(|(slot, _)| slot.is_spliced.store(true, Ordering::Relaxed)).is_some()
    }

    /// Returns the frame range that `bytes` points to, or `None` if `bytes` is outside the arena. Unlike `bytes`, the result does not count
    /// as a reader of the frame.
    ///
    /// The range is safe to read, because only [`FrameBytes::lend`] creates [`Bytes`] that point into a frame, and it exposes only written
    /// bytes.
    pub(crate) fn adopt(&self, bytes: &Bytes) -> Option<FrameBytes> {
        let (slot, range) = self.locate(bytes)?;
        Some(FrameBytes { frame: slot.frame.lock().upgrade()?, range })
    }
}

impl Frame {
    /// The frame's index in the arena, unique among live frames.
    pub(crate) fn index(&self) -> usize {
        self.index
    }

    /// The bytes of the frame that are not handed out yet.
    pub(crate) fn room(&self) -> usize {
        FRAME_BYTES - self.cut.load(Ordering::Relaxed)
    }

    /// Whether a reader or a writer holds the frame.
    pub(crate) fn is_lent(&self) -> bool {
        self.loans.load(Ordering::Relaxed) > 0
    }

    /// Allocates the next `len` bytes of the frame. Returns `None` if the frame has too little room.
    pub(crate) fn cut(self: &Arc<Self>, len: usize) -> Option<FrameSpace> {
        let rounded = len.checked_next_multiple_of(ALIGN)?;
        let end = |cut: usize| cut.checked_add(rounded).filter(|end| *end <= FRAME_BYTES);
        let start = self.cut.try_update(Ordering::Relaxed, Ordering::Relaxed, end).ok()?;
        Some(FrameSpace { loan: Loan::of(self), start, unfilled: start..start + len })
    }

    fn pointer(&self, at: usize) -> *mut u8 {
        self.arena.map.as_mut_ptr().wrapping_add(self.arena.offset_of(self.index) + at)
    }
}

impl Drop for Frame {
    fn drop(&mut self) {
        let mut free = self.arena.free.lock();
        free.in_use -= 1;
        free.with_pages.push(self.index);
    }
}

impl Loan {
    fn of(frame: &Arc<Frame>) -> Self {
        if frame.loans.fetch_add(1, Ordering::AcqRel) == 0 {
            frame.arena.lent.fetch_add(1, Ordering::Relaxed);
        }
        Self(frame.clone())
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if self.0.loans.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.arena.lent.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl FrameSpace {
    /// The unwritten remainder of the buffer. It may contain stale data.
    pub(crate) fn unfilled(&mut self) -> &mut [u8] {
        let start = self.loan.0.pointer(self.unfilled.start);
        // SAFETY: the range lies in the frame, which keeps the mapping, and mapped bytes are initialised. By the invariant only this
        // space refers to them, and it is borrowed exclusively.
        unsafe { slice::from_raw_parts_mut(start, self.unfilled.len()) }
    }

    /// Marks the first `len` bytes of [`Self::unfilled`] as written. `len` is clamped to the available length.
    pub(crate) fn advance(&mut self, len: usize) {
        self.unfilled.start += len.min(self.unfilled.len());
    }

    /// The number of filled bytes.
    pub(crate) fn len(&self) -> usize {
        self.unfilled.start - self.start
    }

    pub(crate) fn filled(&self) -> FrameBytes {
        FrameBytes { frame: self.loan.0.clone(), range: self.start..self.unfilled.start }
    }

    /// Moves the start of the buffer past the bytes written so far.
    pub(crate) fn skip_filled(&mut self) {
        self.start = self.unfilled.start;
    }
}

impl FrameBytes {
    pub(crate) fn frame(&self) -> &Arc<Frame> {
        &self.frame
    }

    pub(crate) fn len(&self) -> usize {
        self.range.len()
    }

    /// Returns a subrange, or `None` if `range` is out of bounds.
    pub(crate) fn slice(&self, range: Range<usize>) -> Option<Self> {
        (range.start <= range.end && range.end <= self.len()).then(|| Self {
            frame: self.frame.clone(),
            range: self.range.start + range.start..self.range.start + range.end,
        })
    }

    /// Extends this range to include `bytes`, if `bytes` directly follows it in the same frame. Returns whether it did. This cannot expose
    /// unwritten memory, because all [`Bytes`] in a frame come from [`Self::lend`], which covers only written data.
    pub(crate) fn extend(&mut self, bytes: &Bytes) -> bool {
        let follows = bytes.as_ptr() == self.frame.pointer(self.range.end)
            && self.range.end + bytes.len() <= FRAME_BYTES;
        if follows {
            self.range.end += bytes.len();
        }
        follows
    }

    /// Converts this range to [`Bytes`] without copying. The frame counts as held by a reader until all clones are dropped.
    pub(crate) fn lend(self) -> Bytes {
        Bytes::from_owner(Lent { _loan: Loan::of(&self.frame), bytes: self })
    }
}

impl AsRef<[u8]> for FrameBytes {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the range lies in the frame, which keeps the mapping. These bytes are filled, so no space reaches them, and the slot
        // gets another frame only after this one was dropped.
        unsafe { slice::from_raw_parts(self.frame.pointer(self.range.start), self.len()) }
    }
}

struct Lent {
    bytes: FrameBytes,
    _loan: Loan,
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

#[cfg(test)]
#[cfg(not(any(miri, loom)))]
mod tests {
    use super::*;

    fn filled(frame: &Arc<Frame>, byte: u8, len: usize) -> FrameBytes {
        let mut space = frame.cut(len).expect("room");
        space.unfilled().fill(byte);
        space.advance(len);
        space.filled()
    }

    #[test]
    fn spaces_are_aligned_and_apart() {
        let frame = Arena::new(1).expect("addresses").take(1).expect("a frame");
        let first = filled(&frame, 1, 5000);
        let second = filled(&frame, 2, 100);
        assert!(first.as_ref() == [1; 5000] && second.as_ref() == [2; 100]);
        assert_eq!(first.as_ref().as_ptr().addr() % FRAME_BYTES, 0);
        assert_eq!(second.as_ref().as_ptr().addr() % FRAME_BYTES, 2 * ALIGN);
        assert!(frame.cut(frame.room() + 1).is_none() && frame.cut(frame.room()).is_some());
    }

    #[test]
    #[cfg(all(target_os = "linux", not(straightway_fallback)))]
    fn only_a_frame_that_was_spliced_is_cleared() {
        let arena = Arena::new(1).expect("addresses");
        for (is_spliced, found) in [(false, 7), (true, 0), (false, 7)] {
            let bytes = filled(&arena.take(1).expect("a frame"), 7, 10);
            assert!(!is_spliced || arena.note_spliced(bytes.as_ref()));
            drop(bytes);
            let mut space = arena.take(1).and_then(|frame| frame.cut(10)).expect("a frame");
            assert_eq!(space.unfilled(), [found; 10]);
        }
    }

    #[test]
    fn a_frame_is_reused_only_after_its_last_reader() {
        let arena = Arena::new(2).expect("addresses");
        let bytes = filled(&arena.take(1).expect("a frame"), 7, 10).lend();
        let mut adopted = arena.adopt(&bytes.slice(..4)).expect("in a frame");
        assert!(!adopted.extend(&bytes.slice(5..)) && adopted.extend(&bytes.slice(4..)));
        assert_eq!((arena.lent(), adopted.as_ref()), (1, &bytes[..]));
        assert!(arena.adopt(&Bytes::from_static(b"elsewhere")).is_none());
        drop(bytes);
        assert!(arena.lent() == 0 && arena.take(1).is_none());
        drop(adopted);
        assert_eq!((arena.in_use(), arena.resident()), (0, 1));
        arena.trim(0);
        assert_eq!(arena.resident(), 0);
    }
}
