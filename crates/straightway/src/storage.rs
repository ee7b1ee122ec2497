//! [`Storage`], which presents all of a node's cache disks to the rest of the program as one cache.
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use straightway_artifacts::{KeepStorage, disk_policy};
use straightway_buffer::PoolStats;
use straightway_cache::{
    CacheBuilder, CacheError, CacheInfo, CacheStats, DiskReport, DiskWalk, DiskWatch, Disks,
    Expect, MemoryStats, Object, ObjectMeta, Observer, Presence, Purge, RawDiskCache, ReadPath,
    SegmentInfo, SendOutcome, StoreOptions, ZeroCopyConfig, ZeroCopyManager, ZeroCopyStats,
};
use straightway_cluster::node::weighted_rank;
use straightway_mirrors::Sha256;
use straightway_proxy::{MissedPurgeCause, ResponseStore, TimedWriter};

use crate::config::disks::default_data_dir;
use crate::config::groups::{self, Settings};
use crate::config::settings::DiskSettings;

/// A disk counts as stalled if it completes no operation for this long. The node then reports "not ready", and uploads and deletes fail.
/// Proxied requests use a shorter timeout, because they can fall back to the origin.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// An upload larger than this, or of unknown length, gets the longer [`LONG_UPLOAD_TIMEOUT`] for disk stalls, because it is costly to
/// retry.
const LONG_UPLOAD_BYTES: u64 = 16 << 20;
/// How long an upload of large or unknown size waits for a stalled disk before it fails.
const LONG_UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The name of a marker file in the data folder. It records that a purge of cached responses did not reach the disk in time.
const PURGE_MARKER: &str = "overdue-purges";
/// The name of the file in the data folder that records which disks were missing while the node ran.
const DISKS_FILE: &str = "disks";
/// The name of the file in the data folder that records soft purges, which mark responses as stale without deleting them.
const SOFT_PURGES_FILE: &str = "soft-purges";
/// The cache key under which the soft purges are saved at shutdown, so that a backup of the cache file includes them. Client keys cannot
/// start with U+0001.
const SOFT_PURGES_KEY: &str = "\u{1}soft-purges";
/// The TTL of the list of soft purges that is saved in the cache at shutdown. It is 100 years, so that the default `--ttl` cannot expire
/// the list.
const SOFT_PURGES_TTL: Duration = Duration::from_hours(100 * 365 * 24);

/// One cache file or block device.
pub(crate) type Disk = RawDiskCache;

/// The storage of a node. Clones share it.
///
/// An operation on one key goes to the disk that [`Disks`] chooses. The other operations concern all disks.
/// Changes fail with [`CacheError::Stalled`] after [`STALL_TIMEOUT`].
#[derive(Debug, Clone)]
pub(crate) struct Storage {
    disks: Disks,
    disk_watch: DiskWatch,
    responses: ResponseStore,
    opener: Arc<DiskOpener>,
}

/// Holds the startup settings with which every disk is opened, including disks added later.
#[derive(Debug)]
struct DiskOpener {
    storage_settings: groups::StorageSettings,
    is_member: bool,
    zero_copy: ZeroCopyConfig,
    observer: Arc<dyn Observer>,
}

/// The cache space used by kept (eviction-protected) files, and the limit on that space.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeepUsage {
    /// The number of bytes currently protected from eviction.
    pub(crate) protected_bytes: u64,
    pub(crate) limit_bytes: u64,
}

