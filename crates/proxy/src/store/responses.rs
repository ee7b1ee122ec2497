//! Stores origin responses in the cache, each head (status and headers) together with its body.
//!
//! A request's key holds the response itself or, if the responses have a `Vary` header, a `VariantList`. Each variant then has the key
//! `KEY#NUMBER-DIGEST`, where `DIGEST` hashes the request headers that select the variant. No request target contains `#`. `NUMBER` is
//! chosen at random when the list is created, so purging the list makes all its variants unreachable.
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{CONTENT_TYPE, VARY};
use straightway_cache::{
    CacheError, CacheRevision, DiskWatch, Disks, Known, Object, ObjectMeta, StoreOptions,
};
use straightway_caching::{Stored, Timestamp};
use tokio::sync::Mutex;

use crate::bounded_table::BoundedTable;
use crate::boxed;
use crate::key::ResponseKey;
use crate::logged::LoggedResult as _;
use crate::request::ProxyRequest;
use crate::store::attributes::{self, DecodedAttributes, SliceLayout};
use crate::store::centre_file::CentreFile;
use crate::store::decode_cache::decode_cached;
use crate::store::error::StoreError;
use crate::store::key_locks::KeyLocks;
use crate::store::key_secret::SharedSecrets;
use crate::store::marker::{MissedPurgeTracker, PurgeMarker};
use crate::store::soft_purges::SoftPurges;
use crate::store::stored_response::{SlicedBody, StoredResponse, slice_len};
use crate::store::tags::{OversizeWarnings, tags};
use crate::store::timed::{DISK_TIMEOUT, TimedCache, TimedWriter};
use crate::store::transient::TransientBodies;
use crate::store::xet_state_files::XetStateFiles;

/// Maximum number of slices to look up when removing a body. Bounded because an origin can claim any length.
const MAX_DISCARDED_SLICES: usize = 64 * 1024;
/// Maximum length of a `Content-Type` that is copied into an object's metadata. Omitting a longer one only affects listings, because
/// clients get the header from the stored response.
const MAX_CONTENT_TYPE_BYTES: usize = 256;

/// Tracks up to 1,024 large bodies that the cache refused to admit. Each entry has the times of the last three refusals, oldest first.
type RefusalTimes = BoundedTable<[Option<Instant>; 3], 1024>;

/// Stores origin responses in the disk cache and looks them up.
#[derive(Debug, Clone)]
pub struct ResponseStore {
    pub(super) cache: TimedCache,
    /// A marker file that signals purges that are not yet durable. Without the file (`None`), a restart may undo a purge that the cache
    /// failed to write.
    pub(super) purge_marker: Option<Arc<PurgeMarker>>,
    pub(super) doubt: Arc<MissedPurgeTracker>,
    pub(crate) soft_purges: Arc<SoftPurges>,
    pub(super) secrets: Arc<SharedSecrets>,
    /// The files that persist the state of Xet downloads (Hugging Face's chunked transfers). If this is `None`, such downloads do not
    /// survive a restart.
    pub(crate) xet_state_files: Option<Arc<XetStateFiles>>,
    pub(crate) centres: Arc<CentreFile>,
    oversize_warnings: Arc<OversizeWarnings>,
    pub(super) refusal_times: Arc<RefusalTimes>,
    /// When the last successful flush began. The lock is held during a flush, so that all waiting callers can share the next flush.
    pub(super) last_flush: Arc<Mutex<Option<Instant>>>,
    /// The configured maximum object size, if any. It may exceed one disk's limit, because slices spread across disks.
    max_object_bytes: Option<u64>,
    /// True if no maximum object size is configured, so the cache's default applies.
    has_default_limit: bool,
    /// The per-key locks that serialize updates to a `VariantList`.
    pub(super) list_locks: Arc<KeyLocks>,
    /// The per-key locks for replacing a response. See [`Self::lock_key`].
    pub(super) head_locks: Arc<KeyLocks>,
    pub(crate) transient_bodies: TransientBodies,
}

