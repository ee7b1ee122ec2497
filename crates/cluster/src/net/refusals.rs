//! Counts refusals by reason, and logs at most one line a second for each.
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Why this node refused or dropped a connection, a message or a join request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Refusal {
    /// The connecting node's key is not a member's, or the node has the wrong cluster secret.
    Stranger,
    /// The global or per-address rate limit on connections or joins was exceeded.
    RateLimited,
    /// Too many handshakes in progress.
    HalfOpen,
    /// The client offered no supported ALPN protocol.
    WrongAlpn,
    /// The handshake failed, or took too long.
    Handshake,
    /// The peer's `Hello` was missing or invalid.
    Hello,
    /// A frame was malformed or exceeded the size limit.
    Frame,
    /// A frame's type is not allowed on the connection on which it arrived.
    Message,
    /// A Raft message that no correct member would send, and that could have misled or crashed this node.
    RaftMessage,
    /// The peer exceeded the limit on concurrent RPCs.
    Calls,
    /// A join ticket was unknown, used or expired, or the joining node did not prove that it holds the ticket.
    Ticket,
}

const REASONS: [(Refusal, &str); 11] = [
    (Refusal::Stranger, "strangers"),
    (Refusal::RateLimited, "rate_limited"),
    (Refusal::HalfOpen, "half_open"),
    (Refusal::WrongAlpn, "wrong_alpn"),
    (Refusal::Handshake, "handshakes"),
    (Refusal::Hello, "hellos"),
    (Refusal::Frame, "frames"),
    (Refusal::Message, "messages"),
    (Refusal::RaftMessage, "raft_messages"),
    (Refusal::Calls, "calls"),
    (Refusal::Ticket, "tickets"),
];
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(1);

impl Refusal {
    /// The reason's name in metrics.
    pub fn name(self) -> &'static str {
        REASONS[self as usize].1
    }
}

#[derive(Debug, Default, Clone, Copy)]
struct LastLogged {
    time: Option<Instant>,
    count: u64,
}

/// Counts refusals by reason, and limits how often each reason is logged.
#[derive(Debug, Default)]
pub(crate) struct RefusalCounters {
    counts: [AtomicU64; REASONS.len()],
    last_logged: Mutex<[LastLogged; REASONS.len()]>,
}

impl RefusalCounters {
    /// Counts a refusal and logs it. Each kind of refusal is logged at most once per second.
    pub(crate) fn count(&self, reason: Refusal, detail: impl fmt::Display) {
        if let Some(unlogged_count) = self.count_at(reason, Instant::now()) {
            tracing::warn!(reason = reason.name(), count = unlogged_count, "refused: {detail}");
        }
    }

    /// Counts a refusal. Returns the number of such refusals since the last log line, or `None` if it is too soon to log again.
    fn count_at(&self, reason: Refusal, now: Instant) -> Option<u64> {
        let total = self.counts[reason as usize].fetch_add(1, Ordering::Relaxed) + 1;
        let last_logged = &mut self.last_logged.lock()[reason as usize];
        if last_logged
            .time
            .is_some_and(|logged_at| now.saturating_duration_since(logged_at) < MIN_LOG_INTERVAL)
        {
            return None;
        }
        let unlogged_count = total.saturating_sub(last_logged.count);
        *last_logged = LastLogged { time: Some(now), count: total };
        Some(unlogged_count)
    }

    /// Returns the number of refusals for each reason.
    pub(crate) fn all(&self) -> Vec<(Refusal, u64)> {
        let read = |(reason, _): (Refusal, _)| {
            (reason, self.counts[reason as usize].load(Ordering::Relaxed))
        };
        REASONS.map(read).to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_refusals_are_counted_and_logging_is_rate_limited() {
        let refusals = RefusalCounters::default();
        let start = Instant::now();
        assert_eq!(refusals.count_at(Refusal::Frame, start), Some(1));
        for milliseconds in 0..999 {
            let now = start + Duration::from_millis(milliseconds);
            assert_eq!(refusals.count_at(Refusal::Frame, now), None);
        }
        assert_eq!(refusals.count_at(Refusal::Stranger, start), Some(1), "another reason");
        assert_eq!(refusals.count_at(Refusal::Frame, start + MIN_LOG_INTERVAL), Some(1000));
        let all = refusals.all();
        assert!(all.contains(&(Refusal::Frame, 1001)) && all.contains(&(Refusal::Stranger, 1)));
    }

    #[test]
    fn each_reason_has_its_name() {
        for (at, (why, name)) in REASONS.iter().enumerate() {
            assert_eq!((*why as usize, why.name()), (at, *name));
        }
    }
}
