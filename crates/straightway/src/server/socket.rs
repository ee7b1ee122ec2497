//! The socket that hyper writes to, and that sends mapped bytes by `sendfile`.
//!
//! *Why this module implements writing itself instead of using `hyper_util`:*
//!
//! 1. hyper's bodies are buffers: there is no body that means "these bytes of that file" (hyper#140 was closed, #3026 is
//!    open), so something below hyper has to turn a buffer back into a place in a file.
//! 2. A slice that lies in the cache's mapping can be recognised by its address, in safe code: the cache answers
//!    [`is_mapped`](crate::storage::Storage::is_mapped). A copy of the same bytes lies elsewhere and is not taken for it.
//! 3. hyper hands slices over one by one only if [`Write::is_write_vectored`] says true; otherwise it copies the body
//!    behind the head, in user code, out of the mapping. For the same reason the server must not switch `pipeline_flush`
//!    on: it forces that copy. `flattened_bytes` counts what arrives copied, and a test expects 0.
//! 4. Only here is it known when bytes move and when the last one is gone: time limits and costs are taken from here.
//!
//! Only the kernel reads memory-mapped slices. A truncated file therefore fails just one connection (with EFAULT or an early end from
//! `sendfile`), whereas a read in user space would raise SIGBUS. The network thread never blocks on the disk either, because the cache
//! checks before each send that the bytes are in memory and verified.
use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Buf as _, Bytes};
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::rt::TokioIo;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt;
use straightway_cache::{ReadPath, SendOutcome, unacknowledged_bytes};
use tokio::io::{Interest, ReadBuf};
use tokio::net::TcpStream;

use super::ack::AckState;
use super::backlog::SendBacklog;
use super::cork::Cork;
use super::pace::{self, BandwidthPacer};
use super::transport::{Transport, write_in_chunks};
use crate::counters::{DisconnectReason, bump};
use crate::deliveries::set_reset_on_close;
use crate::http::exchange::{DiskRead, Exchange, ExchangePhase};

/// Slices up to this length are assumed to be response heads or multipart framing. Longer slices are body data, and are checked for
/// unintended copying.
const MAX_FRAMING_BYTES: usize = 16 * 1024;
/// The size above which an in-memory body slice counts as bulk data for `TCP_CORK`. Such a slice comes from the cache or a fast origin, so
/// more data should follow immediately.
const BULK_BYTES: usize = 256 * 1024;
/// The number of sent bytes up to which a connection is closed without checking for undelivered data. This much fits into a client's
/// receive buffer, so it arrives even if the client reads slowly. This shortcut does not apply during shutdown.
const SHORT_CONNECTION_BYTES: u64 = 64 * 1024;

/// Describes where the body data in a vectored write comes from.
#[derive(Default)]
struct BodyDataSources {
    /// Whether the write includes cached body data. More data then follows immediately, so `TCP_CORK` causes no delay.
    has_cached_data: bool,
    /// Whether any slice points into one of the cache's in-memory buffers for large bodies.
    has_frame_data: bool,
}

/// One connection's socket, as hyper sees it.
pub(crate) struct ClientSocket<T: Transport> {
    io: TokioIo<T>,
    exchange: Arc<Exchange>,
    /// A pending disk read of the next body chunk. Another thread reads the chunk and sends it.
    disk_read: Option<DiskRead>,
    /// The limit on the client's bandwidth, if there is one.
    pacer: Option<BandwidthPacer>,
    /// Unsent bytes that were copied out of hyper's write queue, so that the cache can reuse their space.
    backlog: Option<Box<SendBacklog>>,
    /// Received bytes that were pushed back by [`Self::unread`]. The next read returns them first.
    unread_bytes: Bytes,
    ack: AckState,
    cork: Cork,
    /// Bytes that were sent since the send queue was last seen empty.
    unacked_bytes: u64,
    /// Whether the socket is set to send a TCP reset when it is closed, including on process exit. Used for close-delimited bodies, so that
    /// the client cannot mistake a truncated body for a complete one.
    resets_on_close: bool,
    /// Whether the connection uses HTTP/2, where a blocked read is normal and does not indicate an incomplete request.
    pub(super) is_http2: bool,
}

