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
    /// The repeated reads since the use counts were last halved, scaled by [`ONE_READ`]. First reads are excluded, so that a scan does not
    /// age the counts.
    repeats: AtomicU64,
    /// A hash table of evicted body pieces, as `(upper half of the hash, use count)`. On a collision, the newer entry wins.
    ghosts: Vec<(u32, u32)>,
    /// The number of cached body pieces, as of the last insertion.
    windows: usize,
}

impl UseHistory {
    pub(super) fn count(&self, uses: &UseCount) -> u32 {
        let stored = uses.0.load(Ordering::Relaxed);
        let now = self.halvings.load(Ordering::Relaxed);
        let age = (now << COUNT_BITS).wrapping_sub(stored & !MAX_USE_COUNT) >> COUNT_BITS;
        (stored & MAX_USE_COUNT).checked_shr(age).unwrap_or(0)
    }

    /// Adds to `uses` a read of `bytes` bytes from a body piece of `len` bytes. Concurrent updates may be lost.
    pub(super) fn add(&self, uses: &UseCount, bytes: usize, len: usize) {
        let share = (bytes * ONE_READ as usize).div_ceil(len.max(1));
        let share = u32::try_from(share).unwrap_or(ONE_READ);
        let before = self.count(uses);
        let now = self.halvings.load(Ordering::Relaxed);
        uses.0.store(now << COUNT_BITS | (before + share).min(MAX_USE_COUNT), Ordering::Relaxed);
        let remembered = (self.ghosts.len() + self.windows) as u64;
        let period = READS_BEFORE_HALVING * remembered * u64::from(ONE_READ);
        if before >= ONE_READ && self.repeats.fetch_add(share.into(), Ordering::Relaxed) >= period {
            self.repeats.store(0, Ordering::Relaxed);
            self.halvings.store(now.wrapping_add(1), Ordering::Relaxed);
        }
    }

    /// Grows the eviction history to suit a RAM cache of `frames` 2 MiB blocks. `windows` is the number of cached body pieces. Growing
    /// clears the history, so the size is rounded up to a power of two to make growing rare.
    pub(super) fn grow_for(&mut self, frames: usize, windows: usize) {
        self.windows = windows;
        let wanted = (frames * GHOSTS_PER_FRAME).next_power_of_two();
        if self.ghosts.len() < wanted {
            self.ghosts = vec![(0, 0); wanted];
        }
    }

    /// Saves the use count of an evicted body piece under its `hash`.
    pub(super) fn remember(&mut self, hash: u64, uses: &UseCount) {
        let (place, mark) = self.slot_and_tag(hash);
        if let Some(ghost) = self.ghosts.get_mut(place) {
            *ghost = (mark, uses.0.load(Ordering::Relaxed));
        }
    }

    /// Returns the use count that [`Self::remember`] saved under `hash`, or zero if there is no entry.
    pub(super) fn recall(&self, hash: u64) -> UseCount {
        let (place, mark) = self.slot_and_tag(hash);
        let ghost = self.ghosts.get(place).filter(|(ghost_mark, _)| *ghost_mark == mark);
        UseCount(AtomicU32::new(ghost.map_or(0, |(_, uses)| *uses)))
    }

    #[expect(clippy::cast_possible_truncation, reason = "each is a part of the hash")]
    fn slot_and_tag(&self, hash: u64) -> (usize, u32) {
        (hash as usize & self.ghosts.len().wrapping_sub(1), (hash >> 32) as u32)
    }
}
