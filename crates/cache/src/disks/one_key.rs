//! Writes and removals of a single key in a multi-disk cache.
//!
//! All changes to a key go to its *home*: the highest-ranked disk that stores the key or is uploading it. A *spare* is a backup copy of a
//! metadata-only object on a lower-ranked disk. The spare is removed durably before the key changes, so the two disks never hold different
//! versions, even after a crash.
use std::time::Duration;

use bytes::Bytes;

use super::set::{DiskSlot, Disks, run_concurrently};
use crate::durable::change::{ExpectedExtent, IndexChange, RemovalCause};
use crate::error::CacheError;
use crate::meta::{ObjectMeta, Version};
use crate::read::{Known, Object};
use crate::state::rules::UploadPurgeGuard;
use crate::write::object::{Expect, ObjectWriter, StoreOptions};
use crate::write::queue::ExtentContent;

/// A guard that holds the disk chosen for a change to a key. While the guard exists, the key stays on that disk (`home`) and is not copied
/// to another disk.
struct PlacementGuard<'a> {
    home: &'a DiskSlot,
    /// The bit mask of the disks from which the key must be removed before it is changed on `home`.
    removal_mask: u64,
    _upload: UploadPurgeGuard,
}

impl Disks {
    pub async fn writer_up_to(
        &self,
        limit: u64,
        key: &str,
        len: Option<u64>,
        options: StoreOptions,
    ) -> Result<ObjectWriter, CacheError> {
        let Some(disk) = self.single_disk() else {
            return Box::pin(self.writer_on_home_disk(limit, key, len, options)).await;
        };
        let writer = disk.writer_up_to(limit, key, len, options).await?;
        // Check for a race: a second disk may have joined and accepted the same key before this upload was registered.
        if self.single_disk().is_none() && self.place(key).removal_mask != 0 {
            return Err(CacheError::NoSpace { len: len.unwrap_or(0) });
        }
        Ok(writer)
    }

    pub async fn renew_with_tags(
        &self,
        object: &Object,
        attributes: Bytes,
        ttl: Option<Duration>,
        tags: Vec<String>,
    ) -> Result<Version, CacheError> {
        let key = &object.meta().key;
        let placement = self.place(key);
        let home = &placement.home.cache;
        // Reject an outdated `object` now, so that an update that is certain to fail does not remove the key's backup copy.
        if !placement.home.has_opened(object)
            || placement.removal_mask != 0 && !home.is_current(&object.known())
        {
            return Err(CacheError::PreconditionFailed { key: key.clone() });
        }
        Box::pin(self.remove_from_others(key, &placement)).await?;
        home.renew_with_tags(object, attributes, ttl, tags).await
    }

    pub async fn remove_if(&self, key: &str, expect: Expect) -> Result<bool, CacheError> {
        let placement = self.place(key);
        Box::pin(self.remove_from_others(key, &placement)).await?;
        placement.home.cache.remove_if(key, expect).await
    }

    /// Stores a backup copy (a *spare*) of a metadata-only object on a second disk, for use if the first disk is lost. The copy is stored
    /// as expired, so listings omit it until it is renewed.
    ///
    /// Does nothing if the object has a body, if the key is being changed, or if its disk is the last in the key's placement order.
    pub async fn add_spare(&self, key: &str) -> Result<(), CacheError> {
        if self.single_disk().is_some() {
            return Ok(());
        }
        let home = self.home_disk(key, self.holder_mask(key));
        let found = home.cache.find_including_expired(key, false).await?;
        let Some(object) = found.filter(Object::is_empty) else { return Ok(()) };
        let Some((spare_disk, upload)) = self.begin_spare(home, &object) else { return Ok(()) };
        let meta = object.meta();
        let extras = object.description().extras.clone();
        let content = Box::new(ExtentContent {
            meta: ObjectMeta { expires_ms: Some(meta.stored_ms), ..meta.clone() },
            extras,
            hash: spare_disk.catalog().hash(key),
            generation: upload.generation,
            body: Bytes::new(),
            part: None,
            is_renewal: false,
        });
        let packer = &spare_disk.cache.engine().writes.packer;
        packer.store(content, ExpectedExtent::Is(None), upload, None, true).await.map(drop)
    }

    /// Whether `key` is on exactly one disk, and another disk could take a backup copy (see [`Self::add_spare`]). Never waits for the disk.
    pub fn lacks_spare(&self, key: &str) -> bool {
        self.single_disk().is_none() && {
            let claimants = self.may_contain_mask(key);
            claimants.is_power_of_two()
                && self.next_in_rank(key, self.home_disk(key, claimants)).is_some()
        }
    }

    #[inline]
    pub fn open_known(&self, saved_meta: &Known) -> Option<Object> {
        match self.single_disk() {
            Some(disk) => disk.open_known(saved_meta),
            None => self.slot_of(saved_meta)?.cache.open_known(saved_meta),
        }
    }

