//! Ghosts: the keys of recently evicted objects.
//!
//! Eviction has two queues: probation for new objects, and main for reused ones. A key that is stored again while it has a ghost was
//! evicted too early. As in LIRS, its object skips probation if it was used more recently than the objects that it would displace from
//! main. A cyclic scan larger than the cache therefore stays partly cached. If the key returns very soon, the queue that evicted it grows,
//! as in ARC, because a little more space would have made it a hit.
use parking_lot::Mutex;

/// Remembers recently evicted keys (ghosts). A key that is stored again was evicted too early. The table uses that signal to balance the
/// sizes of the two eviction queues, for new and for reused objects.
#[derive(Debug)]
pub(crate) struct GhostTable {
    /// The cache's data capacity in bytes.
    capacity: u64,
    state: Mutex<GhostState>,
}

/// An evicted object, to be remembered in the [`GhostTable`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct EvictedObject {
    pub(crate) hash: u64,
    pub(crate) bytes: u64,
    pub(crate) from_main: bool,
    /// An estimate of when the object was last used: its segment's position in the eviction order. `None` if the object was used recently.
    pub(crate) unused_since: Option<u64>,
}

/// A snapshot of the two eviction queues: probation (new objects) and main (reused objects).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct QueueSnapshot {
    /// The newest segment's position in the eviction order. Higher values are newer.
    pub(crate) newest_position: u64,
    /// The eviction-order position of the oldest segment in the main queue (reused objects), or `None` if that queue is empty.
    pub(crate) oldest_in_main: Option<u64>,
    /// The percentage of the used space that is in the probation queue (new objects).
    pub(crate) probation_percent: u64,
}

#[derive(Debug)]
struct GhostState {
    /// A direct-mapped table of recently evicted keys (ghosts). A collision overwrites the older entry, and zero marks an empty slot.
    slots: Vec<u64>,
    /// Total bytes evicted from the probation queue and from the main queue. These totals serve as clocks for ageing the remembered keys.
    evicted_bytes: [u64; 2],
    /// The target size in bytes of the probation queue (new objects).
    probation_target: u64,
    queues: QueueSnapshot,
}

/// The time since a key's eviction is measured in ticks, where one tick is `capacity / TICKS_PER_CACHE` evicted bytes.
const TICKS_PER_CACHE: u64 = 64;
/// How many ticks (see [`TICKS_PER_CACHE`]) an evicted key is remembered. In that time, the key's queue evicts four times the cache's
/// capacity.
const LIFETIME_TICKS: u64 = 4 * TICKS_PER_CACHE;
/// An eviction was premature if the key is stored again within this many ticks (see [`TICKS_PER_CACHE`]). In that time, the key's queue
/// evicts a quarter of the cache's capacity. After a premature eviction, that queue's target size may grow.
const PREMATURE_TICKS: u64 = TICKS_PER_CACHE / 4;
/// The minimum and maximum target size of the probation queue (new objects), in percent. The target starts at the minimum.
const PROBATION_PERCENT: (u64, u64) = (10, 90);
/// When an evicted object is soon stored again, the target size of the probation queue (new objects) changes by the object's size times
/// this factor. Few keys return, so smaller steps would adapt too slowly.
const STEP_FACTOR: u64 = 8;
/// One object changes the target size of the probation queue (new objects) by at most `capacity / MAX_STEP_DIVISOR`.
const MAX_STEP_DIVISOR: u64 = 25;
/// The probation queue (new objects) counts as oversized once it exceeds its target by this many percentage points. The margin is needed
/// because measured sizes lag behind running uploads. While the queue is oversized, a key that it evicted goes straight to the main queue
/// when stored again.
const PROBATION_MARGIN_PERCENT: u64 = 10;
/// The table of evicted keys has one 8-byte slot per this many index entries.
const ENTRIES_PER_SLOT: u64 = 8;

/// Bit offset of the hash prefix in an evicted key's slot. From the highest bit down, a slot holds the hash prefix (23 bits), the segment
/// age at the last use (22), the eviction tick (12), log2 of the size (6), and whether the main queue evicted the key (1).
///
/// The age and the tick wrap, which at worst puts an object into the wrong queue.
const TAG_SHIFT: u32 = 41;
const AGE_SHIFT: u32 = 19;
const AGE_MASK: u64 = (1 << (TAG_SHIFT - AGE_SHIFT)) - 1;
const TICK_SHIFT: u32 = 7;
const TICK_MASK: u64 = (1 << (AGE_SHIFT - TICK_SHIFT)) - 1;

