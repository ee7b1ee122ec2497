//! [`StragglerSignal`]: decides when a response that is reported as slow is replaced by a new request.
//!
//! The speed of a slice is measured by how fast the node reads it. After the node itself has stalled, a slice therefore looks slow although
//! its bytes are waiting in the socket. A short grace period lets such a slice finish.
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Sleep, sleep};

/// How long a slow slice download may continue before it is replaced with a new request. The time starts when the downloading task is
/// notified that it is slow.
const GRACE: Duration = Duration::from_millis(100);

/// Signals that a slow slice download should be replaced with a new request. The signal fires once the download has been reported as slow
/// and a grace period has passed.
pub(super) struct StragglerSignal {
    slow_report: Arc<Notify>,
    /// The grace period's timer. `Some` from the time the download is reported as slow until it is retried. Boxed to save space, because
    /// few downloads are slow.
    grace_timer: Option<Pin<Box<Sleep>>>,
}

impl StragglerSignal {
    pub(super) fn new(slow_report: Arc<Notify>) -> Self {
        Self { slow_report, grace_timer: None }
    }

    /// Waits until the download is reported as slow and the grace period has passed. The timer keeps running if this future is dropped, so
    /// calling this again after each received chunk does not extend the grace period.
    pub(super) async fn confirmed(&mut self) {
        if self.grace_timer.is_none() {
            self.slow_report.notified().await;
        }
        self.grace_timer.get_or_insert_with(|| Box::pin(sleep(GRACE))).await;
        self.grace_timer = None;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_gets_one_grace_period_to_catch_up() {
        let report = Arc::new(Notify::new());
        let mut signal = StragglerSignal::new(report.clone());
        assert!(timeout(GRACE * 10, signal.confirmed()).await.is_err(), "without a report");
        report.notify_one();
        advance(GRACE * 10).await;
        let between_reads = GRACE * 2 / 3;
        assert!(timeout(between_reads, signal.confirmed()).await.is_err(), "after the stall");
        assert!(timeout(between_reads, signal.confirmed()).await.is_ok(), "during a trickle");
        assert!(timeout(GRACE * 10, signal.confirmed()).await.is_err(), "after the replacement");
    }
}
