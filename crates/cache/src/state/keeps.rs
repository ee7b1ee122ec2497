//! The table of active keeps, and their limits. A keep is a named record that exempts a set of stems (key prefixes) from eviction.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};

use crate::error::CacheError;
use crate::format::hash::hash_key;
use crate::format::keep::{self, Keep};
use crate::format::layout::FileLayout;
use crate::format::location::MAX_FILE_BYTES;
use crate::format::part::{self, DividedBody};
use crate::format::units::{CHUNK_BYTES, large_extent_len};
use crate::state::shared_set::CowSet;

/// Maximum number of stems (key prefixes) across all keeps (eviction exemptions). Each stem takes about 75 bytes of memory.
const MAX_STEMS: u64 = 2_000_000;
/// Estimated size of a typical object header, including the key and attributes.
const HEADER_BYTES: u64 = 1024;

/// The name, expiry and size of a [`Keep`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct KeepSummary {
    /// The keep's name.
    pub name: String,
    /// When the eviction exemption expires, in Unix milliseconds. See [`Keep::until_ms`].
    pub until_ms: u64,
    /// The total size declared for the keep's distinct stems (key prefixes), in bytes.
    pub bytes: u64,
}

/// The keeps (eviction exemptions) in force in an open cache.
#[derive(Debug)]
pub(crate) struct ActiveKeeps {
    pub(crate) limits: KeepLimits,
    /// Whether `table` is non-empty. Lets lookups skip the lock when nothing is exempt from eviction.
    has_keeps: AtomicBool,
    table: RwLock<Arc<KeepTable>>,
    /// Held by the eviction thread while it acts on a snapshot of `table`, so that an update can wait until the old snapshot is out of use.
    pub(crate) eviction_lock: Mutex<()>,
    /// The number of records that were damaged or unfinished when the cache was opened.
    pub(crate) lost_records: AtomicUsize,
}

/// The limits on the disk space and index entries that all keeps (eviction exemptions) together may reserve.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeepLimits {
    layout: FileLayout,
    pub(crate) max_bytes: u64,
    /// Maximum number of index entries that keeps (eviction exemptions) may reserve.
    pub(crate) max_entries: u64,
}

/// A snapshot of all keeps (eviction exemptions). Cloning is O(1), so a change is prepared on a clone while lookups continue.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeepTable {
    by_expiry: CowSet<(u64, Arc<KeepEntry>)>,
    /// The keeps (eviction exemptions) that have been written to disk, sorted by their unique names.
    by_name: CowSet<Arc<KeepEntry>>,
    stem_bytes: CowSet<StemValue>,
    stem_expiries: CowSet<StemValue>,
    /// `(expiry time, on-disk slot)` of each keep (eviction exemption) that lists at least one key prefix. The last element tells when all
    /// protection ends.
    protection_expiries: CowSet<(u64, u32)>,
    keep_count: u64,
    stem_count: u64,
    /// Total bytes reserved by all keeps. A `u128` never needs to saturate, so the total stays exact when a keep is subtracted again.
    claimed_bytes: u128,
    /// Total index entries reserved by all keeps (eviction exemptions).
    claimed_entries: u128,
}

/// The disk space and the number of index entries that objects occupy.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Footprint {
    pub(crate) bytes: u64,
    pub(crate) entries: u64,
}

/// A stem (key prefix) that protects a key from eviction, and when that protection ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CoveringStem {
    pub(crate) stem_hash: u64,
    pub(crate) until_ms: u64,
}

/// The in-memory part of a [`Keep`]. Ordered by name, then by age.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeepEntry {
    pub(crate) name: String,
    pub(crate) sequence: u64,
    pub(crate) slot: u32,
    pub(crate) until_ms: u64,
    bytes: u64,
    pub(crate) record_bytes: u64,
    /// The hash and the declared size in bytes of each distinct stem (key prefix).
    stems: Box<[(u64, u64)]>,
}

/// The size or the expiry time that one keep (eviction exemption) sets for one key prefix. `hash` identifies the prefix, and `slot`
/// identifies the keep. Sizes and expiry times are stored in separate sets. If several keeps list the same prefix, the largest value
/// applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct StemValue {
    hash: u64,
    value: u64,
    slot: u32,
}

impl ActiveKeeps {
    pub(crate) fn new(layout: FileLayout, max_entries: u64) -> Self {
        let max_bytes = u64::from(layout.regions) * keepable_in_region(&layout);
        let limits = KeepLimits { layout, max_bytes, max_entries: max_entries / 4 * 3 };
        Self {
            limits,
            has_keeps: false.into(),
            table: RwLock::default(),
            eviction_lock: Mutex::default(),
            lost_records: AtomicUsize::new(0),
        }
    }