impl DiskOpener {
    /// Creates the cache builder for `disk`. `size_defaults` applies if `disk` specifies no size.
    fn builder(
        &self,
        disk: &DiskSettings,
        size_defaults: &groups::StorageSettings,
    ) -> CacheBuilder {
        let storage_settings = &self.storage_settings;
        let mut builder = Disk::builder(&disk.path)
            .block_size(storage_settings.block_size)
            // Disable the default TTL on a cluster member, because the cluster's catalogue sets each object's expiry for all members.
            .ttl(if self.is_member { Duration::ZERO } else { storage_settings.ttl })
            .io(storage_settings.io)
            .format(storage_settings.format)
            .verify_ahead(storage_settings.verify_ahead)
            .scrub_rate(storage_settings.scrub_rate)
            .zero_copy(self.zero_copy)
            .observer(self.observer.clone());
        if let Some(bytes) = storage_settings.index_memory {
            builder = builder.index_memory(bytes);
        }
        // Round the size down to whole blocks, because a value such as `1.5GB` is seldom a multiple of the block size.
        let disk_size =
            disk.size.map(|bytes| bytes - bytes % u64::from(storage_settings.block_size.max(1)));
        if let Some(bytes) = disk_size.or(size_defaults.size) {
            builder = builder.size(bytes);
        } else if let Some(percent) = size_defaults.size_percent {
            builder = builder.size_share(percent);
        }
        if let Some(bytes) = storage_settings.max_object {
            builder = builder.max_object(bytes);
        }
        builder
    }
}

/// Opening and closing the cache files.
impl Storage {
    /// Creates a builder for the first configured cache file. Only the path and block size are set.
    pub(crate) fn builder(storage_settings: &groups::StorageSettings) -> CacheBuilder {
        Disk::builder(&storage_settings.path).block_size(storage_settings.block_size)
    }

