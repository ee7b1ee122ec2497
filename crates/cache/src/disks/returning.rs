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
        let mut keys = Vec::new();
        let mut replaced_keys = Vec::new();
        for key in spared_keys {
            if supersede_older_copies(&disk.slot, &other_disks, &key, self.policy).await? {
                keys.push(key);
            } else {
                replaced_keys.push(key);
            }
        }
        disk.slot.cache.discard(&replaced_keys).await?;
        disk.slot.cache.sync().await?;
        disk.slot.id = getrandom::u64().map_err(|_| CacheError::Closed)?.max(1);
        Ok((disk, keys))
    }

    /// Replaces the `Keep` records (exemptions from eviction) on the disk `slot` with the current ones. Every disk needs all records,
    /// because it may be the only up-to-date disk when an outdated disk returns.
    pub(super) async fn copy_keeps(&self, slot: &DiskSlot) -> Result<(), CacheError> {
        for keep in self.keeps {
            if !slot
                .cache
                .read_keep_after_updates(&keep.name)
                .await?
                .is_some_and(|stored| stored.eq_ignoring_stems(keep))
            {
                let unlimited_bytes =
                    stems_of(keep).into_keys().map(|stem| (stem, u64::MAX)).collect();
                let disk_keep =
                    DiskCharge::measure(slot, &unlimited_bytes).await?.applied_to(keep.clone());
                slot.cache.keep_with_limit(disk_keep, u64::MAX).await?;
            }
        }
        let names: HashSet<&str> = self.keeps.iter().map(|keep| &*keep.name).collect();
        for summary in slot.cache.keeps() {
            if !names.contains(&*summary.name) {
                slot.cache.release(&summary.name).await?;
            }
        }
        Ok(())
    }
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
