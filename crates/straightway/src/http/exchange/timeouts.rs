//! Decides when a connection has timed out, and when its task must wake to check on it.
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{Exchange, ExchangePhase, LINGER_TIMEOUT, NEW_CONNECTION_GRACE, NOT_DISCONNECTED};
use crate::counters::DisconnectReason;
use crate::http::parking::MAX_BUSY_GAP;

/// A tunnel is closed after this time without a byte from either side.
const TUNNEL_IDLE_TIMEOUT: Duration = Duration::from_hours(1);

impl Exchange {
    /// Returns the reason to close the connection now, or `None` if it may stay open.
    pub(crate) fn disconnect_reason(&self) -> Option<DisconnectReason> {
        match self.cut_reason.load(Ordering::Relaxed) {
            NOT_DISCONNECTED => None,
            1 => Some(DisconnectReason::Idle),
            2 => Some(DisconnectReason::Header),
            3 => Some(DisconnectReason::Stalled),
            _ => Some(DisconnectReason::Revoked),
        }
    }

    /// Marks the connection for closing after a timeout. Also does so if the cache reclaims the object being sent and no origin can supply
    /// the rest. The thread's coarse clock may lag by `slack_ms`, so that much is added to each timeout to avoid firing early.
    pub(crate) fn check_timeouts(&self, now_ms: u64, slack_ms: u64) {
        if self.disconnect_reason().is_some() {
            return;
        }
        self.count_progress(false);
        let limits = self.node.limits();
        let has_elapsed = |since_ms: u64, timeout: Duration| {
            let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
            now_ms.saturating_sub(since_ms) >= timeout_ms.saturating_add(slack_ms)
        };
        let since_ms = self.phase_since_ms.load(Ordering::Relaxed);
        let stalled_since_ms = self.stalled_since_ms.load(Ordering::Relaxed);
        let reason = match self.phase() {
            ExchangePhase::Head if has_elapsed(since_ms, limits.header_timeout) => {
                DisconnectReason::Header
            }
            // The node is shutting down. Wake the connection's task, so that it can close the connection.
            ExchangePhase::Head
                if self.node.is_draining() && has_elapsed(since_ms, NEW_CONNECTION_GRACE) =>
            {
                return self.wake();
            }
            ExchangePhase::Idle | ExchangePhase::NoStreams
                if has_elapsed(since_ms, limits.idle_timeout) =>
            {
                DisconnectReason::Idle
            }
            ExchangePhase::Idle if self.node.is_draining() => return self.wake(),
            // The connection is no longer busy. Wake its task, which frees the buffers until the next request.
            ExchangePhase::Idle
                if has_elapsed(since_ms, MAX_BUSY_GAP) && self.parking.set_busy(false) =>
            {
                return self.wake();
            }
            ExchangePhase::Receiving if has_elapsed(since_ms, limits.send_timeout) => {
                DisconnectReason::Stalled
            }
            ExchangePhase::Lingering if has_elapsed(since_ms, LINGER_TIMEOUT) => {
                DisconnectReason::Idle
            }
            ExchangePhase::Tunnelling if has_elapsed(since_ms, TUNNEL_IDLE_TIMEOUT) => {
                DisconnectReason::Idle
            }
            ExchangePhase::Handling | ExchangePhase::Flushing | ExchangePhase::Tunnelling
                if stalled_since_ms != 0 && has_elapsed(stalled_since_ms, limits.send_timeout) =>
            {
                DisconnectReason::Stalled
            }
            ExchangePhase::Handling | ExchangePhase::Flushing if self.is_revoked() => {
                DisconnectReason::Revoked
            }
            ExchangePhase::Handling | ExchangePhase::Flushing if self.ask_to_unpin(now_ms) => {
                return self.wake();
            }
            // The origin has been silent for a while. Wake the connection's task to check whether the client has disconnected.
            ExchangePhase::Handling if stalled_since_ms == 0 && self.is_origin_silent(now_ms) => {
                return self.wake();
            }
            _ => return,
        };
        self.cut_reason.store(reason as u8 + 1, Ordering::Relaxed);
        self.counters().count_disconnect(reason);
        self.wake();
    }

    /// Whether the client has been sent nothing for a while because the origin is silent. Applies only while waiting for the response head,
    /// or for more of a body of unknown length.
    fn is_origin_silent(&self, now_ms: u64) -> bool {
        let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let is_open_ended = self.interim_queue.is_open() || load(&self.body_len) == 0;
        is_open_ended
            && self.silence_watch.is_silent(load(&self.started_ns), load(&self.sent_bytes), now_ms)
    }
}
