//! Frees slots in the index's cuckoo hash table, by moving entries to their alternative buckets or growing the table. Runs under the write
//! lock.
use super::search::{ReachedBucket, SlotSearch};
use super::shape::{GrowthStep, TableShape};
use super::{IndexTable, SLOTS_PER_BUCKET, Slot, slots_of};
use crate::format::location::Location;
use crate::sync::Ordering;

/// Maximum number of buckets visited in one search for a free slot. A search usually visits about five, unless the table is almost full.
const MAX_BUCKETS_SEARCHED: usize = 500;
/// The load factor, as `(numerator, denominator)`, at which the table starts to grow.
const GROW_LOAD_FACTOR: (u64, u64) = (7, 8);
/// The load factor at which a table that cannot grow counts as full. Above it, inserts get slow, and at 98% they fail.
const MAX_LOAD_FACTOR: (u64, u64) = (95, 100);
/// Number of buckets that each insert migrates during a resize. With eight, the resize finishes before the load factor rises by another 3%.
const MIGRATIONS_PER_INSERT: usize = 8;

impl IndexTable {
    /// Presizes an empty table for `entries` entries, up to its memory limit. This is faster than growing it while it fills.
    pub(crate) fn reserve(&self, entries: u64) {
        let _search = self.writing.lock();
        let mut shape = self.shape();
        let (part, whole) = GROW_LOAD_FACTOR;
        while shape.buckets() * SLOTS_PER_BUCKET as u64 * part < entries.saturating_mul(whole)
            && shape.larger().buckets() <= self.max_buckets
        {
            shape = shape.larger();
        }
        if self.len() == 0 {
            self.shape.store(shape.to_word(), Ordering::Release);
        }
    }

    /// Finds a free slot in one of the two candidate buckets for `hash`, moving entries or growing the table if necessary. Returns `None`
    /// if the table is full.
    pub(super) fn make_slot_for(&self, hash: u64, search: &mut SlotSearch) -> Option<Slot> {
        if !self.grow_incrementally(search) {
            return None;
        }
        loop {
            let found = self.find_free_slot(self.shape().buckets_of(hash), None, search);
            if found.is_some() || !self.grow_at_once(search) {
                return found;
            }
        }
    }

    /// Advances the incremental resize if one is running or due. Returns `false` if the table is full.
    fn grow_incrementally(&self, search: &mut SlotSearch) -> bool {
        let shape = self.shape();
        let slots = shape.buckets() * SLOTS_PER_BUCKET as u64;
        let above = |(part, whole): (u64, u64)| self.len() * whole >= slots * part;
        if shape.is_growing() || above(GROW_LOAD_FACTOR) {
            // A table that cannot grow accepts entries up to `MAX_LOAD_FACTOR`.
            return self.grow(MIGRATIONS_PER_INSERT, search) || !above(MAX_LOAD_FACTOR);
        }
        true
    }

    /// Grows the table in one go instead of incrementally. Returns `false` if the memory limit does not allow that.
    fn grow_at_once(&self, search: &mut SlotSearch) -> bool {
        self.grow(usize::MAX, search) || self.rebuild(search)
    }

    /// Migrates up to `steps` buckets to the next table size. Returns `false` if the memory limit is reached, or an entry finds no free
    /// slot.
    pub(super) fn grow(&self, steps: usize, search: &mut SlotSearch) -> bool {
        for _ in 0..steps {
            let step = self.shape().next_step();
            if step.after.buckets() > self.max_buckets || !self.migrate_bucket(step, search) {
                return false;
            }
            if !step.after.is_growing() {
                break;
            }
        }
        true
    }

