//! Brings a disk up to date before it joins the set.
//!
//! A returning disk keeps its old ID until the update is durable, so an update interrupted by a crash is repeated after the restart.
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;

use super::charges::{DiskCharge, stems_of};
use super::found::FoundDisk;
use super::policy::DiskPolicy;
use super::purges::PendingPurges;
use super::set::DiskSlot;
use crate::durable::change::{ExpectedExtent, IndexChange, RemovalCause};
use crate::error::CacheError;
use crate::format::keep::Keep;

/// The state of the multi-disk cache that is needed to bring a joining disk up to date.
pub(super) struct JoinContext<'a> {
    /// The cache's current eviction protection records, which are copied to the joining disk.
    pub(super) keeps: &'a [Keep],
    pub(super) purges: &'a Arc<PendingPurges>,
    pub(super) policy: DiskPolicy,
}

impl JoinContext<'_> {
    /// Prepares a returning disk for use: removes objects that may have been purged or replaced during its absence, and assigns a new disk
    /// ID. Returns the disk and its remaining keys.
    pub(super) async fn prepare_returning(
        &self,
        mut disk: FoundDisk,
        other_disks: Vec<&DiskSlot>,
    ) -> Result<(FoundDisk, Vec<String>), CacheError> {
        if !disk.has_keeps() {
            return Ok((disk.reformat(self.purges, self.policy).await?, Vec::new()));
        }
        let is_spared = (self.policy.spared)(&read_keeps(vec![&disk.slot]).await?, self.keeps);
        let spared_keys = Arc::new(Mutex::new(Vec::new()));
        let shared_keys = spared_keys.clone();
        let spare_and_record = move |key: &str, tags: &[&str]| {
            is_spared(key, tags).then(|| shared_keys.lock().push(key.to_owned())).is_some()
        };
        disk.slot
            .cache
            .retain("the node has run without the disk", Arc::new(spare_and_record))
            .await?;
        let spared_keys = std::mem::take(&mut *spared_keys.lock());
        let keys = self.remove_duplicates(&disk.slot, &other_disks, spared_keys).await?;
        disk.slot.id = getrandom::u64().map_err(|_| CacheError::Closed)?.max(1);
        Ok((disk, keys))
    }

    /// Prepares a disk from a backup for use. Its objects may be the only copies, so it loses only those that the current keeps or
    /// `other_disks` show to be outdated.
    pub(super) async fn prepare_restored(
        &self,
        slot: &DiskSlot,
        other_disks: Vec<&DiskSlot>,
    ) -> Result<(), CacheError> {
        tracing::warn!(path = %slot.path().display(), "a disk is older than another one, as from a backup, so the newer keeps hold; repeat the purges and deletions since the backup");
        let is_spared =
            (self.policy.spared_if_restored)(&read_keeps(vec![slot]).await?, self.keeps);
        let other_caches: Vec<_> = other_disks.iter().map(|other| other.cache.clone()).collect();
        let duplicate_keys = Arc::new(Mutex::new(Vec::new()));
        let shared_keys = duplicate_keys.clone();
        let spare_and_record = move |key: &str, tags: &[&str]| {
            let stays = is_spared(key, tags);
            if stays && other_caches.iter().any(|other| other.may_contain(key)) {
                shared_keys.lock().push(key.to_owned());
            }
            stays
        };
        slot.cache.retain("the disk is from a backup", Arc::new(spare_and_record)).await?;
        let duplicate_keys = std::mem::take(&mut *duplicate_keys.lock());
        self.remove_duplicates(slot, &other_disks, duplicate_keys).await.map(drop)
    }

    /// Leaves only the newest version of each of `keys`. Returns those that remain on `slot`.
    async fn remove_duplicates(
        &self,
        slot: &DiskSlot,
        other_disks: &[&DiskSlot],
        keys: Vec<String>,
    ) -> Result<Vec<String>, CacheError> {
        let mut remaining_keys = Vec::new();
        let mut replaced_keys = Vec::new();
        for key in keys {
            if supersede_older_copies(slot, other_disks, &key, self.policy).await? {
                remaining_keys.push(key);
            } else {
                replaced_keys.push(key);
            }
        }
        slot.cache.discard(&replaced_keys).await?;
        slot.cache.sync().await?;
        Ok(remaining_keys)
    }

    /// Replaces the `Keep` records (exemptions from eviction) on the disk `slot` with the current ones. Every disk needs all records,
    /// because it may be the only up-to-date disk when an outdated disk returns.
    pub(super) async fn copy_keeps(&self, slot: &DiskSlot) -> Result<(), CacheError> {
        // The sequence numbers come last, so that a restored disk is still recognised after a crash in between.
        let sequence_names = (self.policy.sequence_keeps)();
        let (sequence_keeps, other_keeps): (Vec<_>, Vec<_>) =
            self.keeps.iter().partition(|keep| sequence_names.contains(&keep.name));
        write_keeps(slot, other_keeps).await?;
        let names: HashSet<&str> = self.keeps.iter().map(|keep| &*keep.name).collect();
        for summary in slot.cache.keeps() {
            if !names.contains(&*summary.name) {
                slot.cache.release(&summary.name).await?;
            }
        }
        write_keeps(slot, sequence_keeps).await
    }
}