    /// Returns the unexpired keeps (eviction exemptions), or `None` if there are none. Does not call `now_ms` if the table is empty.
    pub(crate) fn current(&self, now_ms: impl FnOnce() -> u64) -> Option<Arc<KeepTable>> {
        if !self.has_keeps.load(Ordering::Acquire) {
            return None;
        }
        let now_ms = now_ms();
        let table = self.table.read().clone();
        if now_ms < table.earliest_expiry_ms() {
            return Some(table);
        }
        let mut table = self.table.write();
        if now_ms >= table.earliest_expiry_ms() {
            let mut new_table = KeepTable::clone(&table);
            while let Some((_, expired_keep)) =
                new_table.by_expiry.first().filter(|entry| entry.0 <= now_ms).cloned()
            {
                new_table.remove(&expired_keep, &self.limits);
            }
            *table = Arc::new(new_table);
            self.has_keeps.store(table.keep_count > 0, Ordering::Release);
        }
        Some(table.clone()).filter(|table| table.keep_count > 0)
    }

    /// Replaces the keep table with `new_table`. Blocks until evictions that rely on the old table have finished.
    pub(crate) fn publish(&self, new_table: KeepTable) {
        let mut table = self.table.write();
        self.has_keeps.store(new_table.keep_count > 0, Ordering::Release);
        // Drop the old table only after releasing the lock, so that lookups do not wait while it is freed.
        let _old_table = std::mem::replace(&mut *table, Arc::new(new_table));
        drop(table);
        drop(self.eviction_lock.lock());
    }
}

/// Returns how many bytes of each region (the cache file's allocation unit) may be exempted from eviction. This is normally three quarters.
/// The share is lower for small regions, because large bodies are stored in fixed-size parts, which leave more of a small region unused.
fn keepable_in_region(layout: &FileLayout) -> u64 {
    let region_size = layout.region_size;
    (part::bytes_in_region(region_size) + region_size / 16).min(region_size) / 4 * 3
}

impl KeepLimits {
    /// Estimates the disk space and index entries needed for an object with a body of `len` bytes.
    pub(crate) fn footprint(&self, len: u64) -> Footprint {
        Self::footprint_in(self.layout.region_size, len)
    }

    /// Estimates the disk space and index entries needed for a body of `len` bytes, in a cache file with a region size of `region_size`
    /// bytes.
    pub(crate) fn footprint_in(region_size: u64, len: u64) -> Footprint {
        if len < CHUNK_BYTES as u64 {
            return Footprint { bytes: len + HEADER_BYTES, entries: 1 };
        }
        let layout = DividedBody { body_id: 0, part_bytes: part::choose_size(region_size) };
        let part_count = layout.part_count(len);
        let last_range = layout.part_range(part_count - 1, len);
        // Charge the last part for its share of a region, because parts of some lengths pack less tightly than full-size parts.
        let parts_per_region = (region_size / large_extent_len(len - last_range.start)).max(1);
        let padded_len = last_range.start + part::bytes_in_region(region_size) / parts_per_region;
        Footprint { bytes: padded_len.max(len) + HEADER_BYTES, entries: part_count + 1 }
    }

    /// Returns the index entries and the stems that `table` reserves, each as `(used, allowed)`.
    pub(crate) fn counts(&self, table: &KeepTable) -> [(u64, u64); 2] {
        [(table.claimed().entries, self.max_entries), (table.stem_count, MAX_STEMS)]
    }

    /// Checks that `new_table`, a proposed table of keeps (eviction exemptions), is within the limits. If the current table `old_table`
    /// already exceeds the limit on disk space or index entries, `new_table` may use as much as `old_table`. The caller can raise the disk
    /// space limit to `raised_limit`.
    pub(crate) fn check(
        &self,
        new_table: &KeepTable,
        old_table: &KeepTable,
        raised_limit: u64,
    ) -> Result<(), CacheError> {
        let needed = new_table.claimed().bytes;
        let allowed = self.max_bytes;
        if needed > allowed.max(raised_limit).max(old_table.claimed().bytes) {
            let extra_regions = (needed - allowed).div_ceil(keepable_in_region(&self.layout));
            let extra_bytes = extra_regions.saturating_mul(self.layout.region_size);
            let size = self.layout.size.saturating_add(extra_bytes);
            return Err(CacheError::KeepTooLarge { needed, allowed, size });
        }
        let max_entries = self.max_entries.max(old_table.claimed().entries);
        let max_keeps = u64::from(keep::slot_count(&self.layout)) - 1;
        check_limit("entries of the index", new_table.claimed().entries, max_entries)?;
        check_limit("names of objects", new_table.stem_count, MAX_STEMS)?;
        check_limit("keeps", new_table.keep_count, max_keeps)
    }
}

