//! HTTP/2 connections (RFC 9113).
//!
//! The connection and each of its streams have a separate [`Exchange`], which tracks one request and its response. Request timeouts
//! therefore apply per stream, and a timeout resets only that stream. Frames are built in user space, so bodies are copied out of the
//! cache.
//!
//! This module uses the h2 crate directly, because hyper's HTTP/2 server cannot send `100 Continue`.
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body::Body as _;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;

use super::http2_closing::GoawayTimer;
use super::http2_socket::{GatheringSocket, Http2Socket};
use super::pool::{ConnectionRegistration, WorkerConnections};
use super::socket::ClientSocket;
use super::transport::Transport;
use crate::counters::DisconnectReason;
use crate::http::body::Body;
use crate::http::exchange::{Exchange, ExchangePhase};
use crate::http::request_body::RequestBody;
use crate::http::route;

/// Maximum number of concurrent streams per connection. With the send buffer size, it bounds the memory held for a client that stops
/// reading. It cannot be lower, because clients open up to 100 streams before they learn the limit.
const MAX_STREAMS: u32 = 100;
/// The flow-control window for each request body. An upload transfers at most this much per round trip.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// The connection-level flow-control window. It is the sum of all stream windows, so that stalled uploads cannot block other streams (RFC
/// 9113 §5.2).
const CONNECTION_WINDOW_BYTES: u32 = MAX_STREAMS * STREAM_WINDOW_BYTES;
/// The per-connection memory budget for tracking small DATA frames. A client that exceeds it is disconnected. h2's default is half the
/// flow-control window.
const SMALL_FRAMES_BYTES: usize = 512 * 1024;
/// The send buffer size per stream. One more body chunk may be queued on top of it.
const SEND_BUFFER_BYTES: usize = 16 * 1024;
/// Maximum number of body chunks read ahead into memory for a stalled client. A body pins its object on disk, and can release the pin only
/// while it is polled. So when the cache needs that disk space, the server polls the body early and buffers the chunk.
const MAX_FRAMES_AHEAD: usize = 8;
/// Maximum size of an HTTP/2 request's header list, in bytes. It equals the HTTP/1.1 limit.
const MAX_HEAD_BYTES: u32 = 16 * 1024;

/// The state that the streams of a connection share.
struct Connection {
    pool: Arc<WorkerConnections>,
    exchange: Arc<Exchange>,
    open_streams: AtomicUsize,
}

/// An open HTTP/2 stream, registered in its network thread's connection table.
struct Stream {
    connection: Arc<Connection>,
    exchange: Arc<Exchange>,
    _registration: ConnectionRegistration,
}

impl Stream {
    fn begin(connection: &Arc<Connection>) -> Self {
        if connection.open_streams.fetch_add(1, Ordering::Relaxed) == 0 {
            connection.exchange.set_phase(ExchangePhase::Handling);
        }
        let exchange = Arc::new(Exchange::for_stream(&connection.exchange));
        let registration =
            ConnectionRegistration::for_stream(connection.pool.clone(), exchange.clone());
        Self { connection: connection.clone(), exchange, _registration: registration }
    }

    /// Spawns a task that handles the request. The task ends early if the stream is aborted, for example by a timeout.
    fn spawn(
        self,
        request: Request<RecvStream>,
        responder: SendResponse<TrackedChunk>,
        unsent: UnsentTracker,
    ) {
        tokio::spawn(async move {
            // Moves all of `self` into the task.
            let stream = self;
            let exchange = &stream.exchange;
            let mut task = pin!(handle_request(exchange, request, responder, &unsent));
            let mut is_registered = false;
            let result = poll_fn(|cx| {
                if !is_registered {
                    exchange.register_waker(cx.waker());
                    is_registered = true;
                }
                // To abort the stream, just end the task. h2 resets a stream when its handles are dropped.
                if exchange.disconnect_reason().is_some() {
                    Poll::Ready(Ok(()))
                } else {
                    task.as_mut().poll(cx)
                }
            });
            if let Err(error) = result.await {
                tracing::debug!(%error, "an HTTP/2 stream ended early");
            }
        });
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let connection = &self.connection;
        connection.exchange.count_sent();
        if connection.open_streams.fetch_sub(1, Ordering::Relaxed) == 1 {
            connection.exchange.set_phase(ExchangePhase::NoStreams);
        }
    }
}