    #[inline]
    pub fn is_current(&self, saved_meta: &Known) -> bool {
        match self.single_disk() {
            Some(disk) => disk.is_current(saved_meta),
            None => self.slot_of(saved_meta).is_some_and(|slot| slot.cache.is_current(saved_meta)),
        }
    }

    pub fn may_contain(&self, key: &str) -> bool {
        match self.single_disk() {
            Some(disk) => disk.may_contain(key),
            None => self.may_contain_mask(key) != 0,
        }
    }

    /// Removes the backup copy that [`Self::add_spare`] made of `key`, if any.
    pub(super) async fn remove_spare(&self, key: &str) -> Result<(), CacheError> {
        self.remove_from_others(key, &self.place(key)).await
    }

    /// Flushes each disk in `mask` that has dropped objects from its index since its last flush, so that a crash cannot bring those objects
    /// back.
    pub(super) async fn flush_drops(&self, mask: u64) -> Result<(), CacheError> {
        let work: Vec<_> = self
            .slots_in(mask)
            .filter(|slot| slot.has_unflushed_drops())
            .map(DiskSlot::flush)
            .collect();
        run_concurrently(work).await.map(drop)
    }

    async fn writer_on_home_disk(
        &self,
        limit: u64,
        key: &str,
        len: Option<u64>,
        options: StoreOptions,
    ) -> Result<ObjectWriter, CacheError> {
        let placement = self.place(key);
        self.remove_from_others(key, &placement).await?;
        placement.home.cache.writer_up_to(limit, key, len, options).await
    }

    fn place(&self, key: &str) -> PlacementGuard<'_> {
        let _placement_guard = self.0.placement_lock.lock();
        let claimants = self.may_contain_mask(key);
        let top_ranked = self.home_disk(key, claimants);
        let home =
            if claimants == 0 { self.home_of_kept(key).unwrap_or(top_ranked) } else { top_ranked };
        let upload = home.catalog().rules.begin_upload(home.catalog().hash(key));
        // Also remove the key from its highest-ranked disk, if that is not `home`. An unflushed removal on that disk could be undone by a
        // crash.
        PlacementGuard {
            home,
            removal_mask: (claimants | top_ranked.bit) & !home.bit,
            _upload: upload,
        }
    }

    /// Chooses the disk for a new object that is protected from eviction. Only disks with space reserved for `key` are candidates. Returns
    /// `None` if there are none.
    fn home_of_kept(&self, key: &str) -> Option<&DiskSlot> {
        let claims = self
            .active_slots()
            .map(|slot| (slot, slot.claim_for(key)))
            .filter(|(_, claimed)| *claimed > 0);
        let ranked = claims.map(|(slot, bytes)| ((self.0.rank)(key, slot.seed, bytes), slot));
        ranked.max_by(|first, other| first.0.total_cmp(&other.0)).map(|(_, slot)| slot)
    }

    /// Durably removes `key` from all disks except `placement.home`.
    async fn remove_from_others(
        &self,
        key: &str,
        placement: &PlacementGuard<'_>,
    ) -> Result<(), CacheError> {
        let mut work = Vec::new();
        for slot in self.slots_in(placement.removal_mask) {
            let hash = slot.catalog().hash(key);
            slot.catalog().rules.purge_uploads(hash);
            // Use `SilentFlushed` as the cause, because it flushes the journal without notifying observers.
            let change = IndexChange::Remove {
                hash,
                current: ExpectedExtent::Any,
                why: RemovalCause::SilentFlushed,
            };
            work.push(slot.cache.engine().committer.commit(change, None));
        }
        run_concurrently(work).await?;
        self.flush_drops(self.active_mask() & !placement.home.bit).await
    }

    fn begin_spare(
        &self,
        home: &DiskSlot,
        object: &Object,
    ) -> Option<(&DiskSlot, UploadPurgeGuard)> {
        let key = &object.meta().key;
        let spare_disk = self.next_in_rank(key, home)?;
        let _placement_guard = self.0.placement_lock.lock();
        let is_changing = home.catalog().rules.has_upload(object.description().hash);
        if is_changing || self.may_contain_mask(key) != home.bit {
            return None;
        }
        // Register the upload before checking for purges, so that no purge is missed. A later purge applies to the upload, and a finished
        // purge makes `is_current` fail.
        let upload = spare_disk.catalog().rules.begin_upload(spare_disk.catalog().hash(key));
        let is_current =
            !self.0.purges.covers(object.meta()) && home.cache.is_current(&object.known());
        is_current.then_some((spare_disk, upload))
    }

    fn next_in_rank(&self, key: &str, home: &DiskSlot) -> Option<&DiskSlot> {
        let rank = self.rank(key, home);
        self.highest_ranked(key, self.active_slots().filter(|slot| self.rank(key, slot) < rank))
    }

    /// Finds the disk whose index has the key of `saved_meta`, a previously opened object. Does not check whether the object was purged,
    /// because a disk's purge rules apply only to that disk's objects.
    fn slot_of(&self, saved_meta: &Known) -> Option<&DiskSlot> {
        self.active_slots().find(|slot| slot.catalog().index.find(saved_meta.0.hash).is_some())
    }
}
