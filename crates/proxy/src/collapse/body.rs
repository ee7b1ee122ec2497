//! Receives the body of a response and passes it on to the cache and to waiting clients.
//!
//! The body is read into the cache's own buffers. Clients get each read as a slice of its buffer, and the cache gets each full buffer.
use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use straightway_arrival::{Publisher, Sink, Unfilled, Upstream, fill};
use straightway_buffer::{AppendBuffer, BufferError, BufferTier};
use straightway_cache::{CacheError, ObjectWriter};
use straightway_caching::Stored;
use thiserror::Error;
use tokio::sync::OwnedSemaphorePermit;

use crate::InCache;
use crate::collapse::in_flight::{FetchState, LeaderGuard};
use crate::collapse::shared_body::SharedBody;
use crate::store::responses::ResponseStore;
use crate::upstream::{BodyReader, OriginBody, OriginError};

/// Most consecutive attempts to resume a body without receiving a byte.
const MAX_ATTEMPTS: u32 = 3;

/// A body that ends with its connection counts as whole (RFC 9112 §8), although nothing tells its end from a server that died. So
/// only a short one is stored.
const MAX_UNCERTAIN_BYTES: u64 = 1 << 20;

/// Bytes after which other tasks get a turn. Without that, a fast origin would outrun the clients on the same thread, and they would
/// have to read from the disk.
const BURST_BYTES: u64 = 256 * 1024;

/// A body that is about to arrive.
pub(crate) struct BodyWriter {
    pub(crate) arrival: Arc<SharedBody>,
    publisher: Publisher,
    /// Boxed, because each enclosing future would otherwise reserve space for it.
    writer: Box<ObjectWriter>,
    /// Held until the body is stored.
    _room: OwnedSemaphorePermit,
}

impl BodyWriter {
    /// Lets the clients that wait read the body that `writer` stores under `own_key`.
    pub(crate) fn new(
        place: &LeaderGuard,
        store: &ResponseStore,
        (head, len): (Arc<Stored>, Option<u64>),
        (mut writer, own_key): (ObjectWriter, String),
        room: OwnedSemaphorePermit,
    ) -> Self {
        // No client waits for the end of the store.
        writer.share_writes();
        let publisher = Publisher::default();
        publisher.read_along(Some(Arc::new(InCache(writer.follow()))));
        let (body, store) = (publisher.arrival().clone(), store.clone());
        let arrival = Arc::new(SharedBody::new(head, len, body, store, own_key));
        place.enter(FetchState::Arriving(arrival.clone()));
        Self { arrival, publisher, writer: Box::new(writer), _room: room }
    }
}

/// Asks the origin again for the rest of a body that broke off.
pub(crate) trait Resume: Sync {
    /// Requests a range of the response with this `head`. `None`: the origin has another version now, or does not support ranges.
    fn rest(
        &self,
        head: &Stored,
        range: Range<u64>,
    ) -> impl Future<Output = Result<Option<OriginBody>, OriginError>> + Send;
}

/// Stores the body of the question at `place`, at most `limit` bytes of it. `start` is its offset in the whole response.
pub(crate) async fn receive(
    origin: &impl Resume,
    place: &LeaderGuard,
    limit: Option<u64>,
    begun: BodyWriter,
    body: OriginBody,
    start: u64,
) {
    let BodyWriter { arrival, publisher, writer, _room } = begun;
    let key = &place.key;
    let largest = limit.unwrap_or(u64::MAX);
    let left = if body.has_certain_end() { largest } else { largest.min(MAX_UNCERTAIN_BYTES) };
    let sink = Storing { writer, left, place, last: Bytes::new() };
    let body = BodyReader::new(body);
    let mut upstream =
        Response { origin, key, arrival: &arrival, body, start, attempts: 0, buffer: None };
    match fill(&publisher, &mut upstream, sink).await {
        Ok(()) => place.fills().note_shared(key),
        Err(Unfilled::Upstream(error)) => tracing::debug!(key, %error, "a response is incomplete"),
        Err(Unfilled::Store(error)) => tracing::debug!(key, %error, "a response is not stored"),
    }
}

/// The result of one read from the origin.
struct Received {
    /// The bytes of the buffer that it went into. They end with the new ones.
    buffer: Bytes,
    /// Offset of the new bytes in `buffer`.
    from: usize,
    /// Whether the next read goes into another buffer.
    is_full: bool,
}

