//! Large responses of which clients want parts: fixed pieces, each fetched and kept when a client first needs it.
//!
//! The key of the response leads to its head alone. Each piece is an object with a key of its own, and all of them belong to one
//! version: a piece is asked for with `If-Range`, by a strong `ETag`.
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use futures_util::stream;
use straightway_buffer::Reason;
use straightway_cache::{CacheError, Object};
use straightway_caching::{CacheStatus, Forward};
use thiserror::Error;

use crate::collapse::fetch::Fetch;
use crate::collapse::in_flight::{Collapse, FetchState, InFlight};
use crate::proxy::Proxy;
use crate::request::{CacheResult, ProxyError, ProxyRequest};
use crate::served::Served;
use crate::store::stored_response::{Slices, StoredResponse};
use crate::upstream::{OriginClient, OriginError};
use crate::{Finding, Next, ObjectError, Rest, Source};

/// Bytes that are copied at a time where they have to be.
const COPY_BYTES: u64 = 64 * 1024;
/// Bytes of the mapping that are sent at a time. Few, because the socket does not look again whether they are in memory.
const SLICE_BYTES: u64 = 256 * 1024;
/// Times that a piece may disappear before it is read.
const TRIES: usize = 3;
/// Slices that are looked for before a response begins, to tell whether it is a hit. With all of them here, the others hardly ever miss.
const MAX_LOOKED_FOR: u64 = 128;

/// Why a response in pieces cannot begin.
#[derive(Debug, Error)]
pub enum Unread {
    /// The origin has another version now. The stored one has been removed, so the next look-up leads to the new one.
    #[error("the origin has another version now")]
    Outdated,
    /// The cache has no room for the piece. The client can still get it from the origin.
    #[error("there is no room for a piece")]
    NoRoom,
    /// The piece is missing, and the origin does not send it.
    #[error(transparent)]
    Missing(ProxyError),
    /// The cache failed.
    #[error(transparent)]
    Cache(#[from] CacheError),
}

impl From<Unread> for ObjectError {
    fn from(error: Unread) -> Self {
        match error {
            Unread::Cache(error) => Self::Cache(error),
            _ => Self::BrokeOff,
        }
    }
}

/// The body of a response in pieces, or a part of it.
pub struct SliceReader(Pin<Box<dyn Stream<Item = Result<Bytes, ObjectError>> + Send>>);

impl SliceReader {
    pub(crate) fn new(walk: Walk) -> Self {
        Self(Box::pin(stream::unfold(Some(walk), async |walk| {
            let mut walk = walk?;
            match walk.next().await {
                Ok(Some(bytes)) => Some((Ok(bytes), Some(walk))),
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        })))
    }
}

impl Source for SliceReader {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Next, ObjectError>> {
        let next = ready!(self.0.as_mut().poll_next(cx)).transpose();
        Poll::Ready(next.map(|bytes| bytes.map_or(Next::End, Next::Bytes)))
    }

