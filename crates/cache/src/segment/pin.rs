//! Pins. A reader keeps a segment from being rewritten with one atomic operation and without a lock.
//!
//! ```text
//! word   | state 2 bits | pins 22 bits | sequence number 40 bits |
//! ```
//!
//! Each region has an atomic word (state, pin count and sequence number) and the index of its *leader*, the first region of its segment.
//! Only the leader's word is used. A word may change as follows:
//!
//! - Any thread may add a pin to any word at any time, and must release it if the word is not as expected. Because of
//!   such transient pins, no thread ever *stores* a word: every change is a read-modify-write that keeps the pin bits.
//! - `Free -> Open`: the allocator, under its lock, and only on a word that `try_free` made free.
//! - `Open -> Sealed -> Draining`: the allocator and the reclaimer, under the allocator's lock. All three can be pinned.
//! - `Draining -> Free`: the reclaimer, by a compare-and-swap that succeeds only at zero pins. After it a reader's pin
//!   finds `FreeSegment` and is taken back, so nothing can be read while the segment is rewritten.
//!
//! A reader pins the leader's word and *then* checks that the state, the low bits of the sequence number and the region's leader still
//! match the index. None of these can change while the pin is held. A stale location can still pass, because a freed region keeps its last
//! leader until it is reopened, and the 14 compared bits repeat every 16384 segments. So the pin returns the *full* sequence number, which
//! the caller must compare with the one in the extent's header.
use std::ops::Range;

use crate::format::location::SEQ_LOW_BITS;
use crate::sync::{AtomicU32, AtomicU64, Ordering};

const SEQ_BITS: u32 = 40;
const PIN_BITS: u32 = 22;
const SEQ_MASK: u64 = (1 << SEQ_BITS) - 1;
const PIN_ONE: u64 = 1 << SEQ_BITS;
const PIN_MASK: u64 = ((1 << PIN_BITS) - 1) << SEQ_BITS;
const STATE_SHIFT: u32 = SEQ_BITS + PIN_BITS;
/// Maximum number of pins per segment. A pin attempt increments the count before checking this limit, so the limit is far below the value
/// at which the count would overflow.
pub(crate) const MAX_PINS: u64 = 1 << 20;

const FREE: u64 = 0;
const OPEN: u64 = 1;
const SEALED: u64 = 2;
const DRAINING: u64 = 3;

/// Lock-free pin counts, which stop a segment from being reused while it is read. A segment is a run of regions (fixed-size units of the
/// cache file). Each region has one atomic word with a state, a pin count and a sequence number. A segment uses the word of its first
/// region.
#[derive(Debug)]
pub(crate) struct PinTable {
    words: Box<[AtomicU64]>,
    leaders: Box<[AtomicU32]>,
    /// Number of pins held on the parts of large bodies. [`Self::pins_held`] subtracts this, so that it reports one pin per object.
    of_parts: AtomicU64,
}

impl PinTable {
    pub(crate) fn new(region_count: u32) -> Self {
        Self {
            words: (0..region_count).map(|_| AtomicU64::new(FREE)).collect(),
            leaders: (0..region_count).map(AtomicU32::new).collect(),
            of_parts: AtomicU64::new(0),
        }
    }

    /// Pins a segment, unless it has been freed or reused. `region` is any of the regions (fixed-size units of the cache file) in the
    /// segment. `seq_low` holds the expected low bits of the segment's sequence number. Returns `(first region, full sequence number)`.
    /// Pass that first region to [`Self::unpin`].
    pub(crate) fn try_pin(&self, region: u32, seq_low: u64) -> Option<(u32, u64)> {
        let first_region_slot = self.leaders.get(region as usize)?;
        let first_region = first_region_slot.load(Ordering::Acquire);
        let word = self.words.get(first_region as usize)?;
        let old_word = word.fetch_add(PIN_ONE, Ordering::AcqRel);
        let seq = old_word & SEQ_MASK;
        let is_valid = state(old_word) != FREE
            && seq & ((1 << SEQ_LOW_BITS) - 1) == seq_low
            && pins(old_word) < MAX_PINS
            && first_region_slot.load(Ordering::Acquire) == first_region;
        if is_valid {
            return Some((first_region, seq));
        }
        word.fetch_sub(PIN_ONE, Ordering::AcqRel);
        None
    }

