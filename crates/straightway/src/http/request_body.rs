//! The body of a request on the data listener, which ends normally only if the client has completed it.
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::RecvStream;
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, EXPECT};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use thiserror::Error;
use tokio::sync::oneshot;

use super::exchange::Exchange;

/// The body of a request.
#[derive(Debug, Default)]
pub(crate) enum RequestBody {
    #[default]
    Empty,
    /// The body of an HTTP/1 request. Boxed to keep the enum small for requests without a body.
    Http1(Box<Http1Body>),
    /// The body of an HTTP/2 request. Boxed to keep the enum small for requests without a body.
    Http2(Box<Http2Body>),
    /// A whole body that the node has already read.
    Received(Box<Bytes>),
}

/// The body of an HTTP/1 request. Notifies the connection once it is fully read, because the connection must not free its parser earlier.
#[derive(Debug)]
pub(crate) struct Http1Body {
    incoming: Incoming,
    exchange: Arc<Exchange>,
    body_number: u64,
}

/// The content of an HTTP/2 stream. Only `END_STREAM` completes it: a reset is an error, whatever its code (RFC 9113 §8.1).
#[derive(Debug)]
pub(crate) struct Http2Body {
    stream: RecvStream,
    /// The number of unread bytes according to `Content-Length`, or `None` without that header.
    remaining: Option<u64>,
    /// The first chunk, if [`RequestBody::peek`] has read it early to find out whether the body is empty.
    peeked_chunk: Option<Bytes>,
    /// Notified at the first attempt to read, so that `100 Continue` is sent.
    continue_tx: Option<oneshot::Sender<()>>,
}

/// Why the body of a request is incomplete.
#[derive(Debug, Error)]
pub(crate) enum RequestBodyError {
    /// The connection failed, or the framing is wrong.
    #[error(transparent)]
    Http1(#[from] hyper::Error),
    /// The connection failed, or the stream was reset.
    #[error(transparent)]
    Http2(#[from] h2::Error),
}

impl RequestBody {
    /// Wraps the body of a new HTTP/1 request, and records in `exchange` whether there is a body to read.
    pub(crate) fn from_http1(incoming: Incoming, exchange: &Arc<Exchange>) -> Self {
        if incoming.is_end_stream() {
            exchange.parking.on_bodyless_request();
            return Self::Empty;
        }
        let body_number = exchange.parking.on_body_start();
        Self::Http1(Box::new(Http1Body { incoming, exchange: exchange.clone(), body_number }))
    }

    /// Wraps the body of an HTTP/2 request. For `Expect: 100-continue`, also returns a receiver that fires when a handler first reads the
    /// body.
    pub(crate) fn from_http2(
        stream: RecvStream,
        headers: &HeaderMap,
    ) -> (Self, Option<oneshot::Receiver<()>>) {
        // The h2 crate has already validated `Content-Length`, and checks it against the DATA frames.
        let remaining = headers.get(CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse().ok());
        let expects_continue = headers
            .get(EXPECT)
            .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let (continue_tx, continue_rx) =
            (expects_continue && !stream.is_end_stream()).then(oneshot::channel).unzip();
        (
            Self::Http2(Box::new(Http2Body { stream, remaining, peeked_chunk: None, continue_tx })),
            continue_rx,
        )
    }

    /// Whether this is an unfinished HTTP/2 body that may turn out to be empty. Some clients end even a bodyless request with an empty DATA
    /// frame.
    pub(super) fn may_be_empty(&self) -> bool {
        matches!(self, Self::Http2(body) if !body.stream.is_end_stream() && matches!(body.remaining, None | Some(0)))
    }

    /// Waits for the first byte or the end of an HTTP/2 body, so that [`Body::is_end_stream`] says whether there is any content.
    pub(super) async fn peek(&mut self) -> Result<(), RequestBodyError> {
        let Self::Http2(body) = self else { return Ok(()) };
        while let Some(frame) = std::future::poll_fn(|cx| body.poll_frame(cx)).await {
            body.peeked_chunk = frame?.into_data().ok().filter(|bytes| !bytes.is_empty());
            if body.peeked_chunk.is_some() {
                break;
            }
        }
        Ok(())
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = RequestBodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestBodyError>>> {
        match self.get_mut() {
            Self::Empty => Poll::Ready(None),
            Self::Received(bytes) if bytes.is_empty() => Poll::Ready(None),
            Self::Received(bytes) => {
                Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut **bytes)))))
            }
            Self::Http1(body) => body.poll_frame(cx).map_err(RequestBodyError::from),
            Self::Http2(body) => body.poll_frame(cx).map_err(RequestBodyError::from),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Received(bytes) => bytes.is_empty(),
            Self::Http1(body) => body.incoming.is_end_stream(),
            Self::Http2(body) => body.peeked_chunk.is_none() && body.stream.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Received(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Http1(body) => body.incoming.size_hint(),
            Self::Http2(body) => body.remaining.map_or_default(SizeHint::with_exact),
        }
    }
}

impl Http1Body {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.incoming).poll_frame(cx)?);
        if frame.is_none() || self.incoming.is_end_stream() {
            self.exchange.parking.on_body_end(self.body_number);
        }
        Poll::Ready(frame.map(Ok))
    }
}

impl Http2Body {
    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(continue_tx) = self.continue_tx.take() {
            // Ask for `100 Continue` to be sent. This fails harmlessly if the final response has already begun.
            let _ = continue_tx.send(());
        }
        if let Some(bytes) = self.peeked_chunk.take() {
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        let Some(bytes) = ready!(self.stream.poll_data(cx)?) else {
            return self
                .stream
                .poll_trailers(cx)
                .map(|trailers| Some(trailers.transpose()?.map(Frame::trailers)));
        };
        self.stream.flow_control().release_capacity(bytes.len())?;
        self.remaining = self.remaining.map(|len| len.saturating_sub(bytes.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }
}
