//! Chooses how bytes leave the cache: by `pread`, from the mapping, or by `sendfile`.
//!
//! Bodies below [`ZeroCopyConfig::mmap_threshold`] are read by `pread` into a pooled buffer, and larger ones are served from the mapping.
//! In adaptive mode this is only the initial choice. Each size class (a power of two) tracks a moving average of each method's cost, uses
//! the cheapest method, and occasionally tries the others. Bodies at or above the threshold never use `pread`, because callers rely on them
//! not being copied. From 256 KiB on, they use `sendfile` wherever it is allowed.
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::stats::ZeroCopyStats;

/// A byte range of the cache file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileRange {
    /// The file offset of the range's first byte.
    pub offset: u64,
    /// The range's length in bytes.
    pub len: u64,
}

/// The methods for sending cached bytes to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReadPath {
    /// `pread` into a pooled buffer, then a plain write: one copy.
    Pread,
    /// A slice of the mapping, written with `writev`: no copy in user space.
    Mapped,
    /// `sendfile` from the file to the socket, so the bytes never enter user space. It is disabled on systems where reusing disk space
    /// could change bytes still queued on a socket. There, [`CacheInfo::sendfile`] is false and [`try_sendfile`] fails with
    /// [`Unsupported`].
    ///
    /// [`Unsupported`]: std::io::ErrorKind::Unsupported
    /// [`try_sendfile`]: crate::RawDiskCache::try_sendfile
    /// [`CacheInfo::sendfile`]: crate::CacheInfo::sendfile
    Sendfile,
}

/// Settings of the zero-copy paths. All of them can be changed while the cache is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ZeroCopyConfig {
    /// Objects of at least this many bytes are mapped (default 64 KiB).
    pub mmap_threshold: usize,
    /// Whether `sendfile` may be used (default true).
    pub enable_sendfile: bool,
    /// Whether to choose the [`ReadPath`] for each size class from measured costs, with `mmap_threshold` as the starting point (default
    /// true). Bodies of 256 KiB or more always use `sendfile` where it is allowed.
    ///
    /// [`lookup_zero_copy`](crate::RawDiskCache::lookup_zero_copy) and [`sendfile_to_socket`](crate::RawDiskCache::sendfile_to_socket)
    /// adapt only at the default `mmap_threshold`.
    pub adaptive: bool,
}

impl ZeroCopyConfig {
    /// Whether lookups and transfers of whole objects follow measured costs. A caller that sets a threshold relies on it.
    pub(crate) fn adapts_whole_objects(self) -> bool {
        self.adaptive && self.mmap_threshold == Self::default().mmap_threshold
    }
}

impl Default for ZeroCopyConfig {
    fn default() -> Self {
        Self { mmap_threshold: 64 * 1024, enable_sendfile: true, adaptive: true }
    }
}

/// Chooses the [`ReadPath`] for each read, and counts reads and bytes. All methods are lock-free.
#[derive(Debug)]
pub struct ZeroCopyManager {
    mmap_threshold: AtomicUsize,
    enable_sendfile: AtomicBool,
    adaptive: AtomicBool,
    /// Whether the file is memory-mapped and the cache can track which mapped pages are verified.
    tracks_pages: bool,
    is_sendfile_safe: bool,
    size_classes: Vec<SizeClass>,
    /// The costs of lookups. They include no write to a socket, so they cannot be compared with those of transfers.
    lookup_classes: Vec<SizeClass>,
    pub(crate) counters: ZeroCopyCounters,
}

/// The raw counters behind [`ZeroCopyStats`].
#[derive(Debug, Default)]
pub(crate) struct ZeroCopyCounters {
    pub(crate) mmap_reads: AtomicU64,
    pub(crate) mmap_bytes: AtomicU64,
    pub(crate) sendfile_transfers: AtomicU64,
    pub(crate) sendfile_bytes: AtomicU64,
    pub(crate) mmap_skipped: AtomicU64,
    pub(crate) writev_transfers: AtomicU64,
    pub(crate) writev_bytes: AtomicU64,
    pub(crate) pread_reads: AtomicU64,
    pub(crate) pread_bytes: AtomicU64,
    pub(crate) bytes_copied: AtomicU64,
    pub(crate) cold_reads: AtomicU64,
}

/// The number of sends that waited for the disk, for [`ZeroCopyManager::blocked_sends`].
static BLOCKED_SENDS: AtomicU64 = AtomicU64::new(0);

impl ZeroCopyManager {
    /// Returns the number of sends that blocked on a disk read, because the OS evicted a page between the residency check and the send.
    /// Covers all caches in this process. Waits shorter than a timer tick (1 to 10 ms) may be missed.
    pub fn blocked_sends() -> u64 {
        BLOCKED_SENDS.load(Ordering::Relaxed)
    }