impl ResponseStore {
    /// Creates a response store on `cache`. Create only one store per cache, and clone it to share it.
    pub fn new(cache: impl Into<Disks>) -> Self {
        let cache = TimedCache::new(cache.into());
        Self {
            cache,
            purge_marker: None,
            doubt: Arc::default(),
            secrets: Arc::default(),
            xet_state_files: None,
            centres: Arc::default(),
            soft_purges: Arc::default(),
            oversize_warnings: Arc::default(),
            refusal_times: Arc::default(),
            last_flush: Arc::default(),
            max_object_bytes: None,
            has_default_limit: false,
            list_locks: Arc::default(),
            head_locks: Arc::default(),
            transient_bodies: TransientBodies::default(),
        }
    }

    /// Sets whether the default size limit applies, under which a body of known length may fill 7/8 of the cache.
    #[must_use]
    pub fn with_default_limit(self, has_default_limit: bool) -> Self {
        Self { has_default_limit, ..self }
    }

    /// Sets the maximum object size in bytes. `None` selects the default.
    #[must_use]
    pub fn with_max_object_bytes(self, max_object_bytes: Option<u64>) -> Self {
        Self { max_object_bytes, has_default_limit: max_object_bytes.is_none(), ..self }
    }

    /// Restores the state of Xet downloads from `folder`, and saves later downloads there.
    #[must_use]
    pub async fn with_xet_state_files(self, folder: PathBuf) -> Self {
        let files = tokio::task::spawn_blocking(move || XetStateFiles::open(folder)).await;
        let files = files.ok_or_log("the saved downloads by Xet cannot be opened");
        Self { xet_state_files: files.map(Arc::new), ..self }
    }

    /// Loads from `path` the list of origins that are themselves Straightway nodes, and saves later additions there.
    #[must_use]
    pub async fn with_centres(self, path: PathBuf) -> Self {
        let centres = Arc::new(CentreFile::open(path).await);
        Self { centres, ..self }
    }

    pub(crate) fn has_default_limit(&self) -> bool {
        self.has_default_limit
    }

    /// Returns a handle whose lookups affect neither the hit statistics nor the eviction order.
    pub(crate) fn uncounted(&self) -> Self {
        let mut store = self.clone();
        store.cache.counts_lookups = false;
        store
    }

    /// Reopens the response that an earlier lookup identified as `handle`, without disk I/O. `list_handle` identifies the response's list
    /// of `Vary` variants, if any. Returns `None` if either object has changed, or if a disk read would be needed.
    pub(crate) fn reopen_by_handle(
        &self,
        handle: &Known,
        list_handle: Option<&Known>,
    ) -> Option<Object> {
        let is_current = list_handle.is_none_or(|list_handle| self.cache.is_current(list_handle));
        if is_current { self.cache.open_known(handle) } else { None }
    }

    /// Starts storing the response to `request`. Returns the body writer and the response's cache key, which differs from the request's key
    /// if the response is a `Vary` variant.
    pub(crate) async fn begin_write(
        &self,
        request: &ProxyRequest,
        head: &Stored,
        len: Option<u64>,
    ) -> Result<(TimedWriter, String), CacheError> {
        let key = request.key();
        let existing = self.cache.open_expired(key).await?.as_ref().and_then(decode_cached);
        // If the URL has variants, a response without `Vary` becomes one too. It serves requests that match no other variant.
        let is_only_response = match &existing {
            Some(DecodedAttributes::Variants(_)) => false,
            Some(DecodedAttributes::Response(existing_head, _)) => {
                request.matches_variant(existing_head)
            }
            _ => true,
        };
        let cache_key = if is_only_response && !head.headers().contains_key(VARY) {
            key.to_owned()
        } else {
            // Box this future. Most responses do not vary, and its state would enlarge the enclosing future for all of them.
            Box::pin(self.add_variant(request, head, existing)).await?
        };
        let warn = |error: &_| self.oversize_warnings.warn_if_oversize(key, error);
        let mut writer =
            self.cache.writer(&cache_key, len, store_options(head)).await.inspect_err(warn)?;
        writer.set_attributes(attributes::encode_response(head, None)).inspect_err(warn)?;
        self.oversize_warnings.warn_if_tags_dropped(key, head);
        writer.keep_when_expired();
        Ok((writer, cache_key))
    }