    /// Opens or creates the cache files.
    pub(crate) async fn open_files(
        settings: &Settings,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, CacheError> {
        let Settings { storage: storage_settings, cluster, live, .. } = settings;
        let is_member = cluster.is_some();
        let zero_copy = live.zero_copy;
        let opener = Arc::new(DiskOpener {
            storage_settings: storage_settings.clone(),
            is_member,
            zero_copy,
            observer,
        });
        let builders = storage_settings
            .disks
            .iter()
            .map(|disk| opener.builder(disk, storage_settings))
            .collect();
        let mut policy = disk_policy();
        policy.expects_keeps = live.routing.routes.iter().any(|route| route.mirror.is_some());
        policy.is_stopgap = ResponseStore::is_withdrawal;
        // `has_other_record` lets a single-disk member start without its records of kept files. That is safe because the cluster also
        // stores them, and the member detects a replaced disk.
        policy.has_other_record = is_member && storage_settings.disks.len() == 1;
        let (disks, has_same_first_disk) = Disks::open_with(
            builders,
            storage_settings.data_dir.join(DISKS_FILE),
            weighted_rank,
            policy,
        )
        .await?;
        let responses =
            ResponseStore::new(disks.clone()).with_max_object_bytes(storage_settings.max_object);
        let responses =
            responses.with_soft_purges(storage_settings.data_dir.join(SOFT_PURGES_FILE)).await;
        let responses = responses.with_secrets(storage_settings.data_dir.join("key-secrets")).await;
        let responses = responses.with_xet_state_files(storage_settings.data_dir.join("xet")).await;
        let responses = responses.with_centres(storage_settings.data_dir.join("centres")).await;
        let responses =
            responses.with_purge_marker(storage_settings.data_dir.join(PURGE_MARKER)).await;
        let storage = Self { disk_watch: disks.watch().clone(), disks, responses, opener };
        storage.set_memory(live.memory);
        storage.restore_soft_purges().await;
        let data_dir = &storage_settings.data_dir;
        let is_beside_first_disk = *data_dir == storage_settings.path.with_extension("data")
            || default_data_dir(&storage_settings.disks, is_member).as_ref() == Some(data_dir);
        if !has_same_first_disk && is_beside_first_disk {
            storage.replace_data_folder(storage_settings).await?;
        }
        Ok(storage)
    }

    /// Opens the disks in `storage_settings` that are not in use yet, and forgets missing disks that `storage_settings` no longer lists.
    pub(crate) async fn add_disks(
        &self,
        storage_settings: &groups::StorageSettings,
    ) -> Result<(), CacheError> {
        for disk in &storage_settings.disks {
            self.disks.add(self.opener.builder(disk, storage_settings)).await?;
        }
        self.disks
            .retain_absent(|path| storage_settings.disks.iter().any(|disk| disk.path == path));
        Ok(())
    }

    /// Recovers from a change of the data folder. By default, that folder is next to the first disk, so a different first disk means a new
    /// folder. The new folder lacks the purges that the old folder recorded.
    ///
    /// Marks all cached responses as stale. If an old folder shows that a purge never reached the disk, also reports the missed purge to
    /// the response store.
    async fn replace_data_folder(
        &self,
        storage_settings: &groups::StorageSettings,
    ) -> Result<(), CacheError> {
        tracing::warn!(
            "the default --data-dir has changed with the first disk, so all responses are stale; name one that outlasts the disks"
        );
        if let Err(error) = self.responses.purge_softly(&Purge::All).await {
            tracing::debug!(%error, "the next start makes all responses stale again");
        }
        let marker_path = |disk: &DiskSettings| disk.path.with_extension("data").join(PURGE_MARKER);
        if storage_settings.disks.iter().any(|disk| marker_path(disk).exists()) {
            let result = self.responses.handle_missed_purges(MissedPurgeCause::Overdue).await;
            let operation = "making up for overdue purges";
            let path = storage_settings.data_dir.clone();
            result.map_err(|source| CacheError::Io { what: operation, path, source })?;
        }
        Ok(())
    }

    /// Restores the soft purges that the last shutdown saved in the cache file, and deletes the saved copy.
    async fn restore_soft_purges(&self) {
        let disk = self.disk_of(SOFT_PURGES_KEY);
        let saved_purges = match disk.contains(SOFT_PURGES_KEY).await {
            Ok(false) => return,
            // If the saved list is unreadable, import an empty buffer, which marks all responses as stale to be safe.
            _ => disk
                .lookup(SOFT_PURGES_KEY)
                .await
                .inspect_err(|error| tracing::debug!(%error, "the soft purges cannot be read"))
                .ok()
                .flatten()
                .unwrap_or_default(),
        };
        if let Err(error) = self.responses.import_soft_purges(&saved_purges).await {
            tracing::warn!(%error, "a crash would undo the soft purges; check --data-dir");
        }
        if let Err(error) = self.disks.discard(&[SOFT_PURGES_KEY.to_owned()]).await {
            tracing::debug!(%error, "the copy of the soft purges stays in the cache file");
        }
    }

    /// Saves the soft purges in the cache file. Done only at shutdown, because a running node could evict or purge the copy.
    async fn save_soft_purges(&self) -> Result<(), CacheError> {
        let Some(soft_purges) = self.responses.export_soft_purges() else { return Ok(()) };
        let options = StoreOptions { ttl: Some(SOFT_PURGES_TTL), ..StoreOptions::default() };
        let len = Some(soft_purges.len() as u64);
        let mut writer = self.disks.writer_up_to(u64::MAX, SOFT_PURGES_KEY, len, options).await?;
        writer.write(&soft_purges).await?;
        writer.finish(None).await.map(drop)
    }

    /// Writes a last checkpoint and stops the background threads.
    pub(crate) fn close(&self) -> BoxFuture<'_, Result<(), CacheError>> {
        Box::pin(async move {
            let are_purges_settled = self
                .disk_watch
                .limit(STALL_TIMEOUT, || self.disks.retry_failed_purges())
                .await
                .is_ok();
            if let Err(error) =
                self.disk_watch.limit(STALL_TIMEOUT, || self.save_soft_purges()).await
            {
                tracing::warn!(%error, "the cache file lacks the soft purges; back up their file in --data-dir too");
            }
            self.disks.close().await?;
            if are_purges_settled {
                self.responses.remove_purge_marker().await;
            }
            Ok(())
        })
    }

    /// Sets the size of the in-memory cache for large bodies, which all disks share. `None` selects the default.
    pub(crate) fn set_memory(&self, bytes: Option<u64>) {
        self.disks.set_memory(bytes);
    }

