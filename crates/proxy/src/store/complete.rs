//! Stores and reads whole responses without an origin or a client, for imports and exports.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use straightway_buffer::Reason;
use straightway_cache::{CacheError, Object};
use straightway_caching::Stored;

use super::attributes::SliceLayout;
use super::responses::ResponseStore;
use super::stored_response::{SlicedBody, StoredResponse};
use super::timed::TimedWriter;
use super::verified::{ChecksumScope, is_slice_verified, rebuild_head};
use crate::checksums::SliceChecksum;
use crate::clock::now_ms;
use crate::logged::LoggedResult as _;
use crate::request::ProxyRequest;
use crate::request::mirrored::{IMPORTED_HEADER, VERIFIED_HEADER};

/// The disk timeout for imports and exports. It is long because no client is waiting and there is no origin to fall back to.
pub(super) const SLOW_DISK_TIMEOUT: Duration = Duration::from_mins(1);
/// The chunk size for reading a stored body.
const READ_BYTES: u64 = 1 << 20;

/// A response that is being written to the cache. It stays invisible until [`Self::finish`], and any previous response is served until
/// then.
pub(crate) struct ResponseUpload<'a> {
    store: &'a ResponseStore,
    request: &'a ProxyRequest,
    head: Arc<Stored>,
    /// Describes the slices if the body is large enough to be sliced. Dropping the upload before it is committed deletes those slices.
    sliced_body: Option<SlicedBody>,
    /// The writer for the body, or for its current slice. `None` between slices, and while an already stored slice is skipped.
    writer: Option<TimedWriter>,
    /// The checksum of the bytes in `writer`.
    checksum: SliceChecksum,
    written_bytes: u64,
    /// True if a slice was skipped because the existing response already has it. The new slices must then be merged into that response.
    has_skipped_slices: bool,
}

impl<'a> ResponseUpload<'a> {
    /// Starts storing a response with a body of `len` bytes. `head` must have a matching `Content-Length` and no `Vary` header.
    pub(crate) async fn begin(
        store: &'a ResponseStore,
        request: &'a ProxyRequest,
        head: Stored,
        len: u64,
    ) -> Result<Self, CacheError> {
        let head = Arc::new(head);
        let (sliced_body, writer) = if len > 2 * store.slice_len() && head.has_safe_validator() {
            let head_key = request.key().into();
            let slices = store.new_slice_layout(false)?;
            (Some(SlicedBody { head_key, head: head.clone(), slices, len }), None)
        } else {
            let (writer, _) = store.begin_write(request, &head, Some(len)).await?;
            (None, Some(writer.with_timeout(SLOW_DISK_TIMEOUT)))
        };
        Ok(Self {
            store,
            request,
            head,
            sliced_body,
            writer,
            checksum: SliceChecksum::new(),
            written_bytes: 0,
            has_skipped_slices: false,
        })
    }

    /// Starts an upload for a response whose body is spread across cluster members. The upload stores either one slice or the response
    /// headers. `len` is the length of the whole body.
    pub(crate) fn striped(
        store: &'a ResponseStore,
        request: &'a ProxyRequest,
        head: Stored,
        (slices, len): (SliceLayout, u64),
    ) -> Self {
        let head = Arc::new(head);
        let sliced_body =
            Some(SlicedBody { head_key: request.key().into(), head: head.clone(), slices, len });
        Self {
            store,
            request,
            head,
            sliced_body,
            writer: None,
            checksum: SliceChecksum::new(),
            written_bytes: 0,
            has_skipped_slices: false,
        }
    }

    /// Stores slice `index`, which is unreachable until the response head is stored. Nothing is stored if `chunks` ends early.
    pub(crate) async fn store_slice(
        mut self,
        index: u64,
        mut chunks: impl Stream<Item = Bytes> + Unpin,
    ) -> Result<(), CacheError> {
        self.written_bytes =
            self.sliced_body.as_ref().map_or(0, |body| body.slice_range(index).start);
        while let Some(chunk) = chunks.next().await {
            self.write(&chunk).await?;
        }
        self.sliced_body = None;
        Ok(())
    }