    /// Removes `entry`, a variant that a newer response under a different key has superseded. A failure is only logged.
    pub(crate) async fn discard(&self, entry: &StoredResponse) {
        if let Err(error) = self.cache.discard(std::slice::from_ref(&entry.object.meta().key)).await
        {
            tracing::debug!(key = entry.object.meta().key, %error, "a replaced response was not removed");
        }
    }

    /// The largest object size that the cache supports, which caps any route's limit.
    pub(crate) fn max_storable_bytes(&self) -> u64 {
        self.cache.max_storable_bytes()
    }

    /// The maximum object size for routes without their own limit.
    pub(crate) fn max_object(&self) -> u64 {
        match self.max_object_bytes {
            Some(limit) => limit.min(self.max_storable_bytes()),
            None => self.cache.untimed().max_object(),
        }
    }

    /// Returns the cache's total capacity for objects, in bytes.
    pub(crate) fn capacity(&self) -> u64 {
        self.cache.capacity()
    }

    /// Stores the status and headers of a response whose body will be stored in slices. Returns `None` if `is_outdated` reports a purge, or
    /// if the response was replaced in the meantime.
    ///
    /// `is_outdated` is called after the writer is created. From then on the cache applies purges itself, so no purge is missed.
    pub(crate) async fn store_head(
        &self,
        request: &ProxyRequest,
        head: &Stored,
        slices: SliceLayout,
        is_outdated: impl Fn() -> bool,
    ) -> Result<Option<StoredResponse>, CacheError> {
        let (mut writer, cache_key) = self.begin_write(request, head, Some(0)).await?;
        if is_outdated() {
            return Ok(None);
        }
        writer.set_attributes(attributes::encode_response(head, Some(slices)))?;
        self.commit_replacement(writer, &cache_key, Some(slices)).await?;
        Box::pin(self.add_spares(request.key(), &cache_key)).await;
        // Check that no other response has replaced this one. The caller must not write slices into another response's body.
        Ok(self.reopen(&cache_key).await?.filter(|entry| entry.slices == Some(slices)))
    }

    /// Copies a sliced response's headers (`head_key`) and its variant list (`request_key`, if different) to a second disk. Slices are
    /// found only through these objects. Without the copies, losing one disk would make the slices on all disks unreachable.
    pub(super) async fn add_spares(&self, request_key: &str, head_key: &str) {
        self.cache.add_spare(head_key).await;
        if head_key != request_key {
            self.cache.add_spare(request_key).await;
        }
    }

    /// Restores redundancy for a sliced response's headers, which are normally stored on two disks as a primary and a spare. If only the
    /// spare is left, rewrites it as the primary so that listings show it. If the spare is missing, creates one. Runs in the background.
    pub(super) fn repair_head(&self, entry: &StoredResponse) {
        if entry.slices.is_none() {
            return;
        }
        let meta = entry.object.meta();
        let is_spare = meta.expires_ms == Some(meta.stored_ms);
        if is_spare || self.cache.untimed().lacks_spare(&meta.key) {
            let store = self.clone();
            let object = entry.object.clone();
            boxed::spawn(async move {
                // Decode the stored headers again, because the lookup may have adapted `entry.head` to its request's `Accept-Encoding`.
                match StoredResponse::from_object(object) {
                    Some(entry) if is_spare => store.update_head(&entry, &entry.head).await,
                    Some(entry) => store.cache.add_spare(&entry.object.meta().key).await,
                    None => {}
                }
            });
        }
    }