impl GhostTable {
    pub(crate) fn new(capacity: u64, max_entries: u64) -> Self {
        let slot_count = usize::try_from(max_entries / ENTRIES_PER_SLOT).unwrap_or(0).max(1024);
        let probation_target = capacity / 100 * PROBATION_PERCENT.0;
        // The zeroed table uses no physical memory until evictions write to it.
        let state = GhostState {
            slots: vec![0; slot_count],
            evicted_bytes: [0; 2],
            probation_target,
            queues: QueueSnapshot::default(),
        };
        Self { capacity, state: Mutex::new(state) }
    }

    /// Remembers an evicted object.
    pub(crate) fn add(
        &self,
        EvictedObject { hash, bytes, from_main, unused_since }: EvictedObject,
    ) {
        let mut state = self.state.lock();
        let evicted_bytes = &mut state.evicted_bytes[usize::from(from_main)];
        *evicted_bytes = evicted_bytes.wrapping_add(bytes);
        let tick = self.bytes_to_ticks(*evicted_bytes) & TICK_MASK;
        let newest_position = state.queues.newest_position;
        let last_use =
            unused_since.map_or(newest_position, |age| age.min(newest_position)) & AGE_MASK;
        // Store log2 of the size, rounded to the nearest power of two. The value is at least 1, because an all-zero slot means empty.
        let size_log2 = u64::from((bytes + bytes / 2).max(2).ilog2());
        let time_bits = last_use << AGE_SHIFT | tick << TICK_SHIFT;
        *state.slot(hash) =
            hash >> TAG_SHIFT << TAG_SHIFT | time_bits | size_log2 << 1 | u64::from(from_main);
    }

    /// Updates the snapshot of the eviction queues, which decides where an evicted key goes when it is stored again.
    pub(crate) fn update_queues(&self, queues: QueueSnapshot) {
        let snapshot = &mut self.state.lock().queues;
        *snapshot = QueueSnapshot {
            newest_position: snapshot.newest_position.max(queues.newest_position),
            ..queues
        };
    }

    /// Whether the table remembers an eviction of this key hash, however long ago.
    pub(crate) fn contains(&self, hash: u64) -> bool {
        let ghost = *self.state.lock().slot(hash);
        ghost != 0 && ghost >> TAG_SHIFT == hash >> TAG_SHIFT
    }

    /// Forgets an evicted key that is being stored again. Returns `true` if the object should enter the main eviction queue (reused
    /// objects) instead of the probation queue (new objects).
    pub(crate) fn take(&self, hash: u64) -> bool {
        let mut state = self.state.lock();
        let slot = state.slot(hash);
        if *slot == 0 || *slot >> TAG_SHIFT != hash >> TAG_SHIFT {
            return false;
        }
        let ghost = std::mem::take(slot);
        let from_main = ghost & 1 == 1;
        let current_tick = self.bytes_to_ticks(state.evicted_bytes[usize::from(from_main)]);
        let elapsed_ticks = current_tick.wrapping_sub(ghost >> TICK_SHIFT) & TICK_MASK;
        let QueueSnapshot { newest_position, oldest_in_main, probation_percent } = state.queues;
        let last_use = newest_position
            .saturating_sub(newest_position.wrapping_sub(ghost >> AGE_SHIFT) & AGE_MASK);
        let is_newer_than_main = oldest_in_main.is_some_and(|oldest| last_use >= oldest);
        // Resize the queues after a premature eviction. Growing probation displaces the oldest objects in main, so do that only if this key
        // was used no earlier than they were.
        if elapsed_ticks < PREMATURE_TICKS && (from_main || is_newer_than_main) {
            let bytes = 1u64 << (ghost >> 1 & 63);
            let step = bytes.saturating_mul(STEP_FACTOR).min(self.capacity / MAX_STEP_DIVISOR);
            // A premature eviction from main counts double, because objects in main have already proved useful.
            let new_target = if from_main {
                state.probation_target.saturating_sub(2 * step)
            } else {
                state.probation_target + step
            };
            let one_percent = self.capacity / 100;
            state.probation_target = new_target
                .clamp(one_percent * PROBATION_PERCENT.0, one_percent * PROBATION_PERCENT.1);
        }
        let has_room = oldest_in_main.is_none()
            || probation_percent
                > self.percent_of_capacity(state.probation_target) + PROBATION_MARGIN_PERCENT;
        // Free room in main does not readmit a key that main itself evicted to make that room. In a cyclic scan, each returning key would
        // push out the next.
        elapsed_ticks < LIFETIME_TICKS && (is_newer_than_main || has_room && !from_main)
    }

