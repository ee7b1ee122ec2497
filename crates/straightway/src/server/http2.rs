//! HTTP/2 connections (RFC 9113).
//!
//! The connection has a record like every other one ([`Exchange`]), and each of its streams has one too, because that describes one
//! request with its answer. The time limits of requests therefore hold for streams, and a stream that breaks one is reset alone.
//! Frames are made in user space, so bodies are copied out of the cache, as for TLS.
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, UPGRADE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use parking_lot::Mutex;

use super::http2_closing::{Closing, Probe};
use super::http2_socket::Http2Socket;
use super::pool::{Pool, Registration};
use super::socket::{Socket, Transport};
use crate::counters::Cut;
use crate::http::body::{Body, BodyError};
use crate::http::exchange::{Exchange, Phase};
use crate::http::route;

/// Requests on one connection at a time. With the size of send buffers, it bounds the memory that a client can bind by not reading.
/// Not fewer, because clients send as many before they have read the limit, and the others would be refused.
const MAX_STREAMS: u32 = 100;
/// Bytes of a request body that a client may send ahead. An upload moves at most this much in each round trip.
const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// The same for all streams together. Each has its full share, so that stalled uploads cannot block another one (RFC 9113 §5.2).
const CONNECTION_WINDOW_BYTES: u32 = MAX_STREAMS * STREAM_WINDOW_BYTES;
/// Bytes of one response that wait for the client, beside one piece of its body.
const SEND_BUFFER_BYTES: usize = 16 * 1024;
/// Largest request head in bytes, as for HTTP/1.1.
const MAX_HEAD_BYTES: u32 = 16 * 1024;

/// The state that the streams of a connection share.
struct Connection {
    pool: Arc<Pool>,
    exchange: Arc<Exchange>,
    open: AtomicUsize,
    /// The stream that hyper is about to spawn the task of.
    begun: Mutex<Option<Stream>>,
}

/// An open stream, with its place in the table of the network thread.
struct Stream {
    connection: Arc<Connection>,
    exchange: Arc<Exchange>,
    _registration: Registration,
}

impl Stream {
    fn begin(connection: &Arc<Connection>) -> Self {
        if connection.open.fetch_add(1, Ordering::Relaxed) == 0 {
            connection.exchange.enter(Phase::Handling);
        }
        let exchange = Arc::new(Exchange::stream_of(&connection.exchange));
        let registration = Registration::of_stream(connection.pool.clone(), exchange.clone());
        Self { connection: connection.clone(), exchange, _registration: registration }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let connection = &self.connection;
        connection.exchange.count_sent();
        if connection.open.fetch_sub(1, Ordering::Relaxed) == 1 {
            connection.exchange.enter(Phase::Waiting);
        }
    }
}

/// Spawns the tasks of streams, and ends them when they are cut.
#[derive(Clone)]
struct Streams(Arc<Connection>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, task: F) {
        // hyper calls the service and then this, for one stream after the other.
        let Some(stream) = self.0.begun.lock().take() else {
            drop(tokio::spawn(task));
            return;
        };
        tokio::spawn(async move {
            let mut task = pin!(task);
            let mut is_registered = false;
            poll_fn(|cx| {
                if !is_registered {
                    stream.exchange.register(cx.waker());
                    is_registered = true;
                }
                // Without its task, hyper resets the stream.
                if stream.exchange.cut().is_some() {
                    Poll::Ready(())
                } else {
                    task.as_mut().poll(cx)
                }
            })
            .await;
        });
    }
}

/// Answers requests until the client or a time limit ends the connection, or the node drains. The `early` bytes were read from
/// the socket already.
pub(super) async fn serve<T: Transport>(
    pool: &Arc<Pool>,
    io: Socket<T>,
    early: Bytes,
    exchange: Arc<Exchange>,
) -> Option<Cut> {
    let connection = Arc::new(Connection {
        pool: pool.clone(),
        exchange: exchange.clone(),
        open: AtomicUsize::new(0),
        begun: Mutex::new(None),
    });
    let (unsent, probe) = (Unsent::default(), Arc::<Probe>::default());
    let service = {
        let (connection, unsent) = (connection.clone(), &unsent);
        service_fn(move |request| {
            let stream = Stream::begin(&connection);
            let exchange = stream.exchange.clone();
            *connection.begun.lock() = Some(stream);
            answer(exchange, unsent.clone(), request)
        })
    };
    let mut serving = Builder::new(Streams(connection.clone()))
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_header_list_size(MAX_HEAD_BYTES)
        .serve_connection(Http2Socket { early, io, probe: probe.clone() }, service);
    let mut closing = None;
    // The task's waker stays the same for its whole life.
    let mut registered = false;
    let cut = poll_fn(|cx| {
        if !registered {
            exchange.register(cx.waker());
            registered = true;
        }
        let cut = exchange.cut();
        if matches!(cut, Some(Cut::Stalled | Cut::Revoked)) {
            return Poll::Ready(cut);
        }
        // A client that has just connected gets an answer to its first request.
        let is_ending = cut.is_some() || exchange.node().is_draining() && !exchange.is_new();
        if is_ending && closing.is_none() {
            closing = Some(Closing::begin());
            Pin::new(&mut serving).graceful_shutdown();
        }
        let is_used = || connection.open.load(Ordering::Relaxed) > 0;
        let unused = closing.as_mut().and_then(|closing| closing.poll_unused(cx, is_used()));
        if unused.is_some() {
            probe.ask();
        }
        if let Poll::Ready(result) = Pin::new(&mut serving).poll(cx) {
            if let Err(error) = result {
                tracing::debug!(%error, "an HTTP/2 connection ended early");
            }
            return Poll::Ready(cut);
        }
        let Some(unused) = unused.filter(|_| !is_used()) else { return Poll::Pending };
        let has_delivered = !exchange.had_request() || !unsent.exist() && probe.has_delivered();
        // The sweep no longer watches a connection that it has cut.
        let is_stuck = cut.is_some() && unused >= exchange.node().limits().send_timeout;
        if has_delivered || is_stuck { Poll::Ready(cut) } else { Poll::Pending }
    })
    .await;
    // Its streams count the unanswered requests.
    exchange.enter(Phase::Waiting);
    cut
}

