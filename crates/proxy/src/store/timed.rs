//! Wraps the cache with timeouts on disk operations. The proxy accesses the cache only through this wrapper.
use std::time::Duration;

use bytes::Bytes;
use straightway_cache::{
    BodyBufferAllocator, CacheError, DiskWatch, Disks, Known, Object, ObjectWriter, Purge,
    RawDiskCache, StoreOptions,
};

use crate::key::{KeyForm, ResponseKey};
use crate::logged::LoggedResult as _;
use crate::store::error::StoreError;
use crate::store::in_cache::PendingObjectReader;

/// Requests bypass the cache once the disk has completed no operation for this long.
pub const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// A cache whose methods fail with [`CacheError::Stalled`] after [`DISK_TIMEOUT`].
#[derive(Debug, Clone)]
pub(super) struct TimedCache {
    cache: Disks,
    pub(super) watch: DiskWatch,
    /// Whether lookups count in the hit statistics and mark objects as recently used.
    pub(super) counts_lookups: bool,
    /// Replaces [`DISK_TIMEOUT`] for opening and writing an object.
    pub(super) object_timeout: Duration,
    /// Whether written bodies stay out of the memory for large bodies.
    pub(super) bypasses_memory: bool,
}

/// These methods wrap the corresponding methods of [`Disks`] and [`RawDiskCache`].
impl TimedCache {
    pub(super) fn new(cache: Disks) -> Self {
        Self {
            watch: cache.watch().clone(),
            cache,
            counts_lookups: true,
            object_timeout: DISK_TIMEOUT,
            bypasses_memory: false,
        }
    }

    /// Returns the underlying cache, which has no timeouts. Use it only for calls that never wait for the disk, or on threads that may
    /// block.
    pub(super) fn untimed(&self) -> &Disks {
        &self.cache
    }

