//! [`RawDiskCache`], the handle of an open cache.
mod compat;
mod fetch;
mod hand_out;
mod held;
mod inspect;
mod keep;
mod listed;
mod measure;
pub(crate) mod memory;
mod renew;
pub(crate) mod retain;
pub(crate) mod send;
pub(crate) mod transfer;
mod warmed;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use straightway_buffer::{LargeBufferPool, Reason};

use crate::cache::fetch::Flights;
use crate::cache::hand_out::ZeroCopyLookups;
use crate::cache::transfer::TransferState;
use crate::check::presence::{FileAtPath, Presence};
use crate::config::CacheBuilder;
use crate::device::CacheFile;
#[cfg(test)]
use crate::device::faulty::FaultyDevice;
use crate::device::watch::DiskWatch;
use crate::durable::change::{ExpectedExtent, IndexChange, RemovalCause};
use crate::engine::Engine;
use crate::error::CacheError;
use crate::format::location::Location;
use crate::info::CacheInfo;
use crate::list::iter::ObjectIter;
use crate::list::names;
use crate::meta::{ObjectMeta, check_key};
use crate::open::{UnstartedCache, open, plan_layout};
use crate::purge::{Purged, overdue};
use crate::read::{Known, Object};
use crate::scope::Purge;
use crate::stats::{CacheStats, ZeroCopyStats};
use crate::threads::CacheThreads;
use crate::write::object::{Expect, ObjectWriter, StoreOptions, Stored};
use crate::zero_copy::{FileRange, ReadPath, ZeroCopyManager};

/// Maximum number of removals that [`RawDiskCache::discard`] commits in one batch.
const MAX_DISCARD_BATCH: usize = 64;

/// A cache in one preallocated file or block device. Clones share it; the last one dropped stops its threads.
#[derive(Debug, Clone)]
pub struct RawDiskCache(Arc<OpenCache>);

/// The state that the clones of a cache share. Dropping it stops the threads.
#[derive(Debug)]
struct OpenCache {
    engine: Engine,
    threads: CacheThreads,
    info: CacheInfo,
    file_at_path: Arc<FileAtPath>,
    lookups: ZeroCopyLookups,
    transfers: TransferState,
    flights: Arc<Flights>,
}

impl CacheBuilder {
    /// Checks that a new cache can have this size and block size. Creates and changes nothing.
    ///
    /// # Errors
    /// [`CacheError::Geometry`] names the value that does not fit.
    pub fn check(&self) -> Result<(), CacheError> {
        plan_layout(self).map(drop)
    }

    /// Opens the cache, creating the file when it does not exist.
    pub async fn open(self) -> Result<RawDiskCache, CacheError> {
        RawDiskCache::open_with(self).await
    }
}

impl RawDiskCache {
    /// Opens the cache at `path`, creating it with `size` bytes when it does not exist. A zero `ttl` means that objects
    /// do not expire.
    ///
    /// # Errors
    /// [`CacheError::Geometry`] for sizes that do not fit together, [`CacheError::InUse`], [`CacheError::Foreign`],
    /// [`CacheError::NewerFormat`], [`CacheError::Damaged`], [`CacheError::DiskFull`], [`CacheError::Io`].
    pub async fn new(
        path: impl AsRef<Path>,
        size: u64,
        block_size: u32,
        ttl: Duration,
    ) -> Result<Self, CacheError> {
        Self::builder(path).size(size).block_size(block_size).ttl(ttl).open().await
    }

    /// Returns a builder for configuring and opening the cache at `path`.
    pub fn builder(path: impl AsRef<Path>) -> CacheBuilder {
        CacheBuilder::new(path.as_ref())
    }

