//! Receives the body of a response and passes it on to the cache and to waiting clients.
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use straightway_arrival::{Publisher, Sink, Unfilled, Upstream, fill};
use straightway_cache::{CacheError, ObjectWriter};
use straightway_caching::Stored;
use thiserror::Error;
use tokio::sync::OwnedSemaphorePermit;

use super::arrival::Arrival;
use super::client::{OriginBody, OriginError};
use super::fills::{Place, Stage};
use super::store::ResponseStore;
use crate::objects::InCache;

/// Most consecutive attempts to resume a body without receiving a byte.
const MAX_ATTEMPTS: u32 = 3;

/// A body that ends with its connection counts as whole (RFC 9112 §8), although nothing tells its end from a server that died. So
/// only a short one is stored.
const MAX_UNCERTAIN_BYTES: u64 = 1 << 20;

/// A body that is about to arrive.
pub(super) struct Begun {
    pub(super) arrival: Arc<Arrival>,
    publisher: Publisher,
    /// Boxed, because each enclosing future would otherwise reserve space for it.
    writer: Box<ObjectWriter>,
    /// Held until the body is stored.
    _room: OwnedSemaphorePermit,
}

impl Begun {
    /// Lets the clients that wait read the body that `writer` stores under `own_key`.
    pub(super) fn new(
        place: &Place,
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
        let arrival = Arc::new(Arrival::new(head, len, body, store, own_key));
        place.enter(Stage::Arriving(arrival.clone()));
        Self { arrival, publisher, writer: Box::new(writer), _room: room }
    }
}

/// Asks the origin again for the rest of a body that broke off.
pub(super) trait Resume: Sync {
    /// Requests a range of the response with this `head`. `None`: the origin has another version now, or does not support ranges.
    fn rest(
        &self,
        head: &Stored,
        range: Range<u64>,
    ) -> impl Future<Output = Result<Option<OriginBody>, OriginError>> + Send;
}

/// Stores the body of the question at `place`, at most `limit` bytes of it. `start` is its offset in the whole response.
pub(super) async fn receive(
    origin: &impl Resume,
    place: &Place,
    limit: Option<u64>,
    begun: Begun,
    body: OriginBody,
    start: u64,
) {
    let Begun { arrival, publisher, writer, _room } = begun;
    let key = &place.key;
    let largest = limit.unwrap_or(u64::MAX);
    let left = if body.has_certain_end() { largest } else { largest.min(MAX_UNCERTAIN_BYTES) };
    let sink = Storing { writer, left, place };
    let mut upstream = Response { origin, key, arrival: &arrival, body, start, attempts: 0 };
    match fill(&publisher, &mut upstream, sink).await {
        Ok(()) => place.fills().note_shared(key),
        Err(Unfilled::Upstream(error)) => tracing::debug!(key, %error, "a response is incomplete"),
        Err(Unfilled::Store(error)) => tracing::debug!(key, %error, "a response is not stored"),
    }
}

/// The origin, as long as it sends the body.
struct Response<'a, R> {
    origin: &'a R,
    key: &'a str,
    arrival: &'a Arrival,
    body: OriginBody,
    start: u64,
    attempts: u32,
}

impl<R: Resume> Upstream for Response<'_, R> {
    type Error = OriginError;
    const HAS_DIGEST: bool = false;

    async fn next(&mut self, at: u64) -> Result<Option<Bytes>, OriginError> {
        loop {
            let error = match self.body.frame().await {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(chunk) => {
                        self.attempts = 0;
                        return Ok(Some(chunk));
                    }
                    // Trailers say nothing that is stored.
                    Err(_) => continue,
                },
                None => return Ok(None),
                Some(Err(error)) => error,
            };
            tracing::debug!(key = self.key, %error, at, "a response broke off");
            self.attempts += 1;
            let Some(len) = self.arrival.len.filter(|_| self.attempts <= MAX_ATTEMPTS) else {
                return Err(error);
            };
            let missing = self.start + at..self.start + len;
            let rest = Box::pin(self.origin.rest(&self.arrival.head, missing)).await?;
            self.body = rest.ok_or(error)?;
        }
    }
}

/// The cache, as long as it takes the body.
struct Storing<'a> {
    writer: Box<ObjectWriter>,
    /// Bytes that it may still take.
    left: u64,
    place: &'a Place,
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

impl Sink for Storing<'_> {
    type Error = NotStored;

    async fn write(&mut self, chunk: &Bytes) -> Result<(), NotStored> {
        self.left = self.left.checked_sub(chunk.len() as u64).ok_or(NotStored::TooLong)?;
        Ok(self.writer.write(chunk).await?)
    }

    async fn finish(self) -> Result<(), NotStored> {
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
