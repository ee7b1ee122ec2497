//! Read counts for the windows (2 MiB body pieces) of the in-memory cache. Counts are remembered after eviction, and are halved
//! periodically.
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// The amount added to a use count when a cached body piece is read in full. Partial reads add proportionally less, so a scan in short
/// ranges also counts as one read.
pub(super) const ONE_READ: u32 = 256;
/// The maximum use count. The cap limits how long formerly hot data stays cached.
const MAX_USE_COUNT: u32 = 16 * ONE_READ - 1;
const COUNT_BITS: u32 = MAX_USE_COUNT.count_ones();
/// Controls how fast read counts decay. All counts are halved after `READS_BEFORE_HALVING * entries` repeat reads. `entries` is the number
/// of cached body pieces plus the number of slots in the eviction history.
const READS_BEFORE_HALVING: u64 = 2;
/// Number of evicted body pieces (*ghosts*) whose read counts are remembered, for each 2 MiB frame of the RAM cache.
const GHOSTS_PER_FRAME: usize = 16;

/// The read count of a cached body piece. All counts are halved periodically, but each count is updated lazily. The upper bits record how
/// many halvings had happened at the last update, so that the missed ones can be applied later.
#[derive(Debug, Default)]
pub(super) struct UseCount(AtomicU32);

/// Ages the use counts by halving them periodically, and remembers the counts of evicted body pieces.
#[derive(Debug, Default)]
pub(super) struct UseHistory {
    halvings: AtomicU32,
    /// Counts reads towards the next halving of the use counts. One full read adds [`ONE_READ`]. The first read of a body piece adds
    /// nothing, so that a scan does not age the counts.
    repeat_reads: AtomicU64,
    /// A hash table of evicted body pieces, as `(upper half of the hash, use count)`. On a collision, the newer entry wins.
    ghosts: Vec<(u32, u32)>,
    /// The number of cached body pieces, as of the last insertion.
    window_count: usize,
}

impl UseHistory {
    pub(super) fn count(&self, use_count: &UseCount) -> u32 {
        let packed_count = use_count.0.load(Ordering::Relaxed);
        let halvings = self.halvings.load(Ordering::Relaxed);
        let missed_halvings =
            (halvings << COUNT_BITS).wrapping_sub(packed_count & !MAX_USE_COUNT) >> COUNT_BITS;
        (packed_count & MAX_USE_COUNT).checked_shr(missed_halvings).unwrap_or(0)
    }

    /// Adds to `use_count` a read of length `bytes` from a body piece of `len` bytes. Concurrent updates may be lost.
    pub(super) fn add(&self, use_count: &UseCount, bytes: usize, len: usize) {
        let increment = (bytes * ONE_READ as usize).div_ceil(len.max(1));
        let increment = u32::try_from(increment).unwrap_or(ONE_READ);
        let old_count = self.count(use_count);
        let halvings = self.halvings.load(Ordering::Relaxed);
        use_count.0.store(
            halvings << COUNT_BITS | (old_count + increment).min(MAX_USE_COUNT),
            Ordering::Relaxed,
        );
        let entries = (self.ghosts.len() + self.window_count) as u64;
        let period = READS_BEFORE_HALVING * entries * u64::from(ONE_READ);
        if old_count >= ONE_READ
            && self.repeat_reads.fetch_add(increment.into(), Ordering::Relaxed) >= period
        {
            self.repeat_reads.store(0, Ordering::Relaxed);
            self.halvings.store(halvings.wrapping_add(1), Ordering::Relaxed);
        }
    }

    /// Grows the eviction history to suit a RAM cache of `frame_count` 2 MiB blocks. `window_count` is the number of cached body pieces.
    /// Growing clears the history, so the size is rounded up to a power of two to make growing rare.
    pub(super) fn grow_for(&mut self, frame_count: usize, window_count: usize) {
        self.window_count = window_count;
        let slot_count = (frame_count * GHOSTS_PER_FRAME).next_power_of_two();
        if self.ghosts.len() < slot_count {
            self.ghosts = vec![(0, 0); slot_count];
        }
    }

    /// Saves the use count of an evicted body piece under its `hash`.
    pub(super) fn remember(&mut self, hash: u64, use_count: &UseCount) {
        let (slot, tag) = self.slot_and_tag(hash);
        if let Some(ghost) = self.ghosts.get_mut(slot) {
            *ghost = (tag, use_count.0.load(Ordering::Relaxed));
        }
    }

    /// Returns the use count that [`Self::remember`] saved under `hash`, or zero if there is no entry.
    pub(super) fn recall(&self, hash: u64) -> UseCount {
        let (slot, tag) = self.slot_and_tag(hash);
        let ghost = self.ghosts.get(slot).filter(|(ghost_tag, _)| *ghost_tag == tag);
        UseCount(AtomicU32::new(ghost.map_or(0, |(_, use_count)| *use_count)))
    }

    #[expect(clippy::cast_possible_truncation, reason = "each is a part of the hash")]
    fn slot_and_tag(&self, hash: u64) -> (usize, u32) {
        (hash as usize & self.ghosts.len().wrapping_sub(1), (hash >> 32) as u32)
    }
}
