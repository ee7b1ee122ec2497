//! The sending side of a lane, which is a connection to a peer for one class of traffic: its queue and connection state.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use iroh::endpoint::Connection;
use parking_lot::Mutex;
use straightway_wire::RequestId;
use straightway_wire::raft::Lane;
use tokio::sync::{Notify, watch};

use super::close::CloseCode;
use super::queue::{LaneQueue, OutgoingMessage, QueueLimits, QueueOutcome};

/// Counters for one lane, which is a connection to a peer for one class of traffic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LaneStats {
    /// Whether the outbound connection is established.
    pub connected: bool,
    /// Messages in the queue.
    pub queued: usize,
    /// Bytes of the queued messages.
    pub queued_bytes: usize,
    /// Messages sent.
    pub sent: u64,
    /// Bytes of the sent messages.
    pub sent_bytes: u64,
    /// Number of writes in which the messages were sent.
    pub batches: u64,
    /// Heartbeats that were replaced by newer ones in the queue.
    pub replaced: u64,
    /// Number of messages dropped because the queue was full, the connection was down, or encoding failed.
    pub dropped: u64,
    /// Number of outbound connections that were established.
    pub connections: u64,
    /// Messages received.
    pub received: u64,
    /// Bytes of the received messages.
    pub received_bytes: u64,
    /// Received bytes that arrived in pieces and were copied into one buffer.
    pub gathered_bytes: u64,
    /// The round-trip time of the last answered ping, including any processing delay at the peer. `None` until a ping on this connection is
    /// answered.
    pub round_trip: Option<Duration>,
}

impl LaneStats {
    /// The round trip in microseconds; 0 while it is not known.
    pub fn rtt_us(&self) -> u64 {
        self.round_trip.map_or(0, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
    }
}

/// The timeout after which an unanswered ping counts as lost.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct LaneCounters {
    pub(crate) sent: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) batches: AtomicU64,
    replaced: AtomicU64,
    pub(crate) dropped: AtomicU64,
    connections: AtomicU64,
    pub(crate) received: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) gathered_bytes: AtomicU64,
}

pub(crate) fn add(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Ordering::Relaxed);
}

#[derive(Debug)]
struct SendQueueState {
    queue: LaneQueue,
    /// Whether the queue accepts messages. True while connected and during the first connection attempt.
    is_open: bool,
}

/// The send queue and connection state for one class of traffic (a lane) to one peer.
#[derive(Debug)]
pub(crate) struct OutLane {
    pub(crate) lane: Lane,
    send_queue: Mutex<SendQueueState>,
    /// Whether this node should keep the connection open even if the peer has not opened its own connection for this lane.
    is_required: AtomicBool,
    /// Wakes the sending task when a message is queued or the connection becomes needed.
    pub(crate) wake: Notify,
    /// Incremented to make the sending task close its connection and reconnect immediately.
    pub(crate) redial: watch::Sender<u64>,
    /// Notified when discovery finds a new address for the peer, so that the sending task skips its backoff and connects.
    pub(crate) address_discovered: Notify,
    /// Signals that the connection may be dead, so that the task sends a ping.
    pub(crate) ping_requested: Notify,
    connection: Mutex<Option<Connection>>,
    /// Whether the current outage was already reported as [`super::Inbound::Unreachable`]. Reset once the whole queue has been sent.
    reported_unreachable: AtomicBool,
    /// The close code with which the peer last rejected a connection. Kept to avoid reporting the same rejection twice.
    last_refusal: Mutex<Option<CloseCode>>,
    /// The ping that waits for its echo, and when it was sent.
    pending_ping: Mutex<Option<(RequestId, Instant)>>,
    round_trip: Mutex<Option<Duration>>,
    pub(crate) counters: LaneCounters,
}

