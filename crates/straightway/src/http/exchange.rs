//! The state that the two halves of a connection share: the service that answers requests, and the socket that sends.
//!
//! hyper sits between the two and passes on only bytes, so they exchange everything else through this state. The service records how to
//! send a body and which cached object it pins. The socket records when bytes are sent and when the response is complete. A periodic check
//! (the sweep, see `server::worker`) reads this state a few times per second to enforce timeouts, so requests need no timers.
//!
//! Only the thread of the connection writes these fields. They are atomic because the type must be `Sync`.
mod drain;
mod event;
mod pin;
mod record;
mod s3;
mod timeouts;
mod top;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use http::{Extensions, Request};
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use straightway_buffer::Reason;
use straightway_cache::{Object, ReadPath};

use super::client::ConnectionClient;
use super::interim::InterimResponses;
use super::parking::{MAX_BUSY_GAP, ParkingState};
use super::presence::SilenceTimer;
use crate::access_log::RequestRecord;
use crate::counters::{ThreadCounters, bump};
use crate::public_address::is_warm_command;
use crate::served::RouteOutcomeCell;
use crate::state::NodeState;
use crate::top::SampledTransfer;

/// The send time is always measured for bodies of at least this size, to compare the zero-copy methods. Smaller bodies are only sampled,
/// because the two clock reads cost 50 ns.
const ALWAYS_MEASURED_BYTES: u64 = 16 * 1024;
/// The send time is measured for one in this many small bodies, and also whenever the send method changes.
const SAMPLE_EVERY: u64 = 8;
/// The rate for estimating the hidden cost of copying into a socket: `len` bytes cost about `len / COPIED_BYTES_PER_NS` nanoseconds. Timing
/// the system call misses this cost, which comes later, from freeing pages and refilling the CPU caches.
const COPIED_BYTES_PER_NS: u64 = 5;
/// How long the rest of a refused body is read and discarded before the connection is closed.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// On an idle HTTP/2 connection, a flush of up to this many bytes is assumed to hold only control frames, and does not reset the idle
/// timeout.
const MAX_CONTROL_FLUSH_BYTES: u64 = 1024;
/// During shutdown, a connection younger than this stays open so that its first request can be served.
const NEW_CONNECTION_GRACE: Duration = Duration::from_secs(1);

/// The step of the request and response cycle that a connection is in. It determines which timeout applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum ExchangePhase {
    /// Waiting for the first request, or for the rest of a request's headers.
    Head,
    /// Between requests.
    Idle,
    /// A request is being handled.
    Handling,
    /// Waiting for the client to send more of its body.
    Receiving,
    /// The handler has produced the whole response, but some bytes still have to be written to the socket.
    Flushing,
    /// The response was sent. The rest of an unwanted request body is discarded.
    Lingering,
    /// The connection is a tunnel to an origin.
    Tunnelling,
    /// An HTTP/2 connection with no open streams. Only control frames arrive in this phase.
    NoStreams,
}

impl ExchangePhase {
    fn from_u8(byte: u8) -> Self {
        match byte {
            0 => Self::Head,
            1 => Self::Idle,
            2 => Self::Handling,
            3 => Self::Receiving,
            4 => Self::Flushing,
            5 => Self::Lingering,
            6 => Self::Tunnelling,
            _ => Self::NoStreams,
        }
    }
}

/// A future that reads from the disk, sends the data, and resolves to the number of bytes sent.
pub(crate) type DiskRead = Pin<Box<dyn Future<Output = io::Result<usize>> + Send>>;

