//! Receives the body of a response and passes it on to the cache and to its readers.
//!
//! The body is read into buffers that suit the device. Readers get each read as a slice of its buffer, and the cache gets each full buffer.
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use futures_util::FutureExt as _;
use straightway_arrival::{Arrival, Publisher, Sink, Unfilled, Upstream, fill};
use straightway_cache::{BodyBuffer, BodyBufferAllocator, CacheError, Following};
use straightway_caching::Timestamp;
use straightway_mirrors::Digest;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::body::fallback::OriginFallback;
use crate::body::origin_stream::OriginStream;
use crate::body::service::BodyService;
use crate::boxed;
use crate::checksums::SliceChecksum;
use crate::logged::LoggedResult as _;
use crate::origin::response::OriginResponse;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::shared::collapse::budget::{MemoryBudget, UNIT_BYTES};
use crate::shared::collapse::hints::UrlHint;
use crate::shared::collapse::in_flight::{FetchState, LeaderGuard};
use crate::shared::transfer::shared_body::SharedBody;
use crate::store::timed::TimedWriter;
use crate::store::verified::{ChecksumScope, store_computed_digest};
use crate::upstream::OriginError;

/// The interval at which the writer checks whether a body still has readers. Once there are none, the writer unpins the body in the cache.
/// It also aborts a download of unknown length, which might never end.
const READER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum cached size of a body that is delimited only by the connection closing. Such a body counts as complete (RFC 9112 §8), but cannot
/// be distinguished from one truncated by a server crash.
const MAX_CLOSE_DELIMITED_BYTES: u64 = 1 << 20;

/// The writer yields to other tasks after this many bytes. Without that, a fast origin would outrun the clients on the same thread, and
/// they would have to read from the disk.
const YIELD_AFTER_BYTES: u64 = 256 * 1024;

/// Bodies up to this length are stored without a CRC. The CRC lets another member check its copy without computing the digest, but for such
/// a short body the digest takes less time than the request.
const MAX_BYTES_WITHOUT_CRC: u64 = 16 * 1024;

/// The minimum time between warnings about responses that could not be stored, because a failing disk affects all of
/// them.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// Logs that a cacheable response could not be stored.
pub(crate) fn warn_store_failed(
    bodies: &BodyService,
    request: &ProxyRequest,
    reason: &StoreFailure,
) {
    let mut last_warning = bodies.last_store_warning.lock();
    if last_warning.is_none_or(|last_warning| last_warning.elapsed() >= WARNING_INTERVAL) {
        *last_warning = Some(Instant::now());
        drop(last_warning);
        tracing::warn!(
            url = &*request.logged_url(),
            "a response is delivered but not stored: {reason}"
        );
    }
}

/// Receives one body from the origin, and passes it to the cache and to its readers.
pub(crate) struct BodyWriter {
    shared_body: Arc<SharedBody>,
    publisher: Publisher,
    following: Following,
    writer: TimedWriter,
    guard: LeaderGuard,
    fallback: OriginFallback,
    /// The body's share of the memory budget, held until the body is stored.
    memory_permit: OwnedSemaphorePermit,
    seen_response_time: Option<Timestamp>,
}

impl BodyWriter {
    /// Creates a writer for a body of `len` bytes, which `writer` stores under `object_key`. `fallback` supplies the response head and
    /// resumes an interrupted transfer.
    pub(crate) fn new(
        guard: LeaderGuard,
        fallback: OriginFallback,
        len: Option<u64>,
        (mut writer, object_key): (TimedWriter, String),
        memory_permit: OwnedSemaphorePermit,
    ) -> Self {
        // Let the cache delay and batch the writes, because no client waits for the body to be stored.
        writer.share_writes();
        let publisher = Publisher::default();
        let cache_reader = writer.follow();
        let following = cache_reader.following.clone();
        publisher.read_along(Some(Arc::new(cache_reader)));
        let arrival = publisher.arrival().clone();
        let store = fallback.bodies.store.clone();
        let shared_body = Arc::new(SharedBody::new(
            fallback.head.clone(),
            len,
            arrival,
            guard.purge_mark(),
            store,
            object_key,
        ));
        Self {
            shared_body,
            publisher,
            following,
            writer,
            guard,
            fallback,
            memory_permit,
            seen_response_time: None,
        }
    }