    /// Pins the segment that starts at region `first_region`. Returns `false` if the segment is free or has too many pins. The caller must
    /// hold the allocator's lock or another pin, so that the segment cannot have been reused.
    pub(crate) fn pin_segment(&self, first_region: u32) -> bool {
        let word = &self.words[first_region as usize];
        let old_word = word.fetch_add(PIN_ONE, Ordering::AcqRel);
        if state(old_word) != FREE && pins(old_word) < MAX_PINS {
            return true;
        }
        word.fetch_sub(PIN_ONE, Ordering::AcqRel);
        false
    }

    /// Releases a pin taken by [`Self::try_pin`] or [`Self::pin_segment`]. The segment is identified by its `first_region`.
    pub(crate) fn unpin(&self, first_region: u32) {
        self.words[first_region as usize].fetch_sub(PIN_ONE, Ordering::AcqRel);
    }

    /// Whether a stored location is still valid, meaning that its segment has not been freed or reused. `region` locates the segment, and
    /// `seq_low` holds the expected low bits of the segment's sequence number. The result is only a hint, because nothing is pinned.
    pub(crate) fn is_current(&self, region: u32, seq_low: u64) -> bool {
        let Some(first_region) = self.leaders.get(region as usize) else { return false };
        let Some(word) = self.words.get(first_region.load(Ordering::Acquire) as usize) else {
            return false;
        };
        let word = word.load(Ordering::Acquire);
        state(word) != FREE && word & ((1 << SEQ_LOW_BITS) - 1) == seq_low
    }

    /// Registers a new segment with sequence number `seq`. A segment is a run of regions (fixed-size units of the cache file).
    /// `first_region` is the index of its first region, and `region_count` is their count. All of them must be free.
    pub(crate) fn open(&self, first_region: u32, region_count: u32, seq: u64) {
        self.extend(first_region, first_region..first_region + region_count);
        self.update(first_region, |word| {
            (OPEN << STATE_SHIFT) | (word & PIN_MASK) | (seq & SEQ_MASK)
        });
    }

    /// Adds free regions to a segment.
    pub(crate) fn extend(&self, first_region: u32, regions: Range<u32>) {
        for region in regions {
            self.leaders[region as usize].store(first_region, Ordering::Release);
        }
    }

    /// Marks a segment as sealed, which means that no more space is allocated in it.
    pub(crate) fn seal(&self, first_region: u32) {
        self.set_state(first_region, SEALED);
    }

    /// Marks a segment that is about to be freed. Readers may still pin it.
    pub(crate) fn mark_draining(&self, first_region: u32) {
        self.set_state(first_region, DRAINING);
    }

    /// Frees a segment if it is marked as draining (about to be freed) and has no pins. `first_region` is the segment's first region.
    /// Returns whether the segment was freed. Even a failed call has release ordering: a thread that unpins the segment later sees all of
    /// the caller's earlier writes, such as a request for space.
    pub(crate) fn try_free(&self, first_region: u32) -> bool {
        let word = &self.words[first_region as usize];
        // Read with a no-op `fetch_or`. A plain load could return a stale value, and would not publish this thread's writes to a later
        // `unpin`.
        let current = word.fetch_or(0, Ordering::AcqRel);
        let can_free = state(current) == DRAINING && pins(current) == 0;
        can_free
            && word
                .compare_exchange(current, current & SEQ_MASK, Ordering::AcqRel, Ordering::Relaxed)
                .is_ok()
    }

    pub(crate) fn is_pinned(&self, first_region: u32) -> bool {
        pins(self.words[first_region as usize].load(Ordering::Acquire)) > 0
    }