    pub(crate) async fn open_with(builder: CacheBuilder) -> Result<Self, CacheError> {
        let path = builder.path.clone();
        let sizing_guard = match builder.sizing_lock.clone() {
            Some(lock) => Some(lock.lock_owned().await),
            None => None,
        };
        let open_task =
            tokio::task::spawn_blocking(move || open(builder, sizing_guard, |file| file));
        let unstarted_cache = open_task.await.map_err(|error| {
            let source = io::Error::other(error);
            CacheError::Io { what: "opening the cache", path, source }
        })??;
        Self::start(unstarted_cache)
    }

    /// Opens a cache on a device into which the test can inject I/O errors.
    #[cfg(test)]
    pub(crate) fn on_faulty_device(
        builder: CacheBuilder,
    ) -> Result<(Self, Arc<FaultyDevice>), CacheError> {
        let mut faulty_device = None;
        let unstarted_cache =
            open(builder, None, |file| faulty_device.insert(FaultyDevice::new(file)).clone())?;
        Ok((Self::start(unstarted_cache)?, faulty_device.ok_or(CacheError::Closed)?))
    }

    pub(crate) fn start(unstarted_cache: UnstartedCache) -> Result<Self, CacheError> {
        let UnstartedCache { engine, place: file_at_path, queues, info, scrub_rate } =
            unstarted_cache;
        let threads = CacheThreads::start(&engine, queues, scrub_rate)?;
        let file_at_path = Arc::new(file_at_path);
        Ok(Self(Arc::new(OpenCache {
            engine,
            threads,
            lookups: ZeroCopyLookups::new(&info),
            info,
            file_at_path,
            transfers: TransferState::default(),
            flights: Arc::default(),
        })))
    }

    /// Stores `data` under `key`.
    ///
    /// When this returns, the object survives a crash of the process. If it replaced another one, it also survives a
    /// power failure.
    pub async fn store(&self, key: &str, data: Bytes) -> Result<(), CacheError> {
        self.store_with(key, data, StoreOptions::default()).await.map(|_| ())
    }

    /// Stores `data` under `key` with its own lifetime, type, tags or precondition.
    pub async fn store_with(
        &self,
        key: &str,
        data: Bytes,
        options: StoreOptions,
    ) -> Result<Stored, CacheError> {
        let mut writer = self.writer(key, Some(data.len() as u64), options).await?;
        writer.write(&data).await?;
        writer.finish(None).await
    }

    /// Stores a body as it arrives, of known or unknown length, without holding it in memory.
    ///
    /// # Errors
    /// [`CacheError::Body`] when the stream fails: nothing is stored then.
    pub async fn store_stream<S, E>(
        &self,
        key: &str,
        len: Option<u64>,
        mut body: S,
        options: StoreOptions,
    ) -> Result<Stored, CacheError>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin,
        E: std::error::Error + Send + Sync + 'static,
    {
        let mut writer = self.writer(key, len, options).await?;
        while let Some(chunk) = next(&mut body).await {
            let chunk = chunk.map_err(|source| CacheError::Body {
                key: key.to_owned(),
                received: writer.written(),
                source: Box::new(source),
            })?;
            writer.write(&chunk).await?;
        }
        writer.finish(None).await
    }

    /// Starts to store a body of known or unknown length.
    ///
    /// # Errors
    /// [`CacheError::NoSpace`] if uploads in progress leave no room for the body. If an earlier purge that covers this object has failed,
    /// it is retried first, and its error is returned if it fails again.
    pub async fn writer(
        &self,
        key: &str,
        len: Option<u64>,
        options: StoreOptions,
    ) -> Result<ObjectWriter, CacheError> {
        self.writer_up_to(self.0.engine.writes.max_object, key, len, options).await
    }

    /// The size of the largest object that the cache could hold, in bytes, ignoring the configured `max_object` limit.
    #[doc(hidden)]
    pub fn max_storable_bytes(&self) -> u64 {
        self.0.engine.writes.max_storable_bytes
    }

