//! Frees slots in the index's cuckoo hash table, by moving entries to their alternative buckets or growing the table. Runs under the write
//! lock.
use super::search::{SlotSearch, VisitedBucket};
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
        let _guard = self.writing.lock();
        let mut shape = self.shape();
        let (numerator, denominator) = GROW_LOAD_FACTOR;
        while shape.bucket_count() * SLOTS_PER_BUCKET as u64 * numerator
            < entries.saturating_mul(denominator)
            && shape.larger().bucket_count() <= self.max_buckets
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
            let free_slot = self.find_free_slot(self.shape().buckets_of(hash), None, search);
            if free_slot.is_some() || !self.grow_at_once(search) {
                return free_slot;
            }
        }
    }

    /// Advances the incremental resize if one is running or due. Returns `false` if the table is full.
    fn grow_incrementally(&self, search: &mut SlotSearch) -> bool {
        let shape = self.shape();
        let slot_count = shape.bucket_count() * SLOTS_PER_BUCKET as u64;
        let reaches_load = |(numerator, denominator): (u64, u64)| {
            self.len() * denominator >= slot_count * numerator
        };
        if shape.is_growing() || reaches_load(GROW_LOAD_FACTOR) {
            // A table that cannot grow accepts entries up to `MAX_LOAD_FACTOR`.
            return self.grow(MIGRATIONS_PER_INSERT, search) || !reaches_load(MAX_LOAD_FACTOR);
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
            if step.next_shape.bucket_count() > self.max_buckets
                || !self.migrate_bucket(step, search)
            {
                return false;
            }
            if !step.next_shape.is_growing() {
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
        let old_shape = self.shape();
        if old_shape.larger().bucket_count() > self.max_buckets {
            return false;
        }
        let slots = (0..old_shape.bucket_count()).flat_map(slots_of);
        let entries: Vec<(Slot, (u64, Location))> =
            slots.filter_map(|slot| Some((slot, self.read(slot)?))).collect();
        let larger_shapes =
            std::iter::successors(Some(old_shape.larger()), |shape| Some(shape.larger()));
        let mut larger_shapes =
            larger_shapes.take_while(|shape| shape.bucket_count() <= self.max_buckets);
        self.block_readers();
        let is_rebuilt = larger_shapes.any(|shape| {
            self.clear(shape);
            entries.iter().all(|(_, (hash, location))| {
                let slot = self.find_free_slot(shape.buckets_of(*hash), None, search);
                slot.inspect(|slot| self.fill(*slot, *hash, *location)).is_some()
            })
        });
        if !is_rebuilt {
            self.clear(self.shape());
            self.shape.store(old_shape.to_word(), Ordering::Release);
            for (slot, (hash, location)) in &entries {
                self.fill(*slot, *hash, *location);
            }
        }
        self.unblock_readers();
        is_rebuilt
    }

    /// Empties the table and switches it to `shape`, which must be at least the current size.
    fn clear(&self, shape: TableShape) {
        for slot in (0..shape.bucket_count()).flat_map(slots_of) {
            self.location(slot).store(0, Ordering::Release);
        }
        self.shape.store(shape.to_word(), Ordering::Release);
    }

    /// Migrates one bucket during a resize. Copies its entries to their new buckets, switches readers to the new table layout, and then
    /// clears the old slots. If an entry finds no free slot, undoes the copies and returns `false`.
    fn migrate_bucket(&self, step: GrowthStep, search: &mut SlotSearch) -> bool {
        let mut copies: [Option<Slot>; SLOTS_PER_BUCKET] = [None; SLOTS_PER_BUCKET];
        let mut all_copied = true;
        for (old_slot, copy) in slots_of(step.bucket).zip(&mut copies) {
            let Some((hash, location)) = self.read(old_slot) else { continue };
            let buckets = step.next_shape.buckets_of(hash);
            if buckets.contains(&step.bucket) {
                continue;
            }
            *copy = self.find_free_slot(buckets, Some(step.bucket), search);
            match *copy {
                Some(new_slot) => self.fill(new_slot, hash, location),
                None => all_copied = false,
            }
        }
        if all_copied {
            self.shape.store(step.next_shape.to_word(), Ordering::Release);
        }
        for (old_slot, copy) in slots_of(step.bucket).zip(copies) {
            if let Some(copy) = copy {
                self.vacate(if all_copied { old_slot } else { copy });
            }
        }
        all_copied
    }

    /// Finds a free slot in one of `buckets`. If both are full, frees a slot by moving as few entries as possible to their alternative
    /// buckets (cuckoo hashing). No entry is moved into `excluded_bucket`.
    fn find_free_slot(
        &self,
        buckets: [u64; 2],
        excluded_bucket: Option<u64>,
        search: &mut SlotSearch,
    ) -> Option<Slot> {
        let shape = self.shape();
        let visited = &mut search.0;
        visited.clear();
        visited.extend(buckets.map(|bucket| VisitedBucket { bucket, parent: None }));
        let mut index = 0;
        while let Some(VisitedBucket { bucket, .. }) = visited.get(index).copied() {
            if let Some(free_slot) = slots_of(bucket).find(|slot| self.read(*slot).is_none()) {
                return Some(self.shift_along_path(visited, index, free_slot));
            }
            for source_slot in slots_of(bucket) {
                let other_bucket =
                    self.read(source_slot).and_then(|(hash, _)| shape.other_bucket(hash, bucket));
                let Some(other_bucket) =
                    other_bucket.filter(|other_bucket| Some(*other_bucket) != excluded_bucket)
                else {
                    continue;
                };
                // Visits each bucket once, so that no move undoes another one.
                if visited.len() < MAX_BUCKETS_SEARCHED
                    && visited.iter().all(|visited| visited.bucket != other_bucket)
                {
                    visited.push(VisitedBucket {
                        bucket: other_bucket,
                        parent: Some((index, source_slot.slot)),
                    });
                }
            }
            index += 1;
        }
        None
    }

    /// Shifts each entry on a cuckoo displacement path to its alternative bucket. The path ends at `visited[end]`, which has the empty slot
    /// `free_slot`. Returns the slot that becomes free at the start of the path.
    fn shift_along_path(&self, visited: &[VisitedBucket], end: usize, mut free_slot: Slot) -> Slot {
        let mut index = end;
        while let Some((parent_index, slot)) = visited[index].parent {
            let source_slot = Slot { bucket: visited[parent_index].bucket, slot };
            if let Some((hash, location)) = self.read(source_slot) {
                self.fill(free_slot, hash, location);
                self.vacate(source_slot);
            }
            free_slot = source_slot;
            index = parent_index;
        }
        free_slot
    }
}
