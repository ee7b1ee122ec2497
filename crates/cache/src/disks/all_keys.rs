//! Operations on many keys, which concern all disks.
use futures_util::future::{join, join_all};

use super::purges::PurgeGuard;
use super::set::{DiskSlot, Disks, run_concurrently};
use super::walk::DiskWalk;
use crate::cache::RawDiskCache;
use crate::error::CacheError;
use crate::purge::Purged;
use crate::scope::Purge;

impl Disks {
    pub async fn purge(&self, scope: Purge) -> Result<Purged, CacheError> {
        let (mask, _purge_guard) = self.begin_purge(&scope);
        let work: Vec<_> =
            self.slots_in(mask).map(|slot| slot.cache.purge(scope.clone())).collect();
        let by_disk = Box::pin(self.finish_purge(mask, work)).await?;
        let objects = by_disk.iter().map(|purged| purged.objects).sum();
        Ok(Purged { objects, complete: by_disk.iter().all(|purged| purged.complete) })
    }

    pub async fn start_purge(&self, scope: Purge) -> Result<(), CacheError> {
        let (mask, _purge_guard) = self.begin_purge(&scope);
        let work: Vec<_> =
            self.slots_in(mask).map(|slot| slot.cache.start_purge(scope.clone())).collect();
        Box::pin(self.finish_purge(mask, work)).await.map(drop)
    }

    pub async fn retry_failed_purges(&self) -> Result<(), CacheError> {
        let work: Vec<_> = self.active_caches().map(RawDiskCache::retry_failed_purges).collect();
        run_concurrently(work).await.map(drop)
    }

    pub async fn discard(&self, keys: &[String]) -> Result<(), CacheError> {
        if let Some(disk) = self.single_disk() {
            return disk.discard(keys).await;
        }
        let mut by_disk: Vec<(&DiskSlot, Vec<String>)> =
            self.active_slots().map(|slot| (slot, Vec::new())).collect();
        // Collect the disks that hold a key without being its default disk, and flush them below. A later purge would skip those disks, so
        // a crash must not bring the key back there.
        let mut flush_mask = 0;
        for key in keys {
            let claimants = self.may_contain_mask(key);
            flush_mask |= self.home_disk(key, claimants).bit & !self.home_disk(key, 0).bit;
            if claimants.count_ones() > 1 {
                Box::pin(self.remove_spare(key)).await?;
            }
            for (_, disk_keys) in by_disk.iter_mut().filter(|(slot, _)| slot.bit & claimants != 0) {
                disk_keys.push(key.clone());
            }
        }
        let work: Vec<_> =
            by_disk.iter().map(|(slot, disk_keys)| slot.cache.discard(disk_keys)).collect();
        run_concurrently(work).await?;
        run_concurrently(self.slots_in(flush_mask).map(DiskSlot::flush).collect()).await.map(drop)
    }

    /// Waits until all changes already queued on any disk are visible to lookups.
    pub async fn wait_for_changes(&self) -> Result<(), CacheError> {
        // Discard a key that cannot exist, as a barrier. Changes are applied in order, so the discard completes after all earlier changes.
        let barrier_keys = ["\0nothing".to_owned()];
        let work: Vec<_> = self.active_caches().map(|disk| disk.discard(&barrier_keys)).collect();
        run_concurrently(work).await.map(drop)
    }

    pub async fn flush(&self) -> Result<(), CacheError> {
        let work: Vec<_> = self.active_caches().map(RawDiskCache::flush).collect();
        run_concurrently(work).await.map(drop)
    }

    pub fn walk(&self) -> DiskWalk {
        DiskWalk::new(self.active_caches().map(RawDiskCache::iter).collect(), 0)
    }

    pub async fn walk_prefix(&self, prefix: &str, cursor: u64) -> DiskWalk {
        let work: Vec<_> =
            self.active_caches().map(|disk| disk.iter_prefix(prefix, cursor)).collect();
        DiskWalk::new(join_all(work).await, cursor)
    }

    pub async fn walk_tag(&self, tag: &str, cursor: u64) -> DiskWalk {
        let work: Vec<_> = self.active_caches().map(|disk| disk.iter_tag(tag, cursor)).collect();
        DiskWalk::new(join_all(work).await, cursor)
    }

    pub async fn sorted_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Option<Vec<String>> {
        let work: Vec<_> =
            self.active_caches().map(|disk| disk.sorted_keys(prefix, after, limit)).collect();
        let mut keys = Vec::new();
        for disk_keys in join_all(work).await {
            keys.append(&mut disk_keys?);
        }
        // Each disk's keys are already sorted, so the stable sort only has to merge those runs.
        keys.sort();
        keys.dedup();
        keys.truncate(limit);
        Some(keys)
    }

    pub fn for_each_key(&self, prefixes: &[String], mut visit: impl FnMut(&str)) -> bool {
        self.active_slots().all(|slot| {
            slot.cache.for_each_key(prefixes, |key| {
                if !self.is_spare(slot, key) {
                    visit(key);
                }
            })
        })
    }

    pub fn measure(
        &self,
        prefixes: &[String],
        needs_attributes: impl Fn(&str) -> bool,
        mut visit: impl FnMut(&str, u64, &[u8]),
    ) -> bool {
        self.active_slots().all(|slot| {
            slot.cache.measure(prefixes, &needs_attributes, |key, bytes, attributes| {
                if !self.is_spare(slot, key) {
                    visit(key, bytes, attributes);
                }
            })
        })
    }

    fn is_spare(&self, slot: &DiskSlot, key: &str) -> bool {
        self.single_disk().is_none()
            && self.home_disk(key, self.holder_mask(key) | slot.bit).bit != slot.bit
    }

    /// Registers a purge as in progress, and returns the bit mask of the disks that must apply it. A single-key purge skips disks that
    /// cannot hold the key, so that their failures do not affect it.
    fn begin_purge(&self, scope: &Purge) -> (u64, PurgeGuard<'_>) {
        let _placement_guard = self.0.placement_lock.lock();
        let mask = match scope {
            Purge::Key(key) => {
                let claimants = self.may_contain_mask(key);
                claimants | self.home_disk(key, claimants).bit
            }
            _ => self.active_mask(),
        };
        let pending_disks = self.slots_in(mask).map(|slot| slot.observer_id).collect();
        (mask, self.0.purges.begin(scope.clone(), pending_disks))
    }

    async fn finish_purge<T, F: Future<Output = Result<T, CacheError>>>(
        &self,
        mask: u64,
        work: Vec<F>,
    ) -> Result<Vec<T>, CacheError> {
        let flush_others = self.flush_drops(self.active_mask() & !mask);
        let (purge_result, flush_result) = join(run_concurrently(work), flush_others).await;
        flush_result.and(purge_result)
    }
}
