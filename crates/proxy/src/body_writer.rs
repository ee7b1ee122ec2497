//! Receives the body of a response and passes it on to the cache and to its readers.
//!
//! The body is read into buffers that suit the device. Readers get each read as a slice of its buffer, and the cache gets each full buffer.
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::FutureExt as _;
use straightway_arrival::{Arrival, Publisher, Sink, Unfilled, Upstream, fill};
use straightway_buffer::{AppendBuffer, BufferError};
use straightway_cache::{CacheError, Following};
use straightway_mirrors::Hasher;
use thiserror::Error;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::boxed;
use crate::collapse::budget::UNIT_BYTES;
use crate::collapse::hints::Hint;
use crate::collapse::in_flight::{FetchState, LeaderGuard};
use crate::fallback::{Continuation, Fallback};
use crate::proxy::{OriginResponse, Proxy};
use crate::reason::Reason;
use crate::store::timed::TimedWriter;
use crate::transfer::shared_body::SharedBody;
use crate::upstream::{BodyReader, OriginError};

/// How often a body of unknown length checks that it still has a reader. It may be a stream that never ends.
const READER_CHECK: Duration = Duration::from_secs(1);
/// A body that ends with its connection counts as whole (RFC 9112 §8), although nothing tells its end from a server that died. So
/// only a short one is stored.
const MAX_UNCERTAIN_BYTES: u64 = 1 << 20;

/// Bytes after which other tasks get a turn. Without that, a fast origin would outrun the clients on the same thread, and they would
/// have to read from the disk.
const BURST_BYTES: u64 = 256 * 1024;

/// A body that is about to arrive.
pub(crate) struct BodyWriter {
    shared: Arc<SharedBody>,
    publisher: Publisher,
    following: Following,
    writer: TimedWriter,
    guard: LeaderGuard,
    fallback: Fallback,
    /// Held until the body is stored.
    memory: OwnedSemaphorePermit,
}

impl BodyWriter {
    /// Prepares for `len` bytes of the response of `fallback`, which `writer` stores under `own_key`.
    pub(crate) fn new(
        guard: LeaderGuard,
        fallback: Fallback,
        len: Option<u64>,
        (mut writer, own_key): (TimedWriter, String),
        memory: OwnedSemaphorePermit,
    ) -> Self {
        // No client waits for the end of the store.
        writer.share_writes();
        let publisher = Publisher::default();
        let in_cache = writer.follow();
        let following = in_cache.following.clone();
        publisher.read_along(Some(Arc::new(in_cache)));
        let (arrival, store) = (publisher.arrival().clone(), fallback.proxy.store.clone());
        let shared = Arc::new(SharedBody::new(
            fallback.head.clone(),
            len,
            arrival,
            guard.mark(),
            store,
            own_key,
        ));
        Self { shared, publisher, following, writer, guard, fallback, memory }
    }

    pub(crate) fn shared(&self) -> &Arc<SharedBody> {
        &self.shared
    }

    /// Receives a whole body in a task of its own, and lets the followers read it. `is_for_client`: a client's request caused it.
    pub(crate) fn start(self, response: OriginResponse, is_for_client: bool) {
        self.guard.publish(FetchState::Arriving(self.shared.clone()));
        let is_short = self.shared.len.is_some_and(|len| len <= UNIT_BYTES);
        let mut run = boxed::in_place(|| self.run(response, None, is_for_client));
        // A short body mostly comes with its head. If it is taken at once, the client gets both in one write.
        if !is_short || run.as_mut().now_or_never().is_none() {
            tokio::spawn(run);
        }
    }

    /// As [`Self::start`], for the slice at this offset.
    pub(crate) fn start_slice(self, response: OriginResponse, offset: u64) -> Arc<SharedBody> {
        let shared = self.shared.clone();
        self.guard.publish(FetchState::Arriving(shared.clone()));
        tokio::spawn(boxed::in_place(|| self.run(response, Some(offset), false)));
        shared
    }