    /// Records which stored response this body replaces. `seen_response_time` is the time at which that response was received. This matters
    /// for a key that is protected from eviction: an error response must not overwrite a successful response that is newer than
    /// `seen_response_time`.
    pub(crate) fn replacing(self, seen_response_time: Option<Timestamp>) -> Self {
        Self { seen_response_time, ..self }
    }

    pub(crate) fn shared(&self) -> &Arc<SharedBody> {
        &self.shared_body
    }

    /// Starts receiving a whole body in the background, and shares it with waiting clients. A body longer than `max_bytes` is delivered but
    /// not stored. `is_for_client` is true if a client's request caused the fetch.
    pub(crate) fn start(self, response: OriginResponse, mut max_bytes: u64, is_for_client: bool) {
        self.guard.publish(FetchState::Arriving(self.shared_body.clone()));
        let is_short = self.shared_body.len.is_some_and(|len| len <= UNIT_BYTES);
        let len = self.shared_body.len;
        if len.is_none() && !response.body.can_detect_truncation() {
            max_bytes = max_bytes.min(MAX_CLOSE_DELIMITED_BYTES);
        }
        let transfer =
            Transfer::new(OriginStream::for_whole_body(self.fallback.clone(), response), &self);
        let mut run = boxed::in_place(|| self.run(transfer, max_bytes, is_for_client));
        // A short body usually arrives with its head. Poll once before spawning, so that the client gets both in one write.
        if !is_short || run.as_mut().now_or_never().is_none() {
            tokio::spawn(run);
        }
    }

    /// Spawns a task that receives the next slice from `stream`. The returned channel hands the stream back after the slice's last byte.
    /// The task ends once the cache has stored or rejected the slice.
    pub(crate) fn start_slice(
        self,
        stream: OriginStream,
    ) -> (oneshot::Receiver<OriginStream>, JoinHandle<()>) {
        let (sender, stream_receiver) = oneshot::channel();
        let transfer = Transfer { stream_sender: Some(sender), ..Transfer::new(stream, &self) };
        (stream_receiver, tokio::spawn(boxed::in_place(|| self.run(transfer, u64::MAX, false))))
    }

    /// Receives the body, and stores it if it is at most `max_bytes` bytes long. `is_for_client` is true if a client's request caused the
    /// fetch. If such a fetch has an unknown length, it is abandoned once it has no readers.
    async fn run(self, mut upstream: Transfer, max_bytes: u64, is_for_client: bool) {
        let Self {
            shared_body,
            publisher,
            following,
            writer,
            guard,
            fallback,
            mut memory_permit,
            seen_response_time,
        } = self;
        let OriginFallback { bodies, request, .. } = &fallback;
        let len = shared_body.len;
        let is_whole = upstream.stream_sender.is_none();
        let needs_checksum = (!is_whole || len.is_none_or(|len| len > MAX_BYTES_WITHOUT_CRC))
            && fallback.digest().is_some();
        let sink = CacheSink {
            checksum: needs_checksum.then(SliceChecksum::new),
            computed_digest: None,
            kind: if is_whole { ChecksumScope::Whole } else { ChecksumScope::Slice },
            writer: Some(writer),
            remaining: max_bytes,
            guard: &guard,
            fallback: &fallback,
            memory: &bodies.memory,
            object_key: shared_body.cache_key(),
            seen_response_time,
            initial_permit: shared_body.len.is_none().then_some(&mut memory_permit),
            partial_buffer: Bytes::new(),
        };
        let filled = tokio::select! {
            biased;
            filled = fill(&publisher, &mut upstream, sink) => filled,
            () = pin_if_too_large(&following, publisher.arrival()), if len.is_none_or(|len| len > max_bytes) => return,
            () = wait_until_no_readers(publisher.arrival()), if is_for_client && shared_body.len.is_none() => return,
        };
        let key = request.key();
        match filled {
            // Favor a file that was fetched to warm the cache. If the cache is full of objects with hits, the later files of the same run
            // would otherwise evict it.
            Ok(()) if request.is_warming() => shared_body.favor(),
            Ok(()) => {}
            // The length was known in advance, so the fetch has already recorded why the body is not stored.
            Err(Unfilled::Store(StoreFailure::TooLong)) if len.is_some() => {}
            Err(Unfilled::Upstream(error)) => {
                if matches!(error, OriginError::WrongDigest | OriginError::ResponseRejected(_)) {
                    shared_body.mark_invalid();
                }
                if is_whole {
                    bodies.refusals.record_failure(request, &error);
                }
                if matches!(error, OriginError::ResponseRejected(_)) {
                    tracing::warn!(url = &*request.logged_url(), "{error}");
                }
                tracing::debug!(key, %error, "a response is incomplete");
            }
            Err(Unfilled::Store(error)) => {
                if matches!(error, StoreFailure::TooLong) {
                    // The body's length is unknown here, so report the smallest length that exceeds the limit.
                    bodies.warn_too_large(request, max_bytes.saturating_add(1), max_bytes);
                    bodies.hints.insert(
                        key,
                        UrlHint::HitForPass { with_credentials: request.head().has_credentials() },
                    );
                }
                if is_whole {
                    let status = shared_body.head.status();
                    let headers = shared_body.head.headers();
                    let len = len.or(matches!(error, StoreFailure::TooLong)
                        .then_some(max_bytes.saturating_add(1)));
                    bodies.refusals.record(request, error.reason(), status, headers, len);
                }
                if error.reason() == Reason::CannotStore {
                    warn_store_failed(bodies, request, &error);
                }
                tracing::debug!(key, %error, "a response is not stored");
            }
        }
        if publisher.arrival().has_lagging_readers() {
            tokio::spawn(pin_for_readers(&following, publisher.arrival().clone()));
        }
    }
}

