//! The state of a multi-disk cache, and the lookup of the disk that stores a key.
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::future::join_all;
use parking_lot::Mutex;

use super::policy::DiskPolicy;
use super::purges::PendingPurges;
use super::roster::Roster;
use crate::cache::RawDiskCache;
use crate::check::presence::Presence;
use crate::config::CacheBuilder;
use crate::device::watch::DiskWatch;
use crate::error::CacheError;
use crate::read::Object;
use crate::state::catalog::Catalog;

/// Maximum number of disks that one [`Disks`] can open over its lifetime, including disks that have since failed.
#[doc(hidden)]
pub const MAX_DISKS: usize = 64;

/// A placement function: `(key, disk seed, disk weight) -> score`. A new key is stored on the disk with the highest score.
#[doc(hidden)]
pub type DiskRankFn = fn(&str, u64, u64) -> f64;

/// One or more cache files that act as a single cache. Clones share the state. Undocumented methods behave like the [`RawDiskCache`]
/// methods of the same name.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Disks(pub(super) Arc<DiskSetState>);

#[derive(Debug)]
pub(super) struct DiskSetState {
    first: DiskSlot,
    /// All disks except the first. A disk stays here after it is taken out of service, because a connection may still be sending its
    /// memory-mapped bytes.
    other_slots: Box<[OnceLock<DiskSlot>]>,
    has_several_disks: AtomicBool,
    /// The bit mask of the disks in use.
    active_mask: AtomicU64,
    pub(super) rank: DiskRankFn,
    pub(super) policy: DiskPolicy,
    /// Held while a disk is chosen for a key and the upload is registered there, so that concurrent writers of the key choose the same
    /// disk.
    pub(super) placement_lock: Mutex<()>,
    pub(super) purges: Arc<PendingPurges>,
    pub(super) watch: DiskWatch,
    pub(super) secret: [u8; 16],
    /// The list of current and former member disks. Locked while a disk joins or leaves.
    pub(super) roster: tokio::sync::Mutex<Roster>,
    /// Serializes changes to `Keep` records (exemptions from eviction), because each change must be applied to every disk.
    pub(super) keeps_lock: tokio::sync::Mutex<()>,
    /// The path of a file with an extra copy of the list of member disks.
    pub(super) roster_path: Option<PathBuf>,
    /// The path and error message of each disk that could not be opened or was taken out of service.
    pub(super) absent_disks: Mutex<Vec<(PathBuf, String)>>,
    /// The absent disks whose folder looks like an empty mount point.
    pub(super) unmounted_disks: Mutex<Vec<CacheBuilder>>,
    /// The size of the in-memory body cache that all disks share, in bytes. `None`: the default.
    pub(super) memory_setting: Mutex<Option<u64>>,
}

/// A token for detecting changes to the contents of [`Disks`]. It changes with each store, removal, eviction and purge, but not when an
/// object expires or an upload begins.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheRevision {
    active_mask: u64,
    change_count: u64,
}

/// An open disk.
#[derive(Debug)]
pub(super) struct DiskSlot {
    pub(super) cache: RawDiskCache,
    /// A random number, fixed when the disk is formatted. Passed to the [`DiskRankFn`] that decides which disk stores a key.
    pub(super) seed: u64,
    /// The disk's ID in the membership list. Initially equal to `seed`; a disk that returns after an absence gets a new ID.
    pub(super) id: u64,
    /// The single bit that represents this disk in a bit mask of disks.
    pub(super) bit: u64,
    /// The disk's ID in [`PendingPurges`], which tracks the disks that have yet to apply a purge.
    pub(super) observer_id: u64,
    /// Serializes writes of the membership list to this disk. The blocking write holds the lock itself, because it may continue after its
    /// caller has timed out.
    pub(super) roster_write_lock: Arc<tokio::sync::Mutex<()>>,
    /// The number of dropped objects ([`Self::drop_count`]) as of the last [`Self::flush`]. If the current number is higher, another flush
    /// is needed.
    pub(super) flushed_drops: AtomicU64,
    /// The disk's I/O error count as of the last [`Self::flush`]. If the current count is higher, the health check tests the disk.
    pub(super) flushed_errors: AtomicU64,
    /// The number of consecutive health checks that the disk has failed.
    pub(super) failed_checks: AtomicU32,
    pub(super) presence: Mutex<Presence>,
}

impl From<RawDiskCache> for Disks {
    fn from(cache: RawDiskCache) -> Self {
        let roster = Roster { secret: cache.secret(), ..Roster::default() };
        Self::new(
            DiskSlot::new(cache, 0),
            roster,
            Arc::default(),
            None,
            |_, _, _| 0.0,
            DiskPolicy::default(),
        )
    }
}

impl Disks {
    /// The first disk that was opened. It may since have been taken out of service.
    pub fn first(&self) -> &RawDiskCache {
        &self.0.first.cache
    }

