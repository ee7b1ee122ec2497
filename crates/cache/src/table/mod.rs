//! The index: a hash table from a key's hash to the location of its extent. It grows while readers use it without a
//! lock.
//!
//! This is a cuckoo hash table with 64-byte buckets of four entries. Each entry has two candidate buckets. If both are full, existing
//! entries move to their alternative buckets, and the table grows before that becomes slow. The buckets form one array in reserved memory,
//! which becomes resident as the table grows. `shape.rs` maps hashes to buckets at each size, and `room.rs` moves entries.
//!
//! **Why a reader never misses an entry that moves.** The entry is first written to its new slot, then `vacated` is
//! incremented, then the old slot is cleared. A reader that read the new slot too early and the old one too late sees
//! the changed count, and starts again. The same holds when the shape changes.
//!
//! **Why a reader never gets another key's location.** The hash and the location of a slot are loaded one after the
//! other. The hash is then loaded again, because another entry may have taken the slot in between. If the slot changed
//! twice, it was cleared in between, and the count shows that. (Two keys with the same 64-bit hash can still be
//! confused, so every reader also compares the key in the extent.)
//!
//! Entries are inserted, moved and removed under one lock. Use counters are updated without it, by compare-and-swap. Readers wait only
//! while the table is rebuilt, which happens if entries are inserted in hash order, as they are at startup.
mod room;
mod search;
mod shape;

#[cfg(all(test, loom))]
mod models;
#[cfg(all(test, not(loom)))]
mod tests;

use std::sync::atomic::AtomicBool;

use search::SlotSearch;
use shape::{SHARDS, TableShape};

use crate::format::location::Location;
use crate::sync::{AtomicU64, Mutex, Ordering};
#[cfg(not(loom))]
use crate::sys::zeroed::ZeroedWords;

/// Entries in a bucket.
const SLOTS_PER_BUCKET: usize = 4;
/// Number of 64-bit words in a bucket, which holds `SLOTS_PER_BUCKET` hashes followed by `SLOTS_PER_BUCKET` locations. A zero location
/// marks a free slot.
const BUCKET_WORDS: usize = 2 * SLOTS_PER_BUCKET;
const BUCKET_BYTES: u64 = 64;
/// Memory that an entry takes when the table is nearly full.
const ENTRY_BYTES: u64 = 18;

/// Number of entries that fit into this much memory.
pub(crate) fn entries_in(bytes: u64) -> u64 {
    bytes / ENTRY_BYTES
}

/// A heap-allocated replacement for loom tests, because loom's atomics cannot be created from zeroed memory.
#[cfg(loom)]
type ZeroedWords = Box<[AtomicU64]>;

/// The index, a hash table from the hash of a key to the location of its extent. Readers take no lock.
#[derive(Debug)]
pub(crate) struct IndexTable {
    words: ZeroedWords,
    /// The number of buckets that the memory limit allows.
    max_buckets: u64,
    /// The table's current size and resize progress: a [`TableShape`] encoded as one word.
    shape: AtomicU64,
    /// A seqlock-style counter that tells readers to retry. It increases by 2 whenever a slot is cleared, and is odd while readers must
    /// wait.
    vacated: AtomicU64,
    writing: Mutex<SlotSearch>,
    len: AtomicU64,
    client_objects: AtomicU64,
    /// Counts insertions and removals. It is not used for synchronisation, so it stays a `std` atomic in loom tests.
    changes: std::sync::atomic::AtomicU64,
    /// Whether any entry's use counter has changed. Not used for synchronisation, so loom need not model it.
    marks_changed: AtomicBool,
}

/// The error returned when an insert fails because the index has reached its memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexFull;

/// The position of an entry: a bucket, and an index within that bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Slot {
    bucket: u64,
    slot: usize,
}

impl IndexTable {
    /// Creates an empty table that may grow to `max_bytes`. The table takes at least about 64 KiB, even if `max_bytes` is lower.
    pub(crate) fn new(max_bytes: u64) -> Self {
        let limit = (max_bytes / BUCKET_BYTES).min(u64::from(u32::MAX));
        let (shape, max_buckets) = TableShape::growing_to(limit);
        let words = usize::try_from(max_buckets).unwrap_or(usize::MAX).saturating_mul(BUCKET_WORDS);
        #[cfg(not(loom))]
        let words = ZeroedWords::new(words);
        #[cfg(loom)]
        let words = (0..words).map(|_| AtomicU64::new(0)).collect();
        Self {
            words,
            max_buckets,
            shape: AtomicU64::new(shape.to_word()),
            vacated: AtomicU64::new(0),
            writing: Mutex::new(SlotSearch::default()),
            len: AtomicU64::new(0),
            client_objects: AtomicU64::new(0),
            changes: 0.into(),
            marks_changed: AtomicBool::new(false),
        }
    }

