//! One open connection to a server.
use std::future::poll_fn;
use std::io;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::task::AtomicWaker;
use hyper::client::conn::http1::{self, Builder, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::error::ErrorCause;
use super::upload::UploadBody;

/// Maximum number of headers in a response.
const MAX_HEADERS: usize = 200;
/// Maximum size of a response's status line and headers, in bytes.
const MAX_HEAD_BYTES: usize = 64 * 1024;
/// Maximum size of a connection's read buffer, and therefore of each body chunk that hyper yields.
const MAX_BUFFER_BYTES: usize = 256 * 1024;

/// A TCP stream, with or without TLS.
pub(super) trait TransportStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> TransportStream for T {}

/// The hyper future that drives an HTTP/1 connection. The connection makes progress only while this is polled.
pub(super) struct Connection(http1::Connection<TokioIo<Socket>, UploadBody>);

/// A socket that hyper no longer uses.
pub(super) struct TakenSocket {
    pub(super) io: Box<dyn TransportStream>,
    /// Whether the last request was sent completely.
    pub(super) is_flushed: bool,
}

impl Connection {
    /// The socket, and the bytes that hyper has read from it and not passed on.
    pub(super) fn into_socket(self) -> (TakenSocket, Bytes) {
        let http1::Parts { io, read_buf, .. } = self.0.into_parts();
        let Socket { io, is_flushed, .. } = io.into_inner();
        (TakenSocket { io, is_flushed }, read_buf)
    }
}

/// Sends requests sequentially over one open connection.
#[derive(Debug)]
pub(super) struct RequestSender {
    requests: SendRequest<UploadBody>,
    ending: Arc<WriteShutdownSignal>,
    /// A weak reference to the connection. The background task owns the connection, so that it closes when the task ends.
    connection: Weak<Mutex<Option<Connection>>>,
    /// A handle that aborts the background task driving the connection.
    task: AbortHandle,
    /// When the socket was connected.
    pub(super) opened: Instant,
}

impl Deref for RequestSender {
    type Target = SendRequest<UploadBody>;

    fn deref(&self) -> &SendRequest<UploadBody> {
        &self.requests
    }
}

impl DerefMut for RequestSender {
    fn deref_mut(&mut self) -> &mut SendRequest<UploadBody> {
        &mut self.requests
    }
}

impl RequestSender {
    /// Shuts down the socket's write half, so that the server closes the connection after the current response.
    pub(super) fn shutdown_write(&self) {
        self.ending.is_requested.store(true, Ordering::Release);
        self.ending.read_waker.wake();
    }

    /// Takes the connection from its background task and stops that task. Returns `None` if the connection has ended or
    /// [`Self::allow_upgrade`] was called.
    pub(super) fn take_connection(&self) -> Option<Connection> {
        let connection = self.connection.upgrade()?.lock().take()?;
        self.abort();
        Some(connection)
    }

    /// Enables protocol upgrades, such as WebSocket, on this connection. Afterwards, [`Self::take_connection`] returns `None`.
    pub(super) fn allow_upgrade(&mut self) {
        if let Some(Connection(connection)) = self.take_connection() {
            self.task = spawn(connection.with_upgrades());
        }
    }

    /// Closes the connection at once, even if data is still to be sent. hyper would continue to send the rest of a request for as
    /// long as the server accepts it.
    pub(super) fn abort(&self) {
        self.task.abort();
    }
}

/// The shared signal that asks the socket to shut down its write half.
#[derive(Debug, Default)]
struct WriteShutdownSignal {
    is_requested: AtomicBool,
    read_waker: AtomicWaker,
}

/// A socket wrapper that adds two things hyper lacks. It can shut down the write half while a response is being read. It also keeps reading
/// after a write error, because the server may already have responded.
struct Socket {
    io: Box<dyn TransportStream>,
    shutdown: Arc<WriteShutdownSignal>,
    is_write_closed: bool,
    /// Whether the system has accepted all bytes that hyper has tried to write.
    is_flushed: bool,
    /// The saved write error. It is returned when reading ends, because the OS reports a connection reset only once.
    write_error: Option<io::Error>,
}

impl Socket {
    /// Saves a write error instead of returning it, so that hyper can still read the response.
    fn defer_write_error<R>(
        &mut self,
        result: Poll<io::Result<R>>,
        cx: &Context<'_>,
    ) -> Poll<io::Result<R>> {
        self.is_flushed = false;
        let Poll::Ready(Err(error)) = result else { return result };
        if self.write_error.is_none() && !self.is_write_closed {
            tracing::debug!(%error, "an origin takes no more of a request");
            self.write_error = Some(error);
            // Wake the task once, so that hyper tries to read before it writes again. After that, incoming data wakes the task.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if !this.is_write_closed {
            this.shutdown.read_waker.register(cx.waker());
            if this.shutdown.is_requested.load(Ordering::Acquire) {
                this.is_write_closed = Pin::new(&mut this.io).poll_shutdown(cx)?.is_ready();
            }
        }
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut this.io).poll_read(cx, buffer))?;
        let is_eof = buffer.filled().len() == filled_before && buffer.remaining() > 0;
        Poll::Ready(this.write_error.take_if(|_| is_eof).map_or(Ok(()), Err))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.defer_write_error(result, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.io).poll_flush(cx);
        let result = self.defer_write_error(result, cx);
        self.is_flushed = result.is_ready();
        result
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, slices);
        self.defer_write_error(result, cx)
    }
}

/// Starts an HTTP/1 client on `io`. The connection runs in a task on the current event loop until the returned sender is dropped or the
/// server closes it.
pub(super) fn start_http1(
    io: Box<dyn TransportStream>,
    opened_at: Instant,
) -> Result<RequestSender, ErrorCause> {
    let shutdown = Arc::new(WriteShutdownSignal::default());
    let io = Socket {
        io,
        shutdown: shutdown.clone(),
        is_write_closed: false,
        is_flushed: true,
        write_error: None,
    };
    let (inner, connection) = Builder::new()
        .max_headers(MAX_HEADERS)
        .max_buf_size(MAX_BUFFER_BYTES)
        .max_header_size(MAX_HEAD_BYTES)
        // Accept spaces before a header's colon, and folded header lines. A proxy must either normalize these or reject the response (RFC
        // 9112 §5.1, §5.2).
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .handshake(TokioIo::new(io))
        .now_or_never()
        .ok_or("HTTP/1.1 has no handshake, but hyper waits for one")??;
    let slot = Arc::new(Mutex::new(Some(Connection(connection))));
    let connection = Arc::downgrade(&slot);
    let mut driver = poll_fn(move |cx| {
        let mut slot = slot.lock();
        let Some(Connection(connection)) = &mut *slot else { return Poll::Ready(Ok(())) };
        let result = ready!(Pin::new(connection).poll(cx));
        *slot = None;
        Poll::Ready(result)
    });
    // Poll the connection once now. hyper reports it as ready only after the first poll, and a request may arrive before the spawned task
    // has run.
    (&mut driver).now_or_never().transpose()?;
    Ok(RequestSender {
        requests: inner,
        ending: shutdown,
        connection,
        task: spawn(driver),
        opened: opened_at,
    })
}

fn spawn(connection: impl Future<Output = hyper::Result<()>> + Send + 'static) -> AbortHandle {
    let task = tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a connection to an origin ended early");
        }
    });
    task.abort_handle()
}