impl OutLane {
    pub(crate) fn new(lane: Lane, limits: QueueLimits) -> Self {
        Self {
            lane,
            send_queue: Mutex::new(SendQueueState { queue: LaneQueue::new(limits), is_open: true }),
            is_required: AtomicBool::new(false),
            wake: Notify::new(),
            redial: watch::Sender::new(0),
            address_discovered: Notify::new(),
            ping_requested: Notify::new(),
            connection: Mutex::new(None),
            reported_unreachable: AtomicBool::new(false),
            last_refusal: Mutex::new(None),
            pending_ping: Mutex::new(None),
            round_trip: Mutex::new(None),
            counters: LaneCounters::default(),
        }
    }

    /// Marks the lane as required, so that the sending task opens its connection and keeps it open.
    pub(crate) fn require(&self) {
        if !self.is_required.swap(true, Ordering::AcqRel) {
            self.wake.notify_one();
        }
    }

    pub(crate) fn is_required(&self) -> bool {
        self.is_required.load(Ordering::Acquire)
    }

    /// Puts a message into the queue. Returns `false` if it was dropped.
    pub(crate) fn enqueue(&self, message: OutgoingMessage) -> bool {
        if matches!(message, OutgoingMessage::Raft(_)) {
            self.require();
        }
        let outcome = {
            let mut send_queue = self.send_queue.lock();
            if send_queue.is_open { send_queue.queue.enqueue(message) } else { QueueOutcome::Full }
        };
        match outcome {
            QueueOutcome::Queued => {
                self.wake.notify_one();
                true
            }
            QueueOutcome::Replaced => {
                add(&self.counters.replaced, 1);
                true
            }
            QueueOutcome::Full => {
                add(&self.counters.dropped, 1);
                false
            }
        }
    }

    /// Records that the peer is being reported as unreachable. Returns `false` if this outage was already reported. An outage ends once all
    /// queued messages have been sent.
    pub(crate) fn mark_outage_reported(&self) -> bool {
        !self.reported_unreachable.swap(true, Ordering::Relaxed)
    }

    /// Records the peer's refusal code. Returns `true` if it differs from the last reported code and so should be reported.
    pub(crate) fn record_refusal(&self, code: CloseCode) -> bool {
        self.last_refusal.lock().replace(code) != Some(code)
    }

    /// Clears the recorded rejection, because the peer has now accepted a connection.
    pub(crate) fn clear_refusal(&self) {
        *self.last_refusal.lock() = None;
    }

    /// Whether the queue accepts messages, which it does while connected and during the first connection attempt.
    pub(crate) fn is_open(&self) -> bool {
        self.send_queue.lock().is_open
    }

