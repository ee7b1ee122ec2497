//! The body of a request on the data listener, which ends normally only if the client has completed it.
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use thiserror::Error;

/// The body of a request. Handlers never get hyper's own, because that ends normally when an HTTP/2 stream is reset with `NO_ERROR`.
#[derive(Debug)]
pub(crate) struct RequestBody {
    incoming: Incoming,
    /// Whether only `END_STREAM` completes the body (RFC 9113 §8.1).
    is_http2: bool,
    /// The bytes that [`Self::look_ahead`] has read. Boxed, because every request carries this field.
    ahead: Option<Box<Bytes>>,
}

/// Why the body of a request is incomplete.
#[derive(Debug, Error)]
pub(crate) enum BrokeOff {
    /// The connection failed, or the framing is wrong.
    #[error(transparent)]
    Failed(#[from] hyper::Error),
    /// The HTTP/2 stream ended without `END_STREAM`.
    #[error("the stream was reset before the end of the body")]
    Reset,
}

impl RequestBody {
    pub(super) fn new(incoming: Incoming, is_http2: bool) -> Self {
        Self { incoming, is_http2, ahead: None }
    }

    /// Whether the body has not ended, but may turn out to be empty: some HTTP/2 clients end every request with a DATA frame.
    pub(super) fn may_be_empty(&self) -> bool {
        self.is_http2 && !self.is_end_stream() && self.size_hint().lower() == 0
    }

    /// Waits for the first byte or the end, so that [`Body::is_end_stream`] says whether there is any content.
    pub(super) async fn look_ahead(&mut self) -> Result<(), BrokeOff> {
        while let Some(frame) = self.frame().await {
            if let Some(bytes) = frame?.into_data().ok().filter(|bytes| !bytes.is_empty()) {
                self.ahead = Some(Box::new(bytes));
                break;
            }
        }
        Ok(())
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BrokeOff;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BrokeOff>>> {
        let this = self.get_mut();
        if let Some(bytes) = this.ahead.take() {
            return Poll::Ready(Some(Ok(Frame::data(*bytes))));
        }
        Poll::Ready(match ready!(Pin::new(&mut this.incoming).poll_frame(cx)) {
            Some(frame) => Some(frame.map_err(BrokeOff::from)),
            None if this.is_http2 && !this.incoming.is_end_stream() => Some(Err(BrokeOff::Reset)),
            None => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream() && self.ahead.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        if self.ahead.is_some() { SizeHint::default() } else { self.incoming.size_hint() }
    }
}