/// Answers requests until the client or a time limit ends the connection, or the node drains.
pub(super) async fn serve<T: Transport>(
    pool: &Arc<WorkerConnections>,
    mut io: ClientSocket<T>,
    exchange: Arc<Exchange>,
) -> Option<DisconnectReason> {
    let connection = Arc::new(Connection {
        pool: pool.clone(),
        exchange: exchange.clone(),
        open_streams: AtomicUsize::new(0),
    });
    io.is_http2 = true;
    let unsent = UnsentTracker::default();
    let io = Mutex::new(GatheringSocket::new(io));
    let mut handshake = Builder::new()
        .max_concurrent_streams(MAX_STREAMS)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(SMALL_FRAMES_BYTES)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .max_header_list_size(MAX_HEAD_BYTES)
        .handshake::<_, TrackedChunk>(TokioIo::new(Http2Socket(&io)));
    let mut h2_connection = None;
    let mut poll_requests = |cx: &mut Context<'_>, is_closing: bool| {
        let h2_connection = match &mut h2_connection {
            Some(h2_connection) => h2_connection,
            none => none.insert(ready!(Pin::new(&mut handshake).poll(cx))?),
        };
        if is_closing {
            // Calling `graceful_shutdown` on every poll is safe, because only the first call has an effect.
            h2_connection.graceful_shutdown();
        }
        while let Some((request, responder)) = ready!(h2_connection.poll_accept(cx)?) {
            if !request.method().is_safe() && !request.body().is_end_stream() {
                io.lock().socket.acknowledge();
            }
            Stream::begin(&connection).spawn(request, responder, unsent.clone());
        }
        Poll::Ready(Ok::<(), h2::Error>(()))
    };
    let mut goaway_timer = None;
    // Register the waker only once, because it stays the same for the task's lifetime.
    let mut is_registered = false;
    let cut_reason = poll_fn(|cx| {
        if !is_registered {
            exchange.register_waker(cx.waker());
            is_registered = true;
        }
        let cut_reason = exchange.disconnect_reason();
        if matches!(cut_reason, Some(DisconnectReason::Stalled | DisconnectReason::Revoked)) {
            return Poll::Ready(cut_reason);
        }
        // While draining, delay GOAWAY on a new connection, so that the client's first request is still served.
        let is_closing =
            cut_reason.is_some() || exchange.node().is_draining() && !exchange.is_new();
        if is_closing && goaway_timer.is_none() {
            goaway_timer = Some(GoawayTimer::begin());
        }
        let has_open_streams = || connection.open_streams.load(Ordering::Relaxed) > 0;
        let idle_time = goaway_timer
            .as_mut()
            .and_then(|goaway_timer| goaway_timer.poll_idle_time(cx, has_open_streams()));
        let progress = poll_requests(cx, is_closing);
        let flush_result = io.lock().poll_flush(cx);
        if let Poll::Ready(result) = progress {
            if let Err(error) = result {
                tracing::debug!(%error, "an HTTP/2 connection ended early");
            }
            return Poll::Ready(cut_reason);
        }
        if let Poll::Ready(Err(error)) = flush_result {
            tracing::debug!(%error, "an HTTP/2 connection refused frames");
            return Poll::Ready(cut_reason);
        }
        let Some(idle_time) = idle_time.filter(|_| !has_open_streams()) else {
            return Poll::Pending;
        };
        let has_delivered = !exchange.had_request()
            || !unsent.has_any() && flush_result.is_ready() && io.lock().socket.is_nearly_drained();
        // Enforce the send timeout here, because the periodic timeout check skips a connection that it has already marked for closing.
        let is_stuck = cut_reason.is_some() && idle_time >= exchange.node().limits().send_timeout;
        if has_delivered || is_stuck { Poll::Ready(cut_reason) } else { Poll::Pending }
    })
    .await;
    // Mark the connection as waiting, so that closing it does not count as an unanswered request. Each stream counts its own request.
    exchange.set_phase(ExchangePhase::NoStreams);
    cut_reason
}

/// Handles a request and sends the response. The handler is dropped as soon as the client resets the stream.
async fn handle_request(
    exchange: &Arc<Exchange>,
    mut request: Request<RecvStream>,
    mut responder: SendResponse<TrackedChunk>,
    unsent: &UnsentTracker,
) -> Result<(), h2::Error> {
    convert_to_http1(&mut request);
    let is_head = request.method() == Method::HEAD;
    let (parts, stream) = request.into_parts();
    let (body, mut continue_rx) = RequestBody::from_http2(stream, &parts.headers);
    let mut handler = pin!(route::handle(exchange, parts, body));
    let response = poll_fn(|cx| {
        if let Poll::Ready(Ok(response)) = handler.as_mut().poll(cx) {
            return Poll::Ready(Ok(response));
        }
        if let Some(receiver) = &mut continue_rx
            && let Poll::Ready(signal) = Pin::new(receiver).poll(cx)
        {
            continue_rx = None;
            if signal.is_ok() {
                let mut interim = Response::new(());
                *interim.status_mut() = StatusCode::CONTINUE;
                responder.send_informational(interim)?;
            }
        }
        responder.poll_reset(cx).map(|reason| Err(h2::Error::from(reason?)))
    });
    let (mut head, body) = response.await?.into_parts();
    dedup_content_length(&mut head.headers);
    if let Some(len) = body.size_hint().exact().filter(|_| !body.is_end_stream()) {
        head.headers.entry(CONTENT_LENGTH).or_insert(len.into());
    }
    // Remove connection-specific headers, which HTTP/2 forbids (RFC 9113 §8.2.2).
    let [keep_alive, proxy_connection] =
        ["keep-alive", "proxy-connection"].map(HeaderName::from_static);
    for name in [CONNECTION, UPGRADE, TE, TRANSFER_ENCODING, keep_alive, proxy_connection] {
        head.headers.remove(name);
    }
    let body = Some(body).filter(|body| !is_head && !body.is_end_stream());
    let mut stream = responder.send_response(Response::from_parts(head, ()), body.is_none())?;
    if let Some(body) = body {
        send_body(exchange, body, &mut stream, unsent).await?;
    }
    // Treat the response as flushed. h2 still buffers at most `SEND_BUFFER_BYTES` plus one body chunk.
    exchange.set_phase(ExchangePhase::Flushing);
    exchange.on_flushed();
    Ok(())
}