    /// Whether space may still be allocated in a segment.
    pub(crate) fn is_open(&self, first_region: u32) -> bool {
        state(self.words[first_region as usize].load(Ordering::Acquire)) == OPEN
    }

    /// Returns an upper bound for the number of regions in a pinned segment. Free regions behind it count too, if an earlier segment with
    /// the same first region had them.
    pub(crate) fn region_count(&self, first_region: u32) -> u32 {
        let leaders = self.leaders[first_region as usize..].iter();
        let members = leaders.take_while(|leader| leader.load(Ordering::Acquire) == first_region);
        u32::try_from(members.count()).unwrap_or(u32::MAX)
    }

    /// Whether a segment is about to be freed.
    pub(crate) fn is_draining(&self, first_region: u32) -> bool {
        state(self.words[first_region as usize].load(Ordering::Acquire)) == DRAINING
    }

    /// Returns the total number of pins held, excluding the extra pins on the parts of large bodies.
    pub(crate) fn pins_held(&self) -> u64 {
        let total_pins: u64 =
            self.words.iter().map(|word| pins(word.load(Ordering::Relaxed))).sum();
        total_pins.saturating_sub(self.of_parts.load(Ordering::Relaxed))
    }

    /// Adds `delta` to the number of pins held on the individual parts of large bodies. [`Self::pins_held`] subtracts that number, so that
    /// it reports one pin per object.
    pub(crate) fn count_part_pins(&self, delta: i64) {
        self.of_parts.fetch_add(delta.cast_unsigned(), Ordering::Relaxed);
    }

    fn set_state(&self, first_region: u32, state: u64) {
        self.update(first_region, |word| (word & !(3 << STATE_SHIFT)) | (state << STATE_SHIFT));
    }

    fn update(&self, first_region: u32, change: impl Fn(u64) -> u64) {
        let word = &self.words[first_region as usize];
        let mut current = word.load(Ordering::Acquire);
        while let Err(actual) =
            word.compare_exchange(current, change(current), Ordering::AcqRel, Ordering::Acquire)
        {
            current = actual;
        }
    }
}

fn state(word: u64) -> u64 {
    word >> STATE_SHIFT
}

fn pins(word: u64) -> u64 {
    (word & PIN_MASK) >> SEQ_BITS
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn a_pin_holds_off_freeing_and_names_the_whole_segment() {
        let table = PinTable::new(8);
        table.open(2, 3, 70_000);
        let seq = 70_000u64;
        let low = seq & ((1 << SEQ_LOW_BITS) - 1);
        assert_eq!(table.try_pin(4, low), Some((2, 70_000)));
        assert_eq!(table.try_pin(4, low + 1), None, "another segment");
        assert_eq!(table.try_pin(5, low), None, "a region outside");
        assert!(!table.try_free(2), "not draining");
        table.mark_draining(2);
        assert!(!table.try_free(2), "pinned");
        assert_eq!(table.pins_held(), 1);
        table.unpin(2);
        assert!(table.try_free(2));
        assert_eq!(table.try_pin(2, low), None, "free");
        assert_eq!(table.pins_held(), 0);
    }

    #[test]
    fn a_region_that_went_to_another_segment_is_not_pinned_under_the_old_one() {
        let table = PinTable::new(4);
        table.open(0, 4, 5);
        table.mark_draining(0);
        assert!(table.try_free(0));
        table.open(2, 2, 6);
        assert_eq!(table.try_pin(3, 5), None);
        assert_eq!(table.try_pin(3, 6), Some((2, 6)));
        assert_eq!(table.try_pin(1, 5), None, "its word is free");
    }
}

#[cfg(all(test, loom))]
mod models {
    use super::*;
    use loom::sync::Arc;