    /// Creates the slice layout for a new response. The slice keys include a new random ID, so leftover slices of a purged response are
    /// never reused.
    pub(crate) fn new_slice_layout(&self, is_striped: bool) -> Result<SliceLayout, CacheError> {
        Ok(SliceLayout { body_id: random()?, len: self.slice_len(), is_striped })
    }

    /// Starts storing a slice. Slices are hidden from listings.
    pub(crate) async fn begin_slice(
        &self,
        key: &str,
        head: &Stored,
        len: u64,
    ) -> Result<TimedWriter, CacheError> {
        let tags = store_options(head).tags;
        let mut writer =
            self.cache.writer(key, Some(len), StoreOptions { tags, ..hidden_options() }).await?;
        writer.set_attributes(attributes::encode_response(head, None))?;
        writer.keep_when_expired();
        Ok(writer)
    }

    /// Opens a slice. `None` if it is missing or the cache fails.
    pub(crate) async fn open_slice(&self, body: &SlicedBody, index: u64) -> Option<Object> {
        self.try_open_slice(body, index).await.ok_or_log("a slice cannot be read")?
    }

    /// Opens slice `index` of `body`. Returns `Ok(None)` if the slice is missing or has the wrong length.
    pub(super) async fn try_open_slice(
        &self,
        body: &SlicedBody,
        index: u64,
    ) -> Result<Option<Object>, CacheError> {
        let object = self.cache.open_expired(&body.slice_key(index)).await?;
        let range = body.slice_range(index);
        Ok(object.filter(|object| object.len() == range.end - range.start))
    }

    /// Opens a slice that will be read much later. Returns `None` if the slice is missing or the cache fails. Call [`Self::is_intact`] just
    /// before reading, to check for corruption.
    pub(crate) async fn pin_slice(&self, body: &SlicedBody, index: u64) -> Option<Object> {
        let key = body.slice_key(index);
        let range = body.slice_range(index);
        let object =
            self.cache.open_slice(&key, body.len).await.ok_or_log("a slice cannot be read")??;
        (object.len() == range.end - range.start).then_some(object)
    }

    /// Checks a pinned slice for corruption just before it is read. Slices of short bodies were already checked when they were pinned.
    pub(crate) async fn is_intact(&self, slice: &Object) -> bool {
        let result = self.cache.watch.limit(DISK_TIMEOUT, || slice.verify_ahead()).await;
        // A stalled disk does not mean corruption, so leave it to the reader to handle the stall.
        matches!(result, Ok(()) | Err(CacheError::Stalled))
    }

    /// Looks up the stored response that `body` belongs to. Returns `None` if that response was removed or replaced.
    pub(crate) async fn head_of(
        &self,
        body: &SlicedBody,
    ) -> Result<Option<StoredResponse>, CacheError> {
        Ok(self.reopen(&body.head_key).await?.filter(|entry| entry.is_head_of(body)))
    }

    pub(crate) async fn has_head_of(&self, body: &SlicedBody) -> bool {
        matches!(self.head_of(body).await, Ok(Some(_)))
    }

    /// Whether the slices of `body` are unreachable, because their response was replaced or is missing. If the response is missing but
    /// protected from eviction, returns `false`, because it may be on an offline disk.
    pub(crate) async fn is_orphan(&self, body: &SlicedBody) -> bool {
        match self.reopen(&body.head_key).await {
            Ok(Some(entry)) => !entry.is_head_of(body),
            Ok(None) => !self.is_kept(&body.head_key),
            // The response may still be there, for example on a stalled disk.
            Err(_) => false,
        }
    }

    /// Sets `meta.len` to the full body length if the response's body is stored in separate slices. Listings would otherwise show the
    /// response as empty.
    pub async fn add_sliced_len(&self, meta: &mut ObjectMeta) {
        if meta.len == 0
            && meta.key.contains("://")
            && let Ok(Some(entry)) = self.uncounted().reopen(&meta.key).await
        {
            meta.len = entry.len();
        }
    }

