//! [`StragglerSignal`]: decides when a response that is reported as slow is replaced by a new request.
//!
//! The speed of a slice is measured by how fast the node reads it. After the node itself has stalled, a slice therefore looks slow although
//! its bytes are waiting in the socket. A short grace period lets such a slice finish.
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Sleep, sleep};

/// How long a slice that was reported as slow may still take before its response is replaced. The time starts when the slice's reader sees
/// the report.
const GRACE: Duration = Duration::from_millis(100);

/// Tells the reader of a slice when to replace its response, which is a grace period after the download was reported as slow.
pub(super) struct StragglerSignal {
    report: Arc<Notify>,
    /// The timer of the grace period. It is set from the report until the response is replaced, and boxed because few slices are slow.
    grace: Option<Pin<Box<Sleep>>>,
}

impl StragglerSignal {
    pub(super) fn new(report: Arc<Notify>) -> Self {
        Self { report, grace: None }
    }

    /// Waits until the response should be replaced. Cancel-safe, so a trickle of bytes does not extend the grace period.
    pub(super) async fn confirmed(&mut self) {
        if self.grace.is_none() {
            self.report.notified().await;
        }
        self.grace.get_or_insert_with(|| Box::pin(sleep(GRACE))).await;
        self.grace = None;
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