    /// Looks up the disk location stored for the key hash `hash`. Takes no lock.
    pub(crate) fn find(&self, hash: u64) -> Option<Location> {
        loop {
            let sequence = self.vacated.load(Ordering::Acquire);
            if sequence % 2 == 1 {
                std::thread::yield_now();
                continue;
            }
            let found = self.locate(hash).map(|(_, location)| location);
            // Retry if a slot was cleared during the lookup. The loads above have acquire ordering, so this check cannot be reordered
            // before them.
            if self.vacated.load(Ordering::Acquire) == sequence {
                return found;
            }
        }
    }

    /// Inserts or replaces an entry, and returns the previous location. A full table still replaces entries.
    pub(crate) fn insert(
        &self,
        hash: u64,
        location: Location,
    ) -> Result<Option<Location>, IndexFull> {
        let mut search = self.writing.lock();
        if let Some((slot, _)) = self.locate(hash) {
            // Swap the location atomically, so that readers never find the key missing.
            let previous = self.location(slot).swap(location.get(), Ordering::AcqRel);
            let previous = Location::from_raw(previous);
            self.update_counters(previous, Some(location));
            return Ok(previous);
        }
        let slot = self.make_slot_for(hash, &mut search).ok_or(IndexFull)?;
        self.fill(slot, hash, location);
        self.update_counters(None, Some(location));
        Ok(None)
    }

    /// Removes the entry of a hash.
    pub(crate) fn remove(&self, hash: u64) -> Option<Location> {
        self.remove_where(hash, |_| true)
    }

    /// Removes the entry for `hash` if it still points to `location`. Returns whether the entry was removed.
    pub(crate) fn remove_if(&self, hash: u64, location: Location) -> bool {
        self.remove_where(hash, |current| current.is_same_extent(location)).is_some()
    }

    fn remove_where(&self, hash: u64, predicate: impl Fn(Location) -> bool) -> Option<Location> {
        let _guard = self.writing.lock();
        let (slot, _) = self.locate(hash).filter(|(_, location)| predicate(*location))?;
        let removed = self.vacate(slot);
        self.update_counters(removed, None);
        removed
    }

    /// Increments an entry's use counter, saturating at 3.
    pub(crate) fn touch(&self, hash: u64, location: Location) {
        self.update_use_count(hash, location, |use_count| (use_count < 3).then_some(use_count + 1));
    }

    /// Decrements an entry's use counter, saturating at 0.
    pub(crate) fn decrement_use_count(&self, hash: u64, location: Location) {
        self.update_use_count(hash, location, |use_count| use_count.checked_sub(1));
    }

    /// Sets an entry's use counter to `new_count`.
    pub(crate) fn set_use_count(&self, hash: u64, location: Location, new_count: u64) {
        self.update_use_count(hash, location, |use_count| {
            (use_count != new_count).then_some(new_count)
        });
    }

    /// Returns whether any entry's use counter has changed since the last call.
    pub(crate) fn take_use_counts_changed(&self) -> bool {
        self.marks_changed.swap(false, Ordering::Relaxed)
    }

    /// The number of entries.
    pub(crate) fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    /// The number of client-visible objects, which excludes internal entries.
    pub(crate) fn client_object_count(&self) -> u64 {
        self.client_objects.load(Ordering::Relaxed)
    }

    /// A counter that rises after each insertion and removal.
    pub(crate) fn change_count(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// The bytes of memory in use, which grow with the entries.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.shape().bucket_count() * BUCKET_BYTES + size_of::<Self>() as u64
    }

