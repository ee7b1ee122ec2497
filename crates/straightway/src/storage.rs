//! [`Storage`]: where a node keeps bytes. No other module of the program knows how many caches that takes.
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use straightway_buffer::LargeBufferPool;
use straightway_cache::{
    CacheBuilder, CacheError, CacheInfo, CacheStats, DiskWatch, Expect, FileRange, Keep,
    MemoryStats, Object, ObjectIter, ObjectMeta, Observer, Presence, Purge, Purged, RawDiskCache,
    ReadPath, SegmentInfo, Sending, StoreOptions, ZeroCopyManager, ZeroCopyStats,
};
use straightway_proxy::{ResponseStore, TimedWriter};

use crate::config::groups::{self, Settings};

/// After the disk has not finished an operation for this long, the node is not ready, and changes of its own objects fail. Longer than
/// the proxy's timeout, because these requests have no other way.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// An upload of more bytes, or of an unknown length, is costly to repeat. Once it has begun, it outlasts a longer stall.
const LONG_UPLOAD_BYTES: u64 = 16 << 20;
const LONG_UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The name of the file in the data folder that records overdue purges of responses.
const PURGE_MARKER: &str = "overdue-purges";
/// That of the file with the soft purges.
const SOFT_PURGES: &str = "soft-purges";
/// The key of their copy in the cache file of a stopped node, so that a backup of that file has them. No client's key begins like it.
const SOFT_PURGES_KEY: &str = "\u{1}soft-purges";
/// The lifetime of that copy, in the place of `--ttl`.
const SOFT_PURGES_TTL: Duration = Duration::from_hours(100 * 365 * 24);

/// One cache file or block device.
pub(crate) type Disk = RawDiskCache;

/// The storage of a node. Clones share it.
///
/// An operation on one key goes to the disk that [`Self::disk_of`] chooses. The other operations concern all disks. A node has one.
/// Changes fail with [`CacheError::Stalled`] after [`STALL_TIMEOUT`].
#[derive(Debug, Clone)]
pub(crate) struct Storage {
    disk: Disk,
    watch: DiskWatch,
    responses: ResponseStore,
}

/// The space for keeps.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeepRoom {
    /// The bytes that they claim.
    pub(crate) bytes: u64,
    pub(crate) limit: u64,
}

/// Opening and closing.
impl Storage {
    /// A builder for the cache file that the settings name, with its block size.
    pub(crate) fn builder(files: &groups::Storage) -> CacheBuilder {
        Disk::builder(&files.path).block_size(files.block_size)
    }

    /// Opens the cache file, or creates it.
    pub(crate) async fn open_file(
        settings: &Settings,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, CacheError> {
        let Settings { storage: files, cluster, live, .. } = settings;
        let mut builder = Self::builder(files)
            // In a cluster the catalogue says when an object ends, the same for all members.
            .ttl(if cluster.is_some() { Duration::ZERO } else { files.ttl })
            .io(files.io)
            .format(files.format)
            .verify_ahead(files.verify_ahead)
            .scrub_rate(files.scrub_rate)
            .zero_copy(live.zero_copy)
            .observer(observer);
        if let Some(bytes) = files.index_memory {
            builder = builder.index_memory(bytes);
        }
        if let Some(bytes) = files.size {
            builder = builder.size(bytes);
        }
        if let Some(bytes) = files.max_object {
            builder = builder.max_object(bytes);
        }
        let disk = builder.open().await?;
        let marker = files.data_dir.join(PURGE_MARKER);
        let responses =
            ResponseStore::new(disk.clone()).with_default_limit(files.max_object.is_none());
        let responses = responses.with_marker(marker).await;
        let responses = responses.with_soft_purges(files.data_dir.join(SOFT_PURGES)).await;
        let storage = Self { watch: disk.disk_watch(), disk, responses };
        storage.set_memory(live.memory);
        storage.take_soft_purges().await;
        Ok(storage)
    }

    /// Applies the soft purges that the last stop has left in the cache file, and removes them there.
    async fn take_soft_purges(&self) {
        let copy = match self.disk.contains(SOFT_PURGES_KEY).await {
            Ok(false) => return,
            // A copy that cannot be read makes all responses stale.
            _ => self.disk.lookup(SOFT_PURGES_KEY).await.ok().flatten().unwrap_or_default(),
        };
        if let Err(error) = self.responses.import_soft_purges(&copy).await {
            tracing::warn!(%error, "a crash would undo the soft purges; check --data-dir");
        }
        if let Err(error) = self.disk.discard(&[SOFT_PURGES_KEY.to_owned()]).await {
            tracing::debug!(%error, "the copy of the soft purges stays in the cache file");
        }
    }

    /// Copies the soft purges into the cache file. Not done earlier, because the copy could be evicted or purged.
    async fn leave_soft_purges(&self) -> Result<(), CacheError> {
        let Some(copy) = self.responses.export_soft_purges() else { return Ok(()) };
        let options = StoreOptions { ttl: Some(SOFT_PURGES_TTL), ..StoreOptions::default() };
        let len = Some(copy.len() as u64);
        let mut writer = self.disk.writer_up_to(u64::MAX, SOFT_PURGES_KEY, len, options).await?;
        writer.write(&copy).await?;
        writer.finish(None).await.map(drop)
    }

    /// Writes a last checkpoint and stops the background threads.
    pub(crate) async fn close(&self) -> Result<(), CacheError> {
        let is_settled =
            self.watch.limit(STALL_TIMEOUT, || self.disk.settle_purges()).await.is_ok();
        if let Err(error) = self.watch.limit(STALL_TIMEOUT, || self.leave_soft_purges()).await {
            tracing::warn!(%error, "the cache file lacks the soft purges; back up their file in --data-dir too");
        }
        self.disk.close().await?;
        if is_settled {
            self.responses.remove_marker().await;
        }
        Ok(())
    }

    /// Sets the memory for the bodies of large objects. `None`: the default.
    pub(crate) fn set_memory(&self, bytes: Option<u64>) {
        self.disk.set_memory(bytes.unwrap_or_else(|| self.disk.suggested_memory()));
    }

    /// The responses of origins.
    pub(crate) fn responses(&self) -> &ResponseStore {
        &self.responses
    }

    /// The disk that programs which embed a node are given.
    pub(crate) fn first_disk(&self) -> &Disk {
        &self.disk
    }
}

/// Operations on one key.
impl Storage {
    /// The disk that holds the object with a key.
    fn disk_of(&self, _key: &str) -> &Disk {
        &self.disk
    }

