//! The body of an origin's response.
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::time::{Instant, Sleep};

use super::connection::TakenSocket;
use super::error::OriginError;
use super::filtered::BodyFilter;
use super::folder::FileBody;
use super::pool::PooledConnection;
use crate::upstream::counters::OriginCounter;

/// The body of an origin's response.
///
/// A truncated body ends with an error, provided that truncation can be detected (see [`Self::can_detect_truncation`]).
#[derive(Debug)]
pub struct OriginBody {
    source: BodySource,
    counter: Arc<OriginCounter>,
}

/// Where a body comes from.
#[derive(Debug)]
pub(super) enum BodySource {
    /// A connection to a server. Boxed, because a response is moved through many calls.
    Server(Box<ServerBody>),
    Folder(FileBody),
    Filtered(Box<OriginBody>, Box<BodyFilter>),
    /// Bytes that the node already has. They are taken when they are read.
    Memory(Bytes),
}

/// A body that comes from a connection.
#[derive(Debug)]
pub(super) struct ServerBody {
    incoming: Incoming,
    can_detect_truncation: bool,
    /// The pooled connection. `None` once the body has been fully received or has failed.
    lease: Option<PooledConnection>,
    stall_timer: StallTimer,
    /// The number of body bytes still expected. Set only if the length is known from `Content-Range` alone.
    pub(super) remaining: Option<u64>,
    /// The final chunk of a body whose length is known only from `Content-Range`. It is held back until the body really ends, because
    /// readers stop after this chunk and would miss an error.
    last_chunk: Option<Bytes>,
}

/// A response body that is read directly from the socket, after the socket was taken over from hyper.
pub(super) struct UnframedBody {
    /// The bytes that hyper has read from the socket after the head.
    pub(super) buffered_chunks: VecDeque<Bytes>,
    /// The total body length, including the bytes in `buffered_chunks`.
    pub(super) len: u64,
    pub(super) socket: TakenSocket,
    pub(super) lease: PooledConnection,
    pub(super) stall_timer: StallTimer,
    pub(super) counter: Arc<OriginCounter>,
}

/// The idle timeout for reading a body from an origin.
#[derive(Debug)]
pub(super) struct StallTimer {
    timeout: Duration,
    /// The timer, made when the body is awaited for the first time.
    timer: Option<Pin<Box<Sleep>>>,
    /// Whether the timer has been started for the chunk currently awaited.
    is_running: bool,
}

impl OriginBody {
    pub(super) fn new(source: BodySource, counter: Arc<OriginCounter>) -> Self {
        Self { source, counter }
    }

    /// A body without bytes.
    pub(crate) fn empty() -> Self {
        Self::from_bytes(Bytes::new())
    }

    /// A body that counts for no origin.
    pub(crate) fn from_bytes(bytes: Bytes) -> Self {
        Self::new(BodySource::Memory(bytes), Arc::default())
    }

    /// Wraps the body in `filter`. The origin's statistics count the unfiltered bytes.
    pub(crate) fn filtered(self, filter: impl Into<BodyFilter>) -> Self {
        Self::new(BodySource::Filtered(Box::new(self), Box::new(filter.into())), Arc::default())
    }

    /// Whether the end of the body can be distinguished from a broken connection.
    pub fn can_detect_truncation(&self) -> bool {
        match &self.source {
            BodySource::Server(body) => body.can_detect_truncation,
            BodySource::Filtered(body, _) => body.can_detect_truncation(),
            BodySource::Folder(_) | BodySource::Memory(_) => true,
        }
    }

    /// Takes the socket over from hyper so that the body can be read directly. Requires a known body length of at least `min_len`. If this
    /// returns `Some`, `self` must not be used again. If it returns `None`, `self` is unchanged.
    pub(super) fn take_socket(&mut self, min_len: u64) -> Option<UnframedBody> {
        let BodySource::Server(body) = &mut self.source else { return None };
        let len = body.incoming.size_hint().exact().filter(|len| *len >= min_len)?;
        let lease = body.lease.as_ref().filter(|lease| !lease.is_upload)?;
        let connection = lease.sender.take_connection()?;
        let mut buffered_chunks = VecDeque::new();
        // Drain the frames that hyper has buffered. An error can be ignored here, because reading the socket will then end early too.
        let mut cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut body.incoming).poll_frame(&mut cx) {
            buffered_chunks.extend(frame.into_data());
        }
        let (socket, buffered) = connection.into_socket();
        buffered_chunks.push_back(buffered);
        let stall_timer = StallTimer::new(body.stall_timer.timeout);
        let counter = self.counter.clone();
        Some(UnframedBody {
            buffered_chunks,
            len,
            socket,
            lease: body.lease.take()?,
            stall_timer,
            counter,
        })
    }
}