    async fn run(self, response: OriginResponse, slice_at: Option<u64>, is_for_client: bool) {
        let Self { shared, publisher, following, writer, guard, fallback, mut memory } = self;
        let (proxy, request) = (fallback.proxy.clone(), fallback.request.clone());
        let mut left = proxy.max_object(&request);
        if shared.len.is_none() && !response.body.has_certain_end() {
            left = left.min(MAX_UNCERTAIN_BYTES);
        }
        let sink = Storing {
            writer: Some(writer),
            left,
            guard: &guard,
            proxy: &proxy,
            first_memory: shared.len.is_none().then_some(&mut memory),
            last: Bytes::new(),
        };
        let (body, owner) = (BodyReader::new(response.body), response.owner);
        let (len, offset) = (shared.len, slice_at.unwrap_or(0));
        let hasher = request.hasher(shared.head.headers(), len).filter(|_| slice_at.is_none());
        let mut upstream =
            Transfer { fallback, len, body, owner, offset, skip: 0, buffer: None, hasher };
        let filled = tokio::select! {
            biased;
            filled = fill(&publisher, &mut upstream, sink) => filled,
            () = shared.superseded() => return,
            () = keep_refused_readable(&following, publisher.arrival()), if shared.len.is_none() => return,
            () = unread(publisher.arrival()), if is_for_client && shared.len.is_none() => return,
        };
        let key = request.key();
        match filled {
            Ok(()) => {}
            Err(Unfilled::Upstream(error)) => {
                if matches!(error, OriginError::WrongDigest | OriginError::Refused(_)) {
                    shared.refuse();
                }
                if slice_at.is_none() {
                    proxy.refusals.note_failure(&request, &error);
                }
                if matches!(error, OriginError::Refused(_)) {
                    tracing::warn!(url = request.logged_url(), "{error}");
                }
                tracing::debug!(key, %error, "a response is incomplete");
            }
            Err(Unfilled::Store(error)) => {
                if matches!(error, NotStored::TooLong) {
                    // Only a body of unknown length comes this far.
                    proxy.note_too_large(&request, left.saturating_add(1));
                    proxy.hints.note(
                        key,
                        Hint::HitForPass { with_credentials: request.head().has_credentials() },
                    );
                }
                if slice_at.is_none() {
                    let (status, fields) = (shared.head.status(), shared.head.headers());
                    let len = len
                        .or(matches!(error, NotStored::TooLong).then_some(left.saturating_add(1)));
                    proxy.refusals.note(&request, error.reason(), status, fields, len);
                }
                tracing::debug!(key, %error, "a response is not stored");
            }
        }
        if publisher.arrival().has_lagging_readers() {
            tokio::spawn(keep_readable(&following, publisher.arrival().clone()));
        }
    }
}

/// Pins an ended body for the readers that are behind. After a purge its space is the first to be reused, and the origin then usually has
/// other bytes. The pins are taken at the call.
fn keep_readable(following: &Following, arrival: Arc<Arrival>) -> impl Future<Output = ()> + use<> {
    let pinned = following.pin_parts();
    async move {
        while timeout(READER_CHECK, arrival.readers_gone()).await.is_err() && !pinned.is_revoked() {
        }
    }
}

/// Likewise for the written part of a body that outgrows the cache, while its transfer goes on. Never returns.
async fn keep_refused_readable(following: &Following, arrival: &Arrival) {
    if !arrival.is_stored().await {
        let pinned = following.pin_parts();
        while arrival.has_lagging_readers() && !pinned.is_revoked() {
            Box::pin(tokio::time::sleep(READER_CHECK)).await;
        }
    }
    std::future::pending::<()>().await;
}