    fn rest(self: Box<Self>, _range: Range<u64>) -> Finding {
        Box::pin(std::future::ready(Err(ObjectError::BrokeOff)))
    }
}

/// A walk over the pieces that a client wants.
pub(crate) struct Walk {
    pub(crate) origins: Arc<Proxy>,
    pub(crate) client: OriginClient,
    pub(crate) question: ProxyRequest,
    pub(crate) entry: StoredResponse,
    pub(crate) pieces: Slices,
    pub(crate) range: Range<u64>,
    /// Whether the client's socket can send slices of the mapping.
    pub(crate) is_bare: bool,
    pub(crate) progress: Progress,
}

/// How far a walk has come.
#[derive(Default)]
pub(crate) struct Progress {
    /// The piece that is being read.
    current: Option<Piece>,
    /// Where in the response the walk last had to look elsewhere for the rest of a piece.
    resumed: Option<u64>,
    /// The first piece behind those that were found in the cache before the response began.
    found: u64,
    /// Whether the walk has asked the origin for a piece.
    has_asked: bool,
    /// Whether the client gets the head of the response, so that only the cache can give it the rest.
    has_begun: bool,
}

/// An open piece.
enum Piece {
    Here(Object),
    Arriving(Box<dyn Source>),
}

impl Walk {
    async fn next(&mut self) -> Result<Option<Bytes>, ObjectError> {
        while !self.range.is_empty() {
            let index = self.range.start / self.pieces.len;
            let piece = self.pieces.range(index, self.entry.len());
            let end = piece.end.min(self.range.end) - piece.start;
            let from = self.range.start - piece.start;
            let current = match self.progress.current.take() {
                Some(current) => current,
                None => self.open(index, from..end).await?,
            };
            let bytes = match current {
                Piece::Here(object) => {
                    let bytes = next_of(&object, from..end, self.is_bare).await?;
                    self.progress.current = Some(Piece::Here(object));
                    bytes
                }
                Piece::Arriving(mut reader) => {
                    match std::future::poll_fn(|cx| reader.poll_next(cx)).await? {
                        Next::Bytes(bytes) => {
                            self.progress.current = Some(Piece::Arriving(reader));
                            bytes
                        }
                        // If that happens twice without progress, there is no source left.
                        Next::Elsewhere if self.progress.resumed != Some(self.range.start) => {
                            self.progress.resumed = Some(self.range.start);
                            self.progress.current = Some(match reader.rest(from..end).await? {
                                Rest::Here(object) => Piece::Here(object),
                                Rest::Arriving(reader) => Piece::Arriving(reader),
                            });
                            continue;
                        }
                        Next::Elsewhere | Next::End => return Err(ObjectError::BrokeOff),
                    }
                }
            };
            self.range.start += bytes.len() as u64;
            if self.range.start == piece.end {
                self.progress.current = None;
            }
            return Ok(Some(bytes));
        }
        Ok(None)
    }

    /// Opens the piece in which the range begins. To be called before the head of the response is sent: until then, the client can get an
    /// error in place of a body that breaks off. Returns how the missing pieces come here; `None`: all are in the cache.
    pub(crate) async fn begin(&mut self) -> Result<Option<CacheResult>, Unread> {
        let first = self.range.start / self.pieces.len;
        let opened = self.stored(first).await?;
        let mut found = first;
        if opened.is_some() {
            found += 1;
            while self.is_wanted(found)
                && found - first < MAX_LOOKED_FOR
                && self.stored(found).await?.is_some()
            {
                found += 1;
            }
        }
        self.progress.found = found;
        let is_whole =
            opened.is_some() && (!self.is_wanted(found) || found - first == MAX_LOOKED_FOR);
        if !is_whole && self.question.wants_no_request() {
            return Err(Unread::Missing(ProxyError::NotStored));
        }
        let current = if let Some(object) = opened {
            self.fetch_ahead(first + 1).await?;
            Piece::Here(object)
        } else {
            let piece = self.pieces.range(first, self.entry.len());
            let end = piece.end.min(self.range.end) - piece.start;
            self.open(first, self.range.start - piece.start..end).await?
        };
        self.progress.current = Some(current);
        self.progress.has_begun = true;
        if is_whole {
            return Ok(None);
        }
        let status = CacheStatus::forwarded(Forward::Partial).stored();
        // The walk has looked for the first two pieces only.
        let has_joined = !self.progress.has_asked && found <= first + 1;
        Ok(Some(if has_joined {
            CacheResult { status: status.collapsed(true), served: Served::Joined }
        } else {
            CacheResult { status, served: Served::Miss }
        }))
    }

    /// Whether the range reaches into this piece, or beyond it.
    fn is_wanted(&self, index: u64) -> bool {
        self.pieces.range(index, self.entry.len()).start < self.range.end
    }

    /// Has a piece fetched if it will be needed and may be missing.
    async fn fetch_ahead(&mut self, index: u64) -> Result<(), Unread> {
        if index >= self.progress.found && self.is_wanted(index) {
            drop(self.find(index).await?);
        }
        Ok(())
    }

