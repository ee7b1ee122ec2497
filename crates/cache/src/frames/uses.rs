//! How often the bytes of windows were read. The counts outlive an eviction, and halve as other windows are read again.
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// The count for one read of all bytes of a window. Parts of it count by their share, so a scan in short ranges is one read too.
pub(super) const ONE_READ: u32 = 256;
/// The highest count. It bounds the time for which a window that was once hot stays.
const MOST: u32 = 16 * ONE_READ - 1;
const COUNT_BITS: u32 = MOST.count_ones();
/// The counts halve after this many repeated reads for each window that is remembered.
const READS_BEFORE_HALVING: u64 = 2;
/// Evicted windows that are remembered for each frame.
const GHOSTS_PER_FRAME: usize = 16;

/// How often a window was read, with the number of halvings at the last update.
#[derive(Debug, Default)]
pub(super) struct UseCount(AtomicU32);

/// The clock that halves the use counts, and the counts of evicted windows.
#[derive(Debug, Default)]
pub(super) struct UseHistory {
    halvings: AtomicU32,
    /// The sum of the repeated reads since the last halving. First reads are left out, so a scan ages nothing.
    repeats: AtomicU64,
    /// The evicted windows, indexed by hash. Each has the upper half of its hash and its use count. A newer window
    /// replaces an older one.
    ghosts: Vec<(u32, u32)>,
    /// The number of windows in memory, as of the last insertion.
    windows: usize,
}

impl UseHistory {
    pub(super) fn count(&self, uses: &UseCount) -> u32 {
        let stored = uses.0.load(Ordering::Relaxed);
        let now = self.halvings.load(Ordering::Relaxed);
        let age = (now << COUNT_BITS).wrapping_sub(stored & !MOST) >> COUNT_BITS;
        (stored & MOST).checked_shr(age).unwrap_or(0)
    }

    /// Counts a read of `bytes` of a window that has `len`. One of two concurrent reads may be lost.
    pub(super) fn add(&self, uses: &UseCount, bytes: usize, len: usize) {
        let share = (bytes * ONE_READ as usize).div_ceil(len.max(1));
        let share = u32::try_from(share).unwrap_or(ONE_READ);
        let before = self.count(uses);
        let now = self.halvings.load(Ordering::Relaxed);
        uses.0.store(now << COUNT_BITS | (before + share).min(MOST), Ordering::Relaxed);
        let remembered = (self.ghosts.len() + self.windows) as u64;
        let period = READS_BEFORE_HALVING * remembered * u64::from(ONE_READ);
        if before >= ONE_READ && self.repeats.fetch_add(share.into(), Ordering::Relaxed) >= period {
            self.repeats.store(0, Ordering::Relaxed);
            self.halvings.store(now.wrapping_add(1), Ordering::Relaxed);
        }
    }

    /// Makes room for the ghosts of this many frames. Growing forgets them, so it doubles.
    pub(super) fn fit(&mut self, frames: usize, windows: usize) {
        self.windows = windows;
        let wanted = (frames * GHOSTS_PER_FRAME).next_power_of_two();
        if self.ghosts.len() < wanted {
            self.ghosts = vec![(0, 0); wanted];
        }
    }

    /// Remembers the count of a window that is evicted.
    pub(super) fn remember(&mut self, hash: u64, uses: &UseCount) {
        let (place, mark) = self.place(hash);
        if let Some(ghost) = self.ghosts.get_mut(place) {
            *ghost = (mark, uses.0.load(Ordering::Relaxed));
        }
    }

    /// The remembered use count of a window that is loaded again.
    pub(super) fn recall(&self, hash: u64) -> UseCount {
        let (place, mark) = self.place(hash);
        let ghost = self.ghosts.get(place).filter(|(ghost_mark, _)| *ghost_mark == mark);
        UseCount(AtomicU32::new(ghost.map_or(0, |(_, uses)| *uses)))
    }

    #[expect(clippy::cast_possible_truncation, reason = "each is a part of the hash")]
    fn place(&self, hash: u64) -> (usize, u32) {
        (hash as usize & self.ghosts.len().wrapping_sub(1), (hash >> 32) as u32)
    }
}
