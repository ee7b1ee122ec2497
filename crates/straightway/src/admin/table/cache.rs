//! Statistics of the cache, and of the methods by which cached bytes are sent.
use std::time::Duration;

use straightway_artifacts::keep::messages::KeepLoss;
use straightway_cache::{CacheStats, MemoryStats, Presence, ZeroCopyManager, ZeroCopyStats};

use super::stat::{Kind, Stat};
use crate::admin::publishing::PublishingRoom;
use crate::storage::KeepUsage;

/// Statistics of the cache, under `cache` in `/api/stats`.
pub const CACHE: &[Stat<CacheStats>] = stats! {
    Gauge objects "" "Objects in the index. The head and each slice of a large response count as one each." |stats| stats.objects;
    Gauge bytes "bytes" "Bytes of live extents, headers included." |stats| stats.bytes;
    Gauge capacity "bytes" "Bytes that the data area holds." |stats| stats.capacity;
    Counter hits "" "Lookups that found a live object." |stats| stats.hits;
    Counter misses "" "Lookups that found no live object." |stats| stats.misses;
    Counter stores "" "Objects stored." |stats| stats.stores;
    Counter removes "" "Objects removed on request." |stats| stats.removes;
    Counter purged "" "Objects removed by purges." |stats| stats.purged;
    Counter evictions "" "Objects dropped to make room." |stats| stats.evictions;
    Counter index_evictions "" "Evictions because the index had reached its limit, and not for space." |stats| stats.index_evictions;
    Counter expired "" "Objects that were found to be expired." |stats| stats.expired;
    Counter reinsertions "" "Objects copied forward because they were in use when their region was reclaimed." |stats| stats.reinsertions;
    Counter checksum_failures "" "Objects dropped because their bytes did not match their checksum." |stats| stats.checksum_failures;
    Counter io_errors "" "Reads or writes that the system refused." |stats| stats.io_errors;
    Counter no_space "" "Stores that found no space." |stats| stats.no_space;
    Counter checkpoints "" "Index checkpoints written." |stats| stats.checkpoints;
    Counter journal_flushes "" "Times that journaled changes were flushed to the medium." |stats| stats.journal_flushes;
    Counter scrubbed_bytes "bytes" "Bytes that were read only to verify them: by the scrubber of kept files, for `--scrub-rate`, and for imports." |stats| stats.scrubbed_bytes;
};

/// Eviction counts, under `cache.evicted.REASON` in `/api/stats`.
pub const EVICTED: &[Stat<u64>] = stats! {
    Counter evicted "" "Objects dropped to make room, by reason: `space` in the file, or `index_memory`, the limit of the index." |count| *count;
};

