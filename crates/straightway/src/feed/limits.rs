//! The limits of the feed.
use std::time::Duration;

/// The size limits, rate limits and timeouts of the live event feed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedLimits {
    /// Maximum total size in bytes of the events retained for subscribers that reconnect.
    pub history_bytes: usize,
    /// Maximum number of events that are kept for subscribers that resume.
    pub history_events: usize,
    /// How long events are retained for subscribers that reconnect.
    pub history_age: Duration,
    /// Maximum number of subscribers at a time.
    pub max_subscribers: usize,
    /// Maximum number of subscribers at a time from one address. Does not apply to loopback addresses.
    pub max_per_address: usize,
    /// Maximum number of streams of server-sent events at a time. Each occupies a connection of the admin listener.
    pub max_streams: usize,
    /// Maximum length of a message that a subscriber may send, in bytes.
    pub max_message: usize,
    /// Maximum backlog of a subscriber, in events. Beyond that, the subscriber skips events or is disconnected.
    pub max_lag: u64,
    /// How long events are batched before they are written. The first event after an idle period is written immediately.
    pub flush_window: Duration,
    /// A subscriber that has sent nothing for this long gets a ping.
    pub heartbeat: Duration,
    /// How long a subscriber has to answer a ping before it is disconnected.
    pub pong_timeout: Duration,
    /// Maximum number of commands per second from one subscriber. Bursts of twice this number are allowed.
    pub commands_per_second: u32,
}

impl Default for FeedLimits {
    fn default() -> Self {
        Self {
            history_bytes: 64 << 20,
            history_events: 65_536,
            history_age: Duration::from_mins(10),
            max_subscribers: 10_000,
            max_per_address: 256,
            max_streams: 128,
            max_message: 4096,
            max_lag: 16_384,
            flush_window: Duration::from_millis(2),
            heartbeat: Duration::from_secs(20),
            pong_timeout: Duration::from_secs(10),
            commands_per_second: 20,
        }
    }
}