impl<T: Transport> ClientSocket<T> {
    pub(crate) fn new(transport: T, exchange: Arc<Exchange>) -> Self {
        let pacer = BandwidthPacer::for_connection(&exchange);
        Self {
            io: TokioIo::new(transport),
            exchange,
            disk_read: None,
            pacer,
            backlog: None,
            unread_bytes: Bytes::new(),
            ack: AckState::Sent,
            cork: Cork::default(),
            unacked_bytes: 0,
            resets_on_close: false,
            is_http2: false,
        }
    }

    /// Whether there may be anything to read or to flush. If not, the task is woken when bytes arrive.
    pub(super) fn has_work(&mut self, cx: &mut Context<'_>) -> bool {
        let transport = self.io.inner();
        !self.unread_bytes.is_empty()
            || transport.has_unread()
            || transport.has_unsent()
            || transport.tcp().poll_read_ready(cx).is_ready()
    }

    /// Sends any delayed TCP ACK immediately, because the client may wait for the ACK before sending more.
    pub(super) fn acknowledge(&mut self) {
        if self.ack == AckState::Delayed {
            self.ack.ack_now(self.io.inner().tcp());
        }
    }

    /// Pushes unconsumed `bytes` back, so that the next read returns them.
    pub(super) fn unread(&mut self, bytes: &[u8]) {
        // Copy the bytes, because a shared slice would keep the reader's whole buffer alive.
        self.unread_bytes = [bytes, &self.unread_bytes].concat().into();
    }

    #[cold]
    fn read_buffered(&mut self, mut buffer: ReadBufCursor<'_>) {
        let len = self.unread_bytes.len().min(buffer.remaining());
        buffer.put_slice(&self.unread_bytes[..len]);
        self.unread_bytes.advance(len);
        if self.unread_bytes.is_empty() {
            self.unread_bytes = Bytes::new();
        }
    }

    /// Whether the kernel's send queue holds no more than a few KiB. The check briefly shrinks the send buffer to its minimum and tests for
    /// writability. That disables buffer autotuning, so use it only just before closing.
    pub(super) fn is_nearly_drained(&self) -> bool {
        let tcp = self.io.inner().tcp();
        let Ok(buffer_size) = sockopt::socket_send_buffer_size(tcp) else { return true };
        let mut poll_fds = [PollFd::new(tcp, PollFlags::OUT)];
        let poll_result = sockopt::set_socket_send_buffer_size(tcp, 1)
            .and_then(|()| poll(&mut poll_fds, Some(&Timespec::default())));
        // Restore the original buffer size. Pass half of it, because Linux doubles the value.
        if let Err(error) = sockopt::set_socket_send_buffer_size(tcp, buffer_size / 2) {
            tracing::debug!(%error, "a send buffer stays small");
        }
        poll_result != Ok(0)
    }

    /// Whether the client has acknowledged all bytes.
    #[cold]
    fn is_acknowledged(&self) -> bool {
        let transport = self.io.inner();
        !transport.has_unsent() && unacknowledged_bytes(transport.tcp().as_fd()) == 0
    }

    /// Whether the client has disconnected while waiting for the origin.
    ///
    /// A half-close alone is ambiguous. Before the response head, the node probes with `102 Processing`, to which a closed socket replies
    /// with a reset. During the body no probe is possible, so a half-close counts as a disconnect.
    #[cold]
    fn has_client_left(&self) -> bool {
        let tcp = self.io.inner().tcp();
        let mut poll_fds = [PollFd::new(tcp, crate::sys::CLOSED_HALF)];
        if poll(&mut poll_fds, Some(&Timespec::default())) != Ok(1) {
            return false;
        }
        let Exchange { interim_queue: interim, silence_watch: presence, .. } = &*self.exchange;
        // Detect a reset by the failure of `peer_addr`. `POLLHUP` is ambiguous, because macOS also sets it for a half-close.
        let is_disconnected = tcp.peer_addr().is_err() || !interim.is_open();
        if !is_disconnected && presence.take_probe() {
            interim.push(http::StatusCode::PROCESSING, &http::HeaderMap::new());
        }
        is_disconnected
    }