/// The evictions of a cache, by reason.
pub(in crate::admin) fn evictions_by_reason(cache: &CacheStats) -> [(&'static str, u64); 2] {
    let space = cache.evictions.saturating_sub(cache.index_evictions);
    [("space", space), ("index_memory", cache.index_evictions)]
}

/// The statistic that shows whether the cache file is still in place, under `cache` in `/api/stats`.
pub const CACHE_FILE: &[Stat<Presence>] = stats! {
    Gauge file_in_place "" "Whether the cache file is still at its path, with its full length; 0: it was deleted, replaced or truncated, and `/health/ready` says what to do." |found| u64::from(*found == Presence::InPlace);
};

/// Statistics of the kept files, which are protected from eviction.
#[derive(Debug)]
pub(in crate::admin) struct KeepStats {
    pub(super) keep_space: KeepUsage,
    /// The room for further keeps in the whole site.
    pub(super) free_bytes: u64,
    pub(super) publishing: PublishingRoom,
    pub(super) losses: Vec<KeepLoss>,
    /// The number of keeps (sets of files protected from eviction) that have too few replicas.
    pub(super) short_keeps: usize,
    pub(super) oldest_check_age: Duration,
}

/// Statistics of the kept (eviction-protected) files, under `cache` in `/api/stats`.
pub(in crate::admin) const KEEP_STATS: &[Stat<KeepStats>] = stats! {
    Gauge kept_bytes "bytes" "Space that is set aside for kept files, whether they are stored yet or not." |keeps| keeps.keep_space.protected_bytes;
    Gauge keep_limit_bytes "bytes" "The most that may be kept: about three quarters of the capacity." |keeps| keeps.keep_space.limit_bytes;
    Gauge keep_room_bytes "bytes" "Room for further keeps. In a cluster, that of all voters for one replica of each file." |keeps| keeps.free_bytes;
    Gauge keep_room_fullness "" "On a node with own names or versions, 1: the room for keeps is nearly full, 2: it is full, and publishing fails. Otherwise 0." |keeps| keeps.publishing.keeps.as_ref().map_or(0, |warning| warning.fullness as u64);
    Gauge spool_fullness "" "On a node that takes uploads of packages, 1: the disk of the data directory is nearly full, 2: it is full, and uploads fail. Otherwise 0." |keeps| keeps.publishing.spool.as_ref().map_or(0, |warning| warning.fullness as u64);
    Gauge kept_lost_files "" "Kept files that are missing, or to which no route leads, and one for each other keep that clients do not get. In a cluster, those of all members. Health names their keeps." |keeps| keeps.losses.iter().map(|loss| loss.files).fold(0, u64::saturating_add);
    Gauge kept_lost_bytes "bytes" "The length of the kept files that are missing." |keeps| keeps.losses.iter().map(|loss| loss.bytes).fold(0, u64::saturating_add);
    Gauge keeps_short "" "Keeps of a cluster whose files have too few replicas on voters that answer. Health says why." |keeps| keeps.short_keeps as u64;
    Gauge kept_check_age_seconds "seconds" "Age of the oldest check of this node's kept files. The scrubber reads each one back from the disk every two weeks." |keeps| keeps.oldest_check_age.as_secs();
};

/// Statistics of the memory for the bodies of large objects, under `memory` in `/api/stats`.
pub(in crate::admin) const MEMORY_STATS: &[Stat<MemoryStats>] = stats! {
    Gauge setting "bytes" "The most memory for the bodies of large objects: `--memory`, or its default." |stats| stats.setting;
    Gauge limit "bytes" "The part of the setting that they may take now; less while the system is short of memory." |stats| stats.limit;
    Gauge resident "bytes" "Memory that they take." |stats| stats.resident;
    Gauge lent "bytes" "The part of that memory which readers and writers hold." |stats| stats.lent;
    Counter hit_bytes "bytes" "Bytes of large objects that readers found in this memory." |stats| stats.bytes_from_memory;
    Counter miss_bytes "bytes" "Bytes that were read from the disk into it for a reader." |stats| stats.bytes_from_disk;
};

/// Statistics of the methods by which stored bytes are sent, under `zero_copy` in `/api/stats`.
pub const ZERO_COPY: &[Stat<ZeroCopyStats>] = stats! {
    Counter mmap_reads "" "Reads answered by a slice of the mapping or of a frame." |stats| stats.mmap_reads;
    Counter mmap_bytes "bytes" "Bytes of those reads." |stats| stats.mmap_bytes;
    Counter sendfile_transfers "" "Transfers by sendfile, or of frames by vmsplice: responses, and calls that send a slice." |stats| stats.sendfile_transfers;
    Counter sendfile_bytes "bytes" "Bytes of those transfers." |stats| stats.sendfile_bytes;
    Counter mmap_skipped "" "Reads that did not use the mapping because the object is below the threshold." |stats| stats.mmap_skipped;
    Counter writev_transfers "" "Transfers by writev out of the mapping or a frame." |stats| stats.writev_transfers;
    Counter writev_bytes "bytes" "Bytes of those transfers." |stats| stats.writev_bytes;
    Counter pread_reads "" "Reads by pread into a pooled buffer." |stats| stats.pread_reads;
    Counter pread_bytes "bytes" "Bytes of those reads." |stats| stats.pread_bytes;
    Counter bytes_copied "bytes" "Bytes copied in user space on their way to a reader." |stats| stats.bytes_copied;
    Counter bytes_served "bytes" "Bytes handed to readers by any path." |stats| stats.bytes_served;
    Counter cold_reads "" "Windows that had to be read from the device before they were served." |stats| stats.cold_reads;
    Counter blocked_sends "" "Sends that waited for the disk for a timer tick (1 to 10 ms) or longer, because the system dropped a page right after it was found in memory." |_| ZeroCopyManager::blocked_sends();
    Gauge pins_held "" "Extents pinned at this moment." |stats| stats.pins_held;
};