async fn answer(
    exchange: Arc<Exchange>,
    unsent: Unsent,
    mut request: Request<Incoming>,
) -> Result<Response<StreamBody>, Infallible> {
    as_in_http1(&mut request);
    let is_head = request.method() == Method::HEAD;
    let mut response = route::handle(exchange.clone(), request).await?;
    state_length_once(response.headers_mut());
    if is_head {
        leave_out_body(&mut response);
    }
    // They are about connections, which HTTP/2 has frames for.
    for name in [CONNECTION, UPGRADE] {
        response.headers_mut().remove(name);
    }
    Ok(response.map(|body| StreamBody::new(body, exchange, unsent)))
}

/// Merges repetitions of `Content-Length`, which origins may send (RFC 9110 §8.6) and HTTP/2 clients refuse. Lengths that differ are
/// removed.
fn state_length_once(headers: &mut HeaderMap) {
    let merged = {
        let lines = headers.get_all(CONTENT_LENGTH).iter();
        let mut lengths = lines
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
            .map(<[u8]>::trim_ascii);
        let (Some(first), Some(second)) = (lengths.next(), lengths.next()) else { return };
        let agree = first == second && lengths.all(|length| length == first);
        HeaderValue::from_bytes(first).ok().filter(|_| agree)
    };
    headers.remove(CONTENT_LENGTH);
    headers.extend(merged.map(|length| (CONTENT_LENGTH, length)));
}

/// Keeps the length of a body only. hyper does this for answers to `HEAD` in HTTP/1, but not here.
fn leave_out_body(response: &mut Response<Body>) {
    let body = std::mem::take(response.body_mut());
    if !body.is_end_stream()
        && let Some(len) = body.size_hint().exact()
    {
        response.headers_mut().entry(CONTENT_LENGTH).or_insert(len.into());
    }
}

/// Writes the target, the host and the cookies as a request of HTTP/1.1 has them (RFC 9113 §8.2.3, §8.3.1).
fn as_in_http1<B>(request: &mut Request<B>) {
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

/// Counts, by its clones, the responses of a connection that are not written completely. hyper keeps the last pieces of a body after
/// the task of its stream has ended.
#[derive(Clone, Default)]
struct Unsent(Arc<()>);

impl Unsent {
    fn exist(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// A piece of a body, which counts as unsent until hyper drops it.
struct Piece {
    bytes: Bytes,
    _unsent: Unsent,
}

impl Buf for Piece {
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

/// The body of an answer. It tells the stream's record what the client takes.
struct StreamBody {
    body: Body,
    exchange: Arc<Exchange>,
    unsent: Unsent,
    /// Bytes that were handed over last.
    given: usize,
}

impl StreamBody {
    fn new(body: Body, exchange: Arc<Exchange>, unsent: Unsent) -> Self {
        let mut this = Self { body, exchange, unsent, given: 0 };
        if this.body.is_end_stream() {
            this.finish();
        }
        this
    }

    /// The last bytes are on their way. hyper keeps at most [`SEND_BUFFER_BYTES`] of them and one piece.
    fn finish(&mut self) {
        self.exchange.sent(std::mem::take(&mut self.given), 0);
        self.body = Body::Empty;
        self.exchange.enter(Phase::Flushing);
        self.exchange.flushed();
    }
}

impl http_body::Body for StreamBody {
    type Data = Piece;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Piece>, BodyError>>> {
        let this = self.get_mut();
        // hyper asks for the next piece once the client's window has room.
        this.exchange.sent(std::mem::take(&mut this.given), 0);
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        match &frame {
            Some(Ok(piece)) => {
                this.given = piece.data_ref().map_or(0, Bytes::len);
                if this.body.is_end_stream() {
                    this.finish();
                } else {
                    this.exchange.refused();
                }
            }
            Some(Err(_)) => {}
            None => this.finish(),
        }
        let piece = |bytes| Piece { bytes, _unsent: this.unsent.clone() };
        Poll::Ready(frame.map(|frame| Ok(frame?.map_data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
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
        as_in_http1(&mut request);
        assert_eq!(request.uri(), "/k%20?q");
        let fields: Vec<_> = request.headers().values().collect();
        assert_eq!(fields, ["a.example:8443", "a=1; b=2"]);
    }
}