pub(crate) fn check_limit(
    resource: &'static str,
    needed: u64,
    allowed: u64,
) -> Result<(), CacheError> {
    if needed > allowed {
        Err(CacheError::KeepOverLimit { what: resource, needed, allowed })
    } else {
        Ok(())
    }
}

impl KeepEntry {
    pub(crate) fn new(keep: &Keep, slot: u32, sequence: u64, secret: &[u8; 16]) -> Arc<Self> {
        let stems = keep.stems.iter().map(|stem| (hash_key(secret, &stem.stem), stem.bytes));
        let mut stems: Vec<(u64, u64)> = stems.collect();
        // Sort in descending order, so that deduplication retains the largest size declared for each stem.
        stems.sort_unstable_by(|first, other| other.cmp(first));
        stems.dedup_by_key(|(hash, _)| *hash);
        let bytes = stems.iter().fold(0u64, |sum, (_, bytes)| sum.saturating_add(*bytes));
        let stems = stems.iter().map(|&(hash, bytes)| (hash, bytes.min(MAX_FILE_BYTES))).collect();
        let name = keep.name.clone();
        let until_ms = keep.until_ms;
        let record_bytes = keep.encoded_len();
        Arc::new(Self { name, sequence, slot, until_ms, bytes, record_bytes, stems })
    }
}

impl KeepTable {
    /// Builds a table from `entries`, which must have distinct names and storage slots.
    pub(crate) fn from_entries(entries: &[&Arc<KeepEntry>], limits: &KeepLimits) -> Self {
        let stem_bytes = sorted_values(entries, |_, bytes| bytes);
        let mut table = Self {
            stem_bytes: CowSet::from_sorted(&stem_bytes),
            stem_expiries: CowSet::from_sorted(&sorted_values(entries, |entry, _| entry.until_ms)),
            ..Self::default()
        };
        for stem_sizes in stem_bytes.chunk_by(|entry, next| entry.hash == next.hash) {
            table.replace_claim(None, stem_sizes.last().map(|greatest| greatest.value), limits);
        }
        for entry in entries {
            table.insert_record(entry, limits);
            table.commit(entry, limits);
        }
        table
    }

    /// Adds a keep, whose storage slot must be unused. The keep protects its keys immediately, but can be found by name only after
    /// [`Self::commit`].
    pub(crate) fn insert(&mut self, entry: &Arc<KeepEntry>, limits: &KeepLimits) {
        let KeepEntry { slot, until_ms, .. } = **entry;
        for &(hash, bytes) in &entry.stems {
            let max_other_size = self.declared_size(hash);
            self.replace_claim(max_other_size, max_other_size.max(Some(bytes)), limits);
            self.stem_bytes.insert(StemValue { hash, value: bytes, slot });
            self.stem_expiries.insert(StemValue { hash, value: until_ms, slot });
        }
        self.insert_record(entry, limits);
    }

    /// Adds a keep to the expiry indexes and the totals, without indexing its key prefixes or its name.
    fn insert_record(&mut self, entry: &Arc<KeepEntry>, limits: &KeepLimits) {
        let KeepEntry { slot, until_ms, .. } = **entry;
        self.replace_claim(None, Some(large_extent_len(entry.record_bytes)), limits);
        if !entry.stems.is_empty() {
            self.protection_expiries.insert((until_ms, slot));
        }
        self.by_expiry.insert((until_ms, entry.clone()));
        self.keep_count += 1;
        self.stem_count += entry.stems.len() as u64;
    }

    /// Adds a keep (eviction exemption) that is already in the table to the index by name. If another keep has the same name, removes and
    /// returns that keep.
    pub(crate) fn commit(
        &mut self,
        entry: &Arc<KeepEntry>,
        limits: &KeepLimits,
    ) -> Option<Arc<KeepEntry>> {
        let replaced_keep =
            self.find(&entry.name).inspect(|replaced_keep| self.remove(replaced_keep, limits));
        self.by_name.insert(entry.clone());
        replaced_keep
    }

    /// Removes a keep (eviction exemption), which must be in the table, and releases its reserved space.
    pub(crate) fn remove(&mut self, entry: &Arc<KeepEntry>, limits: &KeepLimits) {
        let KeepEntry { slot, until_ms, .. } = **entry;
        self.protection_expiries.remove(&(until_ms, slot));
        for &(hash, bytes) in &entry.stems {
            self.stem_bytes.remove(&StemValue { hash, value: bytes, slot });
            self.stem_expiries.remove(&StemValue { hash, value: until_ms, slot });
            let max_other_size = self.declared_size(hash);
            self.replace_claim(max_other_size.max(Some(bytes)), max_other_size, limits);
        }
        self.replace_claim(Some(large_extent_len(entry.record_bytes)), None, limits);
        self.by_expiry.remove(&(until_ms, entry.clone()));
        self.by_name.remove(entry);
        self.keep_count -= 1;
        self.stem_count -= entry.stems.len() as u64;
    }

