//! Objects that are served while they arrive from any source.
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use straightway_arrival::{Copying, Written};
use straightway_cache::{Following, Object};

use super::ObjectError;

/// A source that sends the bytes of an object, in order.
pub trait Source: Send {
    /// Polls for the next bytes.
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Next, ObjectError>>;

    /// Finds the bytes of this range after the source said [`Next::Elsewhere`].
    fn rest(self: Box<Self>, range: Range<u64>) -> Finding;
}

/// The next step of a source.
pub enum Next {
    /// The next bytes.
    Bytes(Bytes),
    /// This source sends no more. The rest of the object may be available elsewhere.
    Elsewhere,
    /// The object is complete.
    End,
}

/// The search for the rest of an object.
pub type Finding = Pin<Box<dyn Future<Output = Result<Rest, ObjectError>> + Send>>;

/// The location of the rest of an object.
pub enum Rest {
    /// In this node's cache.
    Here(Object),
    /// On its way from a source.
    Arriving(Box<dyn Source>),
}

/// A transfer whose first bytes have arrived. The status of an answer is sent only after that, so a 200 is never followed by an
/// empty transfer.
pub struct Arriving {
    /// The first bytes.
    pub first: Bytes,
    /// The source of the remaining bytes.
    pub source: Box<dyn Source>,
}

/// Reads an object from the cache while it is being stored.
#[derive(Debug)]
pub struct InCache(pub Following);

impl Written for InCache {
    fn copy(&self, at: u64, most: usize) -> Copying {
        let following = self.0.clone();
        Box::pin(async move {
            following.copy(at, most).await.unwrap_or_else(|error| {
                tracing::debug!(%error, at, "an object cannot be read while it is being stored");
                None
            })
        })
    }
}