    /// Returns the number of shards: the hash ranges into which the table is divided, so that it can be copied one piece at a time.
    #[allow(
        clippy::unused_self,
        reason = "callers must not rely on all tables having the same number"
    )]
    pub(crate) fn shard_count(&self) -> u32 {
        SHARDS
    }

    /// Returns the shard that contains `hash`. Shards are consecutive hash ranges in ascending order.
    #[allow(clippy::unused_self, reason = "see `shards`")]
    pub(crate) fn shard_of(&self, hash: u64) -> u32 {
        shape::shard_of(hash)
    }

    /// Appends a consistent snapshot of the entries in `shard` to `output`, in no particular order.
    pub(crate) fn copy_shard(&self, shard: u32, output: &mut Vec<(u64, Location)>) {
        let _guard = self.writing.lock();
        for section in self.shape().sections_of(shard) {
            for bucket in section.buckets() {
                let entries = slots_of(bucket).filter_map(|slot| self.read(slot));
                output.extend(entries.filter(|(hash, _)| section.owns_entry(*hash, bucket)));
            }
        }
    }

    /// Iterates over all entries in the order of memory. Nothing may be inserted meanwhile, because that moves entries.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (u64, Location)> {
        (0..self.shape().bucket_count()).flat_map(slots_of).filter_map(|slot| self.read(slot))
    }

    fn update_use_count(&self, hash: u64, location: Location, change: impl Fn(u64) -> Option<u64>) {
        let Some((slot, current)) = self.locate(hash) else { return };
        if let Some(use_count) =
            change(current.use_count()).filter(|_| current.is_same_extent(location))
        {
            // Do not retry if a concurrent change or move wins the race, because losing one use-counter update does little harm.
            let new_word = current.with_use_count(use_count).get();
            let _result = self.location(slot).compare_exchange(
                current.get(),
                new_word,
                Ordering::AcqRel,
                Ordering::Relaxed,
            );
            // Store only if the flag is unset, to avoid invalidating a cache line that every lookup reads.
            if !self.marks_changed.load(Ordering::Relaxed) {
                self.marks_changed.store(true, Ordering::Relaxed);
            }
        }
    }

    fn update_counters(&self, old: Option<Location>, new: Option<Location>) {
        // A separate load and store is safe, because the caller holds the write lock.
        let adjust = |counter: &AtomicU64, old: bool, new: bool| {
            let count = counter.load(Ordering::Relaxed);
            counter.store(count + u64::from(new) - u64::from(old), Ordering::Relaxed);
        };
        adjust(&self.len, old.is_some(), new.is_some());
        let is_client = |location: Option<Location>| {
            location.is_some_and(|location| !location.is_part_or_internal())
        };
        adjust(&self.client_objects, is_client(old), is_client(new));
        self.changes.fetch_add(1, Ordering::Release);
    }

    fn shape(&self) -> TableShape {
        TableShape::from_word(self.shape.load(Ordering::Acquire))
    }

    /// Finds the slot and the location for `hash`. Without the write lock, this may miss an entry that is moving; [`Self::find`] retries in
    /// that case.
    fn locate(&self, hash: u64) -> Option<(Slot, Location)> {
        let buckets = self.shape().buckets_of(hash);
        // Prefetch the second bucket, so that both buckets' cache lines load in parallel.
        let _prefetch = self.bucket(buckets[1])[0].load(Ordering::Relaxed);
        buckets.into_iter().find_map(|bucket| {
            let (hashes, locations) = self.bucket(bucket).split_at(SLOTS_PER_BUCKET);
            hashes.iter().zip(locations).zip(0..).find_map(|((slot_hash, location), slot)| {
                if slot_hash.load(Ordering::Acquire) != hash {
                    return None;
                }
                let location = Location::from_raw(location.load(Ordering::Acquire))?;
                let is_unchanged = slot_hash.load(Ordering::Acquire) == hash;
                is_unchanged.then_some((Slot { bucket, slot }, location))
            })
        })
    }

    /// The entry in a slot. The caller must hold the lock, or be the only writer.
    fn read(&self, slot: Slot) -> Option<(u64, Location)> {
        let location = Location::from_raw(self.location(slot).load(Ordering::Acquire))?;
        Some((self.hash(slot).load(Ordering::Acquire), location))
    }

    /// Writes an entry into a free slot.
    fn fill(&self, slot: Slot, hash: u64, location: Location) {
        self.hash(slot).store(hash, Ordering::Release);
        self.location(slot).store(location.get(), Ordering::Release);
    }

    /// Clears a slot whose entry was moved or is removed.
    fn vacate(&self, slot: Slot) -> Option<Location> {
        // Increment `vacated` first, so that a reader that sees the empty slot also sees the new count and retries.
        self.count_vacated(2);
        Location::from_raw(self.location(slot).swap(0, Ordering::AcqRel))
    }

    /// Makes readers wait until [`Self::unblock_readers`].
    fn block_readers(&self) {
        self.count_vacated(1);
    }

    fn unblock_readers(&self) {
        self.count_vacated(1);
    }

    fn count_vacated(&self, increment: u64) {
        // A separate load and store is safe, because the caller holds the write lock.
        let sequence = self.vacated.load(Ordering::Relaxed);
        self.vacated.store(sequence.wrapping_add(increment), Ordering::Release);
    }

    fn hash(&self, position: Slot) -> &AtomicU64 {
        &self.bucket(position.bucket)[position.slot]
    }

    fn location(&self, position: Slot) -> &AtomicU64 {
        &self.bucket(position.bucket)[SLOTS_PER_BUCKET + position.slot]
    }

    fn bucket(&self, bucket: u64) -> &[AtomicU64; BUCKET_WORDS] {
        let (buckets, _) = self.words.as_chunks();
        &buckets[usize::try_from(bucket).unwrap_or(usize::MAX)]
    }
}

fn slots_of(bucket: u64) -> impl Iterator<Item = Slot> {
    (0..SLOTS_PER_BUCKET).map(move |slot| Slot { bucket, slot })
}