    /// Writes the next bytes of the body. The caller must not exceed the stated length.
    pub(crate) async fn write(&mut self, mut bytes: &[u8]) -> Result<(), CacheError> {
        let Some(body) = &self.sliced_body else {
            self.checksum.update(bytes);
            return self.writer.as_mut().ok_or(CacheError::Closed)?.write(bytes).await;
        };
        while !bytes.is_empty() && self.written_bytes < body.len {
            let index = self.written_bytes / body.slices.len;
            let slice_range = body.slice_range(index);
            if self.written_bytes == slice_range.start {
                if self.store.has_same_slice(body, index).await {
                    self.has_skipped_slices = true;
                } else {
                    let key = body.slice_key(index);
                    let writer = self.store.begin_slice(
                        &key,
                        &self.head,
                        slice_range.end - slice_range.start,
                    );
                    self.writer = Some(writer.await?.with_timeout(SLOW_DISK_TIMEOUT));
                }
            }
            let remaining =
                usize::try_from(slice_range.end - self.written_bytes).unwrap_or(usize::MAX);
            let (chunk, rest) = bytes.split_at(remaining.min(bytes.len()));
            if let Some(writer) = &mut self.writer {
                writer.write(chunk).await?;
                self.checksum.update(chunk);
            }
            self.written_bytes += chunk.len() as u64;
            bytes = rest;
            if let Some(mut writer) = self.writer.take_if(|_| self.written_bytes == slice_range.end)
            {
                let policy = self.request.policy();
                let checksum = self.checksum.take();
                ChecksumScope::Slice.store_checksum(&mut writer, policy, &self.head, checksum);
                writer.finish(None).await?;
            }
        }
        Ok(())
    }

    /// Commits the response. Call this only after the body has been verified. Once it returns, the response survives a process crash.
    pub(crate) async fn finish(mut self) -> Result<(), CacheError> {
        let _key_guard = self.store.lock_key(self.request.key()).await;
        let Some(body) = &self.sliced_body else {
            let mut writer = self.writer.take().ok_or(CacheError::Closed)?;
            if self.request.is_for_shared_body() {
                let policy = self.request.policy();
                let checksum = self.checksum.take();
                ChecksumScope::Whole.store_checksum(&mut writer, policy, &self.head, checksum);
            }
            return self.store.commit_replacement(writer, self.request.key(), None).await;
        };
        if (body.slices.is_striped || self.has_skipped_slices)
            && self.store.adopt_slices(self.request.policy(), body).await?
        {
            self.sliced_body = None;
            return Ok(());
        }
        if self.has_skipped_slices {
            return Err(CacheError::PreconditionFailed { key: body.head_key.to_string() });
        }
        // Do not replace an existing response if some new slices were evicted, because the commit would free the old copy. Even for a kept
        // body, a second copy is protected from eviction only while the reserved space has room.
        if !body.slices.is_striped
            && self.store.may_contain(&body.head_key)
            && !self.store.has_all_slices(body)
        {
            return Err(CacheError::NoSpace { len: body.len });
        }
        let head = rebuild_head(
            self.request.policy(),
            &self.head,
            Some((VERIFIED_HEADER, now_ms().into())),
        );
        self.store.store_head(self.request, &head, body.slices, || false).await?;
        self.sliced_body = None;
        Ok(())
    }
}

impl Drop for ResponseUpload<'_> {
    fn drop(&mut self) {
        if let Some(body) = self.sliced_body.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let store = self.store.clone();
            let written_slices = body.slice_indices(&(0..self.written_bytes));
            runtime.spawn(async move { store.discard_slices(&body, written_slices).await });
        }
    }
}

