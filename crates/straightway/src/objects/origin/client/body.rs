//! The body of an origin's response.
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::time::{Instant, Sleep};

use super::error::OriginError;
use super::folder::FileBody;
use super::pool::Lease;
use crate::counters::OriginCounter;

/// The body of a response.
///
/// It ends with an error unless the origin said that it is complete: by its length, by its last chunk, or by closing a TLS
/// connection properly.
#[derive(Debug)]
pub(crate) struct OriginBody {
    source: Source,
    counter: Arc<OriginCounter>,
}

/// Where a body comes from.
#[derive(Debug)]
pub(super) enum Source {
    Server(ServerBody),
    Folder(FileBody),
}

/// A body that comes from a connection.
#[derive(Debug)]
pub(super) struct ServerBody {
    incoming: Incoming,
    has_certain_end: bool,
    /// The connection; `None` once all of the body is here.
    lease: Option<Lease>,
    stall: Stall,
}

/// The limit on the time in which an origin sends nothing.
#[derive(Debug)]
struct Stall {
    limit: Duration,
    /// Made when the body is awaited for the first time.
    timer: Option<Pin<Box<Sleep>>>,
    /// Whether the timer runs for the piece that is awaited.
    is_running: bool,
}

impl OriginBody {
    pub(super) fn new(source: Source, counter: Arc<OriginCounter>) -> Self {
        Self { source, counter }
    }

    /// Whether the end of the body can be distinguished from a broken connection.
    pub(crate) fn has_certain_end(&self) -> bool {
        match &self.source {
            Source::Server(body) => body.has_certain_end,
            Source::Folder(_) => true,
        }
    }
}

impl ServerBody {
    pub(super) fn new(
        incoming: Incoming,
        has_certain_end: bool,
        lease: Lease,
        stall_timeout: Duration,
    ) -> Self {
        let stall = Stall { limit: stall_timeout, timer: None, is_running: false };
        let mut body = Self { incoming, has_certain_end, lease: Some(lease), stall };
        if body.incoming.is_end_stream() {
            body.release();
        }
        body
    }

    /// Gives the connection to the next request.
    fn release(&mut self) {
        if let Some(lease) = self.lease.take() {
            lease.give_back();
        }
    }

    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, OriginError>>> {
        let error = match Pin::new(&mut self.incoming).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                self.stall.is_running = false;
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
            Poll::Pending if self.stall.poll(cx).is_pending() => return Poll::Pending,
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

impl Stall {
    /// Whether the awaited piece is late. Nothing is late while the body is not awaited.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(self.limit)));
        if !self.is_running {
            timer.as_mut().reset(Instant::now() + self.limit);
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
            Source::Server(body) => ready!(body.poll_frame(cx)),
            Source::Folder(body) => {
                let frame = ready!(Pin::new(body).poll_frame(cx));
                frame.map(|frame| frame.map_err(|error| OriginError::Broken(error.into())))
            }
        };
        match &frame {
            Some(Ok(frame)) => this.counter.received(frame.data_ref().map_or(0, Bytes::len)),
            Some(Err(error)) => {
                if let Some(fault) = error.fault() {
                    this.counter.broke_off(fault);
                }
            }
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Server(body) => body.incoming.is_end_stream(),
            Source::Folder(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Server(body) => body.incoming.size_hint(),
            Source::Folder(body) => body.size_hint(),
        }
    }
}