    /// Returns a hash that uniquely identifies this cache. It does not change when disks are added or removed.
    pub(crate) fn identity(&self) -> [u8; 32] {
        Sha256::new().chain_update("identity").chain_update(self.disks.secret()).finalize()
    }

    /// Returns the path of the data folder.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.opener.storage_settings.data_dir
    }

    /// Returns the store of cached origin responses.
    pub(crate) fn responses(&self) -> &ResponseStore {
        &self.responses
    }

    /// Returns the first disk, which the public API exposes to programs that embed a node.
    pub(crate) fn first_disk(&self) -> &Disk {
        self.disks.first()
    }
}

/// Operations on one key.
impl Storage {
    /// Returns the disk responsible for `key`.
    fn disk_of(&self, key: &str) -> &Disk {
        self.disks.disk_of(key)
    }

    /// Whether an object may exist or be uploading under `key`. Never waits for the disk.
    pub(crate) fn may_hold(&self, key: &str) -> bool {
        self.disks.may_contain(key)
    }

    /// Opens an object for reading. Counts a hit or a miss.
    pub(crate) fn open<'a>(
        &'a self,
        key: &'a str,
    ) -> impl Future<Output = Result<Option<Object>, CacheError>> + 'a {
        self.disk_of(key).open(key)
    }

    /// Opens an object so that a write's precondition can be checked against it. Fails if the disk stalls for [`STALL_TIMEOUT`].
    pub(crate) async fn open_to_change(&self, key: &str) -> Result<Option<Object>, CacheError> {
        self.disk_watch.limit(STALL_TIMEOUT, || self.open(key)).await
    }

    /// Returns an object's metadata and attributes, without marking it as recently used.
    pub(crate) async fn describe(
        &self,
        key: &str,
    ) -> Result<Option<(ObjectMeta, Bytes)>, CacheError> {
        self.disk_watch.limit(STALL_TIMEOUT, || self.disk_of(key).describe(key)).await
    }

    /// Returns an object's metadata for a listing, even if it is a stale response. Does not mark it as recently used.
    pub(crate) async fn meta_for_listing(
        &self,
        key: &str,
    ) -> Result<Option<ObjectMeta>, CacheError> {
        self.disk_watch.limit(STALL_TIMEOUT, || self.disk_of(key).stat_listed(key)).await
    }

    /// Returns whether an object exists under `key`, and marks it as recently used.
    pub(crate) async fn touch(&self, key: &str) -> Result<bool, CacheError> {
        self.disk_watch.limit(STALL_TIMEOUT, || self.disk_of(key).touch(key)).await
    }

    /// Starts to store a body of known or unknown length.
    pub(crate) async fn writer(
        &self,
        key: &str,
        len: Option<u64>,
        options: StoreOptions,
    ) -> Result<TimedWriter, CacheError> {
        let open_writer = || self.disks.writer_up_to(self.disks.max_object(), key, len, options);
        let writer = TimedWriter::begin(&self.disk_watch, STALL_TIMEOUT, open_writer).await?;
        let is_large = len.is_none_or(|len| len > LONG_UPLOAD_BYTES);
        Ok(writer.with_timeout(if is_large { LONG_UPLOAD_TIMEOUT } else { STALL_TIMEOUT }))
    }

    /// Replaces an object's attributes and TTL, keeping its body and tags.
    pub(crate) async fn renew(
        &self,
        object: &Object,
        attributes: Bytes,
        ttl: Option<Duration>,
    ) -> Result<(), CacheError> {
        let renew =
            || self.disks.renew_with_tags(object, attributes, ttl, object.meta().tags.clone());
        self.disk_watch.limit(STALL_TIMEOUT, renew).await.map(drop)
    }

    /// Durably removes the object under `key` if `precondition` holds. Returns `false` if there was no object.
    pub(crate) async fn remove_if(
        &self,
        key: &str,
        precondition: Expect,
    ) -> Result<bool, CacheError> {
        self.disk_watch.limit(STALL_TIMEOUT, || self.disks.remove_if(key, precondition)).await
    }
}

