//! Response bodies that are served while their bytes arrive.
//!
//! If a client reads too slowly to follow the incoming transfer, its response continues from this node's cache once the object is stored
//! there. If the object is not stored soon or does not fit, the remaining bytes are fetched again at the client's pace. Both switches are
//! invisible to the client.
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use straightway_cache::{CacheError, DiskWait};
use straightway_proxy::DISK_TIMEOUT;

use super::exchange::{Exchange, ExchangePhase};
use super::object_body::{BodyError, BodyForm, ObjectBody};
use crate::objects::{
    ArrivingObject, BodySource, ObjectError, ResumeFuture, ResumeSource, SourceStep,
};

/// A response body that is streamed from an origin, another cluster member or the cache, and can switch sources midway.
pub struct ArrivingBody {
    exchange: Arc<Exchange>,
    first_chunk: Option<Bytes>,
    state: SourceState,
    /// The range of the object that is still to be sent. Ends with [`u64::MAX`] if the length is unknown.
    remaining_range: Range<u64>,
    /// The offset at which the body last switched to another source.
    resumed_at_offset: Option<u64>,
    fallback: Option<FallbackSource>,
    /// Tracks how long the current disk read has been pending, so that the body can switch to `fallback` if the disk stalls.
    disk_wait: DiskWait,
}

/// Creates a replacement source when reading from the cache fails mid-response. The argument is the number of bytes already sent.
pub(super) type FallbackSource = Box<dyn FnOnce(u64) -> Option<Box<dyn BodySource>> + Send>;

/// The source of the next bytes.
enum SourceState {
    Arriving(Box<dyn BodySource>),
    Resuming(ResumeFuture),
    Local(Box<ObjectBody>),
    Done,
}

impl fmt::Debug for ArrivingBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ArrivingBody")
            .field("remaining_range", &self.remaining_range)
            .finish_non_exhaustive()
    }
}

impl ArrivingBody {
    /// Creates a body for `range` from a transfer whose first chunk has already arrived.
    pub(crate) fn new(
        exchange: Arc<Exchange>,
        range: Range<u64>,
        transfer: ArrivingObject,
    ) -> Self {
        let first_chunk = Some(transfer.first_chunk);
        let state = SourceState::Arriving(transfer.source);
        Self {
            exchange,
            first_chunk,
            state,
            remaining_range: range,
            resumed_at_offset: None,
            fallback: None,
            disk_wait: DiskWait::default(),
        }
    }

    /// Creates a body for the bytes `start..end` from a source that has sent nothing yet. `end` is `None` if the length is unknown.
    pub(super) fn begin(
        exchange: Arc<Exchange>,
        start: u64,
        end: Option<u64>,
        source: Box<dyn BodySource>,
    ) -> Self {
        let remaining_range = start..end.unwrap_or(u64::MAX);
        Self {
            exchange,
            first_chunk: None,
            state: SourceState::Arriving(source),
            remaining_range,
            resumed_at_offset: None,
            fallback: None,
            disk_wait: DiskWait::default(),
        }
    }

    /// Wraps a cached `body` so that it continues from `fallback` if reading from the cache fails.
    pub(super) fn with_fallback(
        exchange: Arc<Exchange>,
        body: Box<ObjectBody>,
        fallback: FallbackSource,
    ) -> Self {
        let remaining_range = 0..body.remaining;
        let state = SourceState::Local(body);
        Self {
            exchange,
            first_chunk: None,
            state,
            remaining_range,
            resumed_at_offset: None,
            fallback: Some(fallback),
            disk_wait: DiskWait::default(),
        }
    }

    /// Number of bytes still to be sent, if that is known.
    pub(super) fn remaining(&self) -> Option<u64> {
        (self.remaining_range.end != u64::MAX)
            .then(|| self.remaining_range.end - self.remaining_range.start)
    }