    pub(super) fn open_expired<'a>(
        &'a self,
        key: &'a str,
    ) -> impl Future<Output = Result<Option<Object>, CacheError>> + 'a {
        self.watch.limit(self.object_timeout, || {
            let disk = if self.counts_lookups {
                self.cache.disk_to_read(key)
            } else {
                self.cache.disk_of(key)
            };
            disk.find_including_expired(key, self.counts_lookups)
        })
    }

    pub(super) async fn open_slice(
        &self,
        key: &str,
        body_len: u64,
    ) -> Result<Option<Object>, CacheError> {
        self.watch.limit(DISK_TIMEOUT, || self.cache.disk_of(key).open_slice(key, body_len)).await
    }

    pub(super) async fn writer(
        &self,
        key: &str,
        len: Option<u64>,
        options: StoreOptions,
    ) -> Result<TimedWriter, CacheError> {
        // Pass no size limit, because the proxy enforces each route's limit itself.
        let begin = || self.cache.writer_up_to(u64::MAX, key, len, options);
        let mut timed = TimedWriter::begin(&self.watch, self.object_timeout, begin).await?;
        if self.bypasses_memory {
            timed.writer.bypass_memory();
        }
        Ok(timed)
    }

    pub(super) async fn renew(
        &self,
        object: &Object,
        attributes: Bytes,
        ttl: Option<Duration>,
        tags: Vec<String>,
    ) -> Result<(), CacheError> {
        if self.watch.is_stalled(DISK_TIMEOUT) {
            return Err(CacheError::Stalled);
        }
        let renew = || self.cache.renew_with_tags(object, attributes, ttl, tags);
        self.watch.limit(DISK_TIMEOUT, renew).await.map(drop)
    }

    /// Copies an object to a second disk as a spare. A failure is only logged.
    pub(super) async fn add_spare(&self, key: &str) {
        if let Err(error) = self.watch.limit(DISK_TIMEOUT, || self.cache.add_spare(key)).await {
            tracing::debug!(key, %error, "the head of a large body lies on one disk only");
        }
    }

    pub(super) async fn discard(&self, keys: &[String]) -> Result<(), CacheError> {
        self.watch.limit(DISK_TIMEOUT, || self.cache.discard(keys)).await
    }

    /// Starts a purge, even if the disk is stalled. The attempt is worthwhile because even a failed purge hides the matching objects from
    /// lookups.
    pub(super) async fn start_purge(&self, purge: Purge) -> Result<(), CacheError> {
        self.watch.limit(DISK_TIMEOUT, || self.cache.start_purge(purge)).await
    }

    /// Retries the failed purges to make them durable. Has no timeout, because no request waits for it.
    pub(super) async fn retry_failed_purges(&self) -> Result<(), CacheError> {
        self.cache.retry_failed_purges().await
    }

    /// Discards the objects whose keys begin with `prefix`, and counts them. Blobs stay, because their keys begin like the variants of
    /// their origin's root.
    pub(super) async fn discard_prefix(&self, prefix: &str) -> Result<u64, CacheError> {
        /// The number of objects removed per batch.
        const TOGETHER: usize = 64;
        let begin = || async { Ok(self.cache.walk_prefix(prefix, 0).await) };
        let mut walk = self.watch.limit(DISK_TIMEOUT, begin).await?;
        let mut keys = Vec::new();
        let mut removed_count = 0;
        while let Some(meta) =
            self.watch.limit(DISK_TIMEOUT, || async { walk.next().await.transpose() }).await?
        {
            if meta.key.starts_with(prefix) && ResponseKey::parse(&meta.key).form != KeyForm::Blob {
                removed_count += 1;
                keys.push(meta.key);
            }
            if keys.len() == TOGETHER {
                self.discard(&std::mem::take(&mut keys)).await?;
            }
        }
        self.discard(&keys).await?;
        Ok(removed_count)
    }

    /// Returns the first `max_keys` keys with `prefix`, in order. The list is empty if the disk fails, or while the key list is being
    /// rebuilt after a crash.
    pub(super) async fn sorted_keys(&self, prefix: &str, max_keys: usize) -> Vec<String> {
        self.try_sorted_keys(prefix, max_keys)
            .await
            .ok_or_log("keys cannot be listed")
            .unwrap_or_default()
    }

    /// Returns the first `max_keys` keys with `prefix`, in order. Fails if the disk is stalled or the key list is incomplete.
    pub(super) async fn try_sorted_keys(
        &self,
        prefix: &str,
        max_keys: usize,
    ) -> Result<Vec<String>, StoreError> {
        let list = || async { Ok(self.cache.sorted_keys(prefix, None, max_keys).await) };
        self.watch.limit(DISK_TIMEOUT, list).await?.ok_or(StoreError::KeysIncomplete)
    }

    /// Like [`Self::sorted_keys`], but begins after the key `after`.
    pub(super) async fn keys_after(
        &self,
        prefix: &str,
        after: &str,
        max_keys: usize,
    ) -> Vec<String> {
        let list = || async { Ok(self.cache.sorted_keys(prefix, Some(after), max_keys).await) };
        let keys = self.watch.limit(DISK_TIMEOUT, list).await;
        keys.ok_or_log("keys cannot be listed").flatten().unwrap_or_default()
    }

    pub(super) fn open_known(&self, known: &Known) -> Option<Object> {
        self.cache.open_known(known)
    }

    pub(super) fn is_current(&self, known: &Known) -> bool {
        self.cache.is_current(known)
    }

    pub(super) fn may_contain(&self, key: &str) -> bool {
        self.cache.may_contain(key)
    }

    pub(super) async fn contains_expired(&self, key: &str) -> Result<bool, CacheError> {
        self.watch.limit(DISK_TIMEOUT, || self.cache.disk_of(key).contains_expired(key)).await
    }

    pub(super) fn favor(&self, key: &str) {
        self.cache.active_caches().for_each(|disk| disk.favor(key));
    }

    /// Makes the stored objects durable. The disk timeout does not apply, because a flush can be slow on a healthy disk, so the caller must
    /// set its own timeout.
    pub(super) async fn flush(&self) -> Result<(), CacheError> {
        self.cache.flush().await
    }

    pub(super) fn is_kept(&self, key: &str) -> bool {
        self.cache.is_kept(key)
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        self.cache.kept_bytes()
    }

    pub(super) fn secret(&self) -> [u8; 16] {
        self.cache.secret()
    }

    pub(super) fn capacity(&self) -> u64 {
        self.cache.capacity()
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.cache.stats().bytes
    }

    pub(super) fn bytes_hit_within(&self, window: Duration) -> u64 {
        self.cache.bytes_hit_within(window)
    }

    /// Returns the bytes reserved for kept (eviction-protected) content, or `None` if `key` itself is kept.
    pub(super) fn kept_bytes_if_unkept(&self, key: &str) -> Option<u64> {
        (!self.cache.is_kept(key)).then(|| self.cache.kept_bytes())
    }

    pub(super) fn max_storable_bytes(&self) -> u64 {
        self.cache.max_storable_bytes()
    }

    pub(super) fn hurry(&self) {
        self.cache.active_caches().for_each(RawDiskCache::hurry);
    }
}