/// Pins a received body in the cache, so that slow readers can finish even after a purge. They usually could not get the rest from the
/// origin, whose content has changed by then. The returned future holds the pins until the readers are gone or the cache needs the space.
fn pin_for_readers(
    following: &Following,
    arrival: Arc<Arrival>,
) -> impl Future<Output = ()> + use<> {
    let pins = following.pin_parts();
    async move {
        while timeout(READER_CHECK_INTERVAL, arrival.readers_gone()).await.is_err()
            && !pins.is_revoked()
        {}
    }
}

/// If the body turns out too large to store, pins the part already written so that lagging readers can finish reading it. Never returns.
async fn pin_if_too_large(following: &Following, arrival: &Arrival) {
    if !arrival.is_stored().await {
        let pins = following.pin_parts();
        while arrival.has_lagging_readers() && !pins.is_revoked() {
            Box::pin(tokio::time::sleep(READER_CHECK_INTERVAL)).await;
        }
    }
    std::future::pending::<()>().await;
}

/// Returns once an unfinished body has had no reader at two checks in a row.
async fn wait_until_no_readers(arrival: &Arrival) {
    let mut idle_checks = 0;
    while idle_checks < 2 {
        Box::pin(tokio::time::sleep(READER_CHECK_INTERVAL)).await;
        idle_checks =
            if arrival.has_readers() || arrival.has_ended() { 0 } else { idle_checks + 1 };
    }
}

/// The result of one read from the origin.
struct ReceivedChunk {
    /// The filled part of the read buffer, which ends with the new bytes.
    buffer: Bytes,
    /// Offset of the new bytes in `buffer`.
    offset: usize,
    /// Whether the next read goes into another buffer.
    is_full: bool,
    /// Whether another cluster member vouches for all bytes so far. This means that the member verified the body's digest, and that the
    /// bytes received from it match its checksums.
    is_verified: bool,
    /// Set in the last chunk of a body that has no verifiable digest.
    computed_digest: Option<Box<Digest>>,
}

impl From<ReceivedChunk> for Bytes {
    fn from(ReceivedChunk { mut buffer, offset, .. }: ReceivedChunk) -> Self {
        buffer.advance(offset);
        buffer
    }
}

/// Reads one object from a stream: a whole body, or a slice.
struct Transfer {
    /// The source of the bytes. `None` after it was handed on for the next slice.
    stream: Option<OriginStream>,
    /// The number of bytes still to read, if it is known.
    remaining: Option<u64>,
    /// The number of bytes read so far.
    bytes_read: u64,
    /// The buffer that is partly filled.
    buffer: Option<BodyBuffer>,
    /// Allocates read buffers suitable for writing to the cache's disk.
    buffers: BodyBufferAllocator,
    /// The channel that hands the stream back once the slice is complete, so that the next slice can be read. `None` for a whole body.
    stream_sender: Option<oneshot::Sender<OriginStream>>,
}