    /// Opens an object for reading. Counts a hit or a miss.
    pub(crate) fn open<'a>(
        &'a self,
        key: &'a str,
    ) -> impl Future<Output = Result<Option<Object>, CacheError>> + 'a {
        self.disk_of(key).open(key)
    }

    /// As [`Self::open`], for the precondition of a change.
    pub(crate) async fn open_to_change(&self, key: &str) -> Result<Option<Object>, CacheError> {
        self.watch.limit(STALL_TIMEOUT, || self.open(key)).await
    }

    /// The metadata and the attributes of an object. Does not count as a use.
    pub(crate) async fn describe(
        &self,
        key: &str,
    ) -> Result<Option<(ObjectMeta, Bytes)>, CacheError> {
        self.watch.limit(STALL_TIMEOUT, || self.disk_of(key).describe(key)).await
    }

    /// The metadata of an object that lists show, such as a stale response. Does not count as a use.
    pub(crate) async fn listed(&self, key: &str) -> Result<Option<ObjectMeta>, CacheError> {
        self.watch.limit(STALL_TIMEOUT, || self.disk_of(key).listed(key)).await
    }

    /// Whether a key has an object, which then counts as used.
    pub(crate) async fn touch(&self, key: &str) -> Result<bool, CacheError> {
        self.watch.limit(STALL_TIMEOUT, || self.disk_of(key).touch(key)).await
    }

    /// Starts to store a body of known or unknown length.
    pub(crate) async fn writer(
        &self,
        key: &str,
        len: Option<u64>,
        options: StoreOptions,
    ) -> Result<TimedWriter, CacheError> {
        let begin = || self.disk_of(key).writer(key, len, options);
        let writer = TimedWriter::begin(&self.watch, STALL_TIMEOUT, begin).await?;
        let is_long = len.is_none_or(|len| len > LONG_UPLOAD_BYTES);
        Ok(writer.with_timeout(if is_long { LONG_UPLOAD_TIMEOUT } else { STALL_TIMEOUT }))
    }

    /// Gives an object new attributes and a new lifetime.
    pub(crate) async fn renew(
        &self,
        object: &Object,
        attributes: Bytes,
        ttl: Option<Duration>,
    ) -> Result<(), CacheError> {
        let renew = || self.disk_of(&object.meta().key).renew(object, attributes, ttl);
        self.watch.limit(STALL_TIMEOUT, renew).await.map(drop)
    }

    /// Removes an object durably, if `expect` holds. `false`: there was none.
    pub(crate) async fn remove_if(&self, key: &str, expect: Expect) -> Result<bool, CacheError> {
        self.watch.limit(STALL_TIMEOUT, || self.disk_of(key).remove_if(key, expect)).await
    }
}

/// Operations on many keys.
impl Storage {
    /// Removes objects whose keys are no longer in use. A crash may bring them back.
    pub(crate) async fn discard(&self, keys: &[String]) -> Result<(), CacheError> {
        self.watch.limit(STALL_TIMEOUT, || self.disk.discard(keys)).await
    }

    /// Purges objects durably, and counts them.
    pub(crate) async fn purge(&self, what: Purge) -> Result<Purged, CacheError> {
        self.watch.limit(STALL_TIMEOUT, || self.disk.purge(what)).await
    }

    /// Visits the objects below some prefixes with the bytes that they take, as [`RawDiskCache::measure`]. Blocks.
    pub(crate) fn measure(
        &self,
        prefixes: &[String],
        needs_attributes: impl Fn(&str) -> bool,
        visit: impl FnMut(&str, u64, &[u8]),
    ) -> bool {
        self.disk.measure(prefixes, needs_attributes, visit)
    }

