//! Whether a member can go on, and the reason if it cannot.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use crate::consensus::Leadership;
use crate::error::ClusterError;
use crate::node::threads::lease::ServeLease;
use crate::node::threads::progress::RaftProgress;

/// Tracks whether the member is running, stopping or stopped, and why it stopped.
#[derive(Debug)]
pub(crate) struct MemberRunState {
    /// Why the member has stopped, once it has.
    end_reason: watch::Sender<Option<String>>,
    is_stopping: AtomicBool,
    progress: Arc<RaftProgress>,
    lease: Arc<ServeLease>,
}

impl MemberRunState {
    pub(crate) fn new(progress: Arc<RaftProgress>, lease: Arc<ServeLease>) -> Self {
        let is_stopping = AtomicBool::new(false);
        Self { end_reason: watch::Sender::new(None), is_stopping, progress, lease }
    }

    /// Returns an error if the member has stopped and no longer handles requests.
    pub(crate) fn check(&self) -> Result<(), ClusterError> {
        if self.has_ended() { Err(self.stopped_error()) } else { Ok(()) }
    }

    /// Returns the error for a request that was interrupted because the member stopped.
    pub(crate) fn stopped_error(&self) -> ClusterError {
        let reason = self.end_reason.borrow().clone();
        ClusterError::Stopped { reason: reason.unwrap_or_else(|| "is being stopped".to_owned()) }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.end_reason.borrow().is_some()
    }

    /// Waits until the member has stopped, and returns the reason.
    pub(crate) async fn end_reason(&self) -> String {
        let mut reason_rx = self.end_reason.subscribe();
        match reason_rx.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "was stopped".to_owned(),
        }
    }

    /// Marks the member as shutting down, which tells background tasks to stop.
    pub(crate) fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Whether the member has ended or is being stopped.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed) || self.has_ended()
    }

    /// Stops the member after a fatal error. Also revokes its lease, so that it no longer serves reads from its local state.
    pub(crate) fn fail(&self, reason: String) {
        tracing::error!(reason, "this node can no longer take part in the cluster");
        self.lease.holder.lock().revoke();
        self.end(reason);
    }

    /// Marks the member as stopped and wakes all waiting requests. Only the first `reason` is kept.
    pub(crate) fn end(&self, reason: String) {
        self.end_reason.send_if_modified(|end_reason| {
            let is_first = end_reason.is_none();
            if is_first {
                *end_reason = Some(reason);
            }
            is_first
        });
        // Clear the leader: this node has stopped, so clients must not be redirected to it or shown it as leader.
        let Leadership { term, .. } = self.progress.leadership();
        self.progress.set_leadership(Leadership { term, ..Leadership::default() });
    }
}
