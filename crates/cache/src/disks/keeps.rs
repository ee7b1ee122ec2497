//! Manages keeps (records that protect objects from eviction) in a multi-disk cache. Each disk stores the whole record, but reserves only
//! its share of the bytes.
use std::sync::atomic::Ordering;

use super::charges::{DiskCharge, distribute_unstored, stems_of};
use super::set::{DiskSlot, Disks, run_concurrently};
use crate::cache::RawDiskCache;
use crate::error::CacheError;
use crate::format::keep::Keep;

impl Disks {
    pub async fn keep(&self, keep: Keep) -> Result<(), CacheError> {
        self.put_keep(keep, true).await
    }

    /// Replaces a [`Keep`] (a record that protects objects from eviction), and redistributes its reserved space among the disks. Call this
    /// once the objects are stored, and after a disk joins or leaves. `keep` must not reserve more space than before, because the size
    /// limit is not checked. A missing disk lowers that limit, so a check could stop a purge from updating the record.
    pub async fn amend_keep(&self, keep: Keep) -> Result<(), CacheError> {
        self.put_keep(keep, false).await
    }

    pub async fn release(&self, name: &str) -> Result<bool, CacheError> {
        let keeps_guard = self.0.keeps_lock.lock().await;
        let previous_expiry_ms = self.kept_until_ms();
        let work: Vec<_> = self.active_caches().map(|disk| disk.release(name)).collect();
        let was_kept = run_concurrently(work).await?.contains(&true);
        drop(keeps_guard);
        self.record_keep_expiry(previous_expiry_ms).await;
        Ok(was_kept)
    }