    /// Tells the cache to commit all fully received responses without delay.
    pub(crate) fn hurry(&self) {
        self.cache.hurry();
    }

    /// Returns the slice size in bytes for newly stored responses.
    pub fn slice_len(&self) -> u64 {
        slice_len(self.cache.untimed().max_object())
    }

    /// Replaces a stored response's headers and tags with those of `head`, leaving the body unchanged. If that fails and the stored tags
    /// differ, removes the response, because a purge by the new tags would miss it.
    pub(crate) async fn update_head(&self, entry: &StoredResponse, head: &Stored) {
        let object = &entry.object;
        let attributes = attributes::encode_response(head, entry.slices);
        let tags = tags(head).map(str::to_owned).collect();
        let key = &object.meta().key;
        let result = self.cache.renew(object, attributes, Some(ttl(head)), tags).await;
        if entry.slices.is_some() {
            // Make the spare copy even after a failure. A concurrent update that won could not make it while this update ran.
            Box::pin(self.cache.add_spare(key)).await;
        }
        let Err(error) = result else {
            self.oversize_warnings.warn_if_tags_dropped(ResponseKey::parse(key).url, head);
            return;
        };
        tracing::debug!(key, %error, "a newer head was not stored");
        self.oversize_warnings.warn_if_oversize(ResponseKey::parse(key).url, &error);
        // Remove the response, because a purge by its new tags would miss it. It can stay if another request has already stored those tags.
        if !entry.has_tags_of(head)
            && !matches!(self.reopen(key).await, Ok(Some(current)) if current.has_tags_of(head))
        {
            self.remove(key).await;
        }
    }

    /// Opens a response by the key that [`Self::begin_write`] returned.
    pub(crate) async fn reopen(
        &self,
        cache_key: &str,
    ) -> Result<Option<StoredResponse>, CacheError> {
        Ok(self.cache.open_expired(cache_key).await?.and_then(StoredResponse::from_object))
    }

    /// Prepares for a purge of `key` by removing the response's slices in the background. Slices are hidden from key scans, so the purge
    /// would leave them behind. Returns whether `key` holds a `VariantList`.
    pub(crate) async fn prepare_removal(&self, key: &str) -> bool {
        let object = self
            .cache
            .open_expired(key)
            .await
            .ok_or_log("a purged response cannot be read")
            .flatten();
        let has_variants =
            matches!(object.as_ref().and_then(decode_cached), Some(DecodedAttributes::Variants(_)));
        if let Some(body) =
            object.and_then(StoredResponse::from_object).and_then(|entry| entry.sliced_body())
        {
            self.discard_in_background(body);
        }
        has_variants
    }

    /// Removes a body's slices in a background task, because there may be thousands. Active readers are unaffected, since they have pinned
    /// their slices.
    pub(super) fn discard_in_background(&self, body: SlicedBody) {
        let store = self.clone();
        boxed::spawn(async move { store.discard_slices(&body, 0..body.slice_count()).await });
    }

    /// Removes the slices at `indices`, at most [`MAX_DISCARDED_SLICES`]. Any others stay until they are evicted.
    pub(crate) async fn discard_slices(
        &self,
        body: &SlicedBody,
        indices: impl IntoIterator<Item = u64>,
    ) {
        let keys =
            indices.into_iter().take(MAX_DISCARDED_SLICES).map(|index| body.slice_key(index));
        let keys: Vec<_> = keys.filter(|key| self.may_contain(key)).collect();
        for keys in keys.chunks(64) {
            if let Err(error) = self.cache.discard(keys).await {
                tracing::debug!(%error, "the slices of a removed response stay until they are evicted");
                return;
            }
        }
    }