    /// The target size of the probation queue (new objects), as a percentage of the used space.
    pub(crate) fn probation_percent(&self) -> u64 {
        self.percent_of_capacity(self.state.lock().probation_target)
    }

    fn percent_of_capacity(&self, bytes: u64) -> u64 {
        bytes / (self.capacity / 100).max(1)
    }

    fn bytes_to_ticks(&self, evicted_bytes: u64) -> u64 {
        evicted_bytes / (self.capacity / TICKS_PER_CACHE).max(1)
    }
}

impl GhostState {
    fn slot(&mut self, hash: u64) -> &mut u64 {
        let index = usize::try_from(hash % self.slots.len() as u64).unwrap_or(0);
        &mut self.slots[index]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn hash(key: u64) -> u64 {
        key << 44 | key
    }

    fn evicted(key: u64, unused_since: Option<u64>) -> EvictedObject {
        EvictedObject { hash: hash(key), bytes: MIB, from_main: false, unused_since }
    }

    /// Queues in which main has all of its share.
    fn full(oldest_in_main: u64) -> QueueSnapshot {
        let youngest = oldest_in_main + 100;
        QueueSnapshot {
            newest_position: youngest,
            oldest_in_main: Some(oldest_in_main),
            probation_percent: 10,
        }
    }

    #[test]
    fn a_ghost_returns_once_and_only_within_four_caches_of_evictions() {
        let ghosts = GhostTable::new(100 * MIB, 0);
        ghosts.update_queues(full(0));
        (0..450).for_each(|key| ghosts.add(evicted(key, None)));
        assert!(!ghosts.take(hash(40)), "too old");
        assert!(!ghosts.take(hash(60) ^ 1 << 63), "another key");
        assert!(ghosts.take(hash(60)) && !ghosts.take(hash(60)));
        assert_eq!(ghosts.probation_percent(), 10, "it did not return soon");
    }

    #[test]
    fn a_key_takes_space_from_main_only_if_it_was_used_after_the_oldest_objects_there() {
        // The second age wraps in a slot.
        for oldest in [50, 3 * (AGE_MASK + 1)] {
            let outcome = |queues, object: EvictedObject| {
                let ghosts = GhostTable::new(100 * MIB, 0);
                ghosts.update_queues(queues);
                ghosts.add(object);
                (ghosts.take(object.hash), ghosts.probation_percent())
            };
            let earlier = evicted(1, Some(oldest - 1));
            let later = evicted(1, Some(oldest + 1));
            assert_eq!(outcome(full(oldest), earlier), (false, 10));
            assert_eq!(outcome(full(oldest), later), (true, 14));
            assert_eq!(outcome(full(oldest), evicted(1, None)), (true, 14));
            let with_room = QueueSnapshot { probation_percent: 50, ..full(oldest) };
            assert_eq!(outcome(with_room, earlier), (true, 10));
            assert_eq!(
                outcome(QueueSnapshot { oldest_in_main: None, ..with_room }, earlier),
                (true, 10)
            );
            assert_eq!(
                outcome(with_room, EvictedObject { from_main: true, ..earlier }),
                (false, 10)
            );
        }
    }

    #[test]
    fn the_queue_whose_ghosts_return_soon_grows_within_limits() {
        let ghosts = GhostTable::new(100 * MIB, 0);
        ghosts.update_queues(full(0));
        for (from_main, times, percent) in
            [(false, 20, 30), (true, 5, 20), (false, 99, 90), (true, 99, 10)]
        {
            for key in 0..times {
                ghosts.add(EvictedObject {
                    bytes: MIB / STEP_FACTOR,
                    from_main,
                    ..evicted(key, None)
                });
                ghosts.take(hash(key));
            }
            assert_eq!(ghosts.probation_percent(), percent);
        }
    }
}
