//! Ghosts: the keys of recently evicted objects.
//!
//! A key that is stored again while it has a ghost was evicted too early. Its object skips probation. If it returns
//! very soon, a little more space for the queue that evicted it would have made it a hit, so that queue grows, as in ARC.
use parking_lot::Mutex;

/// The ghosts, and the share of probation that follows from those that returned.
#[derive(Debug)]
pub(crate) struct Ghosts {
    /// Bytes of the data area.
    capacity: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// Each hash has one slot, and a new ghost replaces the one that is there. Zero is no ghost.
    slots: Vec<u64>,
    /// Bytes evicted from probation and from main. They are the clocks of the ghosts.
    evicted: [u64; 2],
    /// Bytes of the data area that probation should have.
    probation: u64,
}

/// A ghost lasts until its queue has evicted as many bytes as the cache holds. That time has this many ticks.
const LIFE_TICKS: u64 = 64;
/// A key that returns within this many ticks moves the share of probation.
const SOON_TICKS: u64 = LIFE_TICKS / 4;
/// The share of probation starts at the lower of these percentages, and stays between them.
const PROBATION_PERCENT: (u64, u64) = (10, 70);
/// One object moves the share by at most this fraction of the cache.
const LARGEST_STEP: u64 = 50;
/// One slot of eight bytes for this many entries of the index.
const ENTRIES_PER_SLOT: u64 = 8;

/// A slot: | upper bits of the hash 33 | tick 24 | logarithm of the size 6 | from main 1 |
const TAG_SHIFT: u32 = 31;
const TICK_SHIFT: u32 = 7;
const TICK_MASK: u64 = (1 << (TAG_SHIFT - TICK_SHIFT)) - 1;

impl Ghosts {
    pub(crate) fn new(capacity: u64, max_entries: u64) -> Self {
        let slots = usize::try_from(max_entries / ENTRIES_PER_SLOT).unwrap_or(0).max(1024);
        let probation = capacity / 100 * PROBATION_PERCENT.0;
        // Zeroed memory becomes resident only when objects are evicted.
        let state = State { slots: vec![0; slots], evicted: [0; 2], probation };
        Self { capacity, state: Mutex::new(state) }
    }

    /// Remembers an evicted object of `bytes` bytes.
    pub(crate) fn add(&self, hash: u64, bytes: u64, from_main: bool) {
        let mut state = self.state.lock();
        let evicted = &mut state.evicted[usize::from(from_main)];
        *evicted = evicted.wrapping_add(bytes);
        let tick = self.tick(*evicted) & TICK_MASK;
        // Rounded to the nearest power of two, and never zero.
        let size = u64::from((bytes + bytes / 2).max(2).ilog2());
        *state.slot(hash) =
            hash >> TAG_SHIFT << TAG_SHIFT | tick << TICK_SHIFT | size << 1 | u64::from(from_main);
    }

    /// Whether a key has a ghost, however old.
    pub(crate) fn has(&self, hash: u64) -> bool {
        let ghost = *self.state.lock().slot(hash);
        ghost != 0 && ghost >> TAG_SHIFT == hash >> TAG_SHIFT
    }

    /// Removes the ghost of a key that is stored again. `false`: it has none.
    pub(crate) fn take(&self, hash: u64) -> bool {
        let mut state = self.state.lock();
        let slot = state.slot(hash);
        if *slot == 0 || *slot >> TAG_SHIFT != hash >> TAG_SHIFT {
            return false;
        }
        let ghost = std::mem::take(slot);
        let from_main = ghost & 1 == 1;
        let now = self.tick(state.evicted[usize::from(from_main)]);
        let age = now.wrapping_sub(ghost >> TICK_SHIFT) & TICK_MASK;
        if age < SOON_TICKS {
            let step = (1 << (ghost >> 1 & 63)).min(self.capacity / LARGEST_STEP);
            // Main loses objects that have proved themselves, so its ghosts count twice.
            let moved = if from_main {
                state.probation.saturating_sub(2 * step)
            } else {
                state.probation + step
            };
            let percent = self.capacity / 100;
            state.probation =
                moved.clamp(percent * PROBATION_PERCENT.0, percent * PROBATION_PERCENT.1);
        }
        age < LIFE_TICKS
    }

    /// The percentage of the used space that probation should have.
    pub(crate) fn probation_percent(&self) -> u64 {
        self.state.lock().probation / (self.capacity / 100).max(1)
    }

    fn tick(&self, evicted: u64) -> u64 {
        evicted / (self.capacity / LIFE_TICKS).max(1)
    }
}

impl State {
    fn slot(&mut self, hash: u64) -> &mut u64 {
        let at = usize::try_from(hash % self.slots.len() as u64).unwrap_or(0);
        &mut self.slots[at]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn hash(key: u64) -> u64 {
        key << 40 | key
    }

    #[test]
    fn a_ghost_returns_once_and_only_within_a_cache_of_evictions() {
        let ghosts = Ghosts::new(100 * MIB, 0);
        (0..150).for_each(|key| ghosts.add(hash(key), MIB, false));
        assert!(!ghosts.take(hash(40)), "too old");
        assert!(!ghosts.take(hash(60) ^ 1 << 63), "another key");
        assert!(ghosts.take(hash(60)) && !ghosts.take(hash(60)));
        assert_eq!(ghosts.probation_percent(), 10, "it did not return soon");
    }

    #[test]
    fn the_queue_whose_ghosts_return_soon_grows_within_limits() {
        let ghosts = Ghosts::new(100 * MIB, 0);
        for (from_main, times, percent) in
            [(false, 20, 30), (true, 5, 20), (false, 99, 70), (true, 99, 10)]
        {
            for key in 0..times {
                ghosts.add(hash(key), MIB, from_main);
                assert!(ghosts.take(hash(key)));
            }
            assert_eq!(ghosts.probation_percent(), percent);
        }
    }
}
