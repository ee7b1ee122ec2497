//! Sizes, statistics and memory of all disks together, and the state of each.
use std::path::PathBuf;
use std::time::Duration;

use super::set::{DiskSlot, Disks};
use crate::cache::RawDiskCache;
use crate::cache::memory::{MemoryStats, suggested_memory};
use crate::check::presence::Presence;
use crate::error::CacheError;
use crate::info::CacheInfo;
use crate::stats::{CacheStats, ZeroCopyStats};

/// The state of one disk.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct DiskReport {
    /// The path of the disk's file or block device.
    pub path: PathBuf,
    /// Why the disk is out of service, or `None` if it is in use. A disk that is out of service reports all statistics as zero.
    pub fault: Option<String>,
    /// Whether the cache file was still at its path and untruncated at the last [`Disks::check_file_presence`].
    pub presence: Presence,
    /// Whether a disk operation has been pending for at least the `stall_timeout` timeout passed to [`Disks::reports`].
    pub is_stalled: bool,
    /// The statistics of this disk alone.
    pub stats: CacheStats,
}

/// Adds the named fields of one struct to those of another.
macro_rules! add {
    ($sum:ident, $addend:ident: $($field:ident),*) => { $($sum.$field += $addend.$field;)* };
}

impl Disks {
    /// The total space for objects on the disks in use, in bytes.
    pub fn capacity(&self) -> u64 {
        self.sum(|disk| disk.info().capacity)
    }

    /// The maximum object size in bytes: the lowest limit among the disks, because an object may be placed on any disk.
    pub fn max_object(&self) -> u64 {
        match self.single_disk() {
            Some(only) => only.info().max_object,
            None => self.active_caches().map(|disk| disk.info().max_object).min().unwrap_or(0),
        }
    }

    /// Maximum size in bytes of a body that is split into several objects, and so can span all disks.
    pub fn max_storable_bytes(&self) -> u64 {
        self.sum(RawDiskCache::max_storable_bytes)
    }

    pub fn bytes_hit_within(&self, period: Duration) -> u64 {
        self.sum(|disk| disk.bytes_hit_within(period))
    }

    /// Returns the combined properties of the disks in use. Capacities and index sizes are summed, and `max_object` is the minimum. An I/O
    /// feature is reported only if every disk has it.
    pub fn info(&self) -> CacheInfo {
        let combined_info = self.active_caches().map(|disk| disk.info().clone()).reduce(|mut sum, info| {
            add!(sum, info: capacity, regions, index_slots, index_bytes, index_limit, recovered_objects);
            sum.direct &= info.direct;
            sum.mapped &= info.mapped;
            sum.sendfile &= info.sendfile;
            sum.region_size = sum.region_size.max(info.region_size);
            sum.max_object = sum.max_object.min(info.max_object);
            sum.recovery_us = sum.recovery_us.max(info.recovery_us);
            sum
        });
        combined_info.unwrap_or_else(|| self.first().info().clone())
    }

    /// Returns the summed statistics of all disks. Event counters include disks that were taken out of service, so that they never
    /// decrease.
    pub fn stats(&self) -> CacheStats {
        let active_mask = self.active_mask();
        self.opened_slots().fold(CacheStats::default(), |mut sum, slot| {
            let stats = slot.cache.stats();
            if slot.bit & active_mask != 0 {
                add!(sum, stats: objects, bytes, capacity);
            }
            add!(sum, stats: hits, misses, stores, removes, purged, evictions, index_evictions, expired, reinsertions);
            add!(sum, stats: checksum_failures, io_errors, no_space, checkpoints, journal_flushes, scrubbed_bytes);
            sum
        })
    }

    pub fn zero_copy_stats(&self) -> ZeroCopyStats {
        self.opened_slots().fold(ZeroCopyStats::default(), |mut sum, slot| {
            let stats = slot.cache.zero_copy_stats_now();
            add!(sum, stats: mmap_reads, mmap_bytes, sendfile_transfers, sendfile_bytes, mmap_skipped, writev_transfers);
            add!(sum, stats: writev_bytes, pread_reads, pread_bytes, bytes_copied, bytes_served, cold_reads, pins_held);
            sum
        })
    }

    pub fn memory_stats(&self) -> MemoryStats {
        self.first().memory_stats()
    }

    /// Sets the size of the in-memory body cache that the disks share. `None` selects a default, which is recomputed whenever a disk joins
    /// or leaves.
    pub fn set_memory(&self, bytes: Option<u64>) {
        *self.0.memory_setting.lock() = bytes;
        self.apply_memory_setting();
    }

    /// Returns a report for each disk, listing the disks in use first. A disk is reported as stalled if an operation has been pending for
    /// `stall_timeout`.
    pub fn reports(&self, stall_timeout: Duration) -> Vec<DiskReport> {
        let active_reports = self.active_slots().map(|slot| DiskReport {
            path: slot.path().to_owned(),
            fault: None,
            presence: *slot.presence.lock(),
            is_stalled: slot.cache.disk_watch().is_stalled(stall_timeout),
            stats: slot.cache.stats(),
        });
        let absent = self.0.absent_disks.lock().clone();
        let absent = absent.into_iter().map(|(path, fault)| DiskReport {
            path,
            fault: Some(fault),
            presence: Presence::InPlace,
            is_stalled: false,
            stats: CacheStats::default(),
        });
        active_reports.chain(absent).collect()
    }

    /// Checks whether each disk's cache file has been deleted, replaced or truncated. Calls `report(path, previous, current)` with each
    /// result.
    pub async fn check_file_presence(
        &self,
        report: fn(&std::path::Path, Presence, Presence),
    ) -> Result<(), CacheError> {
        let slots: Vec<&DiskSlot> = self.active_slots().collect();
        let mut outcome = Ok(());
        for slot in slots {
            match slot.cache.presence().await {
                Ok(current) => {
                    let previous = std::mem::replace(&mut *slot.presence.lock(), current);
                    report(slot.path(), previous, current);
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    pub(super) fn apply_memory_setting(&self) {
        let setting = self.0.memory_setting.lock();
        let default = || suggested_memory(self.sum(RawDiskCache::size_for_frames));
        self.first().set_memory(setting.unwrap_or_else(default));
    }

    pub(super) fn sum(&self, value_of: impl Fn(&RawDiskCache) -> u64) -> u64 {
        match self.single_disk() {
            Some(disk) => value_of(disk),
            None => self.active_caches().map(value_of).sum(),
        }
    }
}