    /// Rehashes all entries into a larger table while readers wait. Returns `false`, with nothing changed, if the memory limit is too low.
    ///
    /// This is the fallback when one area of the table is too full for an incremental resize. That happens when entries are inserted in
    /// hash order, as they are when a checkpoint is loaded.
    fn rebuild(&self, search: &mut SlotSearch) -> bool {
        let before = self.shape();
        if before.larger().buckets() > self.max_buckets {
            return false;
        }
        let slots = (0..before.buckets()).flat_map(slots_of);
        let entries: Vec<(Slot, (u64, Location))> =
            slots.filter_map(|slot| Some((slot, self.read(slot)?))).collect();
        let sizes = std::iter::successors(Some(before.larger()), |shape| Some(shape.larger()));
        let mut sizes = sizes.take_while(|shape| shape.buckets() <= self.max_buckets);
        self.block_readers();
        let done = sizes.any(|shape| {
            self.clear(shape);
            entries.iter().all(|(_, (hash, location))| {
                let slot = self.find_free_slot(shape.buckets_of(*hash), None, search);
                slot.inspect(|slot| self.fill(*slot, *hash, *location)).is_some()
            })
        });
        if !done {
            self.clear(self.shape());
            self.shape.store(before.to_word(), Ordering::Release);
            for (slot, (hash, location)) in &entries {
                self.fill(*slot, *hash, *location);
            }
        }
        self.unblock_readers();
        done
    }

    /// Empties the table and switches it to `shape`, which must be at least the current size.
    fn clear(&self, shape: TableShape) {
        for slot in (0..shape.buckets()).flat_map(slots_of) {
            self.location(slot).store(0, Ordering::Release);
        }
        self.shape.store(shape.to_word(), Ordering::Release);
    }

    /// Migrates one bucket during a resize. Copies its entries to their new buckets, switches readers to the new table layout, and then
    /// clears the old slots. If an entry finds no free slot, undoes the copies and returns `false`.
    fn migrate_bucket(&self, step: GrowthStep, search: &mut SlotSearch) -> bool {
        let mut copies: [Option<Slot>; SLOTS_PER_BUCKET] = [None; SLOTS_PER_BUCKET];
        let mut all = true;
        for (from, copy) in slots_of(step.bucket).zip(&mut copies) {
            let Some((hash, location)) = self.read(from) else { continue };
            let buckets = step.after.buckets_of(hash);
            if buckets.contains(&step.bucket) {
                continue;
            }
            *copy = self.find_free_slot(buckets, Some(step.bucket), search);
            match *copy {
                Some(to) => self.fill(to, hash, location),
                None => all = false,
            }
        }
        if all {
            self.shape.store(step.after.to_word(), Ordering::Release);
        }
        for (from, copy) in slots_of(step.bucket).zip(copies) {
            if let Some(copy) = copy {
                self.vacate(if all { from } else { copy });
            }
        }
        all
    }

    /// Finds a free slot in one of `buckets`. If both are full, frees a slot by moving as few entries as possible to their alternative
    /// buckets (cuckoo hashing). No entry is moved into the bucket `closed`.
    fn find_free_slot(
        &self,
        buckets: [u64; 2],
        closed: Option<u64>,
        search: &mut SlotSearch,
    ) -> Option<Slot> {
        let shape = self.shape();
        let reached = &mut search.0;
        reached.clear();
        reached.extend(buckets.map(|bucket| ReachedBucket { bucket, from: None }));
        let mut next = 0;
        while let Some(ReachedBucket { bucket, .. }) = reached.get(next).copied() {
            if let Some(free) = slots_of(bucket).find(|slot| self.read(*slot).is_none()) {
                return Some(self.shift_along_path(reached, next, free));
            }
            for from in slots_of(bucket) {
                let other = self.read(from).and_then(|(hash, _)| shape.other_bucket(hash, bucket));
                let Some(other) = other.filter(|other| Some(*other) != closed) else { continue };
                // Visits each bucket once, so that no move undoes another one.
                if reached.len() < MAX_BUCKETS_SEARCHED
                    && reached.iter().all(|reached| reached.bucket != other)
                {
                    reached.push(ReachedBucket { bucket: other, from: Some((next, from.slot)) });
                }
            }
            next += 1;
        }
        None
    }

    /// Shifts each entry on a cuckoo displacement path to its alternative bucket. The path ends at `reached[end]`, which has the empty slot
    /// `free`. Returns the slot that becomes free at the start of the path.
    fn shift_along_path(&self, reached: &[ReachedBucket], end: usize, mut free: Slot) -> Slot {
        let mut at = end;
        while let Some((before, slot)) = reached[at].from {
            let from = Slot { bucket: reached[before].bucket, slot };
            if let Some((hash, location)) = self.read(from) {
                self.fill(free, hash, location);
                self.vacate(from);
            }
            free = from;
            at = before;
        }
        free
    }
}
