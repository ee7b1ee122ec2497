//! The part of an [`Exchange`] that only connections of the S3 listener have.
use std::sync::Arc;

use tokio::sync::oneshot;

use super::Exchange;
use crate::served::{ProxyCacheOutcome, RouteOutcome};

/// Per-request state of an S3 connection.
#[derive(Debug, Default)]
pub(super) struct S3RequestState {
    /// The name of the token that has signed the request.
    pub(super) token_name: Option<Arc<str>>,
    /// The combined outcome (hit, miss, ...) of the internal metadata requests made to the mirror for this S3 request.
    outcome: Option<RouteOutcome>,
    /// Dropped when the response ends, which completes [`Exchange::s3_response_ended`].
    end_sender: Option<oneshot::Sender<()>>,
}

impl Exchange {
    /// Sets whether the connection belongs to the S3 listener.
    pub(crate) fn with_s3(mut self, is_s3: bool) -> Self {
        self.s3 = is_s3.then(Box::default);
        self
    }

    pub(crate) fn is_s3(&self) -> bool {
        self.s3.is_some()
    }

    /// Records the name of the token that signed the S3 request, for the access log.
    pub(crate) fn record_signer(&self, name: &str) {
        if let Some(s3_state) = &self.s3 {
            s3_state.lock().token_name = Some(name.into());
        }
    }

    /// Records the outcome `step_outcome` of one internal mirror request. An S3 request can make several of these, and the latest outcome
    /// normally replaces the previous one. A hit is the exception: it replaces only a failure, so that it cannot hide a miss.
    pub(crate) fn record_s3_subrequest(&self, step_outcome: RouteOutcome) {
        let Some(s3_state) = &self.s3 else { return };
        let outcome = &mut s3_state.lock().outcome;
        if step_outcome.served != ProxyCacheOutcome::Hit
            || outcome.is_none_or(|earlier| earlier.served == ProxyCacheOutcome::Failed)
        {
            *outcome = Some(step_outcome);
        }
    }

    /// Counts the S3 request in its route's statistics, using the combined outcome (such as hit or miss) of its internal mirror requests.
    /// Does nothing if the request was already counted when the file's body was served.
    pub(crate) fn count_s3_request(&self) {
        let outcome = self.s3.as_ref().and_then(|s3_state| s3_state.lock().outcome.take());
        if let (Some(RouteOutcome { route, served: result, reason }), None) =
            (outcome, self.route_outcome.outcome())
        {
            self.record_outcome(route, result, reason);
        }
    }

    /// Returns a receiver that resolves when the current S3 response has been sent or aborted.
    pub(crate) fn s3_response_ended(&self) -> oneshot::Receiver<()> {
        let (end_sender, end_receiver) = oneshot::channel();
        if let Some(s3_state) = &self.s3 {
            s3_state.lock().end_sender = Some(end_sender);
        }
        end_receiver
    }

    pub(super) fn end_s3_response(&self) {
        if let Some(s3_state) = &self.s3 {
            *s3_state.lock() = S3RequestState::default();
        }
    }
}