/// Per-connection state shared by the request handler, the socket and the periodic timeout check (the sweep).
#[derive(Debug)]
pub(crate) struct Exchange {
    node: Arc<NodeState>,
    worker: usize,
    /// The network thread's coarse clock in milliseconds, updated at each periodic timeout check.
    clock_ms: Arc<AtomicU64>,
    is_encrypted: bool,
    /// Whether this `Exchange` belongs to a single HTTP/2 stream rather than a whole connection.
    is_stream: bool,
    /// The state of the current S3 request. `None` unless the connection belongs to the S3 listener.
    s3: Option<Box<Mutex<s3::S3RequestState>>>,
    /// The client of the connection.
    pub(crate) client: ConnectionClient,
    phase: AtomicU8,
    phase_since_ms: AtomicU64,
    /// The `clock_ms` time at which writes to the socket began to block, or 0 if they are not blocked.
    stalled_since_ms: AtomicU64,
    /// When the latest request began, in nanoseconds since the node started, or 0 before the first request.
    started_ns: AtomicU64,
    read_path: AtomicU8,
    last_read_path: AtomicU8,
    body_len: AtomicU64,
    sent_bytes: AtomicU64,
    cost_ns: AtomicU64,
    is_measured: AtomicBool,
    body_count: AtomicU64,
    should_linger: AtomicBool,
    /// Whether the current body has no stated length, and ends with the connection.
    pub(crate) ends_with_close: AtomicBool,
    /// Whether part of the current body had to be read from the disk.
    is_cold: AtomicBool,
    pinned_object: Mutex<Option<Object>>,
    /// Whether this stalled response should unpin its cached object, because the cache needs the space.
    should_unpin: AtomicBool,
    /// The request's access log record, which is published once the response has been sent.
    record: Mutex<Option<Box<RequestRecord>>>,
    /// Whether `record` is set, so that most requests need not take its lock.
    has_record: AtomicBool,
    route_outcome: RouteOutcomeCell,
    /// Whether the request comes from the command `warm`.
    is_warming: AtomicBool,
    /// The current body's progress, if the request was sampled for the hottest-URL statistics.
    transfer: Mutex<Option<SampledTransfer>>,
    /// Whether `transfer` is set, so that most requests need not take its lock.
    has_transfer: AtomicBool,
    /// The origin's 1xx responses that are queued for the client.
    pub(crate) interim_queue: InterimResponses,
    pub(crate) silence_watch: SilenceTimer,
    pub(crate) parking: ParkingState,
    /// The upgraded origin connection, if this connection becomes a WebSocket tunnel after the current response.
    tunnel: Mutex<Option<OnUpgrade>>,
    cut_reason: AtomicU8,
    waker: Mutex<Option<Waker>>,
}

const NO_READ_PATH: u8 = 0;
const NOT_DISCONNECTED: u8 = 0;

impl Exchange {
    pub(crate) fn new(
        node: Arc<NodeState>,
        worker: usize,
        clock_ms: Arc<AtomicU64>,
        is_encrypted: bool,
        peer: Option<SocketAddr>,
    ) -> Self {
        let now_ms = clock_ms.load(Ordering::Relaxed);
        Self {
            node,
            worker,
            clock_ms,
            is_encrypted,
            is_stream: false,
            s3: None,
            client: ConnectionClient::new(peer),
            phase: AtomicU8::new(ExchangePhase::Head as u8),
            phase_since_ms: AtomicU64::new(now_ms),
            stalled_since_ms: AtomicU64::new(0),
            started_ns: AtomicU64::new(0),
            read_path: AtomicU8::new(NO_READ_PATH),
            last_read_path: AtomicU8::new(NO_READ_PATH),
            body_len: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            cost_ns: AtomicU64::new(0),
            is_measured: AtomicBool::new(false),
            body_count: AtomicU64::new(0),
            should_linger: AtomicBool::new(false),
            ends_with_close: AtomicBool::new(false),
            is_cold: AtomicBool::new(false),
            pinned_object: Mutex::new(None),
            should_unpin: AtomicBool::new(false),
            record: Mutex::new(None),
            has_record: AtomicBool::new(false),
            route_outcome: RouteOutcomeCell::default(),
            is_warming: AtomicBool::new(false),
            transfer: Mutex::new(None),
            has_transfer: AtomicBool::new(false),
            interim_queue: InterimResponses::default(),
            silence_watch: SilenceTimer::default(),
            parking: ParkingState::default(),
            tunnel: Mutex::new(None),
            cut_reason: AtomicU8::new(NOT_DISCONNECTED),
            waker: Mutex::new(None),
        }
    }

    /// Creates the `Exchange` for a new HTTP/2 stream of `connection`.
    pub(crate) fn for_stream(connection: &Self) -> Self {
        let Self { node, worker, clock_ms, is_encrypted, client, .. } = connection;
        let mut stream =
            Self::new(node.clone(), *worker, clock_ms.clone(), *is_encrypted, client.peer());
        stream.client = ConnectionClient::for_stream(client);
        stream.is_stream = true;
        // Record the request's start on the connection too, and give the stream the previous start time. This matches HTTP/1.1, where one
        // `Exchange` sees all requests of a connection.
        let now_ns = connection.node.now_ns().max(1);
        stream.started_ns = AtomicU64::new(connection.started_ns.swap(now_ns, Ordering::Relaxed));
        stream.with_s3(connection.is_s3())
    }

    pub(crate) fn node(&self) -> &Arc<NodeState> {
        &self.node
    }

    /// Returns the index of the network thread that serves this connection.
    pub(crate) fn worker(&self) -> usize {
        self.worker
    }

