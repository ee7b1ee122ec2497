//! Decides when to close an HTTP/1 connection during shutdown.
//!
//! Closing an idle connection races with the client's next request, which would then fail. The only safe way to close is to send
//! `Connection: close` in a response. A recently used connection therefore stays open for one more request, as with nginx's
//! `keepalive_min_timeout`.
use std::time::Duration;

use super::{Exchange, ExchangePhase};

impl Exchange {
    /// Whether the node is shutting down and this connection should accept no more requests.
    pub(crate) fn should_drain(&self) -> bool {
        let Some(grace) = self.node.reuse_grace() else { return false };
        // Another cluster member needs no grace period, because it retries a failed request.
        let grace = if self.client.is_member() { Duration::ZERO } else { grace };
        !self.is_new() && is_grace_over(self.phase(), self.time_in_phase(), grace)
    }
}

/// Whether the shutdown grace period, in which the client may send one more request, has expired. It starts only after the current response
/// ends, because that response may have promised keep-alive.
fn is_grace_over(phase: ExchangePhase, time_in_phase: Duration, grace: Duration) -> bool {
    grace.is_zero()
        || matches!(phase, ExchangePhase::Idle | ExchangePhase::Head) && time_in_phase >= grace
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_between_requests_counts_against_the_grace() {
        for (phase, seconds, grace, is_over) in [
            (ExchangePhase::Idle, 1, 2, false),
            (ExchangePhase::Idle, 2, 2, true),
            (ExchangePhase::Head, 1, 2, false),
            (ExchangePhase::Head, 2, 2, true),
            (ExchangePhase::Handling, 9, 2, false),
            (ExchangePhase::Flushing, 9, 2, false),
            (ExchangePhase::Handling, 0, 0, true),
        ] {
            let found =
                is_grace_over(phase, Duration::from_secs(seconds), Duration::from_secs(grace));
            assert_eq!(found, is_over, "{phase:?} for {seconds} of {grace} seconds");
        }
    }
}