    pub(crate) fn count_blocked_send() {
        BLOCKED_SENDS.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn new(config: ZeroCopyConfig, tracks_pages: bool, is_sendfile_safe: bool) -> Self {
        Self {
            mmap_threshold: AtomicUsize::new(config.mmap_threshold),
            enable_sendfile: AtomicBool::new(config.enable_sendfile),
            adaptive: AtomicBool::new(config.adaptive),
            tracks_pages,
            is_sendfile_safe,
            size_classes: (0..SIZE_CLASSES).map(|_| SizeClass::default()).collect(),
            lookup_classes: (0..SIZE_CLASSES).map(|_| SizeClass::default()).collect(),
            counters: ZeroCopyCounters::default(),
        }
    }

    /// The current settings.
    pub fn config(&self) -> ZeroCopyConfig {
        ZeroCopyConfig {
            mmap_threshold: self.mmap_threshold.load(Ordering::Relaxed),
            enable_sendfile: self.enable_sendfile.load(Ordering::Relaxed),
            adaptive: self.adaptive.load(Ordering::Relaxed),
        }
    }

    /// Changes the settings, for reads that start from now on.
    pub fn set_config(&self, config: ZeroCopyConfig) {
        self.mmap_threshold.store(config.mmap_threshold, Ordering::Relaxed);
        self.enable_sendfile.store(config.enable_sendfile, Ordering::Relaxed);
        self.adaptive.store(config.adaptive, Ordering::Relaxed);
    }

    /// Chooses how to send a body of `len` bytes.
    pub fn choose(&self, len: u64) -> ReadPath {
        self.choose_with_config(self.config(), len)
    }

    /// Chooses how to send a body of `len` bytes. Equivalent to [`Self::choose`], since `_local` is ignored. Use
    /// [`Object::way_to_send`](crate::Object::way_to_send) to take memory pressure into account too.
    pub fn choose_for(&self, len: u64, _local: bool) -> ReadPath {
        self.choose(len)
    }

    /// Whether `sendfile` is safe, and the settings select it for `len` bytes. Ignores measured costs.
    pub(crate) fn prefers_sendfile(&self, len: u64) -> bool {
        self.is_sendfile_safe && self.prefers_zero_copy(len)
    }

    /// Whether the settings select zero-copy sending for `len` bytes: `enable_sendfile && len >= mmap_threshold`.
    pub(crate) fn prefers_zero_copy(&self, len: u64) -> bool {
        let config = self.config();
        config.enable_sendfile && len >= config.mmap_threshold as u64
    }

    pub(crate) fn choose_with_config(&self, config: ZeroCopyConfig, len: u64) -> ReadPath {
        if !self.tracks_pages {
            return ReadPath::Pread;
        }
        let reaches_threshold = len >= config.mmap_threshold as u64;
        let allows_sendfile = self.is_sendfile_safe && config.enable_sendfile;
        let initial_path = match (reaches_threshold, allows_sendfile) {
            (false, _) => ReadPath::Pread,
            (true, true) => ReadPath::Sendfile,
            (true, false) => ReadPath::Mapped,
        };
        let path = if config.adaptive
            && !(initial_path == ReadPath::Sendfile && len >= ALWAYS_SENDFILE_BYTES)
        {
            self.class(len).choose(initial_path, [!reaches_threshold, true, allows_sendfile])
        } else {
            initial_path
        };
        if path == ReadPath::Pread {
            self.count_skipped();
        }
        path
    }

    /// Chooses between copying and mapping for an adaptive lookup of `len` bytes, which are below the threshold.
    pub(crate) fn choose_lookup(&self, len: u64) -> ReadPath {
        self.lookup_classes[class_index(len)]
            .choose(ReadPath::Pread, [true, self.tracks_pages, false])
    }

    pub(crate) fn observe_lookup(&self, path: ReadPath, len: u64, cost: Duration) {
        let cost_ns = u64::try_from(cost.as_nanos()).unwrap_or(u64::MAX);
        self.lookup_classes[class_index(len)].observe(path, cost_ns);
    }

    /// Records the cost of a transfer for the adaptive mode: `cost_ns` spent in system calls for a body of `len` bytes.
    pub fn observe(&self, path: ReadPath, len: u64, cost_ns: u64) {
        self.class(len).observe(path, cost_ns);
    }

    /// Records the cost of serving `len` bytes with `pread`, for the adaptive mode. The cost is the read time `copy_ns` plus the socket
    /// write, which is estimated as the average cost of [`ReadPath::Mapped`].
    pub(crate) fn observe_copy(&self, len: u64, copy_ns: u64) {
        let class = self.class(len);
        let write_ns = class.cost_ns[ReadPath::Mapped as usize].load(Ordering::Relaxed);
        class.observe(ReadPath::Pread, copy_ns.saturating_add(write_ns));
    }

    /// Counts a transfer of `bytes` by `path`.
    pub fn record(&self, path: ReadPath, bytes: u64) {
        let (calls, total_bytes) = match path {
            ReadPath::Pread => (&self.counters.pread_reads, &self.counters.pread_bytes),
            ReadPath::Mapped => {
                self.count_mapped(bytes);
                (&self.counters.writev_transfers, &self.counters.writev_bytes)
            }
            ReadPath::Sendfile => {
                (&self.counters.sendfile_transfers, &self.counters.sendfile_bytes)
            }
        };
        calls.fetch_add(1, Ordering::Relaxed);
        total_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn count_mapped(&self, bytes: u64) {
        self.counters.mmap_reads.fetch_add(1, Ordering::Relaxed);
        self.counters.mmap_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn count_copied(&self, bytes: u64) {
        self.counters.bytes_copied.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn count_skipped(&self) {
        self.counters.mmap_skipped.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_cold(&self) {
        self.counters.cold_reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns a snapshot of the counters. `pins_held` is always 0 here, because only the cache knows that value.
    pub fn stats(&self) -> ZeroCopyStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.counters;
        ZeroCopyStats {
            mmap_reads: read(&counters.mmap_reads),
            mmap_bytes: read(&counters.mmap_bytes),
            sendfile_transfers: read(&counters.sendfile_transfers),
            sendfile_bytes: read(&counters.sendfile_bytes),
            mmap_skipped: read(&counters.mmap_skipped),
            writev_transfers: read(&counters.writev_transfers),
            writev_bytes: read(&counters.writev_bytes),
            pread_reads: read(&counters.pread_reads),
            pread_bytes: read(&counters.pread_bytes),
            bytes_copied: read(&counters.bytes_copied),
            bytes_served: read(&counters.mmap_bytes)
                + read(&counters.sendfile_bytes)
                + read(&counters.pread_bytes),
            cold_reads: read(&counters.cold_reads),
            pins_held: 0,
        }
    }

    fn class(&self, len: u64) -> &SizeClass {
        &self.size_classes[class_index(len)]
    }
}

fn class_index(len: u64) -> usize {
    ((64 - len.leading_zeros()) as usize).min(SIZE_CLASSES - 1)
}

/// From this body length on, the adaptive mode tries no alternatives to `sendfile`, because a copy costs far more than the extra system
/// call.
const ALWAYS_SENDFILE_BYTES: u64 = 256 * 1024;
/// The number of size classes, which cover bodies of up to 2^47 bytes.
const SIZE_CLASSES: usize = 48;
/// Number of transfers that use the initial [`ReadPath`] before alternatives are tried.
const WARM_UP_TRANSFERS: u64 = 64;
/// One in this many transfers tries an alternative [`ReadPath`] to measure its cost.
const EXPLORE_EVERY: u64 = 64;
/// Each new sample has the weight `1 / 2^AVERAGE_SHIFT` (1/16) in the moving average.
const AVERAGE_SHIFT: u32 = 4;

/// The measured cost of each [`ReadPath`] for one body size class. Concurrent updates may lose a sample, which is harmless.
#[derive(Debug, Default)]
struct SizeClass {
    choice_count: AtomicU64,
    cost_ns: [AtomicU64; 3],
}

const PATHS: [ReadPath; 3] = [ReadPath::Pread, ReadPath::Mapped, ReadPath::Sendfile];

impl SizeClass {
    fn choose(&self, initial_path: ReadPath, is_allowed: [bool; 3]) -> ReadPath {
        let choice_count = self.choice_count.fetch_add(1, Ordering::Relaxed);
        if choice_count < WARM_UP_TRANSFERS {
            return initial_path;
        }
        let candidates = || PATHS.into_iter().filter(|path| is_allowed[*path as usize]);
        if choice_count.is_multiple_of(EXPLORE_EVERY) {
            let candidate_count = candidates().count().max(1) as u64;
            let index =
                usize::try_from((choice_count / EXPLORE_EVERY) % candidate_count).unwrap_or(0);
            return candidates().nth(index).unwrap_or(initial_path);
        }
        candidates()
            .filter_map(|path| {
                let cost = self.cost_ns[path as usize].load(Ordering::Relaxed);
                (cost > 0).then_some((cost, path))
            })
            .min_by_key(|(cost, _)| *cost)
            .map_or(initial_path, |(_, path)| path)
    }

    fn observe(&self, path: ReadPath, cost_ns: u64) {
        let average = &self.cost_ns[path as usize];
        let old = average.load(Ordering::Relaxed);
        let sample = cost_ns.max(1);
        // Cap the sample so that it can at most double the average. An outlier may be a scheduling delay, which is not a cost of the path.
        let new = if old == 0 {
            sample
        } else {
            old - (old >> AVERAGE_SHIFT) + (sample.min(old.saturating_mul(16)) >> AVERAGE_SHIFT)
        };
        average.store(new.max(1), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manager(adaptive: bool, sendfile_safe: bool) -> ZeroCopyManager {
        ZeroCopyManager::new(
            ZeroCopyConfig { adaptive, ..ZeroCopyConfig::default() },
            true,
            sendfile_safe,
        )
    }

    #[test]
    fn the_threshold_decides_when_not_adaptive_and_can_change_at_run_time() {
        let m = manager(false, true);
        assert_eq!(m.choose(65_535), ReadPath::Pread);
        assert_eq!(m.choose(65_536), ReadPath::Sendfile);
        m.set_config(ZeroCopyConfig {
            mmap_threshold: 1024,
            enable_sendfile: false,
            adaptive: false,
        });
        assert_eq!(m.choose(1023), ReadPath::Pread);
        assert_eq!(m.choose(1024), ReadPath::Mapped);
    }

    #[test]
    fn an_unsafe_sendfile_is_never_chosen_and_no_mapping_means_pread() {
        let m = manager(true, false);
        for turn in 0..10_000 {
            m.observe(ReadPath::Sendfile, 1 << 20, 1);
            assert_ne!(m.choose(1 << 20), ReadPath::Sendfile, "turn {turn}");
        }
        let unmapped = ZeroCopyManager::new(ZeroCopyConfig::default(), false, true);
        assert_eq!(unmapped.choose(1 << 30), ReadPath::Pread);
    }

    #[test]
    fn adaptive_finds_the_cheapest_way_and_follows_a_change() {
        let m = manager(true, true);
        let run = |cost: fn(ReadPath) -> u64| {
            let mut last = [0u32; 3];
            for turn in 0..40_000 {
                let path = m.choose(100_000);
                m.observe(path, 100_000, cost(path));
                if turn >= 30_000 {
                    last[path as usize] += 1;
                }
            }
            last
        };
        let mapped_cheap = run(|path| if path == ReadPath::Mapped { 10_000 } else { 20_000 });
        assert!(mapped_cheap[ReadPath::Mapped as usize] > 9_000, "{mapped_cheap:?}");
        assert_eq!(mapped_cheap[ReadPath::Pread as usize], 0, "no copy at or above the threshold");
        let sendfile_cheap = run(|path| if path == ReadPath::Sendfile { 5_000 } else { 20_000 });
        assert!(sendfile_cheap[ReadPath::Sendfile as usize] > 9_000, "{sendfile_cheap:?}");
    }

    #[test]
    fn local_peers_get_sendfile_and_long_bodies_nothing_else() {
        let m = manager(true, true);
        m.observe(ReadPath::Sendfile, 100_000, 1000);
        m.observe(ReadPath::Mapped, 100_000, 2000);
        let by_reference = (0..1000).filter(|_| m.choose_for(100_000, true) == ReadPath::Sendfile);
        assert!(by_reference.count() > 950);
        m.observe(ReadPath::Mapped, ALWAYS_SENDFILE_BYTES, 1);
        assert!((0..1000).all(|_| m.choose_for(ALWAYS_SENDFILE_BYTES, true) == ReadPath::Sendfile));
    }

    #[test]
    fn lookups_follow_their_own_costs_for_each_size() {
        let m = manager(true, true);
        for (len, cheaper) in [(1000, ReadPath::Pread), (50_000, ReadPath::Mapped)] {
            m.observe(ReadPath::Mapped, len, 1);
            let is_cheaper = |_: &u32| {
                let path = m.choose_lookup(len);
                m.observe_lookup(
                    path,
                    len,
                    Duration::from_micros(if path == cheaper { 2 } else { 3 }),
                );
                path == cheaper
            };
            assert!((0..1000).filter(is_cheaper).count() > 900, "{len}");
        }
    }

    #[test]
    fn counters_add_up() {
        let m = manager(true, true);
        m.record(ReadPath::Pread, 10);
        m.record(ReadPath::Mapped, 20);
        m.record(ReadPath::Sendfile, 30);
        let stats = m.stats();
        assert_eq!(stats.bytes_served, 60);
        assert_eq!((stats.mmap_reads, stats.mmap_bytes, stats.writev_transfers), (1, 20, 1));
    }
}