    pub(super) fn poll_chunk(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, BodyError>>> {
        if self.remaining_range.is_empty() {
            return Poll::Ready(None);
        }
        if let Some(first_chunk) = self.first_chunk.take() {
            return Poll::Ready(Some(self.consume_chunk(first_chunk)));
        }
        loop {
            match &mut self.state {
                SourceState::Arriving(transfer) => match ready!(transfer.poll_next(cx)) {
                    Ok(SourceStep::Bytes(chunk)) => {
                        return Poll::Ready(Some(self.consume_chunk(chunk)));
                    }
                    Ok(SourceStep::End) if self.remaining().is_none() => {
                        self.remaining_range.end = self.remaining_range.start;
                        return Poll::Ready(None);
                    }
                    Ok(SourceStep::End) => return self.fail(None),
                    Err(error) => return self.fail(Some(error)),
                    // `Interrupted` means that the client fell behind this source and needs another one. Give up if the body has already
                    // switched sources at this offset.
                    Ok(SourceStep::Interrupted)
                        if self.resumed_at_offset == Some(self.remaining_range.start) =>
                    {
                        return self.fail(None);
                    }
                    Ok(SourceStep::Interrupted) => self.resume(),
                },
                SourceState::Resuming(search) => match ready!(search.as_mut().poll(cx)) {
                    Ok(ResumeSource::Arriving(transfer)) => {
                        self.state = SourceState::Arriving(transfer);
                    }
                    Ok(ResumeSource::Local(object)) => {
                        self.remaining_range.end = self.remaining_range.end.min(object.len());
                        let exchange = self.exchange.clone();
                        let remaining_range = self.remaining_range.clone();
                        let body = ObjectBody::single_range(
                            exchange,
                            object,
                            BodyForm::Copied,
                            remaining_range,
                        );
                        self.state = SourceState::Local(Box::new(body));
                    }
                    Err(error) => return self.fail(Some(error)),
                },
                SourceState::Local(body) => {
                    let next_chunk = match body.poll_piece(cx) {
                        Poll::Ready(next_chunk) => next_chunk,
                        Poll::Pending if self.fallback.is_none() => return Poll::Pending,
                        Poll::Pending => {
                            let watch = self.exchange.node().storage.disk_watch();
                            ready!(watch.poll_stalled(&mut self.disk_wait, DISK_TIMEOUT, cx));
                            Some(Err(BodyError::Cache(CacheError::Stalled)))
                        }
                    };
                    self.disk_wait = DiskWait::default();
                    if let Some(Ok(bytes)) = &next_chunk {
                        self.remaining_range.start += bytes.len() as u64;
                    }
                    let fallback = self.fallback.take_if(|_| matches!(next_chunk, Some(Err(_))));
                    let Some(source) =
                        fallback.and_then(|fallback| fallback(self.remaining_range.start))
                    else {
                        return Poll::Ready(next_chunk);
                    };
                    self.state = SourceState::Arriving(source);
                    self.exchange.detach_object();
                }
                SourceState::Done => return self.fail(None),
            }
        }
    }

    fn consume_chunk(&mut self, chunk: Bytes) -> Result<Bytes, BodyError> {
        let len = chunk.len() as u64;
        if len > self.remaining_range.end - self.remaining_range.start {
            return Err(BodyError::Lost(None));
        }
        self.remaining_range.start += len;
        Ok(chunk)
    }

    fn fail(&mut self, cause: Option<ObjectError>) -> Poll<Option<Result<Bytes, BodyError>>> {
        self.state = SourceState::Done;
        let cause = match cause {
            Some(ObjectError::Cluster(error)) => Some(error),
            _ => None,
        };
        Poll::Ready(Some(Err(BodyError::Lost(cause))))
    }

    fn resume(&mut self) {
        if let SourceState::Arriving(transfer) =
            std::mem::replace(&mut self.state, SourceState::Done)
        {
            self.resumed_at_offset = Some(self.remaining_range.start);
            self.state = SourceState::Resuming(transfer.rest(self.remaining_range.clone()));
        }
    }
}

impl Drop for ArrivingBody {
    fn drop(&mut self) {
        self.exchange.set_phase(ExchangePhase::Flushing);
    }
}
