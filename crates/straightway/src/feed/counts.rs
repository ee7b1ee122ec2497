//! The statistics of the feed.
use std::sync::atomic::{AtomicU64, Ordering};

/// The feed's counters, which several threads write. [`FeedStats`] describes them.
#[derive(Debug, Default)]
pub(super) struct FeedCounters {
    pub(super) events: AtomicU64,
    /// Number of server-sent event streams rejected because of the stream limit. Rejected WebSocket subscribers are counted in
    /// `SubscriberLimiter`.
    pub(super) refused_streams: AtomicU64,
    pub(super) deliveries: AtomicU64,
    pub(super) sent_bytes: AtomicU64,
    pub(super) writes: AtomicU64,
    pub(super) gaps: AtomicU64,
    pub(super) expired_events: AtomicU64,
    pub(super) sent_out_of_order: AtomicU64,
    pub(super) lagging_closed: AtomicU64,
    pub(super) violations: AtomicU64,
    pub(super) ping_timeouts: AtomicU64,
    pub(super) open_streams: AtomicU64,
}

pub(super) fn count(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}

/// Statistics of the feed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedStats {
    /// Number of currently connected WebSocket subscribers.
    pub subscribers: u64,
    /// Number of currently open server-sent event streams.
    pub streams: u64,
    /// The offset (sequence number) that the next published event will get.
    pub head: u64,
    /// Events published.
    pub events: u64,
    /// Events kept for subscribers that resume.
    pub history_events: u64,
    /// Bytes of the events that are kept for subscribers that resume.
    pub history_bytes: u64,
    /// Subscribers accepted.
    pub accepted: u64,
    /// Subscribers refused because a limit was reached.
    pub refused: u64,
    /// Number of events written to subscribers' sockets, counted once per recipient.
    pub deliveries: u64,
    /// Bytes handed to sockets.
    pub sent_bytes: u64,
    /// Writes to sockets.
    pub writes: u64,
    /// Number of times that a subscriber was notified of missed events.
    pub gaps: u64,
    /// Events not sent because their lifetime had ended.
    pub expired: u64,
    /// Urgent events that were delivered ahead of earlier events.
    pub overtaken: u64,
    /// Subscribers disconnected because they fell behind (`on_lag=disconnect`).
    pub lagging_closed: u64,
    /// Subscribers disconnected because they broke the protocol or a limit.
    pub violations: u64,
    /// Subscribers disconnected because they did not answer pings.
    pub silent: u64,
    /// Events written as JSON.
    pub json_encoded: u64,
    /// Number of JSON messages compressed with deflate.
    pub deflated: u64,
    /// Number of events compressed with zstd.
    pub zstd_encoded: u64,
    /// Number of times that a subscriber fell back from the binary rkyv encoding to JSON.
    pub fallbacks: u64,
    /// Subscribers that switched back to the binary rkyv encoding after a fallback to JSON.
    pub fallbacks_recovered: u64,
    /// Number of clients currently watching the node's HTTP requests.
    pub(crate) request_watchers: u64,
    /// Request events published for the clients that watch HTTP requests.
    pub(crate) request_events: u64,
}
