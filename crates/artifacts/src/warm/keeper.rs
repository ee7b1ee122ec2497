//! [`Keeper`]: the way to the keeps of the node, over its admin listener or in process.

use futures_util::future::BoxFuture;

use super::error::WarmError;
use crate::keep::messages::{KeepError, KeepList, KeepRequest};

/// The value of `--keep`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepTime {
    /// Ends a keep.
    Release,
    /// For this long from now.
    Millis(u64),
    /// Until it is released.
    Forever,
}

/// The keeps that a call has made, released or found.
pub type KeepAnswer<'a> = BoxFuture<'a, Result<KeepList, WarmError>>;

/// Makes, releases and lists the keeps of one node.
pub trait Keeper: Send + Sync {
    /// Makes all keeps of a request, or none.
    fn make(&self, request: KeepRequest) -> KeepAnswer<'_>;

    /// Releases those of a name.
    fn end<'a>(&'a self, name: &'a str) -> KeepAnswer<'a>;

    /// Lists all.
    fn all(&self) -> KeepAnswer<'_>;
}

impl From<KeepError> for WarmError {
    fn from(error: KeepError) -> Self {
        match error {
            KeepError::NoRoom(why) => Self::NoRoom(why),
            KeepError::Invalid(why) => Self::NotKeepable(why),
            error => Self::Keeps(error.into()),
        }
    }
}