impl ResponseStore {
    /// Returns a view that waits for a slow disk. An import would otherwise fail if it began a slice while the write of another one lasts.
    ///
    /// Its bodies go only to the disk. No client reads them yet, and new memory for each byte would cost half as much again as storing it.
    pub(crate) fn for_import(&self) -> Self {
        let mut store = self.uncounted();
        store.cache.object_timeout = SLOW_DISK_TIMEOUT;
        store.cache.bypasses_memory = true;
        store
    }

    /// Whether the whole body of `entry` is stored locally. Opens each slice to check.
    pub(crate) async fn is_fully_stored(&self, entry: &StoredResponse) -> bool {
        let Some(body) = entry.sliced_body() else { return true };
        for index in 0..body.slice_count() {
            if self.open_slice(&body, index).await.is_none() {
                return false;
            }
        }
        true
    }

    /// Whether all of the body is stored locally and has matched its digest.
    pub(crate) async fn is_verified(&self, entry: &StoredResponse) -> bool {
        let Some(body) = entry.sliced_body() else {
            let headers = entry.head.headers();
            return headers.contains_key(VERIFIED_HEADER) || headers.contains_key(IMPORTED_HEADER);
        };
        for index in 0..body.slice_count() {
            tokio::task::coop::consume_budget().await;
            let slice = self.open_slice(&body, index).await;
            if !slice.is_some_and(|slice| is_slice_verified(&body, &slice)) {
                return false;
            }
        }
        true
    }

    /// Streams the body of `entry`. The stream ends early if a slice is missing or unreadable.
    pub(crate) fn stream_body(
        &self,
        entry: StoredResponse,
    ) -> impl Stream<Item = Bytes> + Send + use<> {
        self.stream_slices(entry, false)
    }

    /// Like [`Self::stream_body`]. With `needs_verified`, the stream also ends at a slice that is not verified.
    pub(crate) fn stream_slices(
        &self,
        entry: StoredResponse,
        needs_verified: bool,
    ) -> impl Stream<Item = Bytes> + Send + use<> {
        let sliced_body = entry.sliced_body();
        let open_object = sliced_body.is_none().then_some(entry.object);
        let reader = StoredBodyReader {
            store: self.clone(),
            sliced_body,
            needs_verified,
            next_slice: 0,
            open_object,
            offset: 0,
            read_ahead_end: 0,
        };
        stream::unfold(reader, |mut reader| async move {
            let bytes = reader.next().await.ok_or_log("a stored body cannot be read")??;
            Some((bytes, reader))
        })
    }
}

struct StoredBodyReader {
    store: ResponseStore,
    sliced_body: Option<SlicedBody>,
    needs_verified: bool,
    next_slice: u64,
    open_object: Option<Object>,
    /// The read offset in the open object.
    offset: u64,
    /// The offset in the open object up to which read-ahead has been requested.
    read_ahead_end: u64,
}

impl StoredBodyReader {
    /// The next bytes, or `None` at the end or at a missing slice.
    async fn next(&mut self) -> Result<Option<Bytes>, CacheError> {
        if self.open_object.as_ref().is_none_or(|object| self.offset == object.len()) {
            let body =
                self.sliced_body.as_ref().filter(|body| self.next_slice < body.slice_count());
            let Some(body) = body else { return Ok(None) };
            let slice = self.store.try_open_slice(body, self.next_slice).await?;
            self.open_object =
                slice.filter(|slice| !self.needs_verified || is_slice_verified(body, slice));
            self.next_slice += 1;
            self.offset = 0;
            self.read_ahead_end = 0;
        }
        let Some(object) = &self.open_object else { return Ok(None) };
        let range = self.offset..object.len().min(self.offset + READ_BYTES);
        self.read_ahead_end =
            object.read_ahead(&(self.offset..object.len()), self.read_ahead_end, true);
        let read = || async move {
            if object.uses_frame_cache() {
                object.next_bytes(range).await
            } else {
                object.read(range, Reason::SmallRead).await
            }
        };
        let bytes = self.store.disk_watch().limit(SLOW_DISK_TIMEOUT, read).await?;
        self.offset += bytes.len() as u64;
        Ok(Some(bytes))
    }
}
