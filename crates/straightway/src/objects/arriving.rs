//! Types for streaming an object to a client while it is still being fetched.
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use straightway_cache::Object;

use super::ObjectError;

/// A source that sends the bytes of an object, in order.
pub(crate) trait BodySource: Send {
    /// Polls for the next bytes.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<SourceStep, ObjectError>>;

    /// Finds a new source for the remaining `range`, after this source has returned [`SourceStep::Interrupted`].
    fn rest(self: Box<Self>, range: Range<u64>) -> ResumeFuture;
}

/// The result of polling a [`BodySource`].
pub(crate) enum SourceStep {
    /// The next bytes.
    Bytes(Bytes),
    /// This source sends no more. The rest of the object may be available elsewhere.
    Interrupted,
    /// The object is complete.
    End,
}

/// A future that finds a new source for an object's remaining bytes.
pub(crate) type ResumeFuture =
    Pin<Box<dyn Future<Output = Result<ResumeSource, ObjectError>> + Send>>;

/// Where an interrupted transfer can get the object's remaining bytes.
pub(crate) enum ResumeSource {
    /// The object is now in this node's cache.
    Local(Object),
    /// The remaining bytes are streamed from this source.
    Arriving(Box<dyn BodySource>),
}

/// An incoming transfer whose first chunk has arrived. The response status is sent only after that chunk, so a transfer that cannot start
/// yields an error instead of a truncated 200.
pub(crate) struct ArrivingObject {
    /// The first chunk of the body, which has already arrived.
    pub(crate) first_chunk: Bytes,
    /// The source of the remaining bytes.
    pub(crate) source: Box<dyn BodySource>,
}