async fn write_keeps(slot: &DiskSlot, keeps: Vec<&Keep>) -> Result<(), CacheError> {
    for keep in keeps {
        let stored = slot.cache.read_keep_after_updates(&keep.name).await?;
        if !stored.is_some_and(|stored| stored.eq_ignoring_stems(keep)) {
            let unlimited_bytes = stems_of(keep).into_keys().map(|stem| (stem, u64::MAX)).collect();
            let disk_keep =
                DiskCharge::measure(slot, &unlimited_bytes).await?.applied_to(keep.clone());
            slot.cache.keep_with_limit(disk_keep, u64::MAX).await?;
        }
    }
    Ok(())
}

/// Reads the eviction protection records from the disks in `slots`, sorted and deduplicated by name.
pub(super) async fn read_keeps(slots: Vec<&DiskSlot>) -> Result<Vec<Keep>, CacheError> {
    let mut keeps = BTreeMap::new();
    for slot in slots {
        for summary in slot.cache.keeps() {
            if !keeps.contains_key(&summary.name) {
                let keep = slot.cache.read_keep_after_updates(&summary.name).await?;
                keeps.extend(keep.map(|keep| (summary.name, keep)));
            }
        }
    }
    Ok(keeps.into_values().collect())
}

/// Returns whether `slot` has a newer version of `key` than all `other_disks`. Removes the older versions that it finds on `other_disks`,
/// such as backup copies or leftovers on another returning disk.
async fn supersede_older_copies(
    slot: &DiskSlot,
    other_disks: &[&DiskSlot],
    key: &str,
    policy: DiskPolicy,
) -> Result<bool, CacheError> {
    for other_disk in other_disks {
        let hash = other_disk.catalog().hash(key);
        let Some(location) = other_disk.catalog().index.find(hash) else { continue };
        if recency(other_disk, key, policy).await? >= recency(slot, key, policy).await? {
            return Ok(false);
        }
        let removal = IndexChange::Remove {
            hash,
            current: ExpectedExtent::Is(Some(location)),
            why: RemovalCause::SilentFlushed,
        };
        if !other_disk.cache.engine().committer.commit(removal, None).await?.applied {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns `(stored_ms, is_original)` for the object under `key`, to compare its versions on different disks. A backup copy thus sorts
/// before its original. Returns `None` if the disk has no object, or only a [placeholder](DiskPolicy::is_stopgap).
async fn recency(
    slot: &DiskSlot,
    key: &str,
    policy: DiskPolicy,
) -> Result<Option<(u64, bool)>, CacheError> {
    let object = slot
        .cache
        .find_including_expired(key, false)
        .await?
        .filter(|object| !(policy.is_stopgap)(object));
    Ok(object.map(|object| {
        (object.meta().stored_ms, !object.meta().is_expired(object.meta().stored_ms))
    }))
}