    /// Races a reader against freeing and rewriting the segment. While the reader holds a pin, it must see the bytes of the segment that it
    /// pinned.
    #[test]
    fn a_pinned_segment_is_never_rewritten() {
        loom::model(|| {
            let table = Arc::new(PinTable::new(1));
            let bytes = Arc::new(AtomicU64::new(1));
            table.open(0, 1, 1);
            let reader = {
                let table = table.clone();
                let bytes = bytes.clone();
                loom::thread::spawn(move || {
                    if let Some((leader, seq)) = table.try_pin(0, 1) {
                        assert_eq!(bytes.load(Ordering::Acquire), seq);
                        table.unpin(leader);
                    }
                })
            };
            table.mark_draining(0);
            if table.try_free(0) {
                bytes.store(2, Ordering::Release);
                table.open(0, 1, 2);
            }
            reader.join().expect("the reader is content");
            assert_eq!(table.pins_held(), 0, "transient pins are all taken off");
        });
    }
    /// Checks that a reader with an outdated location cannot pin the wrong segment. A segment that spans regions 0 and 1 is freed, and each
    /// region becomes a new segment. Pinning compares only the low bits of the sequence number, and the new segment in region 0 has the
    /// same low bits as the old one. A reader that looks up region 1 must still never pin that new segment.
    #[test]
    fn a_region_under_a_new_leader_is_never_pinned_by_the_old_one() {
        const ALIKE: u64 = 1 + (1 << SEQ_LOW_BITS);
        loom::model(|| {
            let table = Arc::new(PinTable::new(2));
            let bytes = Arc::new(AtomicU64::new(1));
            table.open(0, 2, 1);
            let reader = {
                let table = table.clone();
                let bytes = bytes.clone();
                loom::thread::spawn(move || {
                    if let Some((leader, seq)) = table.try_pin(1, 1) {
                        assert_eq!((leader, seq, bytes.load(Ordering::Acquire)), (0, 1, 1));
                        table.unpin(leader);
                    }
                })
            };
            table.mark_draining(0);
            if table.try_free(0) {
                bytes.store(2, Ordering::Release);
                table.open(1, 1, 2);
                table.open(0, 1, ALIKE);
            }
            reader.join().expect("the reader is content");
            assert_eq!(table.pins_held(), 0);
        });
    }

    /// Races a writer's request for space against the release of the last pin. Either the eviction thread sees that the pin is gone, or the
    /// reader sees the request and wakes that thread.
    #[test]
    fn a_released_pin_is_found_or_reported() {
        loom::model(|| {
            let table = Arc::new(PinTable::new(1));
            let is_wanted = Arc::new(AtomicU32::new(0));
            table.open(0, 1, 1);
            assert!(table.pin_segment(0));
            table.mark_draining(0);
            let reader = {
                let table = table.clone();
                let is_wanted = is_wanted.clone();
                loom::thread::spawn(move || {
                    table.unpin(0);
                    is_wanted.load(Ordering::Relaxed) == 1
                })
            };
            is_wanted.store(1, Ordering::Relaxed);
            let is_free = table.try_free(0);
            let is_reported = reader.join().expect("the reader is content");
            assert!(is_free || is_reported, "the reclaimer sleeps although the segment is free");
        });
    }

    /// Races two readers against a thread that seals, drains and frees their segment. No pin may be lost, and the segment can be freed once
    /// both readers are done.
    #[test]
    fn pins_of_two_readers_are_all_counted() {
        // Three threads have too many interleavings, so check only those with up to three preemptions.
        let mut bounded = loom::model::Builder::new();
        bounded.preemption_bound = Some(3);
        bounded.check(|| {
            let table = Arc::new(PinTable::new(1));
            table.open(0, 1, 1);
            let readers: Vec<_> = (0..2)
                .map(|_| {
                    let table = table.clone();
                    loom::thread::spawn(move || {
                        if let Some((leader, _)) = table.try_pin(0, 1) {
                            assert!(!table.try_free(leader), "held by this very reader");
                            table.unpin(leader);
                        }
                    })
                })
                .collect();
            table.seal(0);
            table.mark_draining(0);
            let early = table.try_free(0);
            for reader in readers {
                reader.join().expect("the reader is content");
            }
            assert_eq!(table.pins_held(), 0);
            assert!(early || table.try_free(0), "no pin is left to wait for");
        });
    }
}