impl From<Received> for Bytes {
    fn from(Received { mut buffer, from, .. }: Received) -> Self {
        buffer.advance(from);
        buffer
    }
}

/// The origin, as long as it sends the body.
struct Response<'a, R> {
    origin: &'a R,
    key: &'a str,
    arrival: &'a SharedBody,
    body: BodyReader,
    start: u64,
    attempts: u32,
    /// The buffer that is partly filled.
    buffer: Option<AppendBuffer>,
}

impl<R: Resume> Response<'_, R> {
    /// Reads into the current buffer or a new one. `at` bytes of the body have been read.
    async fn read(&mut self, at: u64) -> Result<Option<Received>, OriginError> {
        if self.body.is_at_end() {
            return Ok(None);
        }
        let buffer = match &mut self.buffer {
            Some(buffer) => buffer,
            none => {
                if at > 0 && at.is_multiple_of(BURST_BYTES) {
                    tokio::task::yield_now().await;
                }
                let left = self.arrival.len.and_then(|len| len.checked_sub(at));
                let tier = left.and_then(|left| BufferTier::for_size(left.try_into().ok()?));
                let buffers = self.arrival.buffers();
                let buffer = buffers.acquire_tier(tier.unwrap_or(BufferTier::Large));
                none.insert(buffer.map_err(no_buffer)?.into())
            }
        };
        let from = buffer.len();
        let read = poll_fn(|cx| self.body.poll_read(cx, buffer.unfilled())).await?;
        buffer.advance(read).map_err(no_buffer)?;
        let is_full = buffer.unfilled().is_empty();
        let received = (read > 0).then(|| Received { buffer: buffer.filled(), from, is_full });
        if is_full {
            self.buffer = None;
        }
        Ok(received)
    }
}

fn no_buffer(error: BufferError) -> OriginError {
    OriginError::Broken(error.into())
}

impl<R: Resume> Upstream<Received> for Response<'_, R> {
    type Error = OriginError;
    const HAS_DIGEST: bool = false;

    async fn next(&mut self, at: u64) -> Result<Option<Received>, OriginError> {
        loop {
            let error = match self.read(at).await {
                Ok(received) => {
                    self.attempts = 0;
                    return Ok(received);
                }
                Err(error) => error,
            };
            tracing::debug!(key = self.key, %error, at, "a response broke off");
            self.attempts += 1;
            let Some(len) = self.arrival.len.filter(|_| self.attempts <= MAX_ATTEMPTS) else {
                return Err(error);
            };
            let missing = self.start + at..self.start + len;
            let rest = Box::pin(self.origin.rest(&self.arrival.head, missing)).await?;
            self.body = BodyReader::new(rest.ok_or(error)?);
        }
    }
}

/// The cache, as long as it takes the body.
struct Storing<'a> {
    writer: Box<ObjectWriter>,
    /// Bytes that it may still take.
    left: u64,
    place: &'a LeaderGuard,
    /// The bytes of the buffer that is not full yet.
    last: Bytes,
}

/// Why a response is not stored.
#[derive(Debug, Error)]
enum NotStored {
    #[error("it is longer than the route allows, or than is safe without a certain end")]
    TooLong,
    #[error("it was purged meanwhile")]
    Purged,
    #[error(transparent)]
    Cache(#[from] CacheError),
}

impl Sink<Received> for Storing<'_> {
    type Error = NotStored;

    async fn write(&mut self, received: &Received) -> Result<(), NotStored> {
        let new = received.buffer.len() - received.from;
        self.left = self.left.checked_sub(new as u64).ok_or(NotStored::TooLong)?;
        self.last = received.buffer.clone();
        if received.is_full {
            self.writer.write_shared(std::mem::take(&mut self.last)).await?;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<(), NotStored> {
        self.writer.write_shared(self.last).await?;
        let _waiting = self.place.fills().room().add_to_backlog(self.writer.written());
        if self.place.fill.is_outdated() {
            // Clients that have begun to read it may finish.
            self.writer.finish_unstored().await?;
            return Err(NotStored::Purged);
        }
        self.writer.finish(None).await?;
        Ok(())
    }
}