    /// Reads the eviction protection record `name` from the first disk that has it. The reserved sizes in the result are only that disk's
    /// share.
    pub async fn read_keep(&self, name: &str) -> Result<Option<Keep>, CacheError> {
        let disks: Vec<&RawDiskCache> = self.active_caches().collect();
        let mut outcome = Ok(None);
        for disk in disks {
            match disk.read_keep(name).await {
                Ok(None) => {}
                Ok(keep) => return Ok(keep),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Reads the record `name` back from each disk, past the page cache. Returns whether all have it undamaged.
    pub async fn has_sound_keep(&self, name: &str) -> Result<bool, CacheError> {
        let work: Vec<_> = self.active_caches().map(|disk| disk.has_sound_keep(name)).collect();
        Ok(!run_concurrently(work).await?.contains(&false))
    }

    /// Moves the records `NAME/a` and `NAME/b` apart where an earlier release or a lack of room has left them close together.
    pub async fn separate_twins(&self) -> Result<(), CacheError> {
        let work: Vec<_> = self.active_caches().map(RawDiskCache::separate_twins).collect();
        run_concurrently(work).await.map(drop)
    }

    /// Returns the highest number of records that a disk has found damaged or unfinished when it was opened.
    pub fn lost_keep_count(&self) -> usize {
        let count = |slot: &DiskSlot| slot.catalog().keeps.lost_records.load(Ordering::Relaxed);
        self.active_slots().map(count).max().unwrap_or(0)
    }

    /// Returns the sorted, deduplicated names of the [`Keep`] records on all disks.
    pub fn keep_names(&self) -> Vec<String> {
        let mut names: Vec<_> =
            self.active_caches().flat_map(RawDiskCache::keeps).map(|keep| keep.name).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Whether a [`Keep`] protects `key` from eviction.
    pub fn is_kept(&self, key: &str) -> bool {
        match self.single_disk() {
            Some(only) => only.kept_until(key).is_some(),
            None => self.active_caches().any(|disk| disk.kept_until(key).is_some()),
        }
    }

    pub fn kept_bytes(&self) -> u64 {
        self.sum(RawDiskCache::kept_bytes)
    }

    /// Returns the bytes reserved by all [`Keep`] records, or 0 if none of them lists any keys to protect from eviction.
    pub fn protected_bytes(&self) -> u64 {
        if self.active_caches().any(RawDiskCache::protects_objects) { self.kept_bytes() } else { 0 }
    }

    pub fn keep_limit(&self) -> u64 {
        self.sum(RawDiskCache::keep_limit)
    }

    /// Returns each disk's limits on the number of kept objects, as `(used, allowed)`.
    pub fn keep_counts(&self) -> Vec<(u64, u64)> {
        let counts = self.active_slots().filter_map(|slot| {
            Some(slot.catalog().keeps.limits.counts(&*slot.catalog().keep_table()?))
        });
        counts.flatten().collect()
    }

    /// The size of a region (the cache file's unit of allocation) on the first disk, in bytes. Pass it to [`Self::claim_of`].
    pub fn region_size(&self) -> u64 {
        self.first().info().region_size
    }

    /// Computes the disk space needed to protect a body of `len` bytes from eviction, including headers and padding. This amount counts
    /// against [`Self::keep_limit`].
    pub fn claim_of(region_size: u64, len: u64) -> u64 {
        crate::state::keeps::KeepLimits::footprint_in(region_size, len).bytes
    }

    /// Returns the latest expiry time of any [`Keep`] that protects objects, in milliseconds since the Unix epoch, or 0 if there is none.
    pub(super) fn kept_until_ms(&self) -> u64 {
        let tables = self.active_slots().filter_map(|slot| slot.catalog().keep_table());
        tables.map(|table| table.latest_expiry_ms()).max().unwrap_or(0)
    }

    async fn record_keep_expiry(&self, previous_expiry_ms: u64) {
        if self.kept_until_ms() != previous_expiry_ms {
            self.write_roster_file(&*self.0.roster.lock().await).await;
        }
    }

    async fn put_keep(&self, keep: Keep, may_refuse: bool) -> Result<(), CacheError> {
        // Run the update in a separate task, so that it completes or rolls back on all disks even if the caller is cancelled.
        let disks = self.clone();
        let update_task = tokio::spawn(async move {
            let previous_expiry_ms = disks.kept_until_ms();
            disks.keep_on_each(keep, may_refuse).await?;
            disks.record_keep_expiry(previous_expiry_ms).await;
            Ok(())
        });
        update_task.await.map_err(|_| CacheError::Closed)?
    }

    async fn keep_on_each(&self, keep: Keep, may_refuse: bool) -> Result<(), CacheError> {
        let _keeps_guard = self.0.keeps_lock.lock().await;
        if self.was_always_single_disk() {
            let limit = if may_refuse { self.keep_limit() } else { u64::MAX };
            return self.first().keep_with_limit(keep, limit).await;
        }
        let slots: Vec<&DiskSlot> = self.active_slots().collect();
        let capacity = self.capacity();
        let requested_bytes = stems_of(&keep);
        let work: Vec<_> =
            slots.iter().map(|slot| DiskCharge::measure(slot, &requested_bytes)).collect();
        let mut charges = run_concurrently(work).await?;
        let fits = distribute_unstored(&mut charges, &requested_bytes, may_refuse);
        let mut changed_disks = Vec::new();
        for (slot, charge) in slots.into_iter().zip(charges) {
            let disk_keep = charge.applied_to(keep.clone());
            let previous_keep = slot.cache.read_keep_after_updates(&keep.name).await;
            if matches!(&previous_keep, Ok(Some(previous_keep)) if *previous_keep == disk_keep) {
                continue;
            }
            let limit = match slot.cache.keep_limit() {
                _ if !may_refuse || charge.total() <= charge.claimed_bytes => u64::MAX,
                // The total fits, so let this disk exceed its limit by an eighth. Stored objects are not spread evenly over the disks.
                limit if fits => limit + limit / 8,
                limit => limit,
            };
            if let Err(error) = slot.cache.keep_with_limit(disk_keep, limit).await {
                roll_back_keep(&keep.name, changed_disks).await;
                return Err(scale_to_all_disks(error, capacity, slot.capacity()));
            }
            // Roll this disk back later only if its previous record was readable. The only other way to undo the change is to delete the
            // record, which would expose its objects to eviction.
            if let Ok(previous_keep) = previous_keep {
                changed_disks.push((&slot.cache, previous_keep));
            }
        }
        Ok(())
    }
}

async fn roll_back_keep(name: &str, changed_disks: Vec<(&RawDiskCache, Option<Keep>)>) {
    for (disk, previous_keep) in changed_disks {
        let result = match previous_keep {
            Some(previous_keep) => disk.keep_with_limit(previous_keep, u64::MAX).await,
            None => disk.release(name).await.map(drop),
        };
        if let Err(error) = result {
            tracing::warn!(name, %error, "one disk has a keep that another one has refused; release it");
        }
    }
}

/// Converts one disk's [`CacheError::KeepTooLarge`] into an error for the whole cache. Multiplies the needed and allowed bytes by
/// `capacity / disk_capacity`.
fn scale_to_all_disks(error: CacheError, capacity: u64, disk_capacity: u64) -> CacheError {
    let CacheError::KeepTooLarge { needed, allowed, size } = error else { return error };
    let [needed, allowed] = [needed, allowed].map(|bytes| {
        u64::try_from(u128::from(bytes) * u128::from(capacity) / u128::from(disk_capacity.max(1)))
            .unwrap_or(u64::MAX)
    });
    CacheError::KeepTooLarge { needed, allowed, size }
}