    /// Returns the first `max_keys` keys with `prefix`, in order. May include the keys of purged responses.
    pub(crate) async fn sorted_keys(&self, prefix: &str, max_keys: usize) -> Vec<String> {
        self.cache.sorted_keys(prefix, max_keys).await
    }

    /// Like [`Self::sorted_keys`], but fails if the disk is stalled or the list of keys is incomplete.
    pub(crate) async fn try_sorted_keys(
        &self,
        prefix: &str,
        max_keys: usize,
    ) -> Result<Vec<String>, StoreError> {
        self.cache.try_sorted_keys(prefix, max_keys).await
    }

    /// Like [`Self::sorted_keys`], but begins after the key `after`.
    pub(crate) async fn keys_after(
        &self,
        prefix: &str,
        after: &str,
        max_keys: usize,
    ) -> Vec<String> {
        self.cache.keys_after(prefix, after, max_keys).await
    }

    /// Returns up to `max_folders` names that stand between `prefix` and the next slash in a key. Reads one key of each folder.
    pub(crate) async fn folders(&self, prefix: &str, max_folders: usize) -> Vec<String> {
        let mut folders = Vec::new();
        let mut after = prefix.to_owned();
        for _ in 0..max_folders {
            let Some(key) = self.cache.keys_after(prefix, &after, 1).await.pop() else { break };
            let folder = key.strip_prefix(prefix).and_then(|rest| rest.split_once('/'));
            after = match folder {
                Some((folder, _)) => {
                    folders.push(folder.to_owned());
                    format!("{prefix}{folder}/{}", char::MAX)
                }
                None => key,
            };
        }
        folders
    }

    /// Whether the cache might contain `key`, or is currently writing it. Does not wait for the disk.
    pub fn may_contain(&self, key: &str) -> bool {
        self.cache.may_contain(key)
    }

    /// Returns the cache's current [`CacheRevision`]. Returns `None` while a disk is stalled, because lookups may then miss stored objects.
    pub(crate) fn revision(&self) -> Option<CacheRevision> {
        (!self.is_stalled()).then(|| self.cache.untimed().revision())
    }

    /// Whether the disk has stopped answering, so that nothing can be stored now.
    pub(crate) fn is_stalled(&self) -> bool {
        self.cache.watch.is_stalled(DISK_TIMEOUT)
    }

    /// Returns the disk stall detector, which applies timeouts to reads of stored bodies.
    pub(crate) fn disk_watch(&self) -> &DiskWatch {
        &self.cache.watch
    }
}

/// Returns the store options for auxiliary objects, such as slices and variant lists. A TTL of zero hides them from listings.
pub(super) fn hidden_options() -> StoreOptions {
    StoreOptions { ttl: Some(Duration::ZERO), ..StoreOptions::default() }
}

/// Returns the TTL that listings show for a response. Freshness is decided from the response headers instead. The TTL is never zero,
/// because that would hide the response from listings (see [`hidden_options`]).
fn ttl(head: &Stored) -> Duration {
    head.freshness().lifetime().max(Duration::from_millis(1))
}

/// Returns a random number from the OS. No [`CacheError`] describes a failure here, so the real cause is logged and `Closed` is returned.
pub(super) fn random() -> Result<u64, CacheError> {
    getrandom::u64().map_err(|error| {
        tracing::error!(%error, "a response is not stored, because the system gives no random number");
        CacheError::Closed
    })
}

pub(super) fn store_options(head: &Stored) -> StoreOptions {
    let content_type = head.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    StoreOptions {
        content_type: content_type
            .filter(|text| text.len() <= MAX_CONTENT_TYPE_BYTES)
            .map(str::to_owned),
        ttl: Some(ttl(head)),
        tags: tags(head).map(str::to_owned).collect(),
        ..StoreOptions::default()
    }
}

/// Returns the current wall-clock time.
pub(crate) fn now() -> Timestamp {
    Timestamp::from_unix_ms(crate::clock::now_ms())
}
