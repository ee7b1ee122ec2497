//! The part of an [`Exchange`] that only connections of the S3 listener have.
use std::sync::Arc;

use tokio::sync::oneshot;

use super::Exchange;
use crate::served::{RouteOutcome, Served};

/// Facts about the current request.
#[derive(Debug, Default)]
pub(super) struct S3Note {
    /// The name of the token that has signed the request.
    pub(super) token_name: Option<Arc<str>>,
    /// How the mirror has answered the requests for documents and heads.
    outcome: Option<RouteOutcome>,
    /// Dropped when the response ends, which completes [`Exchange::s3_response_ended`].
    sending: Option<oneshot::Sender<()>>,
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

    /// Names the token that has signed the request, for the access log.
    pub(crate) fn note_signer(&self, name: &str) {
        if let Some(note) = &self.s3 {
            note.lock().token_name = Some(name.into());
        }
    }

    /// Notes one of the mirror's answers that the request needs. A hit does not hide an earlier miss, but makes up for a failure.
    pub(crate) fn note_s3_step(&self, step: RouteOutcome) {
        let Some(note) = &self.s3 else { return };
        let outcome = &mut note.lock().outcome;
        if step.how != Served::Hit || outcome.is_none_or(|earlier| earlier.how == Served::Failed) {
            *outcome = Some(step);
        }
    }

    /// Counts the request under its route, unless the mirror has done that for the bytes of a file.
    pub(crate) fn count_s3_steps(&self) {
        let outcome = self.s3.as_ref().and_then(|note| note.lock().outcome.take());
        if let (Some(RouteOutcome { route, how, reason }), None) = (outcome, self.route.outcome()) {
            self.served(route, how, reason);
        }
    }

    /// Completes when the current response was sent or has broken off.
    pub(crate) fn s3_response_ended(&self) -> oneshot::Receiver<()> {
        let (sending, ended) = oneshot::channel();
        if let Some(note) = &self.s3 {
            note.lock().sending = Some(sending);
        }
        ended
    }

    pub(super) fn end_s3_response(&self) {
        if let Some(note) = &self.s3 {
            *note.lock() = S3Note::default();
        }
    }
}
