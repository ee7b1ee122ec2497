//! Transforms a document's body, as it is read, into the form that a mirror stores.
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use http_body::Body;
use straightway_mirrors::DocumentFilter;

use super::error::OriginError;

/// A response body that is transformed by a [`DocumentFilter`] as it is read.
#[derive(Debug)]
pub(super) struct FilteredBody<B> {
    pub(super) body: B,
    /// The filter, or `None` once the input has ended.
    filter: Option<DocumentFilter>,
    pending_input: Bytes,
}

impl<B: Body<Data = Bytes, Error = OriginError> + Unpin> FilteredBody<B> {
    pub(super) fn new(body: B, filter: DocumentFilter) -> Self {
        Self { body, filter: Some(filter), pending_input: Bytes::new() }
    }

    /// Polls for the next filtered chunk. Chunks stay small however much the input expands.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, OriginError>> {
        let to_origin_error = |error| OriginError::ResponseRejected(Box::new(error));
        let mut out = Vec::new();
        while let Some(filter) = self.filter.as_mut().filter(|_| out.is_empty()) {
            if !self.pending_input.is_empty() {
                let consumed =
                    filter.step(&self.pending_input, &mut out).map_err(to_origin_error)?;
                self.pending_input.advance(consumed);
            } else if let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                self.pending_input = frame?.into_data().unwrap_or_default();
            } else if let Some(filter) = self.filter.take() {
                filter.finish(&mut out).map_err(to_origin_error)?;
            }
        }
        Poll::Ready(Ok((!out.is_empty()).then(|| out.into())))
    }
}