/// Operations on many keys.
impl Storage {
    /// Removes the obsolete objects under `keys`. The removal is not durable, so the objects may reappear after a crash.
    pub(crate) fn discard<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<(), CacheError>> {
        Box::pin(self.disk_watch.limit(STALL_TIMEOUT, || self.disks.discard(keys)))
    }

    /// Waits until all changes that the disks have accepted so far are visible to readers.
    pub(crate) async fn wait_for_changes(&self) -> Result<(), CacheError> {
        self.disk_watch.limit(STALL_TIMEOUT, || self.disks.wait_for_changes()).await
    }

    /// Calls `visit` with the key, size and attributes of each object under `prefixes`, like [`RawDiskCache::measure`]. Blocks the thread.
    /// Returns `false` if a disk failure made the scan incomplete.
    pub(crate) fn measure(
        &self,
        prefixes: &[String],
        needs_attributes: impl Fn(&str) -> bool,
        visit: impl FnMut(&str, u64, &[u8]),
    ) -> bool {
        self.disks.measure(prefixes, needs_attributes, visit)
    }

    /// Walks over all objects.
    pub(crate) fn walk(&self) -> DiskWalk {
        self.disks.walk()
    }

    /// Iterates over the objects whose keys start with `prefix`, beginning at `cursor`. May also yield other objects, so the caller must
    /// filter.
    pub(crate) async fn walk_prefix(&self, prefix: &str, cursor: u64) -> DiskWalk {
        self.disks.walk_prefix(prefix, cursor).await
    }

    /// Iterates over the objects tagged with `tag`, beginning at `cursor`. May also yield other objects, so the caller must filter.
    pub(crate) async fn walk_tag(&self, tag: &str, cursor: u64) -> DiskWalk {
        self.disks.walk_tag(tag, cursor).await
    }

    /// Returns up to `limit` sorted keys that start with `prefix` and come after `after`. Returns `None` while the key index is being
    /// rebuilt after a crash.
    pub(crate) fn sorted_keys<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Option<Vec<String>>> {
        Box::pin(self.disks.sorted_keys(prefix, after, limit))
    }
}

/// Operations for keeps, which protect objects from eviction. See [`RawDiskCache::keep`].
impl Storage {
    /// Returns the storage handles needed to manage keeps, the records that protect files from eviction.
    pub(crate) fn keep_storage(&self) -> KeepStorage {
        let disks = self.disks.clone();
        let watch = self.disk_watch.clone();
        KeepStorage {
            disks,
            watch,
            timeout: STALL_TIMEOUT,
            responses: self.responses().clone(),
            checks_file: self.opener.storage_settings.data_dir.join("checks"),
        }
    }

    pub(crate) fn keep_names(&self) -> Vec<String> {
        self.disks.keep_names()
    }

    pub(crate) fn keep_usage(&self) -> KeepUsage {
        KeepUsage {
            protected_bytes: self.disks.protected_bytes(),
            limit_bytes: self.disks.keep_limit(),
        }
    }
}

/// Sending to sockets. The address of a memory-mapped slice identifies its disk.
impl Storage {
    /// Whether `slice` points into a memory-mapped cache file.
    pub(crate) fn is_mapped(&self, slice: &[u8]) -> bool {
        self.disks.is_mapped(slice)
    }

    /// Whether `slice` points into a frame, one of the cache's in-memory buffers for large bodies.
    pub(crate) fn is_in_frame(&self, slice: &[u8]) -> bool {
        self.disks.is_in_frame(slice)
    }

    /// Writes `slices` to `socket` using the send method `read_path`. Never blocks on the socket or the disk, so the write may be partial.
    /// Memory-mapped bytes are verified before they are sent. `object` is the object that the slices are expected to belong to.
    pub(crate) fn send(
        &self,
        object: Option<&Object>,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
        read_path: ReadPath,
    ) -> io::Result<SendOutcome> {
        self.disks.send_verified(object, socket, slices, read_path)
    }