/// An [`ObjectWriter`] whose methods fail with [`CacheError::Stalled`] if the disk does not answer.
#[derive(Debug)]
pub struct TimedWriter {
    /// The cache's writer. Boxed, because it is moved often, and each enclosing future would reserve space for it.
    writer: Box<ObjectWriter>,
    watch: DiskWatch,
    timeout: Duration,
}

impl TimedWriter {
    /// Creates a writer by calling `begin` with a timeout. Fails immediately if the disk is stalled.
    pub async fn begin<F: Future<Output = Result<ObjectWriter, CacheError>>>(
        watch: &DiskWatch,
        timeout: Duration,
        begin: impl FnOnce() -> F,
    ) -> Result<Self, CacheError> {
        if watch.is_stalled(timeout) {
            return Err(CacheError::Stalled);
        }
        let writer = Box::new(watch.limit(timeout, begin).await?);
        Ok(Self { writer, watch: watch.clone(), timeout })
    }

    /// Sets the timeout of all further calls.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Sets the attributes to store with the object. See [`ObjectWriter::set_attributes`].
    pub fn set_attributes(&mut self, attributes: Bytes) -> Result<(), CacheError> {
        self.writer.set_attributes(attributes)
    }

    /// Returns the number of body bytes written so far.
    pub fn written(&self) -> u64 {
        self.writer.written()
    }

    /// Returns a handle for reading the object while it is being written. See [`ObjectWriter::follow`].
    pub fn follow(&mut self) -> PendingObjectReader {
        PendingObjectReader {
            following: self.writer.follow(),
            watch: self.watch.clone(),
            timeout: self.timeout,
        }
    }

    /// Appends `chunk` to the body, with a timeout. See [`ObjectWriter::write`].
    pub async fn write(&mut self, chunk: &[u8]) -> Result<(), CacheError> {
        let writer = &mut self.writer;
        self.watch.limit(self.timeout, || writer.write(chunk)).await
    }

    /// Commits the object with [`ObjectWriter::finish`]. After [`CacheError::Stalled`], the object may still be stored once the disk
    /// recovers.
    pub async fn finish(
        self,
        digest: Option<[u8; 32]>,
    ) -> Result<straightway_cache::Stored, CacheError> {
        self.watch.limit(self.timeout, || self.writer.finish(digest)).await
    }

    pub(crate) fn buffers(&self) -> BodyBufferAllocator {
        self.writer.buffers()
    }

    pub(crate) fn keep_when_expired(&mut self) {
        self.writer.keep_when_expired();
    }

    pub(crate) fn share_writes(&mut self) {
        self.writer.share_writes();
    }

    pub(crate) async fn write_shared(&mut self, chunk: Bytes) -> Result<(), CacheError> {
        let writer = &mut self.writer;
        self.watch.limit(self.timeout, || writer.write_shared(chunk)).await
    }

    pub(crate) async fn finish_unstored(self) -> Result<(), CacheError> {
        self.watch.limit(self.timeout, || self.writer.finish_unstored()).await
    }
}