    pub(crate) fn counters(&self) -> &ThreadCounters {
        self.node.thread_counters(self.worker)
    }

    /// Returns the label under which the statistics count bytes copied out of the cache for this connection.
    pub(crate) fn copy_reason(&self) -> Reason {
        if self.must_copy() { Reason::Encrypt } else { Reason::SmallRead }
    }

    /// Whether bodies must be copied out of the cache, because TLS or HTTP/2 framing reads them in user space. If so, memory-mapped slices
    /// must not be sent.
    pub(crate) fn must_copy(&self) -> bool {
        self.is_encrypted || self.is_stream
    }

    /// Whether the connection is encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// The address of the client, which may be behind proxies.
    pub(crate) fn client_ip(&self) -> Option<IpAddr> {
        self.client.address().map(|client| client.ip().to_canonical())
    }

    /// Whether the client connected with HTTPS, either directly or to a trusted proxy or cluster member in front of this node.
    pub(crate) fn is_https(&self) -> bool {
        self.client.is_https().unwrap_or(self.is_encrypted)
    }

    pub(crate) fn phase(&self) -> ExchangePhase {
        ExchangePhase::from_u8(self.phase.load(Ordering::Relaxed))
    }

    pub(crate) fn set_phase(&self, phase: ExchangePhase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
        self.phase_since_ms.store(self.clock_ms.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Records that bytes came in from the client.
    pub(crate) fn on_received(&self) {
        match self.phase() {
            ExchangePhase::Idle => self.set_phase(ExchangePhase::Head),
            ExchangePhase::Receiving => self.set_phase(ExchangePhase::Receiving),
            ExchangePhase::Tunnelling => self.set_phase(ExchangePhase::Tunnelling),
            _ => {}
        }
    }

    /// Records that a request head is complete.
    pub(crate) fn start_request(&self) {
        self.set_phase(ExchangePhase::Handling);
        self.should_linger.store(false, Ordering::Relaxed);
        self.is_warming.store(false, Ordering::Relaxed);
        self.started_ns.store(self.node.now_ns().max(1), Ordering::Relaxed);
    }

    /// Notes whether the request comes from `warm`, whose hits save no client a download.
    pub(crate) fn note_sender(&self, headers: &http::HeaderMap) {
        self.is_warming.store(is_warm_command(headers), Ordering::Relaxed);
    }

    /// Whether any request has begun on the connection.
    pub(crate) fn had_request(&self) -> bool {
        self.started_ns.load(Ordering::Relaxed) != 0
    }

    /// Whether the client has only just connected and has not sent a whole request yet.
    pub(crate) fn is_new(&self) -> bool {
        !self.had_request() && self.time_in_phase() < NEW_CONNECTION_GRACE
    }

    fn time_in_phase(&self) -> Duration {
        let now_ms = self.clock_ms.load(Ordering::Relaxed);
        Duration::from_millis(now_ms.saturating_sub(self.phase_since_ms.load(Ordering::Relaxed)))
    }

    /// Whether the connection is idle and should be parked now, which frees its buffers until the next request.
    pub(crate) fn should_park(&self) -> bool {
        self.parking.may_park() && self.phase() == ExchangePhase::Idle
    }

    /// Records that a parked connection (idle, with its buffers freed) is active again. After a pause shorter than [`MAX_BUSY_GAP`], it
    /// retains its buffers between requests. If too many connections hold buffers, pass `false` for `may_keep_buffers` to prevent that.
    pub(crate) fn on_unparked(&self, may_keep_buffers: bool) {
        self.parking.set_busy(
            may_keep_buffers && self.had_request() && self.time_in_phase() < MAX_BUSY_GAP,
        );
    }

    /// Returns extensions for an upstream request, with a callback that forwards the origin's 1xx responses to this client.
    pub(crate) fn interim_responses(self: &Arc<Self>) -> Extensions {
        self.interim_queue.open();
        let exchange = Arc::downgrade(self);
        let started_ns = self.started_ns.load(Ordering::Relaxed);
        self.silence_watch.watch(started_ns);
        let mut dummy_request = Request::new(());
        hyper::ext::on_informational(&mut dummy_request, move |response| {
            let Some(exchange) = exchange.upgrade() else { return };
            let is_same_request = exchange.started_ns.load(Ordering::Relaxed) == started_ns;
            if is_same_request && exchange.phase() == ExchangePhase::Handling {
                exchange.interim_queue.push(response.status(), response.headers());
                exchange.wake();
            }
        });
        dummy_request.into_parts().0.extensions
    }

    /// Records the start of a body of `len` bytes, sent by the method `read_path`. `object` stays pinned until the last byte is sent,
    /// unless the cache needs its space earlier.
    pub(crate) fn start_body(&self, read_path: ReadPath, len: u64, object: Option<Object>) {
        let path_code = read_path as u8 + 1;
        let body_count = self.body_count.load(Ordering::Relaxed);
        self.body_count.store(body_count.wrapping_add(1), Ordering::Relaxed);
        let has_path_changed = self.last_read_path.load(Ordering::Relaxed) != path_code;
        self.last_read_path.store(path_code, Ordering::Relaxed);
        self.read_path.store(path_code, Ordering::Relaxed);
        self.body_len.store(len, Ordering::Relaxed);
        self.sent_bytes.store(0, Ordering::Relaxed);
        self.cost_ns.store(0, Ordering::Relaxed);
        let is_measured = read_path != ReadPath::Pread
            && (has_path_changed
                || len >= ALWAYS_MEASURED_BYTES
                || body_count.is_multiple_of(SAMPLE_EVERY));
        self.is_measured.store(is_measured, Ordering::Relaxed);
        self.is_cold.store(false, Ordering::Relaxed);
        if object.is_some() {
            self.set_object(object);
        }
    }

    /// Marks the current body as copied rather than zero-copy. Does nothing if `bytes` points into the in-memory body cache.
    pub(crate) fn mark_copied_unless_framed(&self, bytes: &[u8]) {
        if !self.node.storage.is_in_frame(bytes) {
            self.read_path.store(ReadPath::Pread as u8 + 1, Ordering::Relaxed);
        }
    }

    /// Returns the method used to send the current body, such as `sendfile`, or `None` if no body is being sent.
    pub(crate) fn read_path(&self) -> Option<ReadPath> {
        match self.read_path.load(Ordering::Relaxed) {
            1 => Some(ReadPath::Pread),
            2 => Some(ReadPath::Mapped),
            3 => Some(ReadPath::Sendfile),
            _ => None,
        }
    }

    /// The length of the latest body, or 0 if it is unknown.
    pub(crate) fn body_len(&self) -> u64 {
        self.body_len.load(Ordering::Relaxed)
    }

    /// Whether more of the current body is certain to follow the bytes that were sent.
    pub(crate) fn has_more_to_send(&self) -> bool {
        self.phase() == ExchangePhase::Handling
            && self.sent_bytes.load(Ordering::Relaxed) < self.body_len()
    }

    /// Whether the caller should time its writes and pass the duration to [`Self::on_sent`].
    pub(crate) fn is_measured(&self) -> bool {
        self.is_measured.load(Ordering::Relaxed)
    }

    /// Records a socket write of `bytes` bytes and resets the send timeout. `cost_ns` is the write's duration, or 0 if it was not timed.
    pub(crate) fn on_sent(&self, bytes: usize, cost_ns: u64) {
        bump(&self.sent_bytes, bytes as u64);
        if cost_ns > 0 {
            bump(&self.cost_ns, cost_ns);
        }
        if self.stalled_since_ms.load(Ordering::Relaxed) != 0 {
            self.stalled_since_ms.store(0, Ordering::Relaxed);
        }
    }

    /// Records that a socket write would block. Starts the send timeout unless it is already running.
    pub(crate) fn on_write_blocked(&self) {
        if self.stalled_since_ms.load(Ordering::Relaxed) == 0 {
            self.stalled_since_ms
                .store(self.clock_ms.load(Ordering::Relaxed).max(1), Ordering::Relaxed);
        }
    }

    /// Resets the send timeout. Called for delays that are not the client's fault, such as a disk read.
    pub(crate) fn reset_send_timeout(&self) {
        self.stalled_since_ms.store(0, Ordering::Relaxed);
    }

    /// Records that part of the current body has to be read from the disk.
    pub(crate) fn mark_cold(&self) {
        self.is_cold.store(true, Ordering::Relaxed);
    }

    /// Whether part of the current body had to be read from the disk. The rest of it is then worth reading ahead.
    pub(crate) fn is_cold(&self) -> bool {
        self.is_cold.load(Ordering::Relaxed)
    }

    /// Records that the write buffers are empty. If the response is complete, logs the request and marks the connection idle.
    pub(crate) fn on_flushed(&self) {
        match self.phase() {
            ExchangePhase::Flushing => {}
            ExchangePhase::Tunnelling => return self.set_phase(ExchangePhase::Tunnelling),
            ExchangePhase::NoStreams => {
                // A large flush may carry the end of a response, so it restarts the idle timeout. Small ones, like ping replies, do not.
                let sent_bytes = self.sent_bytes.load(Ordering::Relaxed);
                self.count_sent_and_unpin();
                if sent_bytes > MAX_CONTROL_FLUSH_BYTES {
                    self.set_phase(ExchangePhase::NoStreams);
                }
                return;
            }
            _ => return,
        }
        self.finish_record(true);
        self.end_s3_response();
        self.count_sent_and_unpin();
        self.counters().count_latency(
            self.node.now_ns().saturating_sub(self.started_ns.load(Ordering::Relaxed)),
        );
        self.set_phase(ExchangePhase::Idle);
    }

    /// Adds the bytes that an HTTP/2 connection has sent so far to the statistics.
    pub(crate) fn count_sent(&self) {
        self.count_sent_and_unpin();
    }

    /// Adds the sent bytes to the statistics, and unpins the cached object that was being sent.
    fn count_sent_and_unpin(&self) {
        self.count_progress(true);
        let sent_bytes = self.sent_bytes.load(Ordering::Relaxed);
        self.sent_bytes.store(0, Ordering::Relaxed);
        if !self.is_stream {
            // Skip HTTP/2 streams, because their connection already counts the same bytes.
            bump(&self.counters().sent_bytes, sent_bytes);
        }
        if let Some(outcome) = self.route_outcome.outcome() {
            self.route_outcome.clear();
            self.counters().count_served_bytes(outcome, sent_bytes);
            if self.is_warming.load(Ordering::Relaxed) && outcome.served.is_from_cache() {
                self.counters().count_warm_hit(sent_bytes);
            }
        }
        let Some(read_path) = self.read_path() else { return };
        self.read_path.store(NO_READ_PATH, Ordering::Relaxed);
        let object = self.pinned_object.lock().take();
        if read_path == ReadPath::Pread {
            return;
        }
        let len = self.body_len.load(Ordering::Relaxed);
        let manager = self.node.storage.zero_copy(object.as_ref());
        manager.record(read_path, sent_bytes.min(len));
        let cost_ns = self.cost_ns.load(Ordering::Relaxed);
        // Skip bodies that needed a disk read. Another thread sent those bytes, so `cost_ns` lacks their cost.
        if cost_ns > 0 && sent_bytes >= len && !self.is_cold() {
            manager.observe(read_path, len, total_cost_ns(read_path, len, cost_ns));
        }
    }

    /// Requests a lingering close: after the response, the rest of the request body is read and discarded.
    pub(crate) fn linger(&self) {
        self.should_linger.store(true, Ordering::Relaxed);
    }

    /// Whether the rest of the request body must be read and discarded before the connection is closed.
    pub(crate) fn should_linger(&self) -> bool {
        self.should_linger.load(Ordering::Relaxed)
    }

    /// Turns the connection into a tunnel to `origin` once the current response has been sent.
    pub(crate) fn tunnel_to(&self, origin: OnUpgrade) {
        *self.tunnel.lock() = Some(origin);
    }

    /// Takes the origin connection set by [`Self::tunnel_to`], if any. Called after hyper has released the client's socket.
    pub(crate) fn take_tunnel(&self) -> Option<OnUpgrade> {
        self.tunnel.lock().take()
    }

    /// Stores the connection task's waker, so that a timeout or a shutdown can wake the task.
    pub(crate) fn register_waker(&self, waker: &Waker) {
        *self.waker.lock() = Some(waker.clone());
    }

    /// Wakes the connection's task.
    pub(crate) fn wake(&self) {
        if let Some(waker) = self.waker.lock().as_ref() {
            waker.wake_by_ref();
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if matches!(
            self.phase(),
            ExchangePhase::Handling | ExchangePhase::Receiving | ExchangePhase::Flushing
        ) {
            bump(&self.counters().aborted_responses, 1);
        }
        self.finish_record(false);
        self.count_sent_and_unpin();
    }
}

/// Estimates the total nanoseconds spent on sending `len` bytes: the system call time `syscall_ns` plus the deferred cost of copying.
fn total_cost_ns(read_path: ReadPath, len: u64, syscall_ns: u64) -> u64 {
    let deferred_ns = if read_path == ReadPath::Sendfile { 0 } else { len / COPIED_BYTES_PER_NS };
    syscall_ns + deferred_ns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_whose_call_is_a_little_faster_beats_sendfile_only_for_a_short_body() {
        let is_copy_cheaper = |len| {
            total_cost_ns(ReadPath::Mapped, len, 9_000)
                < total_cost_ns(ReadPath::Sendfile, len, 10_000)
        };
        assert!(is_copy_cheaper(1_000));
        assert!(!is_copy_cheaper(40_000));
    }
}