/// Returns once an unfinished body has had no reader at two checks in a row.
async fn unread(arrival: &Arrival) {
    let mut checks = 0;
    while checks < 2 {
        Box::pin(tokio::time::sleep(READER_CHECK)).await;
        checks = if arrival.has_readers() || arrival.has_ended() { 0 } else { checks + 1 };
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
struct Transfer {
    fallback: Fallback,
    len: Option<u64>,
    body: BodyReader,
    /// The member that sends `body`.
    owner: Option<u64>,
    /// The offset of the first byte in the whole response.
    offset: u64,
    /// Bytes at the start of `body` that have arrived before.
    skip: u64,
    /// The buffer that is partly filled.
    buffer: Option<AppendBuffer>,
    /// Of the bytes so far, if they are a whole body with a promised digest.
    hasher: Option<Box<Hasher>>,
}

impl Transfer {
    /// Hashes the bytes from `at` on. The last ones are only passed on if the digest is right.
    fn verified(
        &mut self,
        received: Option<Received>,
        at: u64,
    ) -> Result<Option<Received>, OriginError> {
        let Some(hasher) = &mut self.hasher else { return Ok(received) };
        let new = received.as_ref().map_or(&[][..], |received| &received.buffer[received.from..]);
        hasher.update(new);
        let is_end = received.is_none() || self.len == Some(at + new.len() as u64);
        if self.hasher.take_if(|_| is_end).is_some_and(|hasher| !hasher.matches()) {
            return Err(self.fallback.proxy.note_wrong_digest(&self.fallback.request));
        }
        Ok(received)
    }

    /// Reads into the current buffer or a new one. `at` bytes of the body have been read.
    async fn read(&mut self, at: u64) -> Result<Option<Received>, OriginError> {
        let left = self.len.map(|len| len - at);
        if left == Some(0) || self.skip == 0 && self.body.is_at_end() {
            return Ok(None);
        }
        let Fallback { proxy, request, .. } = &self.fallback;
        let buffer = match &mut self.buffer {
            Some(buffer) => buffer,
            none => {
                if at > 0 && at.is_multiple_of(BURST_BYTES) {
                    tokio::task::yield_now().await;
                }
                none.insert(proxy.store.receive_buffer(left).map_err(no_buffer)?.into())
            }
        };
        let from = buffer.len();
        let read = loop {
            let most = if self.skip > 0 { self.skip } else { left.unwrap_or(u64::MAX) };
            let most = usize::try_from(most).unwrap_or(usize::MAX).min(buffer.unfilled().len());
            let reading = poll_fn(|cx| self.body.poll_read(cx, &mut buffer.unfilled()[..most]));
            match proxy.while_owner(request, self.owner, reading).await? {
                read if self.skip == 0 => break read,
                0 => return Err(OriginError::Replaced),
                skipped => self.skip -= skipped as u64,
            }
        };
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

impl Upstream<Received> for Transfer {
    type Error = OriginError;
    const HAS_DIGEST: bool = false;

    async fn next(&mut self, at: u64) -> Result<Option<Received>, OriginError> {
        loop {
            let len = self.len.or(self.fallback.complete_len());
            let error = match self.read(at).await {
                Ok(None) if len.is_some_and(|len| at < len) => {
                    OriginError::Broken("it sent a shorter range than it was asked for".into())
                }
                Err(error) => error,
                Ok(received) => return self.verified(received, at),
            };
            tracing::debug!(key = self.fallback.request.key(), %error, at, "a response broke off");
            if error.is_final() || !self.fallback.head.has_safe_validator() {
                return Err(error);
            }
            let missing = self.offset + at..self.len.map_or(u64::MAX, |len| self.offset + len);
            let Continuation { body, start, is_shareable, .. } =
                Box::pin(self.fallback.resume(missing.clone(), missing.start, true)).await?;
            if !is_shareable {
                return Err(error);
            }
            (self.body, self.owner, self.skip) =
                (BodyReader::new(body), None, missing.start - start);
        }
    }
}

/// The cache, as long as it takes the body.
struct Storing<'a> {
    writer: Option<TimedWriter>,
    /// Bytes that it may still take.
    left: u64,
    guard: &'a LeaderGuard,
    proxy: &'a Proxy,
    /// The memory of a body of unknown length, as long as it covers only the first bytes.
    first_memory: Option<&'a mut OwnedSemaphorePermit>,
    /// The bytes of the buffer that is not full yet.
    last: Bytes,
}

/// Why a response is not stored.
#[derive(Debug, Error)]
enum NotStored {
    #[error("it is longer than the route allows, or than is safe without a certain end")]
    TooLong,
    #[error("too many others are being stored")]
    NoMemory,
    #[error("it was purged meanwhile")]
    Purged,
    #[error(transparent)]
    Cache(#[from] CacheError),
}

impl NotStored {
    fn reason(&self) -> Reason {
        match self {
            Self::TooLong => Reason::TooLarge,
            Self::Purged => Reason::Superseded,
            Self::NoMemory | Self::Cache(_) => Reason::CannotStore,
        }
    }
}

impl Sink<Received> for Storing<'_> {
    type Error = NotStored;

    async fn write(&mut self, received: &Received) -> Result<(), NotStored> {
        let new = received.buffer.len() - received.from;
        let Some(left) = self.left.checked_sub(new as u64) else {
            // Readers that are behind go on with the bytes that were written.
            if let Some(writer) = self.writer.take() {
                Box::pin(writer.finish_unstored()).await?;
            }
            return Err(NotStored::TooLong);
        };
        if let Some(first) =
            self.first_memory.take_if(|_| received.buffer.len() as u64 >= UNIT_BYTES)
        {
            *first = Box::pin(self.proxy.memory.take(None)).await.ok_or(NotStored::NoMemory)?;
        }
        (self.left, self.last) = (left, received.buffer.clone());
        if let Some(writer) = self.writer.as_mut().filter(|_| received.is_full) {
            writer.write_shared(std::mem::take(&mut self.last)).await?;
        }
        Ok(())
    }

    async fn finish(self) -> Result<(), NotStored> {
        let mut writer = self.writer.ok_or(NotStored::TooLong)?;
        writer.write_shared(self.last).await?;
        let _waiting = self.proxy.memory.add_to_backlog(writer.written());
        if self.guard.is_outdated() {
            // Clients that have begun to read it may finish.
            writer.finish_unstored().await?;
            return Err(NotStored::Purged);
        }
        writer.finish(None).await?;
        Ok(())
    }
}