impl ServerBody {
    pub(super) fn new(
        incoming: Incoming,
        can_detect_truncation: bool,
        lease: PooledConnection,
        stall_timeout: Duration,
    ) -> Self {
        let stall_timer = StallTimer::new(stall_timeout);
        let mut body = Self {
            incoming,
            can_detect_truncation,
            lease: Some(lease),
            stall_timer,
            remaining: None,
            last_chunk: None,
        };
        if body.incoming.is_end_stream() {
            body.release();
        }
        body
    }

    /// Returns the connection to the pool.
    fn release(&mut self) {
        if let Some(lease) = self.lease.take() {
            lease.release();
        }
    }

    /// Polls for the next frame. If the body length is known only from `Content-Range`, fails when the body is shorter or longer than that.
    fn poll_checked(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, OriginError>>> {
        while let Some(remaining) = self.remaining {
            let Some(frame) = ready!(self.poll_frame(cx)?) else {
                self.remaining = None;
                let last_frame = self.last_chunk.take().map(Frame::data);
                let too_short =
                    || OriginError::Broken("it is shorter than its Content-Range".into());
                return Poll::Ready(Some(last_frame.ok_or_else(too_short)));
            };
            let Some(bytes) = frame.into_data().ok().filter(|data| !data.is_empty()) else {
                continue;
            };
            let too_long =
                || OriginError::ResponseRejected("it is longer than its Content-Range".into());
            self.remaining = Some(remaining.checked_sub(bytes.len() as u64).ok_or_else(too_long)?);
            if self.remaining != Some(0) {
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
            self.last_chunk = Some(bytes);
        }
        self.poll_frame(cx)
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, OriginError>>> {
        let error = match Pin::new(&mut self.incoming).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                self.stall_timer.note_progress();
                if self.incoming.is_end_stream() {
                    self.release();
                }
                return Poll::Ready(Some(Ok(frame)));
            }
            Poll::Ready(None) => {
                self.release();
                return Poll::Ready(None);
            }
            Poll::Ready(Some(Err(error))) => OriginError::Broken(error.into()),
            Poll::Pending if self.stall_timer.poll(cx).is_pending() => return Poll::Pending,
            Poll::Pending => OriginError::TimedOut,
        };
        self.abandon();
        Poll::Ready(Some(Err(error)))
    }

    /// Closes the connection if the body is not complete.
    fn abandon(&mut self) {
        if let Some(lease) = self.lease.take() {
            lease.sender.abort();
        }
    }
}

impl Drop for ServerBody {
    fn drop(&mut self) {
        self.abandon();
    }
}

impl StallTimer {
    fn new(timeout: Duration) -> Self {
        Self { timeout, timer: None, is_running: false }
    }

    /// Records that a chunk has arrived, so that the next wait gets a fresh timeout.
    pub(super) fn note_progress(&mut self) {
        self.is_running = false;
    }

    /// Returns `Ready` once the wait for the next chunk has timed out. The timer starts only when the chunk is first awaited.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(self.timeout)));
        if !self.is_running {
            timer.as_mut().reset(Instant::now() + self.timeout);
            self.is_running = true;
        }
        timer.as_mut().poll(cx)
    }
}

impl Body for OriginBody {
    type Data = Bytes;
    type Error = OriginError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, OriginError>>> {
        let this = self.get_mut();
        let frame = match &mut this.source {
            BodySource::Server(body) => ready!(body.poll_checked(cx)),
            BodySource::Folder(body) => {
                let frame = ready!(Pin::new(body).poll_frame(cx));
                frame.map(|frame| frame.map_err(|error| OriginError::Broken(error.into())))
            }
            BodySource::Filtered(body, filter) => {
                let chunk = filter.poll_next(cx, |cx| {
                    let frame = Pin::new(&mut **body).poll_frame(cx);
                    frame.map_ok(|frame| frame.into_data().unwrap_or_default())
                });
                ready!(chunk.map_ok(Frame::data))
            }
            BodySource::Memory(bytes) => {
                (!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes))))
            }
        };
        match &frame {
            Some(Ok(frame)) => this.counter.received(frame.data_ref().map_or(0, Bytes::len)),
            Some(Err(error)) => {
                if let Some(fault) = error.fault() {
                    this.counter.record_truncated_body(fault);
                }
            }
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            BodySource::Server(body) => body.incoming.is_end_stream(),
            BodySource::Folder(body) => body.is_end_stream(),
            BodySource::Filtered(..) => false,
            BodySource::Memory(bytes) => bytes.is_empty(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            BodySource::Server(body) => body.incoming.size_hint(),
            BodySource::Folder(body) => body.size_hint(),
            BodySource::Filtered(..) => SizeHint::default(),
            BodySource::Memory(bytes) => SizeHint::with_exact(bytes.len() as u64),
        }
    }
}