    /// Starts storing a body of at most `limit` bytes. `limit` overrides the configured `max_object`, and is capped at
    /// [`Self::max_storable_bytes`].
    #[doc(hidden)]
    pub async fn writer_up_to(
        &self,
        limit: u64,
        key: &str,
        len: Option<u64>,
        options: StoreOptions,
    ) -> Result<ObjectWriter, CacheError> {
        check_key(key)?;
        if self.engine().catalog.rules.has_overdue() {
            Box::pin(overdue::retry_matching(&self.engine().purging, key, &options.tags)).await?;
        }
        let limit = limit.min(self.max_storable_bytes());
        ObjectWriter::new(self.0.engine.writes.clone(), key, len, limit, options)
    }

    /// Returns a copy of the body stored under `key`, or `None` on a miss.
    pub async fn lookup(&self, key: &str) -> Result<Option<Bytes>, CacheError> {
        match self.open(key).await? {
            Some(object) => {
                object.damage_to_miss(object.read(0..object.len(), Reason::SmallRead).await)
            }
            None => Ok(None),
        }
    }

    /// Writes the queued objects now, instead of waiting to batch them with more objects (see [`ObjectWriter::share_writes`]).
    pub fn hurry(&self) {
        self.0.engine.writes.packer.end_batch_wait();
    }

    /// Opens the object under `key` for streaming or range reads. Records a hit or a miss in the statistics.
    pub async fn open(&self, key: &str) -> Result<Option<Object>, CacheError> {
        self.0.engine.reads.open(key).await
    }

    /// Reopens an object from `saved_meta`, the metadata saved when it was last opened. Works like [`Self::open_expired`], but is
    /// synchronous.
    ///
    /// Returns `None` if the object is no longer the current version of its key, or if a disk read is needed first. The caller should then
    /// open the key as usual.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use straightway_cache::RawDiskCache;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let cache = RawDiskCache::new(dir.path().join("c"), 16 << 20, 4096, Duration::ZERO).await?;
    /// cache.store("k", "old".into()).await?;
    /// let known = cache.open("k").await?.ok_or("stored")?.known();
    /// assert!(cache.open_known(&known).is_some_and(|object| object.len() == 3));
    /// cache.store("k", "new".into()).await?;
    /// assert!(cache.open_known(&known).is_none());
    /// # Ok(())
    /// # }
    /// ```
    pub fn open_known(&self, saved_meta: &Known) -> Option<Object> {
        self.engine().reads.reopen(&saved_meta.0)
    }

    /// Whether the previously opened object that `saved_meta` describes is still the current version of its key.
    pub fn is_current(&self, saved_meta: &Known) -> bool {
        let catalog = &self.engine().catalog;
        let description = &saved_meta.0;
        let is_same_extent = |location: Location| location.is_same_extent(description.location());
        !catalog.rules.is_purged(description)
            && catalog.index.find(description.hash).is_some_and(is_same_extent)
    }

    /// Durably removes an object: once this returns, no crash brings the object back. Returns `false` if `key` had no object.
    ///
    /// If the disk fails or the future is dropped, the object is still hidden from lookups, and the removal is retried with the next change
    /// to the cache. A crash before that retry brings the object back.
    pub async fn remove(&self, key: &str) -> Result<bool, CacheError> {
        self.remove_if(key, Expect::Any).await
    }

    /// Durably removes the object under `key` if the precondition `expect` holds. The check and the removal are atomic.
    ///
    /// # Errors
    /// [`CacheError::PreconditionFailed`] if `expect` does not hold. Nothing is removed in that case.
    pub async fn remove_if(&self, key: &str, expect: Expect) -> Result<bool, CacheError> {
        crate::purge::remove::remove_if(&self.0.engine.purging, key, expect).await
    }

