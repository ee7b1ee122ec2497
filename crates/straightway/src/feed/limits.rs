//! The limits of the feed.
use std::time::Duration;

/// Limits of the feed. A counter for each shows how often it was reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedLimits {
    /// Bytes of encoded events kept for subscribers that resume.
    pub history_bytes: usize,
    /// Maximum number of events that are kept for subscribers that resume.
    pub history_events: usize,
    /// How long events are kept.
    pub history_age: Duration,
    /// Maximum number of subscribers at a time.
    pub max_subscribers: usize,
    /// Maximum number of subscribers at a time from one address. Does not apply to loopback addresses.
    pub max_per_address: usize,
    /// Maximum number of streams of server-sent events at a time. Each occupies a connection of the admin listener.
    pub max_streams: usize,
    /// Maximum length of a message that a subscriber may send, in bytes.
    pub max_message: usize,
    /// Maximum number of events that a subscriber may be behind.
    pub max_lag: u64,
    /// How long events are collected for one write. The first event after a pause is written at once.
    pub flush_window: Duration,
    /// A subscriber that has sent nothing for this long gets a ping.
    pub heartbeat: Duration,
    /// Time to answer the ping.
    pub pong_timeout: Duration,
    /// Commands that a subscriber may send in each second, with bursts of twice as many.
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