    /// Walks over all objects.
    pub(crate) fn walk(&self) -> ObjectIter {
        self.disk.iter()
    }

    /// Walks from `cursor` on over the objects whose keys begin with `prefix`. Others may be among them.
    pub(crate) async fn walk_prefix(&self, prefix: &str, cursor: u64) -> ObjectIter {
        self.disk.iter_prefix(prefix, cursor).await
    }

    /// As [`Self::walk_prefix`], for the objects with a tag.
    pub(crate) async fn walk_tag(&self, tag: &str, cursor: u64) -> ObjectIter {
        self.disk.iter_tag(tag, cursor).await
    }

    /// At most `at_most` keys that begin with `prefix` and come after `after`, in order. `None`: they are being collected after a crash.
    pub(crate) async fn sorted_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        at_most: usize,
    ) -> Option<Vec<String>> {
        self.disk.sorted_keys(prefix, after, at_most).await
    }
}

/// Keeps, as in [`RawDiskCache::keep`].
impl Storage {
    pub(crate) async fn keep(&self, keep: Keep) -> Result<(), CacheError> {
        self.watch.limit(STALL_TIMEOUT, || self.disk.keep(keep)).await
    }

    pub(crate) async fn release(&self, name: &str) -> Result<bool, CacheError> {
        self.watch.limit(STALL_TIMEOUT, || self.disk.release(name)).await
    }

    pub(crate) async fn read_keep(&self, name: &str) -> Result<Option<Keep>, CacheError> {
        self.disk.read_keep(name).await
    }

    pub(crate) fn keep_names(&self) -> Vec<String> {
        self.disk.keeps().into_iter().map(|keep| keep.name).collect()
    }

    pub(crate) fn keep_room(&self) -> KeepRoom {
        KeepRoom { bytes: self.disk.kept_bytes(), limit: self.disk.keep_limit() }
    }
}

/// Sending. A mapped slice belongs to a disk by its address.
impl Storage {
    /// The range of a slice in the cache file, if it is mapped.
    pub(crate) fn locate(&self, slice: &[u8]) -> Option<FileRange> {
        self.disk.locate(slice)
    }

    /// Whether a slice lies in a frame.
    pub(crate) fn is_in_frame(&self, slice: &[u8]) -> bool {
        self.disk.is_in_frame(slice)
    }

    /// Sends slices to a socket without waiting for it or for the disk; may send less. Mapped bytes leave only verified. `object` is
    /// the one that they are expected to belong to.
    pub(crate) fn send(
        &self,
        object: Option<&Object>,
        socket: BorrowedFd<'_>,
        slices: &[IoSlice<'_>],
        way: ReadPath,
    ) -> io::Result<Sending> {
        self.disk.send_verified(object, socket, slices, way)
    }

    /// A verified copy of mapped bytes, which pins nothing. `object` is as for [`Self::send`].
    pub(crate) fn copy_mapped(
        &self,
        object: Option<Object>,
        range: FileRange,
    ) -> impl Future<Output = Result<Bytes, CacheError>> + Send + use<> {
        self.disk.copy_mapped(object, range)
    }

    /// Whether stores wait because all space is pinned.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.disk.is_short_of_space()
    }

    /// Thresholds and choices of the zero-copy paths.
    pub(crate) fn zero_copy(&self) -> &ZeroCopyManager {
        self.disk.zero_copy()
    }
}

/// State and statistics.
impl Storage {
    /// The properties of the cache file, as found when it was opened.
    pub(crate) fn info(&self) -> &CacheInfo {
        self.disk.info()
    }

    /// Counters of the cache.
    pub(crate) fn stats(&self) -> CacheStats {
        self.disk.stats()
    }

    /// The state of the memory for the bodies of large objects.
    pub(crate) fn memory_stats(&self) -> MemoryStats {
        self.disk.memory_stats()
    }

    /// Counters of the zero-copy paths.
    pub(crate) async fn zero_copy_stats(&self) -> ZeroCopyStats {
        self.disk.zero_copy_stats().await
    }

    /// The pool of buffers that reads and writes go through.
    pub(crate) fn buffers(&self) -> &LargeBufferPool {
        self.disk.buffers()
    }

    /// The pools of buffers for long bodies.
    pub(crate) fn long_pools(&self) -> [&straightway_buffer::BufferPool; 2] {
        self.disk.long_pools()
    }

    /// The segments of the data area.
    pub(crate) fn segments(&self) -> Vec<SegmentInfo> {
        self.disk.segments()
    }

    /// Whether the disk has not finished an operation for [`STALL_TIMEOUT`].
    pub(crate) fn is_stalled(&self) -> bool {
        self.watch.is_stalled(STALL_TIMEOUT)
    }

    /// Lets [`Self::is_stalled`] notice a frozen file system while no request writes to it.
    pub(crate) fn probe(&self) {
        self.disk.probe_disk();
    }

    /// The watch of the disk, for reads that have a deadline of their own.
    pub(crate) fn watch(&self) -> &DiskWatch {
        &self.watch
    }

    /// Whether the path still leads to the cache file.
    pub(crate) async fn presence(&self) -> Result<Presence, CacheError> {
        self.disk.presence().await
    }
}