    /// Returns the disk that stores `key`, or an unspecified disk if the key is not stored.
    #[inline]
    pub fn disk_of(&self, key: &str) -> &RawDiskCache {
        match self.single_disk() {
            Some(disk) => disk,
            None => &self.home_disk(key, self.holder_mask(key)).cache,
        }
    }

    /// Returns the disk from which to read `key`. Also marks any backup copy on another disk as used, because readers never open that copy
    /// and it would otherwise be evicted.
    #[inline]
    pub fn disk_to_read(&self, key: &str) -> &RawDiskCache {
        if let Some(disk) = self.single_disk() {
            return disk;
        }
        let holder_mask = self.holder_mask(key);
        let home = self.home_disk(key, holder_mask);
        for catalog in self.slots_in(holder_mask & !home.bit).map(DiskSlot::catalog) {
            let hash = catalog.hash(key);
            if let Some(location) = catalog.index.find(hash) {
                catalog.index.touch(hash, location);
            }
        }
        &home.cache
    }

    /// The disks in use.
    pub fn active_caches(&self) -> impl Iterator<Item = &RawDiskCache> {
        self.active_slots().map(|slot| &slot.cache)
    }

    /// Returns the bit mask of the disks in use, which changes whenever a disk joins or leaves. Bit 0 is the first disk.
    pub fn active_mask(&self) -> u64 {
        self.0.active_mask.load(Ordering::SeqCst)
    }

    /// Returns a value that changes with each store, removal, eviction and purge. To detect changes reliably, call this before reading the
    /// objects. Takes no lock.
    pub fn revision(&self) -> CacheRevision {
        let active_mask = self.active_mask();
        let change_counts = self.active_slots().map(|slot| {
            let catalog = slot.catalog();
            let key_changes = slot.cache.engine().listing.key_index.change_count();
            catalog.index.change_count() + catalog.rules.change_count() + key_changes
        });
        CacheRevision { active_mask, change_count: change_counts.sum() }
    }

    /// Whether the cache has exactly one disk, and no record of any former disk.
    pub fn was_always_single_disk(&self) -> bool {
        self.single_disk().is_some() && !self.has_lost_disk()
    }

    /// Whether a disk has ever left the cache, and so might return with stale objects. Also returns `true` while the membership list is
    /// locked.
    pub fn has_lost_disk(&self) -> bool {
        !self.0.roster.try_lock().is_ok_and(|roster| roster.departed.is_empty())
    }

    /// Returns the stall detector, which tracks pending operations on all disks in use.
    pub fn watch(&self) -> &DiskWatch {
        &self.0.watch
    }

    /// Returns the cache's random secret. It is stable across restarts, as long as at least one disk retains its objects.
    pub fn secret(&self) -> [u8; 16] {
        self.0.secret
    }

    pub(super) fn new(
        first: DiskSlot,
        roster: Roster,
        purges: Arc<PendingPurges>,
        roster_path: Option<PathBuf>,
        rank: DiskRankFn,
        policy: DiskPolicy,
    ) -> Self {
        let disks = Self(Arc::new(DiskSetState {
            active_mask: first.bit.into(),
            first,
            other_slots: (1..MAX_DISKS).map(|_| OnceLock::new()).collect(),
            has_several_disks: false.into(),
            rank,
            policy,
            placement_lock: Mutex::default(),
            purges,
            watch: DiskWatch::default(),
            secret: roster.secret,
            roster: roster.into(),
            keeps_lock: tokio::sync::Mutex::default(),
            roster_path,
            absent_disks: Mutex::default(),
            unmounted_disks: Mutex::default(),
            memory_setting: Mutex::new(Some(0)),
        }));
        disks.watch_active();
        disks
    }

    /// Puts a disk into service. Must not be called concurrently. The caller must check that fewer than [`MAX_DISKS`] disks have been
    /// opened.
    pub(super) fn join(&self, mut slot: DiskSlot) {
        let index = self.opened_slots().count();
        let Some(cell) = self.0.other_slots.get(index - 1) else { return };
        slot.bit = 1 << index;
        let bit = cell.get_or_init(|| slot).bit;
        self.0.has_several_disks.store(true, Ordering::SeqCst);
        self.0.active_mask.fetch_or(bit, Ordering::SeqCst);
        self.watch_active();
    }

    /// Takes the disks in the bit mask `mask` out of service. At least one other disk must remain in use.
    pub(super) fn leave(&self, mask: u64) {
        self.0.active_mask.fetch_and(!mask, Ordering::SeqCst);
        self.watch_active();
    }

    fn watch_active(&self) {
        self.0.watch.aggregate(self.active_caches().map(RawDiskCache::disk_watch).collect());
    }

    /// Returns the only disk, or `None` if a second disk has joined since the cache was opened.
    #[inline]
    pub(super) fn single_disk(&self) -> Option<&RawDiskCache> {
        if self.0.has_several_disks.load(Ordering::SeqCst) {
            None
        } else {
            Some(&self.0.first.cache)
        }
    }