impl Transfer {
    fn new(stream: OriginStream, body_writer: &BodyWriter) -> Self {
        let remaining = body_writer.shared_body.len;
        let buffers = body_writer.writer.buffers();
        Self {
            stream: Some(stream),
            remaining,
            bytes_read: 0,
            buffer: None,
            buffers,
            stream_sender: None,
        }
    }

    /// Reads into the current buffer or a new one.
    async fn read(&mut self) -> Result<Option<ReceivedChunk>, OriginError> {
        let is_open = |stream: &&mut OriginStream| self.remaining != Some(0) && !stream.is_at_end();
        let Some(stream) = self.stream.as_mut().filter(is_open) else { return Ok(None) };
        let is_between_buffers = self.buffer.as_ref().is_none_or(|buffer| buffer.len() == 0);
        if is_between_buffers
            && self.bytes_read > 0
            && self.bytes_read.is_multiple_of(YIELD_AFTER_BYTES)
        {
            tokio::task::yield_now().await;
        }
        let buffer = match &mut self.buffer {
            Some(buffer) => buffer,
            empty_slot => empty_slot.insert(
                self.buffers.next(self.bytes_read, self.remaining).map_err(OriginError::broken)?,
            ),
        };
        let offset = buffer.len();
        let max_len = usize::try_from(self.remaining.unwrap_or(u64::MAX)).unwrap_or(usize::MAX);
        let max_len = max_len.min(buffer.unfilled().len());
        let read_len = stream.read(buffer, max_len).await?;
        let is_verified = stream.is_verified_by_member();
        let is_full = buffer.unfilled().is_empty();
        let received = (read_len > 0).then(|| ReceivedChunk {
            buffer: buffer.filled(),
            offset,
            is_full,
            is_verified,
            computed_digest: stream.computed_digest.take(),
        });
        if is_full {
            self.buffer = self.buffer.take().and_then(BodyBuffer::into_next);
        }
        self.bytes_read += read_len as u64;
        self.remaining = self.remaining.map(|remaining| remaining - read_len as u64);
        Ok(received)
    }
}

impl Upstream<ReceivedChunk> for Transfer {
    type Error = OriginError;
    /// `false`, because [`OriginStream`] checks the digest.
    const HAS_DIGEST: bool = false;

    async fn next(&mut self, _offset: u64) -> Result<Option<ReceivedChunk>, OriginError> {
        let received = self.read().await?;
        if received.is_none()
            && let Some((stream_sender, stream)) = self.stream_sender.take().zip(self.stream.take())
        {
            drop(stream_sender.send(stream));
        }
        Ok(received)
    }
}

/// The sink that writes an arriving body to the cache.
struct CacheSink<'a> {
    writer: Option<TimedWriter>,
    /// The number of bytes that may still be written before the body is too long.
    remaining: u64,
    guard: &'a LeaderGuard,
    fallback: &'a OriginFallback,
    memory: &'a MemoryBudget,
    object_key: &'a str,
    seen_response_time: Option<Timestamp>,
    /// The running checksum. Set only for a body with a digest.
    checksum: Option<SliceChecksum>,
    kind: ChecksumScope,
    computed_digest: Option<Box<Digest>>,
    /// The small memory reservation with which a body of unknown length starts. `None` once the body has a full-size reservation.
    initial_permit: Option<&'a mut OwnedSemaphorePermit>,
    /// The bytes of the buffer that is not full yet.
    partial_buffer: Bytes,
}

/// Why a response is not stored.
#[derive(Debug, Error)]
pub(crate) enum StoreFailure {
    #[error("it is longer than the route allows, or than is safe without a certain end")]
    TooLong,
    #[error("too many others are being stored")]
    NoMemory,
    #[error("the disk or the memory is too busy")]
    Busy,
    #[error("the disk does not answer")]
    Stalled,
    #[error("it was purged meanwhile")]
    Purged,
    #[error("another response was stored meanwhile")]
    Superseded,
    #[error(transparent)]
    Cache(#[from] CacheError),
}

impl StoreFailure {
    fn reason(&self) -> Reason {
        match self {
            Self::TooLong => Reason::TooLarge,
            Self::Purged | Self::Superseded => Reason::Superseded,
            Self::NoMemory | Self::Busy | Self::Stalled | Self::Cache(_) => Reason::CannotStore,
        }
    }
}

impl Sink<ReceivedChunk> for CacheSink<'_> {
    type Error = StoreFailure;

