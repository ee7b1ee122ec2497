//! Objects that are served while they arrive from any source.
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use straightway_cache::Object;

use super::ObjectError;

/// A source that sends the bytes of an object, in order.
pub(crate) trait Source: Send {
    /// Polls for the next bytes.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Next, ObjectError>>;

    /// Finds the bytes of this range after the source said [`Next::Elsewhere`].
    fn rest(self: Box<Self>, range: Range<u64>) -> Finding;
}

/// The next step of a source.
pub(crate) enum Next {
    /// The next bytes.
    Bytes(Bytes),
    /// This source sends no more. The rest of the object may be available elsewhere.
    Elsewhere,
    /// The object is complete.
    End,
}

/// The search for the rest of an object.
pub(crate) type Finding = Pin<Box<dyn Future<Output = Result<Rest, ObjectError>> + Send>>;

/// The location of the rest of an object.
pub(crate) enum Rest {
    /// In this node's cache.
    Here(Object),
    /// On its way from a source.
    Arriving(Box<dyn Source>),
}

/// A transfer whose first bytes have arrived. The status of an answer is sent only after that, so a 200 is never followed by an
/// empty transfer.
pub(crate) struct Arriving {
    /// The first bytes.
    pub(crate) first: Bytes,
    /// The source of the remaining bytes.
    pub(crate) source: Box<dyn Source>,
}
