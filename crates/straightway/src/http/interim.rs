//! Interim responses (1xx) of an origin on their way to the client (RFC 9110 §15.2).
//!
//! hyper's server cannot send 1xx responses. They are queued here instead, and the socket wrapper writes them whenever hyper has nothing to
//! write. The request handler delays the final response until the queue is empty ([`InterimResponses::close_and_drain`]).
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;

/// Maximum number of bytes queued for a client. Further interim responses are dropped, because they are only hints.
const MAX_BYTES: usize = 16 * 1024;

/// A queue of 1xx responses from the origin, waiting to be written to the client's socket.
#[derive(Debug, Default)]
pub(crate) struct InterimResponses {
    has_pending: AtomicBool,
    /// Whether 1xx responses are accepted, which is the case until the final response begins.
    is_open: AtomicBool,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    buffer: Vec<u8>,
    written_len: usize,
    service_waker: Option<Waker>,
}

impl InterimResponses {
    /// Starts accepting interim responses for a new request.
    pub(crate) fn open(&self) {
        self.is_open.store(true, Ordering::Release);
    }

    /// Whether 1xx responses are accepted, which is the case until the final response begins.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Queues an interim response. Drops 100 and 101, which apply only to the connection with the origin.
    pub(crate) fn push(&self, status: StatusCode, headers: &HeaderMap) {
        if !self.is_open() || matches!(status.as_u16(), 100 | 101) {
            return;
        }
        let mut headers = headers.clone();
        straightway_caching::remove_hop_by_hop(&mut headers);
        let reason = status.canonical_reason().unwrap_or("Interim");
        let mut head = format!("HTTP/1.1 {} {reason}\r\n", status.as_u16()).into_bytes();
        for (name, value) in &headers {
            for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
                head.extend_from_slice(part);
            }
        }
        head.extend_from_slice(b"\r\n");
        let mut queue = self.queue.lock();
        if queue.buffer.len() + head.len() <= MAX_BYTES {
            queue.buffer.append(&mut head);
            self.has_pending.store(true, Ordering::Release);
        }
    }

    /// Whether any 1xx response is waiting to be written.
    pub(crate) fn has_pending(&self) -> bool {
        self.has_pending.load(Ordering::Acquire)
    }

    /// Flushes the queued bytes through `write`, which returns how many bytes it has written.
    pub(crate) fn write<E>(
        &self,
        mut write: impl FnMut(&[u8]) -> Poll<Result<usize, E>>,
    ) -> Poll<Result<(), E>> {
        let mut queue = self.queue.lock();
        while queue.written_len < queue.buffer.len() {
            match write(&queue.buffer[queue.written_len..]) {
                Poll::Ready(Ok(len)) if len > 0 => queue.written_len += len,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                _ => return Poll::Pending,
            }
        }
        let service_waker = std::mem::take(&mut *queue).service_waker;
        self.has_pending.store(false, Ordering::Release);
        drop(queue);
        if let Some(service_waker) = service_waker {
            service_waker.wake();
        }
        Poll::Ready(Ok(()))
    }

    /// Stops accepting 1xx responses, and waits until the queued ones are written. Call this before sending the final response.
    pub(crate) async fn close_and_drain(&self) {
        self.is_open.store(false, Ordering::Release);
        poll_fn(|cx| {
            if !self.has_pending() {
                return Poll::Ready(());
            }
            self.queue.lock().service_waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::HeaderValue;

    use super::*;

    #[test]
    fn heads_are_written_in_order_whatever_the_socket_takes() {
        let interim = InterimResponses::default();
        let link = HeaderMap::from_iter([(http::header::LINK, HeaderValue::from_static("</a>"))]);
        interim.push(StatusCode::EARLY_HINTS, &link);
        assert!(!interim.has_pending(), "no request has begun");
        interim.open();
        interim.push(StatusCode::CONTINUE, &link);
        assert!(!interim.has_pending());
        interim.push(StatusCode::EARLY_HINTS, &link);
        interim.push(StatusCode::PROCESSING, &HeaderMap::new());
        let mut seen = Vec::new();
        let written = interim.write::<Infallible>(|bytes| {
            seen.extend_from_slice(&bytes[..bytes.len().min(7)]);
            Poll::Ready(Ok(bytes.len().min(7)))
        });
        assert_eq!(written, Poll::Ready(Ok(())));
        assert_eq!(
            String::from_utf8_lossy(&seen),
            "HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 102 Processing\r\n\r\n"
        );
        assert!(!interim.has_pending());
    }
}