    /// Updates the total disk space and index entries reserved by keeps, when one reservation changes from `old` to `new` bytes. `None`
    /// means no reservation.
    fn replace_claim(&mut self, old: Option<u64>, new: Option<u64>, limits: &KeepLimits) {
        let [old, new] = [old, new].map(|len| len.map_or_default(|len| limits.footprint(len)));
        self.claimed_bytes += u128::from(new.bytes);
        self.claimed_bytes -= u128::from(old.bytes);
        self.claimed_entries += u128::from(new.entries);
        self.claimed_entries -= u128::from(old.entries);
    }

    /// The disk space and index entries reserved for all kept objects and for the keeps' own records.
    pub(crate) fn claimed(&self) -> Footprint {
        let to_u64 = |sum| u64::try_from(sum).unwrap_or(u64::MAX);
        Footprint { bytes: to_u64(self.claimed_bytes), entries: to_u64(self.claimed_entries) }
    }

    pub(crate) fn earliest_expiry_ms(&self) -> u64 {
        self.by_expiry.first().map_or(Keep::FOREVER, |(until_ms, _)| *until_ms)
    }

    /// The latest expiry time of any keep that protects keys, or 0 if there is no such keep.
    pub(crate) fn latest_expiry_ms(&self) -> u64 {
        self.protection_expiries.last_where(|_| true).map_or(0, |(until_ms, _)| *until_ms)
    }

    pub(crate) fn find(&self, name: &str) -> Option<Arc<KeepEntry>> {
        self.by_name
            .last_where(|entry| entry.name.as_str() <= name)
            .filter(|entry| entry.name == name)
            .cloned()
    }

    pub(crate) fn for_each(&self, mut visit: impl FnMut(&Arc<KeepEntry>)) {
        self.by_name.for_each(&mut visit);
    }

    pub(crate) fn summaries(&self) -> Vec<KeepSummary> {
        let mut summaries = Vec::new();
        self.by_name.for_each(&mut |entry| {
            summaries.push(KeepSummary {
                name: entry.name.clone(),
                until_ms: entry.until_ms,
                bytes: entry.bytes,
            });
        });
        summaries
    }

    /// Finds the stem (key prefix) whose protection of `key` expires last, preferring the longest stem on a tie. `None` if no keep covers
    /// `key`.
    pub(crate) fn covering_stem(&self, secret: &[u8; 16], key: &str) -> Option<CoveringStem> {
        let stems = Keep::stems_of(key).map(|stem| hash_key(secret, stem));
        let cover = |stem| {
            Some(CoveringStem {
                stem_hash: stem,
                until_ms: max_value_for(&self.stem_expiries, stem)?,
            })
        };
        stems.filter_map(cover).max_by_key(|cover| cover.until_ms)
    }

    /// Returns the largest size that any keep declares for the key prefix that hashes to `stem_hash`, or `None` if no keep lists that
    /// prefix.
    pub(crate) fn declared_size(&self, stem_hash: u64) -> Option<u64> {
        max_value_for(&self.stem_bytes, stem_hash)
    }

    /// Returns the hashes of the stems (key prefixes) whose declared size may differ in `other`. The cost is proportional to the difference
    /// between the tables.
    pub(crate) fn changed_stems(&self, other: &Self) -> Vec<u64> {
        let mut stems = Vec::new();
        self.stem_bytes.for_each_unshared(&other.stem_bytes, &mut |entry| stems.push(entry.hash));
        other.stem_bytes.for_each_unshared(&self.stem_bytes, &mut |entry| stems.push(entry.hash));
        stems.sort_unstable();
        stems.dedup();
        stems
    }
}

/// Builds a sorted list with one value per stem (key prefix) of each keep. `value_of` receives the keep and the stem's declared size.
fn sorted_values(
    entries: &[&Arc<KeepEntry>],
    value_of: fn(&KeepEntry, u64) -> u64,
) -> Vec<StemValue> {
    let mut values = Vec::new();
    for entry in entries {
        let value =
            |&(hash, bytes)| StemValue { hash, value: value_of(entry, bytes), slot: entry.slot };
        values.extend(entry.stems.iter().map(value));
    }
    values.sort_unstable();
    values
}

fn max_value_for(values: &CowSet<StemValue>, stem_hash: u64) -> Option<u64> {
    values
        .last_where(|entry| entry.hash <= stem_hash)
        .filter(|entry| entry.hash == stem_hash)
        .map(|entry| entry.value)
}