    /// Iterates over all opened disks, including disks that were taken out of service.
    pub(super) fn opened_slots(&self) -> impl Iterator<Item = &DiskSlot> {
        std::iter::once(&self.0.first).chain(self.0.other_slots.iter().map_while(OnceLock::get))
    }

    pub(super) fn slots_in(&self, mask: u64) -> impl Iterator<Item = &DiskSlot> {
        self.opened_slots().filter(move |slot| slot.bit & mask != 0)
    }

    pub(super) fn active_slots(&self) -> impl Iterator<Item = &DiskSlot> {
        self.slots_in(self.active_mask())
    }

    /// Returns the bit mask of the disks in use whose index contains `key`.
    pub(super) fn holder_mask(&self, key: &str) -> u64 {
        self.mask_where(|catalog| catalog.index.find(catalog.hash(key)).is_some())
    }

    /// Returns the bit mask of the disks in use that may store `key` or have an upload of it in progress.
    pub(super) fn may_contain_mask(&self, key: &str) -> u64 {
        self.mask_where(|catalog| catalog.has_object_or_upload(catalog.hash(key)))
    }

    fn mask_where(&self, predicate: impl Fn(&Catalog) -> bool) -> u64 {
        self.active_slots()
            .filter(|slot| predicate(slot.catalog()))
            .fold(0, |mask, slot| mask | slot.bit)
    }

    /// Returns the disk with the highest placement score for `key` among the bit mask `holder_mask`. If `holder_mask` is 0, chooses among
    /// all disks in use.
    pub(super) fn home_disk(&self, key: &str, holder_mask: u64) -> &DiskSlot {
        let mask = if holder_mask == 0 { self.active_mask() } else { holder_mask };
        let mut slots = self.slots_in(mask);
        let home =
            if mask.is_power_of_two() { slots.next() } else { self.highest_ranked(key, slots) };
        home.unwrap_or(&self.0.first)
    }

    pub(super) fn highest_ranked<'a>(
        &self,
        key: &str,
        slots: impl Iterator<Item = &'a DiskSlot>,
    ) -> Option<&'a DiskSlot> {
        let ranked = slots.map(|slot| (self.rank(key, slot), slot));
        ranked.max_by(|first, other| first.0.total_cmp(&other.0)).map(|(_, slot)| slot)
    }

    pub(super) fn rank(&self, key: &str, slot: &DiskSlot) -> f64 {
        (self.0.rank)(key, slot.seed, slot.capacity())
    }
}

impl DiskSlot {
    pub(super) fn new(cache: RawDiskCache, observer_id: u64) -> Self {
        // Derive the seed from a string that cannot be a key, because it contains NUL. The seed then reveals no real key's hash.
        let seed = cache.engine().catalog.hash("\0disk");
        Self {
            seed,
            id: seed,
            cache,
            bit: 1,
            observer_id,
            roster_write_lock: Arc::default(),
            flushed_drops: 0.into(),
            flushed_errors: 0.into(),
            failed_checks: 0.into(),
            presence: Mutex::new(Presence::InPlace),
        }
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.cache.engine().catalog
    }

    pub(super) fn path(&self) -> &Path {
        &self.cache.engine().disk.path
    }

    pub(super) fn capacity(&self) -> u64 {
        self.cache.info().capacity
    }

    /// Finds the eviction-protected key prefix that `key` falls under, and returns the bytes that this disk reserves for that prefix.
    /// Returns 0 if there is no such prefix.
    pub(super) fn claim_for(&self, key: &str) -> u64 {
        let catalog = self.catalog();
        let Some(table) = catalog.keep_table() else {
            return 0;
        };
        table
            .covering_stem(&catalog.secret, key)
            .and_then(|cover| table.declared_size(cover.stem_hash))
            .unwrap_or(0)
    }

    /// Whether `object` was opened from this disk rather than from another disk of the cache.
    pub(super) fn has_opened(&self, object: &Object) -> bool {
        Arc::ptr_eq(object.reads(), &self.cache.engine().reads)
    }

    /// The number of objects dropped because of a checksum failure or a full index. Such removals may reach the journal late, so a change
    /// in this count calls for a flush.
    pub(super) fn drop_count(&self) -> u64 {
        let counters = &self.catalog().counters;
        counters.checksum_failures.read() + counters.index_evictions.read()
    }

    /// Makes all changes of the index durable.
    pub(super) async fn flush(&self) -> Result<(), CacheError> {
        let drops = self.drop_count();
        let errors = self.catalog().counters.io_errors.read();
        self.cache.sync().await?;
        self.flushed_drops.fetch_max(drops, Ordering::Relaxed);
        self.flushed_errors.fetch_max(errors, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn has_unflushed_drops(&self) -> bool {
        self.drop_count() != self.flushed_drops.load(Ordering::Relaxed)
    }
}

/// Runs all futures concurrently to completion, even if some fail. Returns their results, or the first error.
pub(super) async fn run_concurrently<T, F: Future<Output = Result<T, CacheError>>>(
    work: Vec<F>,
) -> Result<Vec<T>, CacheError> {
    join_all(work).await.into_iter().collect()
}