    /// Removes objects whose keys are no longer in use. When this returns, no lookup finds them. Unlike
    /// [`Self::remove`], it does not flush the removal, so a crash may bring the objects back, and it does not notify
    /// observers. That saves a read and a flush for each object.
    pub async fn discard(&self, keys: &[String]) -> Result<(), CacheError> {
        let engine = &self.0.engine;
        for batch in keys.chunks(MAX_DISCARD_BATCH) {
            let to_removal = |key: &String| IndexChange::Remove {
                hash: engine.catalog.hash(key),
                current: ExpectedExtent::Any,
                why: RemovalCause::Discarded,
            };
            engine.committer.commit_all(batch.iter().map(to_removal).collect()).await?;
        }
        Ok(())
    }

    /// Purges objects, all at the same moment and in constant time. When this returns, no lookup finds a purged object,
    /// even after a crash. Readers that found an object before may still read it to its end. Uploads that began before
    /// the purge are purged too.
    ///
    /// Waits at most 5 s to count the purged objects for the result. If the purge fails or the future is dropped, the objects are still
    /// hidden from lookups, and the purge is retried with the next change to the cache.
    ///
    /// # Errors
    /// [`CacheError::InvalidKey`] if the prefix or tag is empty or too long. [`CacheError::TooManyPurges`] if 1,024 purges still await
    /// background cleanup, or if the pending prefixes and tags fill the space reserved for them in the file.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use straightway_cache::{Purge, RawDiskCache};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let cache = RawDiskCache::new(dir.path().join("c"), 4 << 20, 4096, Duration::ZERO).await?;
    /// cache.store("img/1", bytes::Bytes::from_static(b"one")).await?;
    /// cache.store("img/2", bytes::Bytes::from_static(b"two")).await?;
    /// cache.store("css/1", bytes::Bytes::from_static(b"three")).await?;
    /// let purged = cache.purge(Purge::Prefix("img/".into())).await?;
    /// assert_eq!((purged.objects, purged.complete), (2, true));
    /// assert!(!cache.contains("img/1").await? && cache.contains("css/1").await?);
    /// # Ok(()) }
    /// ```
    pub async fn purge(&self, scope: Purge) -> Result<Purged, CacheError> {
        crate::purge::purge(&self.0.engine.purging, scope).await
    }

    /// Purges the objects that match `scope`, and returns as soon as lookups no longer find them. Unlike [`Self::purge`], does not wait to
    /// count them.
    ///
    /// # Errors
    /// As for [`Self::purge`].
    pub async fn start_purge(&self, scope: Purge) -> Result<(), CacheError> {
        crate::purge::start(&self.0.engine.purging, scope).await
    }

    /// Retries failed removals and purges, to make them durable.
    #[doc(hidden)]
    pub async fn retry_failed_purges(&self) -> Result<(), CacheError> {
        overdue::retry_all(&self.engine().purging).await
    }

    /// Whether `key` may have a stored object or an upload in progress. Never waits for the disk.
    #[doc(hidden)]
    pub fn may_contain(&self, key: &str) -> bool {
        let catalog = &self.engine().catalog;
        catalog.has_object_or_upload(catalog.hash(key))
    }