    /// Copies the start of a memory-mapped `slice` and verifies it. The copy does not pin any cache space. `object` is the object that the
    /// slice is expected to belong to.
    pub(crate) fn copy_mapped(
        &self,
        object: Option<Object>,
        slice: &[u8],
    ) -> impl Future<Output = Result<Bytes, CacheError>> + Send + use<> {
        self.disks.copy_mapped(object, slice)
    }

    /// Whether writes to any disk are waiting because readers have pinned all its space.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.disks.active_caches().any(Disk::is_short_of_space)
    }

    /// Returns the manager that chooses the zero-copy send method for `object`'s disk, or for an arbitrary disk if `object` is `None`.
    pub(crate) fn zero_copy<'a>(&'a self, object: Option<&'a Object>) -> &'a ZeroCopyManager {
        self.disks.zero_copy(object)
    }

    pub(crate) fn set_zero_copy(&self, config: ZeroCopyConfig) {
        self.disks.set_zero_copy(config);
    }
}

/// State and statistics, of all disks together.
impl Storage {
    /// The properties of the cache files, as found when they were opened.
    pub(crate) fn info(&self) -> CacheInfo {
        self.disks.info()
    }

    /// Counters of the cache.
    pub(crate) fn stats(&self) -> CacheStats {
        self.disks.stats()
    }

    /// Returns statistics of the in-memory cache for large bodies.
    pub(crate) fn memory_stats(&self) -> MemoryStats {
        self.disks.memory_stats()
    }

    /// Counters of the zero-copy paths.
    pub(crate) fn zero_copy_stats(&self) -> ZeroCopyStats {
        self.disks.zero_copy_stats()
    }

    /// The names and statistics of the pools of buffers, which all disks share.
    pub(crate) fn pools(&self) -> Vec<(String, PoolStats)> {
        let disk = self.disks.first();
        let mut pools = vec![(disk.buffers().name().to_owned(), disk.buffers().stats())];
        pools.extend(disk.large_buffer_pools().map(|pool| (pool.name().to_owned(), pool.stats())));
        pools
    }

    /// Returns each active disk's properties and its allocated segments, the units in which space is evicted.
    pub(crate) fn segments(&self) -> impl Iterator<Item = (&CacheInfo, Vec<SegmentInfo>)> {
        self.disks.active_caches().map(|disk| (disk.info(), disk.segments()))
    }

    /// Returns the state of every disk, including disks that are not in use.
    pub(crate) fn disk_reports(&self) -> Vec<DiskReport> {
        self.disks.reports(STALL_TIMEOUT)
    }

    /// Whether the node has exactly one disk, and no record of ever having had another.
    pub(crate) fn was_always_single_disk(&self) -> bool {
        self.disks.was_always_single_disk()
    }

    /// A number that changes when a disk joins or leaves.
    pub(crate) fn disk_set_version(&self) -> u64 {
        self.disks.active_mask()
    }

    /// Whether a disk has not finished an operation for [`STALL_TIMEOUT`].
    pub(crate) fn is_stalled(&self) -> bool {
        self.disk_watch.is_stalled(STALL_TIMEOUT)
    }

    /// Starts an empty write on each idle disk, so that [`Self::is_stalled`] detects a frozen file system even without traffic.
    pub(crate) fn probe(&self) {
        self.disks.active_caches().for_each(Disk::probe_disk);
    }

    /// Takes repeatedly failing disks out of service. See [`Disks::check`].
    pub(crate) async fn retire_failing_disks(&self) {
        self.disks.check().await;
    }

    /// Returns the disk stall detector, for reads that apply their own timeout.
    pub(crate) fn disk_watch(&self) -> &DiskWatch {
        &self.disk_watch
    }

    /// Checks whether each cache file has been deleted, replaced or truncated. Calls `on_result(path, previous, current)` with each result.
    pub(crate) async fn check_file_presence(
        &self,
        on_result: fn(&Path, Presence, Presence),
    ) -> Result<(), CacheError> {
        self.disks.check_file_presence(on_result).await
    }
}
