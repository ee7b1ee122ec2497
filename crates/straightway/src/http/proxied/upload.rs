//! The body of a request on its way to an origin.
use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use tokio::sync::oneshot;

use crate::http::exchange::{Exchange, ExchangePhase};
use crate::http::request_body::RequestBody;

/// A request body that is streamed to the origin. The timeout for stalled uploads applies to it.
pub(super) struct ForwardedBody {
    pub(super) exchange: Arc<Exchange>,
    pub(super) body: RequestBody,
    /// Detects that the client disconnected before the origin responded. In that case the channel closes without a message, and this body
    /// fails. Reading `body` cannot detect the disconnect, because hyper reports no error for a stream that this node resets.
    pub(super) connected_rx: Option<oneshot::Receiver<()>>,
}

impl http_body::Body for ForwardedBody {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        if let Some(connected_rx) = &mut this.connected_rx
            && let Poll::Ready(signal) = Pin::new(connected_rx).poll(cx)
        {
            if signal.is_err() {
                return Poll::Ready(Some(Err("the client has left".into())));
            }
            this.connected_rx = None;
        }
        let frame = Pin::new(&mut this.body).poll_frame(cx);
        match &frame {
            Poll::Pending if this.exchange.phase() == ExchangePhase::Handling => {
                this.exchange.set_phase(ExchangePhase::Receiving);
            }
            Poll::Ready(_) if this.exchange.phase() == ExchangePhase::Receiving => {
                this.exchange.set_phase(ExchangePhase::Handling);
            }
            _ => {}
        }
        frame.map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