    /// Returns a random secret that is specific to this cache file and stable across restarts.
    #[doc(hidden)]
    pub fn secret(&self) -> [u8; 16] {
        // Derive the secret by hashing two fixed strings. No cache key contains a NUL, so the result reveals no real key's hash.
        let [low, high] = ["\0low", "\0high"].map(|name| self.engine().catalog.hash(name));
        (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
    }

    /// Whether `key` has an object that is neither expired nor purged. Does not count as a hit.
    pub async fn contains(&self, key: &str) -> Result<bool, CacheError> {
        Ok(self.0.engine.reads.peek(key).await?.is_some())
    }

    /// Returns an object's metadata, without counting a hit or affecting the eviction order.
    pub async fn stat(&self, key: &str) -> Result<Option<ObjectMeta>, CacheError> {
        Ok(self.0.engine.reads.peek(key).await?.map(|description| description.meta.clone()))
    }

    /// Whether `key` has an object, including an expired object stored with [`ObjectWriter::keep_when_expired`]. Does not count as a lookup
    /// or affect the eviction order.
    pub async fn contains_expired(&self, key: &str) -> Result<bool, CacheError> {
        self.0.engine.reads.contains_expired(key).await
    }

    /// Marks the object under `key` as recently used, so that it is less likely to be evicted. Returns whether the object exists.
    pub async fn touch(&self, key: &str) -> Result<bool, CacheError> {
        self.0.engine.reads.touch(key).await
    }

    /// Returns an object's metadata and its caller-defined attribute bytes, without counting a hit or affecting the eviction order.
    pub async fn describe(&self, key: &str) -> Result<Option<(ObjectMeta, Bytes)>, CacheError> {
        let found = self.0.engine.reads.peek(key).await?;
        Ok(found
            .map(|description| (description.meta.clone(), description.extras.attributes.clone())))
    }

    /// Walks over all objects.
    #[expect(
        clippy::iter_not_returning_iterator,
        reason = "reading a description may wait for the device"
    )]
    pub fn iter(&self) -> ObjectIter {
        self.iter_from(0)
    }

    /// Resumes an iteration from `cursor`, a value of [`ObjectIter::cursor`].
    pub fn iter_from(&self, cursor: u64) -> ObjectIter {
        ObjectIter::new(self.0.engine.reads.clone(), cursor)
    }

    /// Iterates over the objects whose keys begin with `prefix`, starting at `cursor`. The iterator may also yield non-matching objects, so
    /// the caller must filter. If few objects match, only those are read.
    pub async fn iter_prefix(&self, prefix: &str, cursor: u64) -> ObjectIter {
        let listing = self.0.engine.listing.clone();
        let prefix = prefix.to_owned();
        let iter_task = self
            .0
            .engine
            .blocking_pool
            .run(move || ObjectIter::with_prefix(&listing, &prefix, cursor));
        iter_task.await.unwrap_or_else(|| self.iter_from(cursor))
    }

    /// Lists up to `limit` keys that begin with `prefix` and sort after `after`, in byte order. May include keys of expired or purged
    /// objects. Returns `None` while the sorted key index is being loaded after a restart, or rebuilt after a crash.
    pub async fn sorted_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Option<Vec<String>> {
        let listing = self.0.engine.listing.clone();
        let prefix = prefix.to_owned();
        let after = after.map(str::to_owned);
        let list_keys = move || names::sorted_keys(&listing, &prefix, after.as_deref(), limit);
        self.0.engine.blocking_pool.run(list_keys).await.flatten()
    }

    /// Counters of the cache.
    pub fn stats(&self) -> CacheStats {
        let engine = &self.0.engine;
        CacheStats {
            objects: engine.catalog.index.client_object_count(),
            bytes: engine.segments.space.lock().map.live_bytes(),
            capacity: self.0.info.capacity,
            ..engine.catalog.counters.snapshot()
        }
    }

    /// Returns the zero-copy statistics. This is the synchronous form of [`Self::zero_copy_stats`].
    pub fn zero_copy_stats_now(&self) -> ZeroCopyStats {
        ZeroCopyStats {
            pins_held: self.0.engine.catalog.pins().pins_held(),
            ..self.zero_copy().stats()
        }
    }

    /// Returns the manager that holds the zero-copy settings and statistics, and chooses how bodies are sent.
    pub fn zero_copy(&self) -> &ZeroCopyManager {
        &self.0.engine.reads.zero_copy
    }

    /// The pool of aligned buffers that reads and writes go through.
    pub fn buffers(&self) -> &LargeBufferPool {
        &self.0.engine.disk.memory.short
    }

    /// Allocates a large buffer for a body with `remaining` bytes still to come. Large buffers are cheaper to write to the device. Returns
    /// `None` if the remaining bytes would not fill the buffer.
    ///
    /// # Errors
    /// The system has no memory.
    #[doc(hidden)]
    pub fn large_buffer(
        &self,
        remaining: u64,
    ) -> Result<Option<straightway_buffer::PooledBuffer>, straightway_buffer::BufferError> {
        self.0.engine.disk.long_buffer(remaining)
    }

    /// Returns the two pools of large I/O buffers, so that their statistics can be reported.
    #[doc(hidden)]
    pub fn large_buffer_pools(&self) -> [&straightway_buffer::BufferPool; 2] {
        let disk = &self.0.engine.disk;
        [&disk.memory.long, &disk.memory.spare]
    }

    /// The properties of the cache, as found when it was opened.
    pub fn info(&self) -> &CacheInfo {
        &self.0.info
    }

    /// Checks whether the cache file has been deleted, replaced or truncated since it was opened. A deleted or replaced file remains
    /// usable, but its objects are lost when the cache is closed.
    pub async fn presence(&self) -> Result<Presence, CacheError> {
        let file_at_path = self.0.file_at_path.clone();
        let check_task = tokio::task::spawn_blocking(move || file_at_path.check());
        let result = check_task.await.map_err(io::Error::other).and_then(|result| result);
        result.map_err(|source| {
            let path = self.0.engine.disk.path.clone();
            CacheError::Io { what: "looking for the cache file", path, source }
        })
    }

    /// Returns the tracker of pending disk operations, which detects a stalled disk.
    #[doc(hidden)]
    pub fn disk_watch(&self) -> DiskWatch {
        self.engine().disk.device.file().map_or_default(|file| file.watch.clone())
    }

    /// Starts an empty write if the disk is idle, so that [`Self::disk_watch`] notices a frozen file system. Does not wait.
    #[doc(hidden)]
    pub fn probe_disk(&self) {
        let disk = &self.engine().disk;
        if self.disk_watch().oldest_age().is_none() {
            let device = disk.device.clone();
            disk.blocking_pool
                .try_run(move || device.file().into_iter().for_each(CacheFile::probe_frozen_fs));
        }
    }

    /// The memory currently used for cached object metadata, in bytes.
    pub fn metadata_cache_bytes(&self) -> u64 {
        self.0.engine.catalog.descriptions.weight()
    }

    /// Returns the range of the memory-mapped cache file that `slice` points to, or `None` if `slice` points elsewhere. Compares addresses
    /// only. A body stored in several parts has no single range in the file. For such a body, the result is a virtual range beyond the end
    /// of the file. [`Self::try_sendfile`] translates it to the real location.
    pub fn locate(&self, slice: &[u8]) -> Option<FileRange> {
        self.0
            .engine
            .disk
            .mapped_file()?
            .locate(slice)
            .or_else(|| self.0.engine.reads.joined_maps.locate(slice))
    }

    /// Writes a last checkpoint and stops the background threads. Later stores fail. Bytes that were read stay valid. A
    /// second call does nothing.
    pub async fn close(&self) -> Result<(), CacheError> {
        let cache = self.0.clone();
        let close_task = tokio::task::spawn_blocking(move || cache.threads.stop(&cache.engine));
        close_task.await.map_err(|_| CacheError::Closed)?
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.0.engine
    }

    pub(crate) fn io_error(&self, what: &'static str, source: io::Error) -> CacheError {
        self.0.engine.disk.io_error(what, source)
    }

    /// Adds `bytes` to the statistics of `path`, a way of sending such as `sendfile`. For callers that send cached data themselves.
    pub fn record(&self, path: ReadPath, bytes: u64) {
        self.zero_copy().record(path, bytes);
    }
}

impl Drop for OpenCache {
    fn drop(&mut self) {
        if let Err(error) = self.threads.stop(&self.engine) {
            tracing::warn!(%error, "the cache was not closed cleanly; it recovers when it is next opened");
        }
    }
}

async fn next<S: Stream + Unpin>(stream: &mut S) -> Option<S::Item> {
    std::future::poll_fn(|context| std::pin::Pin::new(&mut *stream).poll_next(context)).await
}
