//! Buffers unsent response bytes for a stalled client, so that the cache can reuse their space.
//!
//! The slices in hyper's write queue pin their cached object. The body cannot release the object, because hyper does not poll it while the
//! queue is full. When the cache needs the space, the socket therefore copies the queued bytes, and sends the copies before any later data.
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use straightway_buffer::{Reason, copy_counted};
use straightway_cache::CacheError;

use crate::http::exchange::Exchange;

/// The backlog accepts no more data once it holds this many bytes. That is enough for hyper's whole write queue, which stays below 2.5 MiB.
const MAX_BYTES: usize = 3 << 20;

type CopyFuture = Pin<Box<dyn Future<Output = Result<Bytes, CacheError>> + Send>>;

/// The copied bytes that one connection has yet to send, in order.
#[derive(Default)]
pub(super) struct SendBacklog {
    copies: VecDeque<Bytes>,
    /// A copy operation in progress on another thread. It copies the first slice of hyper's write queue out of the cache file.
    pending_copy: Option<CopyFuture>,
}

impl SendBacklog {
    pub(super) fn is_copying(&self) -> bool {
        self.pending_copy.is_some()
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.copies.iter().map(Bytes::len).sum::<usize>() < MAX_BYTES
    }

    /// Copies bytes from the first non-empty slice into the backlog, and returns how many. After `Pending`, the caller must retry with the
    /// same leading bytes.
    pub(super) fn poll_copy_from(
        &mut self,
        cx: &mut Context<'_>,
        exchange: &Exchange,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Some(slice) = slices.iter().find(|slice| !slice.is_empty()) else {
            return Poll::Ready(Ok(0));
        };
        let copy = if exchange.node().storage.is_mapped(slice) {
            let pending_copy =
                self.pending_copy.get_or_insert_with(|| Box::pin(exchange.copy_mapped(slice)));
            let copy = ready!(pending_copy.as_mut().poll(cx));
            self.pending_copy = None;
            copy.map_err(io::Error::other)?
        } else {
            let mut copy = vec![0; slice.len()];
            copy_counted(&mut copy, slice, Reason::Relocate);
            copy.into()
        };
        let len = copy.len();
        self.copies.push_back(copy);
        Poll::Ready(Ok(len))
    }

    /// The bytes to send next.
    pub(super) fn front(&self) -> Option<Bytes> {
        self.copies.front().cloned()
    }

    /// Records that this many bytes of [`Self::front`] were sent.
    pub(super) fn advance(&mut self, sent_bytes: usize) {
        if let Some(front) = self.copies.front_mut() {
            front.advance(sent_bytes);
            if front.is_empty() {
                self.copies.pop_front();
            }
        }
    }
}
