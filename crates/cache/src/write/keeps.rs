//! Writes, finds and removes the on-disk records of keeps (eviction exemptions).
//!
//! Each record is immutable, and is stored as internal blobs in a numbered slot. An update is written to a free slot and flushed before the
//! old record is removed, so a crash leaves at least one version. At startup, the records are found by looking up every slot in the index.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{io, panic, thread};

use crate::durable::change::IndexChange;
use crate::error::CacheError;
use crate::format::keep::{self, Keep, MAX_RECORD_BYTES, PREFIX_BYTES};
use crate::format::layout::FileLayout;
use crate::format::part;
use crate::meta::check_key;
use crate::state::keeps::{KeepEntry, KeepTable, check_limit};
use crate::table::IndexTable;
use crate::write::blobs::blob_hash;
use crate::write::side::WriteContext;
use crate::write::twins::{crowded_names, surroundings, twin_of};

/// Maximum number of threads that read keep records at startup. Several are used because each read waits for the disk.
const MAX_READERS: usize = 16;
/// Minimum number of keep records that justifies another reader thread at startup.
const RECORDS_PER_READER: usize = 256;
/// The expiry time assigned to a replaced, released or damaged keep record. It makes the record look long expired, so that the next cleanup
/// erases it.
const ENDED_EXPIRY_MS: u64 = 0;

/// The on-disk storage for keeps (eviction exemptions), with one record per numbered slot. All methods block.
#[derive(Debug, Default)]
pub(crate) struct KeepRecords {
    /// The `(expiry time, slot number)` of each slot that may hold a record on disk. Obsolete records are erased before each change, so
    /// that they cannot become active again after a restart.
    used_slots: BTreeSet<(u64, u32)>,
    /// The free slot numbers that can be reused. If there are none, the next new slot is `used_slots.len()`.
    free_slots: BTreeSet<u32>,
    next_sequence: u64,
}

/// Returns the numbers of the storage slots that hold a keep (eviction exemption) record, in ascending order.
pub(crate) fn used_slots(index: &IndexTable, layout: &FileLayout, secret: &[u8; 16]) -> Vec<u32> {
    let is_used = |slot: &u32| index.find(blob_hash(secret, keep::blob_number(*slot, 0))).is_some();
    let slot_count = if index.len() == 0 { 0 } else { keep::slot_count(layout) };
    (0..slot_count).filter(is_used).collect()
}

impl KeepRecords {
    /// Loads and activates the stored keeps (eviction exemptions). Must be called before the eviction thread starts.
    ///
    /// # Errors
    /// Fails if a possibly intact record cannot be read, because skipping it would let its objects be evicted.
    pub(crate) fn load(writes: &Arc<WriteContext>) -> Result<Self, CacheError> {
        let catalog = &writes.catalog;
        let slots = used_slots(&catalog.index, &catalog.layout, &catalog.secret);
        let mut entries = read_entries(writes, &slots);
        if is_disk_failing(writes) {
            let source = io::Error::other("the disk fails reads; check it, and start again");
            return Err(writes.disk.io_error("reading the keeps", source));
        }
        catalog.keeps.lost_records.store(slots.len() - entries.len(), Ordering::Relaxed);
        entries.sort_unstable_by_key(|entry| (entry.sequence, entry.slot));
        let slot_range = 0..slots.last().copied().unwrap_or(0);
        let mut records = Self {
            used_slots: slots.iter().map(|slot| (ENDED_EXPIRY_MS, *slot)).collect(),
            free_slots: slot_range.filter(|slot| slots.binary_search(slot).is_err()).collect(),
            next_sequence: entries.last().map_or(0, |entry| entry.sequence.saturating_add(1)),
        };
        let mut newest_by_name = BTreeMap::new();
        for entry in &entries {
            records.mark_written(entry, newest_by_name.insert(&entry.name, entry).map(Arc::as_ref));
        }
        let active_keeps: Vec<_> = newest_by_name.into_values().collect();
        catalog.keeps.publish(KeepTable::from_entries(&active_keeps, &catalog.keeps.limits));
        if let Some(table) = catalog.keep_table() {
            let needed = table.claimed().entries;
            let allowed = catalog.keeps.limits.max_entries;
            if needed > allowed {
                tracing::warn!(
                    needed,
                    allowed,
                    "kept objects take most entries of the index, so few or no others can be stored; raise --index-memory, or release keeps"
                );
            }
            catalog.free_ahead_if_low();
        }
        Ok(records)
    }