    /// Opens a piece, and has the next one fetched if it will be needed.
    async fn open(&mut self, index: u64, wanted: Range<u64>) -> Result<Piece, Unread> {
        for _ in 0..TRIES {
            let found = self.find(index).await?;
            self.fetch_ahead(index + 1).await?;
            let fill = match found {
                Ok(object) => return Ok(Piece::Here(object)),
                Err(fill) => fill,
            };
            match fill.stage().await {
                FetchState::Arriving(arrival) => {
                    let reader = arrival.reader(wanted.start, Some(wanted.end));
                    return Ok(Piece::Arriving(Box::new(reader)));
                }
                FetchState::Failed(error) => {
                    tracing::debug!(key = self.question.target.key, %error, "a piece is missing");
                    if matches!(*error, OriginError::Replaced) {
                        return Err(Unread::Outdated);
                    }
                    return Err(Unread::Missing(ProxyError::Origin(error)));
                }
                // It is in the cache already.
                FetchState::Again => {}
                _ if self.progress.has_begun => {}
                _ => return Err(Unread::NoRoom),
            }
        }
        Err(Unread::NoRoom)
    }

    /// A piece in the cache.
    async fn stored(&mut self, index: u64) -> Result<Option<Object>, CacheError> {
        let key = self.pieces.key(&self.entry, index);
        let range = self.pieces.range(index, self.entry.len());
        let found = self.origins.store.reopen(&key).await?;
        let piece = found.map(|found| found.object);
        Ok(piece.filter(|object| object.len() == range.end - range.start))
    }

    /// A piece in the cache, or the question for it. `&mut`, so that the walk can move between threads.
    pub(crate) async fn find(
        &mut self,
        index: u64,
    ) -> Result<Result<Object, Arc<InFlight>>, Unread> {
        match self.stored(index).await? {
            Some(object) => Ok(Ok(object)),
            None => self.ask(index).await,
        }
    }

    /// Asks for a piece that was not in the cache, unless another client does so or has done so since.
    pub(crate) async fn ask(
        &mut self,
        index: u64,
    ) -> Result<Result<Object, Arc<InFlight>>, Unread> {
        let key = self.pieces.key(&self.entry, index);
        let (headers, policy) = (&self.question.headers, self.question.policy());
        let fills = &self.origins.fills;
        // A client that has started to read an object may finish, even if the object is purged meanwhile.
        let part = loop {
            match fills.enter(&key, headers, policy, None, fills.purges()) {
                Collapse::Outdated => {}
                part => break part,
            }
        };
        match part {
            Collapse::Follower(fill) => Ok(Err(fill)),
            Collapse::Bypass | Collapse::Outdated => Err(Unread::NoRoom),
            Collapse::Leader(place) => {
                if let Some(object) = self.stored(index).await? {
                    place.enter(FetchState::Again);
                    return Ok(Ok(object));
                }
                self.progress.has_asked = true;
                let range = self.pieces.range(index, self.entry.len());
                let fill = place.fill.clone();
                let asking = Fetch {
                    origins: self.origins.clone(),
                    client: self.client.clone(),
                    question: self.question.clone(),
                    asked: None,
                    why: Forward::Partial,
                    place,
                    part: None,
                };
                tokio::spawn(Box::pin(asking.run_piece(self.entry.head.clone(), range)));
                Ok(Err(fill))
            }
        }
    }
}

/// The first bytes of this range of a stored piece.
async fn next_of(object: &Object, wanted: Range<u64>, is_bare: bool) -> Result<Bytes, CacheError> {
    let start = wanted.start;
    let window = start..wanted.end.min(object.window_at(start).end).min(start + SLICE_BYTES);
    if is_bare
        && object.is_ready(window.clone())
        && let Some(bytes) = object.slice(window)
    {
        return Ok(bytes);
    }
    object.read(start..wanted.end.min(start + COPY_BYTES), Reason::SmallRead).await
}
