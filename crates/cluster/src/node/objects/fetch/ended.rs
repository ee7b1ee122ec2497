//! The result of a fetch.
use tokio::sync::watch;

/// How a fetch has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchOutcome {
    /// The object is stored here.
    Stored,
    /// There is no room for the object here.
    NoSpace,
    /// No member could send the object.
    Failed,
}

impl FetchOutcome {
    /// Waits until the fetch has ended.
    pub(crate) async fn wait_for(outcome_rx: &mut watch::Receiver<Option<Self>>) -> Self {
        let outcome = outcome_rx.wait_for(Option::is_some).await.ok().and_then(|outcome| *outcome);
        outcome.unwrap_or(Self::Failed)
    }
}