    pub(crate) fn put(
        &mut self,
        writes: &Arc<WriteContext>,
        keep: &Keep,
        limit: u64,
    ) -> Result<(), CacheError> {
        check_key(&keep.name)?;
        keep.stems.iter().try_for_each(|stem| check_key(&stem.stem))?;
        check_limit("bytes in the record of one keep", keep.encoded_len(), MAX_RECORD_BYTES)?;
        let catalog = &writes.catalog;
        let old_table = self.clear_unused(writes)?;
        let next_slot = u32::try_from(self.used_slots.len()).unwrap_or(u32::MAX);
        let slot = self.free_slots.first().copied().unwrap_or(next_slot);
        let entry = KeepEntry::new(keep, slot, self.next_sequence, &catalog.secret);
        let mut interim_table = KeepTable::clone(&old_table);
        interim_table.insert(&entry, &catalog.keeps.limits);
        let mut new_table = interim_table.clone();
        let replaced_keep = new_table.commit(&entry, &catalog.keeps.limits);
        catalog.keeps.limits.check(&new_table, &old_table, limit)?;
        // Activate the keep before writing its record, so that making room for the record cannot evict the objects that the keep protects.
        catalog.keeps.publish(interim_table);
        self.free_slots.remove(&slot);
        self.used_slots.insert((ENDED_EXPIRY_MS, slot));
        self.next_sequence += 1;
        let avoided = twin_of(&old_table, &keep.name)
            .map_or_default(|twin| surroundings(catalog, &twin, &HashMap::new()));
        let write_result = write_slot(writes, slot, &keep.encode(entry.sequence), &avoided);
        if write_result.is_ok() {
            self.mark_written(&entry, replaced_keep.as_deref());
        }
        catalog.keeps.publish(if write_result.is_ok() {
            new_table
        } else {
            KeepTable::clone(&old_table)
        });
        // Ignore a failed cleanup, because the next change or restart handles the leftover record.
        drop(self.clear_unused(writes));
        write_result
    }

    /// Writes the records again that lie too near to their twins. Stops at the first one for which that does not help.
    pub(crate) fn separate_twins(&mut self, writes: &Arc<WriteContext>) -> Result<(), CacheError> {
        for name in crowded_names(&writes.catalog) {
            if let Some(keep) = Self::read(writes, &name)? {
                self.put(writes, &keep, u64::MAX)?;
            }
            if crowded_names(&writes.catalog).contains(&name) {
                tracing::warn!(path = %writes.disk.path.display(), "two copies of a record of the keeps lie close together for lack of room; enlarge the cache");
                break;
            }
        }
        Ok(())
    }

    pub(crate) fn release(
        &mut self,
        writes: &Arc<WriteContext>,
        name: &str,
    ) -> Result<bool, CacheError> {
        let keeps = &writes.catalog.keeps;
        let old_table = self.clear_unused(writes)?;
        let Some(entry) = old_table.find(name) else { return Ok(false) };
        let mut new_table = KeepTable::clone(&old_table);
        new_table.remove(&entry, &keeps.limits);
        keeps.publish(new_table);
        self.mark_ended(&entry);
        self.clear_unused(writes).map(|_| true)
    }

    /// Reads the keep `name` from disk. During a concurrent change, returns either the old or the new version.
    pub(crate) fn read(writes: &Arc<WriteContext>, name: &str) -> Result<Option<Keep>, CacheError> {
        let find = || writes.catalog.keep_table()?.find(name);
        while let Some(entry) = find() {
            let result = read_slot(writes, entry.slot).map(|(keep, _)| Some(keep));
            // The read is valid if the keep is still in the table, because a slot is cleared or reused only after its keep is removed.
            if find().is_some_and(|current| Arc::ptr_eq(&current, &entry)) {
                return result.map_err(|source| writes.disk.io_error("reading a keep", source));
            }
        }
        Ok(None)
    }

    fn mark_written(&mut self, entry: &KeepEntry, replaced: Option<&KeepEntry>) {
        self.used_slots.remove(&(ENDED_EXPIRY_MS, entry.slot));
        self.used_slots.insert((entry.until_ms, entry.slot));
        if let Some(replaced) = replaced {
            self.mark_ended(replaced);
        }
    }

    fn mark_ended(&mut self, entry: &KeepEntry) {
        self.used_slots.remove(&(entry.until_ms, entry.slot));
        self.used_slots.insert((ENDED_EXPIRY_MS, entry.slot));
    }

    /// Durably erases the records of expired, replaced and released keeps (eviction exemptions). Returns the table of active keeps.
    fn clear_unused(&mut self, writes: &WriteContext) -> Result<Arc<KeepTable>, CacheError> {
        let table = writes.catalog.keep_table().unwrap_or_default();
        // Every record that expires before the earliest active keep is obsolete.
        let obsolete_slots: Vec<_> =
            self.used_slots.range(..(table.earliest_expiry_ms(), 0)).copied().collect();
        if !obsolete_slots.is_empty() {
            obsolete_slots.iter().try_for_each(|(_, slot)| clear_slot(writes, *slot))?;
            writes.committer.commit_blocking(IndexChange::flush(&writes.catalog), None)?;
            for (until_ms, slot) in obsolete_slots {
                self.used_slots.remove(&(until_ms, slot));
                self.free_slots.insert(slot);
            }
        }
        Ok(table)
    }
}

