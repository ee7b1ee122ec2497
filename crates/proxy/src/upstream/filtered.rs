//! Passes a document's body through a [`DocumentFilter`] as it is read.
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use straightway_mirrors::DocumentFilter;
use tokio::task::coop;

use super::error::OriginError;

/// What one step costs of a task's budget of 128. So the thread's other clients get their turn after about 64 KiB of text.
const BUDGET_PER_STEP: usize = 64;

/// Drives a [`DocumentFilter`] with the chunks of a body.
#[derive(Debug)]
pub(crate) struct BodyFilter {
    /// The filter, or `None` once the input has ended.
    filter: Option<DocumentFilter>,
    pending_input: Bytes,
    yields_input: bool,
}

impl BodyFilter {
    /// Yields gzip unchanged, but fails if it is truncated, damaged or too long.
    pub(crate) fn checking_gzip() -> Self {
        Self { yields_input: true, ..DocumentFilter::new(true, None).into() }
    }

    /// Polls for the next filtered chunk. Chunks stay small however much the input expands.
    pub(crate) fn poll_next<E: From<OriginError>>(
        &mut self,
        cx: &mut Context<'_>,
        mut poll_input: impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Bytes, E>>>,
    ) -> Poll<Option<Result<Bytes, E>>> {
        let to_origin_error = |error| OriginError::ResponseRejected(Box::new(error));
        let mut out = Vec::new();
        while let Some(filter) = self.filter.as_mut().filter(|_| out.is_empty()) {
            if !self.pending_input.is_empty() {
                for _ in 0..BUDGET_PER_STEP {
                    ready!(coop::poll_proceed(cx)).made_progress();
                }
                let len = filter.step(&self.pending_input, &mut out).map_err(to_origin_error)?;
                let consumed = self.pending_input.split_to(len);
                if self.yields_input && !consumed.is_empty() {
                    return Poll::Ready(Some(Ok(consumed)));
                }
            } else if let Some(chunk) = ready!(poll_input(cx)) {
                self.pending_input = chunk?;
            } else if let Some(filter) = self.filter.take() {
                filter.finish(&mut out).map_err(to_origin_error)?;
            }
            if self.yields_input {
                out.clear();
            }
        }
        Poll::Ready((!out.is_empty()).then(|| Ok(out.into())))
    }
}

impl From<DocumentFilter> for BodyFilter {
    fn from(filter: DocumentFilter) -> Self {
        Self { filter: Some(filter), pending_input: Bytes::new(), yields_input: false }
    }
}