    /// Makes the sending task close its connection, if any, and reconnect immediately.
    pub(crate) fn redial(&self) {
        self.redial.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Reconnects immediately if there is no connection. This skips the backoff delay and restarts any attempt in progress, whose first
    /// packets may have been lost.
    pub(crate) fn redial_if_down(&self) {
        if self.connection.lock().is_none() {
            self.redial();
        }
    }

    pub(crate) fn connection(&self) -> Option<Connection> {
        self.connection.lock().clone()
    }

    pub(crate) fn stats(&self) -> LaneStats {
        let (queued, queued_bytes) = {
            let send_queue = self.send_queue.lock();
            (send_queue.queue.messages(), send_queue.queue.bytes())
        };
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let counters = &self.counters;
        LaneStats {
            connected: self.connection.lock().is_some(),
            queued,
            queued_bytes,
            sent: read(&counters.sent),
            sent_bytes: read(&counters.sent_bytes),
            batches: read(&counters.batches),
            replaced: read(&counters.replaced),
            dropped: read(&counters.dropped),
            connections: read(&counters.connections),
            received: read(&counters.received),
            received_bytes: read(&counters.received_bytes),
            gathered_bytes: read(&counters.gathered_bytes),
            round_trip: *self.round_trip.lock(),
        }
    }

    /// Records that a ping is being sent. Returns `false` if the previous ping is still awaiting its echo.
    pub(crate) fn try_start_ping(&self, id: RequestId) -> bool {
        let mut pending_ping = self.pending_ping.lock();
        if pending_ping.is_some_and(|(_, sent_at)| sent_at.elapsed() < PING_TIMEOUT) {
            return false;
        }
        *pending_ping = Some((id, Instant::now()));
        true
    }

    /// Records the round-trip time if `id` matches the outstanding ping.
    pub(crate) fn record_echo(&self, id: RequestId) {
        let mut pending_ping = self.pending_ping.lock();
        if let Some((_, sent_at)) = pending_ping.take_if(|(pending_id, _)| *pending_id == id) {
            *self.round_trip.lock() = Some(sent_at.elapsed());
        }
    }

    pub(crate) fn mark_connected(&self, connection: &Connection) {
        *self.connection.lock() = Some(connection.clone());
        self.send_queue.lock().is_open = true;
        add(&self.counters.connections, 1);
    }

    /// Marks the connection as down. Queued messages are dropped, and so are new messages until it reconnects.
    pub(crate) fn mark_disconnected(&self) {
        *self.connection.lock() = None;
        // Discard the pending ping and the round-trip time, because they do not apply to the next connection.
        *self.pending_ping.lock() = None;
        *self.round_trip.lock() = None;
        let dropped_count = {
            let mut send_queue = self.send_queue.lock();
            send_queue.is_open = false;
            send_queue.queue.clear()
        };
        add(&self.counters.dropped, dropped_count);
    }

    /// Clears the "reported unreachable" flag if the queue is empty, so that the next outage is reported.
    pub(crate) fn clear_outage_if_drained(&self) {
        if self.send_queue.lock().queue.messages() == 0 {
            self.reported_unreachable.store(false, Ordering::Relaxed);
        }
    }

    /// Moves queued messages into `batch`, up to about `max_bytes` in total, for sending between the chunks of a large message. Takes only
    /// messages that are allowed to overtake the large message.
    pub(crate) fn drain_overtaking(&self, batch: &mut Vec<OutgoingMessage>, max_bytes: usize) {
        self.send_queue.lock().queue.drain_overtaking(batch, max_bytes);
    }

    pub(crate) fn drain_into(&self, batch: &mut Vec<OutgoingMessage>, max_bytes: usize) {
        self.send_queue.lock().queue.drain_into(batch, max_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_ping_is_outstanding() {
        let out = OutLane::new(Lane::Control, QueueLimits { messages: 2, bytes: 1 << 20 });
        assert!(out.try_start_ping([1; 16]) && !out.try_start_ping([2; 16]));
        out.record_echo([2; 16]);
        assert_eq!(out.stats().round_trip, None, "no ping had this number");
        out.record_echo([1; 16]);
        assert!(out.stats().round_trip.is_some());
        assert!(out.try_start_ping([2; 16]));
        out.mark_disconnected();
        out.record_echo([2; 16]);
        let stats = out.stats();
        assert_eq!((stats.round_trip, stats.rtt_us()), (None, 0), "it was of that connection");
        let took = Some(Duration::from_micros(1500));
        assert_eq!(LaneStats { round_trip: took, ..stats }.rtt_us(), 1500);
    }

    #[test]
    fn a_lane_that_is_down_drops_messages_and_reports_once() {
        let out = OutLane::new(Lane::Control, QueueLimits { messages: 2, bytes: 1 << 20 });
        let message = || OutgoingMessage::Raft(Box::default());
        assert!(
            out.enqueue(message()) && out.enqueue(message()),
            "before the first connection they wait"
        );
        assert!(!out.enqueue(message()), "full");
        assert!(out.mark_outage_reported() && !out.mark_outage_reported());
        out.mark_disconnected();
        assert!(!out.enqueue(message()), "down");
        let stats = out.stats();
        assert_eq!((stats.queued, stats.dropped, stats.connected), (0, 4, false));
    }
}