/// Returns the size of the pieces into which a keep (eviction exemption) record is split on disk. Large bodies are split into pieces of the
/// same size, so any free space that fits a body's piece also fits a record's piece.
fn piece_bytes(layout: &FileLayout) -> usize {
    part::choose_size(layout.region_size) as usize
}

fn write_slot(
    writes: &Arc<WriteContext>,
    slot: u32,
    record: &[u8],
    avoided: &[Range<u64>],
) -> Result<(), CacheError> {
    let catalog = &writes.catalog;
    let disk = &writes.disk;
    // Clear the slot first. If an earlier record lost its first piece to damage, the slot looks free but still holds the other pieces.
    clear_slot(writes, slot)?;
    let io_error = |source: io::Error| {
        source.downcast().unwrap_or_else(|source| disk.io_error("writing a keep", source))
    };
    let failed_flushes = *disk.failed_flushes.lock();
    for (piece, bytes) in (0..).zip(record.chunks(piece_bytes(&catalog.layout))) {
        let number = keep::blob_number(slot, piece);
        writes.write_keep_blob(number, bytes, avoided).map_err(io_error)?;
        if catalog.index.find(blob_hash(&catalog.secret, number)).is_none() {
            // The piece was written but not indexed, which means that the index is full.
            return Err(writes.no_space_error(record.len() as u64));
        }
    }
    writes.committer.commit_blocking(IndexChange::flush(catalog), None)?;
    disk.flush_since(failed_flushes).map_err(io_error)
}

/// Whether any read since the cache was opened has failed for a reason other than a bad sector.
fn is_disk_failing(writes: &WriteContext) -> bool {
    writes.catalog.counters.inconclusive_reads.read() > 0
}

/// Reads the keeps stored in `slots`, skipping damaged and incomplete records.
fn read_entries(writes: &Arc<WriteContext>, slots: &[u32]) -> Vec<Arc<KeepEntry>> {
    let read_one = |slot: &u32| match read_slot(writes, *slot) {
        Ok((keep, sequence)) => {
            Some(KeepEntry::new(&keep, *slot, sequence, &writes.catalog.secret))
        }
        Err(_) if is_disk_failing(writes) => None,
        Err(error) => {
            tracing::warn!(%error, "the record of a keep is damaged or was not written to its end, and is ignored; check the list of keeps");
            None
        }
    };
    let read_batch = |batch: &[u32]| batch.iter().filter_map(read_one).collect::<Vec<_>>();
    let mut batches = slots.chunks(slots.len().div_ceil(MAX_READERS).max(RECORDS_PER_READER));
    let first_batch = batches.next().unwrap_or_default();
    thread::scope(|scope| {
        let spawn = |batch| thread::Builder::new().spawn_scoped(scope, move || read_batch(batch));
        let readers: Vec<_> = batches.map(|batch| (batch, spawn(batch))).collect();
        let mut entries = read_batch(first_batch);
        for (batch, reader) in readers {
            entries.extend(match reader {
                Ok(reader) => reader.join().unwrap_or_else(|cause| panic::resume_unwind(cause)),
                Err(_) => read_batch(batch),
            });
        }
        entries
    })
}

fn read_slot(writes: &Arc<WriteContext>, slot: u32) -> io::Result<(Keep, u64)> {
    read_record(&writes.disk.layout, slot, |number, buffer| writes.read_blob(number, 0, buffer))
}

/// Reads the keep in `slot` and its sequence number. `read_blob` fills a buffer with the start of the blob that has the given number.
pub(crate) fn read_record(
    layout: &FileLayout,
    slot: u32,
    read_blob: impl Fn(u64, &mut [u8]) -> io::Result<()>,
) -> io::Result<(Keep, u64)> {
    let mut prefix = [0; PREFIX_BYTES];
    read_blob(keep::blob_number(slot, 0), &mut prefix)?;
    let mut record = vec![0; keep::record_len(&prefix).map_err(io::Error::other)?];
    for (piece, bytes) in (0..).zip(record.chunks_mut(piece_bytes(layout))) {
        read_blob(keep::blob_number(slot, piece), bytes)?;
    }
    Keep::decode(&record).map_err(io::Error::other)
}

/// Removes the keep (eviction exemption) record in `slot`. A record is stored in pieces. The first piece is removed last, because startup
/// looks for that piece to detect the record.
fn clear_slot(writes: &WriteContext, slot: u32) -> Result<(), CacheError> {
    let catalog = &writes.catalog;
    let max_record_bytes = MAX_RECORD_BYTES.min(catalog.layout.capacity());
    let pieces = (0..max_record_bytes.div_ceil(piece_bytes(&catalog.layout) as u64)).rev();
    let hashes = pieces.map(|piece| blob_hash(&catalog.secret, keep::blob_number(slot, piece)));
    let hashes: Vec<u64> = hashes.filter(|hash| catalog.index.find(*hash).is_some()).collect();
    if hashes.is_empty() {
        return Ok(());
    }
    writes.committer.commit_blocking(IndexChange::RemoveParts(hashes), None).map(drop)
}