/// Sends `body` as fast as flow control allows, and reports the progress to `exchange`.
async fn send_body(
    exchange: &Exchange,
    mut body: Body,
    stream: &mut SendStream<TrackedChunk>,
    unsent: &UnsentTracker,
) -> Result<(), h2::Error> {
    // Frames that were taken from the body before the client had room for them.
    let mut buffered_frames = VecDeque::new();
    loop {
        let frame = poll_fn(|cx| match stream.poll_reset(cx) {
            Poll::Ready(reason) => Poll::Ready(Err(h2::Error::from(reason?))),
            Poll::Pending => match buffered_frames.pop_front() {
                Some(frame) => Poll::Ready(Ok(frame)),
                None => Pin::new(&mut body).poll_frame(cx).map(Ok),
            },
        });
        let (bytes, is_last) = match frame.await? {
            Some(Ok(frame)) => (
                frame.into_data().unwrap_or_default(),
                buffered_frames.is_empty() && body.is_end_stream(),
            ),
            Some(Err(error)) => {
                tracing::debug!(%error, "a response broke off");
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Err(Reason::INTERNAL_ERROR.into());
            }
            None => (Bytes::new(), true),
        };
        let len = bytes.len();
        if len > 0 {
            exchange.on_write_blocked();
            // Reserve only one byte, so that a waiting stream does not tie up the connection's flow-control window.
            stream.reserve_capacity(1);
            while stream.capacity() == 0 {
                let capacity = poll_fn(|cx| {
                    if exchange.is_asked_to_unpin()
                        && buffered_frames.len() < MAX_FRAMES_AHEAD
                        && let Poll::Ready(frame) = Pin::new(&mut body).poll_frame(cx)
                    {
                        if !matches!(frame, Some(Ok(_))) {
                            body = Body::Empty;
                        }
                        buffered_frames.push_back(frame);
                        exchange.clear_unpin_request();
                    }
                    stream.poll_capacity(cx)
                });
                capacity.await.ok_or(Reason::CANCEL)??;
            }
        }
        stream.send_data(TrackedChunk { bytes, _unsent: unsent.clone() }, is_last)?;
        exchange.on_sent(len, 0);
        if is_last {
            return Ok(());
        }
    }
}

/// Merges duplicate `Content-Length` values, which origins may send (RFC 9110 §8.6) but HTTP/2 clients reject. Removes the header if the
/// values differ.
fn dedup_content_length(headers: &mut HeaderMap) {
    let merged_length = {
        let lines = headers.get_all(CONTENT_LENGTH).iter();
        let mut lengths = lines
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
            .map(<[u8]>::trim_ascii);
        let (Some(first), Some(second)) = (lengths.next(), lengths.next()) else { return };
        let all_equal = first == second && lengths.all(|length| length == first);
        HeaderValue::from_bytes(first).ok().filter(|_| all_equal)
    };
    headers.remove(CONTENT_LENGTH);
    headers.extend(merged_length.map(|length| (CONTENT_LENGTH, length)));
}

/// Rewrites an HTTP/2 request into HTTP/1.1 form: moves the authority into `Host`, and joins the `Cookie` headers (RFC 9113 §8.2.3,
/// §8.3.1).
fn convert_to_http1<B>(request: &mut Request<B>) {
    if let Some(path) = request.uri().path_and_query().cloned() {
        let host = request.uri().authority().map(|host| HeaderValue::from_str(host.as_str()));
        if let Some(Ok(host)) = host {
            request.headers_mut().insert(HOST, host);
        }
        *request.uri_mut() = Uri::from(path);
    }
    join_cookies(request.headers_mut());
}

fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

/// A reference count that shows whether a connection still has unwritten response data. Each body chunk holds a clone, because h2 may keep
/// chunks queued after the stream's task has ended.
#[derive(Clone, Default)]
struct UnsentTracker(Arc<()>);

impl UnsentTracker {
    fn has_any(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// A piece of a body, which counts as unsent until h2 drops it.
struct TrackedChunk {
    bytes: Bytes,
    _unsent: UnsentTracker,
}

impl Buf for TrackedChunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_read_as_one_of_http1() {
        let mut request = Request::get("https://a.example:8443/k%20?q")
            .header(HOST, "other.example")
            .header(COOKIE, "a=1")
            .header(COOKIE, "b=2")
            .body(())
            .expect("a request");
        convert_to_http1(&mut request);
        assert_eq!(request.uri(), "/k%20?q");
        let fields: Vec<_> = request.headers().values().collect();
        assert_eq!(fields, ["a.example:8443", "a=1; b=2"]);
    }
}
