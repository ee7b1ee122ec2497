//! Serves an HTTP/1 connection, and frees its buffers while it is idle.
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1::{Builder, Parts};
use hyper::service::service_fn;

use super::http2;
use super::pool::WorkerConnections;
use super::socket::ClientSocket;
use super::transport::Transport;
use crate::http::exchange::{Exchange, ExchangePhase};
use crate::http::request_body::RequestBody;
use crate::http::{route, tunnel};

/// Maximum size of a connection's read and write buffers. It bounds the memory per client, and is also the chunk size for reading request
/// bodies.
const MAX_BUFFER_BYTES: usize = 128 * 1024;
/// Maximum size of the request line and headers. A larger request gets status 431. The limit fits a percent-encoded key of 2 KiB.
const MAX_HEAD_BYTES: usize = 16 * 1024;
/// Maximum number of connections per network thread that keep their buffers between requests. The others free their buffers after each
/// response.
const MAX_BUSY_CONNECTIONS: usize = 512;

/// The settings of hyper for data connections.
pub(super) fn builder() -> Builder {
    let mut builder = Builder::new();
    builder
        .keep_alive(true)
        // Allow half-close, so that hyper does not poll for EOF while it handles a request. That read would allocate a new 8 KiB buffer per
        // request, because the request's URI still references the old buffer.
        .half_close(true)
        .max_buf_size(MAX_BUFFER_BYTES)
        .max_header_size(MAX_HEAD_BYTES)
        // Disable hyper's timeout, which sets a timer per request. The network thread's periodic sweep enforces timeouts instead.
        .header_read_timeout(None)
        // Keep `pipeline_flush` off, because it makes hyper copy each body into the header buffer, which prevents zero-copy sending (see
        // `socket.rs`).
        .pipeline_flush(false);
    builder
}

/// Serves requests until the client disconnects, a timeout expires or the node shuts down. A new or [idle](Exchange::should_park)
/// connection holds only its socket, and no buffers.
pub(super) async fn serve<T: Transport>(
    pool: &Arc<WorkerConnections>,
    transport: T,
    exchange: &Arc<Exchange>,
) {
    // Register the waker only once, because it stays the same for the task's lifetime.
    poll_fn(|cx| {
        exchange.register_waker(cx.waker());
        Poll::Ready(())
    })
    .await;
    let mut parked_socket = Some(ClientSocket::new(transport, exchange.clone()));
    while let Some(mut socket) = parked_socket {
        poll_fn(|cx| {
            let should_unpark = exchange.disconnect_reason().is_some()
                || exchange.node().is_draining()
                || socket.has_work(cx);
            if should_unpark { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        exchange.on_unparked(
            pool.unparked_count.fetch_add(1, Ordering::Relaxed) < MAX_BUSY_CONNECTIONS,
        );
        parked_socket = Box::pin(serve_until_idle(pool, socket, exchange)).await;
        pool.unparked_count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Why hyper has stopped serving a connection.
enum ServeOutcome {
    Aborted,
    Closed,
    Parked,
    /// The client began HTTP/2 with prior knowledge (RFC 9113 §3.3).
    Http2,
}

/// Serves requests until the connection goes idle, then frees hyper's buffers and returns the socket. Returns `None` if the connection has
/// ended.
async fn serve_until_idle<T: Transport>(
    pool: &Arc<WorkerConnections>,
    socket: ClientSocket<T>,
    exchange: &Arc<Exchange>,
) -> Option<ClientSocket<T>> {
    let service = service_fn(|request: Request<Incoming>| {
        let (parts, body) = request.into_parts();
        route::handle(exchange, parts, RequestBody::from_http1(body, exchange))
    });
    let mut connection = pool.http1_builder.serve_connection(socket, service);
    let mut is_draining = false;
    let end = poll_fn(|cx| {
        if exchange.disconnect_reason().is_some() {
            return Poll::Ready(ServeOutcome::Aborted);
        }
        let mut progress = Pin::new(&mut connection).poll(cx);
        if progress.is_pending() && !is_draining && exchange.should_drain() {
            is_draining = true;
            // Start the shutdown only after the poll above, so that a request that has already arrived still gets a response.
            Pin::new(&mut connection).graceful_shutdown();
            progress = Pin::new(&mut connection).poll(cx);
        }
        match progress {
            Poll::Ready(Ok(())) => Poll::Ready(ServeOutcome::Closed),
            Poll::Ready(Err(error)) => {
                tracing::debug!(%error, "a connection ended early");
                let is_http2 = error.is_parse_version_h2() && pool.allows_http2();
                Poll::Ready(if is_http2 { ServeOutcome::Http2 } else { ServeOutcome::Closed })
            }
            // While draining, close a reused connection whose next request head is incomplete. hyper's state is rebuilt after an idle
            // period, so hyper would treat the connection as new and wait for the rest.
            Poll::Pending
                if is_draining
                    && exchange.had_request()
                    && exchange.phase() == ExchangePhase::Head =>
            {
                Poll::Ready(ServeOutcome::Closed)
            }
            Poll::Pending if exchange.should_park() && !exchange.node().is_draining() => {
                Poll::Ready(ServeOutcome::Parked)
            }
            Poll::Pending => Poll::Pending,
        }
    })
    .await;
    let socket = {
        let Parts { mut io, read_buf, .. } = connection.into_parts();
        io.unread(&read_buf);
        io
    };
    // Box the HTTP/2 and tunnel futures, so that their size does not add to the memory of ordinary HTTP/1 connections.
    match (end, exchange.take_tunnel()) {
        (ServeOutcome::Parked, _) => return Some(socket),
        (ServeOutcome::Http2, _) => Box::pin(http2::serve(pool, socket, exchange.clone())).await,
        (ServeOutcome::Closed, Some(origin)) => {
            Box::pin(tunnel::run(exchange, socket, origin)).await
        }
        (ServeOutcome::Closed | ServeOutcome::Aborted, _) => None,
    };
    None
}
