//! Decides when to close an HTTP/2 connection after sending GOAWAY.
//!
//! h2 waits for a PING acknowledgement, which clients do not send on idle pooled connections. RFC 9113 §6.8 only requires time for
//! in-flight requests to arrive. The node therefore closes a connection once it has no streams and its responses were delivered.
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// The interval for checking whether a connection can be closed after GOAWAY.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a connection stays open for requests that the client sent before it read the GOAWAY.
const GOAWAY_GRACE: Duration = Duration::from_secs(1);

/// Measures how long an HTTP/2 connection has been idle since GOAWAY, to decide when to close it.
pub(super) struct GoawayTimer {
    ticker: Interval,
    idle_time: Duration,
}

impl GoawayTimer {
    pub(super) fn begin() -> Self {
        let mut ticker = interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { ticker, idle_time: Duration::ZERO }
    }

    /// Returns how long the connection has been idle (without open streams), once that time has reached [`GOAWAY_GRACE`]. The time is
    /// reported only once per timer tick, and all other calls return `None`. Pass `true` for `has_open_streams` if a stream is open now.
    pub(super) fn poll_idle_time(
        &mut self,
        cx: &mut Context<'_>,
        has_open_streams: bool,
    ) -> Option<Duration> {
        let mut is_due = false;
        while self.ticker.poll_tick(cx).is_ready() {
            is_due = true;
            self.idle_time += CHECK_INTERVAL;
        }
        if has_open_streams {
            self.idle_time = Duration::ZERO;
        }
        (is_due && self.idle_time >= GOAWAY_GRACE).then_some(self.idle_time)
    }
}