    /// Writes `slices` to the connection, possibly partially, and returns the number of bytes written. Data that must first be read from
    /// disk is sent by a blocking thread, so that the network thread can serve other connections.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // For a close-delimited body, make an early close send a TCP reset, so that the client does not mistake it for the end of the body.
        // `poll_shutdown` undoes this after the last byte.
        if self.exchange.ends_with_close.load(Ordering::Relaxed) && !self.resets_on_close {
            self.resets_on_close = true;
            set_reset_on_close(self.io.inner().tcp().as_fd(), true);
        }
        let Some(tcp) = self.io.inner().bare() else {
            ready!(self.poll_flush_tls(cx))?;
            return write_in_chunks(slices, |chunks| {
                Pin::new(&mut self.io).poll_write_vectored(cx, chunks)
            });
        };
        loop {
            if let Some(disk_read) = &mut self.disk_read {
                let result = ready!(disk_read.as_mut().poll(cx));
                self.disk_read = None;
                match result? {
                    0 => clear_ready_if_full(tcp),
                    sent_bytes => return Poll::Ready(Ok(sent_bytes)),
                }
            }
            ready!(tcp.poll_write_ready(cx))?;
            match tcp.try_io(Interest::WRITABLE, || self.exchange.send(tcp.as_fd(), slices)) {
                Ok(SendOutcome::Sent(bytes)) => return Poll::Ready(Ok(bytes)),
                Ok(SendOutcome::FromDisk(disk_read)) => self.disk_read = Some(disk_read),
                Err(error) if is_transient(&error) => {}
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    /// Flushes buffered TLS records to the socket.
    fn poll_flush_tls(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let transport = self.io.inner();
        if !transport.has_unsent() {
            return Poll::Ready(Ok(()));
        }
        ready!(transport.tcp().poll_write_ready(cx))?;
        // A writable socket shows that the client is reading, so restart the timeout even if some TLS records do not fit yet.
        self.exchange.reset_send_timeout();
        Pin::new(&mut self.io).poll_flush(cx)
    }

    /// Sends all bytes buffered in `self.backlog`, then frees that buffer.
    #[cold]
    fn poll_flush_backlog(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(bytes) = self.backlog.as_ref().and_then(|backlog| backlog.front()) {
            let Poll::Ready(sent_bytes) = self.poll_send(cx, &[IoSlice::new(&bytes)])? else {
                self.exchange.on_write_blocked();
                return Poll::Pending;
            };
            self.exchange.on_sent(sent_bytes, 0);
            self.unacked_bytes += sent_bytes as u64;
            if self.pacer.is_some() {
                pace::count_sent(&self.exchange, sent_bytes);
            }
            if let Some(backlog) = &mut self.backlog {
                backlog.advance(sent_bytes);
            }
        }
        self.backlog = None;
        Poll::Ready(Ok(()))
    }

    /// Copies the leading bytes of `slices` into the backlog buffer to be sent later, and returns their count. Used when `slices` point
    /// into space that the cache wants to reclaim.
    ///
    /// If no copy is needed or the backlog is full, flushes the backlog instead. A result of `None` means that the caller must send
    /// `slices` itself.
    #[cold]
    fn poll_copy_to_backlog(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<Option<usize>>> {
        if self.disk_read.is_some() {
            // Do not copy the first slice while another thread is sending it.
            return Poll::Ready(Ok(None));
        }
        let backlog = self.backlog.get_or_insert_default();
        if backlog.is_copying() || self.exchange.is_asked_to_unpin() && backlog.has_capacity() {
            return backlog.poll_copy_from(cx, &self.exchange, slices).map_ok(Some);
        }
        self.poll_flush_backlog(cx).map_ok(|()| None)
    }

    /// Classifies the body slices of a write, and counts the bytes that hyper copied unexpectedly. Fails for a memory-mapped slice on a TLS
    /// connection, because encryption would read it in user space.
    fn classify_slices(&self, slices: &[IoSlice<'_>]) -> io::Result<BodyDataSources> {
        let mut long_slices = BodyDataSources::default();
        let counters = self.exchange.counters();
        for slice in slices.iter().filter(|slice| slice.len() > MAX_FRAMING_BYTES) {
            let storage = &self.exchange.node().storage;
            let is_mapped = storage.is_mapped(slice);
            if is_mapped && self.exchange.is_encrypted() {
                bump(&counters.mapped_bytes_refused, slice.len() as u64);
                return Err(io::Error::other("mapped bytes must not be encrypted in place"));
            }
            let is_zero_copy =
                self.exchange.read_path().is_some_and(|read_path| read_path != ReadPath::Pread);
            let is_in_frame = !is_mapped && storage.is_in_frame(slice);
            if is_zero_copy && !is_mapped && !is_in_frame {
                bump(&counters.flattened_bytes, slice.len() as u64);
            }
            long_slices.has_frame_data |= is_in_frame;
            long_slices.has_cached_data |=
                is_mapped || is_in_frame && (is_zero_copy || slice.len() > BULK_BYTES);
        }
        Ok(long_slices)
    }
}

/// Clears tokio's write readiness if the send buffer is full, so that [`TcpStream::poll_write_ready`] waits. Needed when the socket filled
/// up without tokio seeing `WouldBlock`.
fn clear_ready_if_full(tcp: &TcpStream) {
    let result = tcp.try_io(Interest::WRITABLE, || {
        let mut poll_fds = [PollFd::new(tcp, PollFlags::OUT)];
        match poll(&mut poll_fds, Some(&Timespec::default()))? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    });
    if let Err(error) = result {
        tracing::trace!(%error, "a socket is full");
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

impl<T: Transport> Write for ClientSocket<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.ack = AckState::Sent;
        this.exchange.parking.set_read_blocked(false);
        if (this.backlog.is_some() || this.exchange.is_asked_to_unpin())
            && let Some(copied_bytes) = ready!(this.poll_copy_to_backlog(cx, slices))?
        {
            return Poll::Ready(Ok(copied_bytes));
        }
        let mut slice_buffer;
        let slices = match &mut this.pacer {
            // Skip the bandwidth check while another thread is sending, because that write passed the check when it began.
            Some(pace) if this.disk_read.is_none() => {
                slice_buffer = [IoSlice::new(&[]); pace::MAX_WRITE_SLICES];
                ready!(pace.poll_allowed_slices(cx, &this.exchange, slices, &mut slice_buffer))
            }
            _ => slices,
        };
        let long_slices = this.classify_slices(slices)?;
        let is_stored = long_slices.has_cached_data && this.pacer.is_none();
        this.cork.before_send(this.io.inner().tcp(), is_stored, this.exchange.body_len());
        let started = this.exchange.is_measured().then(Instant::now);
        let result = this.poll_send(cx, slices);
        let cost_ns = started
            .map_or(0, |started| u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX));
        match &result {
            Poll::Ready(Ok(sent_bytes)) => {
                this.exchange.on_sent(*sent_bytes, cost_ns);
                this.unacked_bytes += *sent_bytes as u64;
                if long_slices.has_frame_data
                    && let Some(tcp) = this.io.inner().bare()
                    && *sent_bytes < slices.iter().map(|slice| slice.len()).sum()
                {
                    // A partial write suggests that the socket is full. Check now, or the next write would put pages into a pipe only to
                    // find that it cannot send them.
                    clear_ready_if_full(tcp);
                }
                if this.is_http2 {
                    // Count each HTTP/2 write as a flush. Real flushes are rare, and a connection that makes progress must not time out.
                    this.exchange.on_flushed();
                }
                if this.pacer.is_some() {
                    pace::count_sent(&this.exchange, *sent_bytes);
                }
            }
            Poll::Ready(Err(error)) => tracing::debug!(%error, "a connection refused bytes"),
            Poll::Pending if this.disk_read.is_some() => {}
            Poll::Pending => this.exchange.on_write_blocked(),
        }
        result
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.exchange.silence_watch.take_due() && this.has_client_left() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if this.exchange.is_asked_to_unpin() {
            // hyper's write queue is now empty. Wake the task so that hyper polls the body, which can then unpin its cached object.
            this.exchange.clear_unpin_request();
            cx.waker().wake_by_ref();
        }
        if this.backlog.is_some() {
            ready!(this.poll_flush_backlog(cx))?;
        }
        if this.exchange.interim_queue.has_pending() {
            let io = &mut this.io;
            let write_result =
                this.exchange.interim_queue.write(|bytes| Pin::new(&mut *io).poll_write(cx, bytes));
            if write_result?.is_pending() {
                this.exchange.on_write_blocked();
                return Poll::Pending;
            }
        }
        if this.poll_flush_tls(cx)?.is_pending() {
            // Prevent parking (freeing the buffers) while TLS output is pending. The connection would unpark at once to flush, and would
            // loop without yielding.
            this.exchange.parking.set_read_blocked(false);
            this.exchange.on_write_blocked();
            return Poll::Pending;
        }
        if this.cork.is_on() && !this.exchange.has_more_to_send() {
            this.cork.release(this.io.inner().tcp());
        }
        this.exchange.on_flushed();
        if this.exchange.node().is_draining()
            && this.exchange.phase() == ExchangePhase::Idle
            && !this.is_acknowledged()
        {
            // Restart the idle timer, because the grace period for another request should begin only when the client has received this
            // response.
            this.exchange.set_phase(ExchangePhase::Idle);
        }
        Poll::Ready(Ok(()))
    }

    /// Shuts down the write half. If the request body was not fully read, then reads and discards the rest, because closing at once would
    /// reset the connection and the client might lose the response (RFC 9112 §9.6).
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.exchange.phase() != ExchangePhase::Lingering {
            ready!(this.poll_flush_backlog(cx))?;
            if this.exchange.node().is_draining() && this.is_acknowledged() {
                // All response data is acknowledged, so do not delay shutdown for the TLS closing alert, which a vanished client would
                // never acknowledge.
                this.unacked_bytes = 0;
            }
            ready!(Pin::new(&mut this.io).poll_shutdown(cx))?;
            if std::mem::take(&mut this.resets_on_close) {
                set_reset_on_close(this.io.inner().tcp().as_fd(), false);
            }
            if !this.exchange.should_linger() {
                return Poll::Ready(Ok(()));
            }
            // Entering this phase starts the linger timeout. Incoming bytes do not extend it.
            this.exchange.set_phase(ExchangePhase::Lingering);
        }
        let mut scratch = [0; 4096];
        loop {
            let mut buffer = ReadBuf::new(&mut scratch);
            ready!(Pin::new(this.io.inner_mut()).poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<T: Transport> Read for ClientSocket<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = if this.unread_bytes.is_empty() {
            Pin::new(&mut this.io).poll_read(cx, buffer)
        } else {
            this.read_buffered(buffer);
            Poll::Ready(Ok(()))
        };
        this.exchange.parking.set_read_blocked(result.is_pending());
        if let Poll::Ready(Ok(())) = result {
            this.ack.on_received();
            this.exchange.on_received();
        } else if result.is_pending() && !this.is_http2 {
            this.ack.on_read_blocked(this.exchange.phase(), this.io.inner().tcp());
        }
        result
    }
}

impl<T: Transport> Drop for ClientSocket<T> {
    fn drop(&mut self) {
        let node = self.exchange.node();
        let socket = self.io.inner().tcp().as_fd();
        // Reset the connection to free its kernel buffers at once. A client that stops reading can leave megabytes queued there.
        if matches!(
            self.exchange.disconnect_reason(),
            Some(DisconnectReason::Stalled | DisconnectReason::Revoked)
        ) {
            set_reset_on_close(socket, true);
            return;
        }
        let should_track = if node.is_draining() {
            self.unacked_bytes > 0
        } else {
            self.unacked_bytes > SHORT_CONNECTION_BYTES && node.deliveries.has_capacity()
        };
        if should_track && !self.resets_on_close {
            node.deliveries.add(socket);
        }
    }
}