    async fn write(&mut self, received: &ReceivedChunk) -> Result<(), StoreFailure> {
        let new_bytes = received.buffer.len() - received.offset;
        let Some(remaining) = self.remaining.checked_sub(new_bytes as u64) else {
            // Finish without committing, so that lagging readers can still read the bytes already written.
            if let Some(writer) = self.writer.take() {
                Box::pin(writer.finish_unstored()).await?;
            }
            return Err(StoreFailure::TooLong);
        };
        if let Some(permit) =
            self.initial_permit.take_if(|_| received.buffer.len() as u64 >= UNIT_BYTES)
        {
            *permit = Box::pin(self.memory.reserve(None)).await.ok_or(StoreFailure::NoMemory)?;
        }
        if let Some(checksum) = &mut self.checksum {
            checksum.update(&received.buffer[received.offset..]);
            self.kind = match self.kind {
                ChecksumScope::Whole => ChecksumScope::Whole,
                _ if received.is_verified => ChecksumScope::VerifiedSlice,
                _ => ChecksumScope::Slice,
            };
        }
        self.remaining = remaining;
        self.computed_digest.clone_from(&received.computed_digest);
        self.partial_buffer = received.buffer.clone();
        if let Some(writer) = self.writer.as_mut().filter(|_| received.is_full) {
            writer.write_shared(std::mem::take(&mut self.partial_buffer)).await?;
        }
        Ok(())
    }

    async fn finish(self) -> Result<(), StoreFailure> {
        let mut writer = self.writer.ok_or(StoreFailure::TooLong)?;
        writer.write_shared(self.partial_buffer).await?;
        let _backlog_guard = self.memory.add_to_backlog(writer.written());
        if self.guard.is_purged() {
            // The response was purged. Finish without committing, so that its current readers can still complete.
            writer.finish_unstored().await?;
            return Err(StoreFailure::Purged);
        }
        let OriginFallback { bodies, request, head, .. } = self.fallback;
        if matches!(self.kind, ChecksumScope::Whole)
            && self.guard.is_outdated()
            && Box::pin(bodies.has_later_response(request, head.times().requested)).await
        {
            writer.finish_unstored().await?;
            return Err(StoreFailure::Superseded);
        }
        let policy = request.policy();
        let head = match &self.computed_digest {
            Some(digest) => Arc::new(store_computed_digest(&mut writer, policy, head, digest)),
            None => head.clone(),
        };
        if let Some(mut checksum) = self.checksum {
            self.kind.store_checksum(&mut writer, policy, &head, checksum.take());
        }
        if matches!(self.kind, ChecksumScope::Whole) && bodies.store.is_kept(request.key()) {
            let finishing =
                finish_kept(writer, self.object_key, self.fallback, self.seen_response_time);
            return Box::pin(finishing).await;
        }
        writer.finish(None).await?;
        Ok(())
    }
}

/// Commits a response whose key is protected from eviction. Also removes the previous response's slices, because eviction would never free
/// them. `seen_response_time` is the receive time of the response that this request found in the cache. If a successful response was stored
/// since that lookup, an error response does not overwrite it.
async fn finish_kept(
    writer: TimedWriter,
    object_key: &str,
    OriginFallback { bodies, request, head, .. }: &OriginFallback,
    seen_response_time: Option<Timestamp>,
) -> Result<(), StoreFailure> {
    let is_error = head.status().as_u16() >= 400;
    let key_lock = if is_error {
        bodies
            .lock_unless_superseded(request, seen_response_time)
            .await
            .ok_or_log("the response to be replaced cannot be read")
            .flatten()
    } else {
        None
    };
    if is_error && key_lock.is_none() {
        writer.finish_unstored().await?;
        return Err(StoreFailure::Superseded);
    }
    Ok(bodies.store.commit_replacement(writer, object_key, None).await?)
}
