//! One connection from its first byte to its last.
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use hyper::server::conn::http1::{Builder, Parts};
use hyper::service::service_fn;

use super::http2;
use super::pool::Pool;
use super::socket::Socket;
use super::transport::Transport;
use crate::counters::Cut;
use crate::http::exchange::Exchange;
use crate::http::{route, tunnel};

/// Largest read and write buffer of a connection in bytes. Bounds the memory that one client can bind; a body on its way
/// in is read in pieces of this size.
const MAX_BUFFER_BYTES: usize = 128 * 1024;
/// Largest request head in bytes; a longer one is answered with 431. Room for a key of 2 KiB, percent-encoded.
const MAX_HEAD_BYTES: usize = 16 * 1024;

/// The settings of hyper for data connections.
pub(super) fn builder() -> Builder {
    let mut builder = Builder::new();
    builder
        .keep_alive(true)
        // Otherwise hyper polls the socket for an early end while a request is being answered, with a new buffer of 8 KiB
        // for each request, because the old one still holds the request's target.
        .half_close(true)
        .max_buf_size(MAX_BUFFER_BYTES)
        .max_header_size(MAX_HEAD_BYTES)
        // Time limits are the sweep's: hyper's own would set a timer for each request.
        .header_read_timeout(None)
        // Not `pipeline_flush`: it would copy bodies behind their heads (see `socket`).
        .pipeline_flush(false);
    builder
}

/// Answers requests until the client or a time limit ends the connection, or the node drains.
pub(super) async fn serve<T: Transport>(
    pool: &Arc<Pool>,
    transport: T,
    exchange: Arc<Exchange>,
) -> Option<Cut> {
    let service = service_fn(|request| route::handle(&exchange, request));
    let mut connection =
        pool.http.serve_connection(Socket::new(transport, exchange.clone()), service);
    let mut registered = false;
    let mut draining = false;
    let mut is_http2 = false;
    let cut = poll_fn(|cx| {
        if !registered {
            // The task's waker stays the same for its whole life.
            exchange.register(cx.waker());
            registered = true;
        }
        if let Some(cut) = exchange.cut() {
            return Poll::Ready(Some(cut));
        }
        let mut progress = Pin::new(&mut connection).poll(cx);
        if progress.is_pending() && !draining && exchange.node().is_draining() && !exchange.is_new()
        {
            draining = true;
            // Only now, because a request that has arrived by now gets an answer. So does the first request of a new connection.
            Pin::new(&mut connection).graceful_shutdown();
            progress = Pin::new(&mut connection).poll(cx);
        }
        match progress {
            Poll::Ready(result) => {
                if let Err(error) = result {
                    // The client knows that the node speaks HTTP/2 (RFC 9113 §3.3).
                    is_http2 = error.is_parse_version_h2() && pool.speaks_http2();
                    tracing::debug!(%error, "a connection ended early");
                }
                Poll::Ready(None)
            }
            Poll::Pending => Poll::Pending,
        }
    })
    .await;
    if is_http2 {
        let Parts { mut io, read_buf, .. } = connection.into_parts();
        io.unread(&read_buf);
        // Boxed, so that other connections do not carry its state.
        return Box::pin(http2::serve(pool, io, exchange.clone())).await;
    }
    match exchange.take_tunnel() {
        Some(origin) if cut.is_none() => {
            let Parts { io, read_buf, .. } = connection.into_parts();
            // Boxed: other connections do not carry its state.
            Box::pin(tunnel::run(&exchange, io, read_buf, origin)).await
        }
        _ => cut,
    }
}
