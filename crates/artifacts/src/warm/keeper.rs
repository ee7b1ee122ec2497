//! [`Keeper`]: the interface through which `warm` manages a node's keeps, over the admin listener or in process.

use futures_util::future::BoxFuture;

use crate::client::error::WarmError;
use crate::error::KeepError;
use crate::keep::messages::{
    ChoiceQuery, KeepList, KeepRequest, KeptChoice, LeaseRequest, LeaseResponse,
};

/// How long `warm` protects the files from eviction, as given by `--keep`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepDuration {
    /// Stop keeping the files.
    Release,
    /// Keep the files for this many milliseconds from now.
    Millis(u64),
    /// Keep the files until they are explicitly released.
    Forever,
}

/// A future that resolves to the keeps that a [`Keeper`] call created, released or listed.
pub type KeepListFuture<'a> = BoxFuture<'a, Result<KeepList, WarmError>>;

/// Creates, releases and lists the keeps (named sets of files protected from eviction) of one node.
pub trait Keeper: Send + Sync {
    /// Creates all keeps in `request` atomically.
    fn make(&self, request: KeepRequest) -> KeepListFuture<'_>;

    /// Releases the keeps of `name`. If `lock` is a lock file's digest, releases only the keeps created for that lock file.
    fn end<'a>(&'a self, name: &'a str, lock: Option<&'a str>) -> KeepListFuture<'a>;

    /// Starts or renews a lease, which protects files from eviction while `warm` is running.
    fn lease(&self, request: LeaseRequest) -> BoxFuture<'_, Result<LeaseResponse, WarmError>>;

    /// Releases a lease on a best-effort basis. Errors are ignored.
    fn end_lease(&self, lease: u64) -> BoxFuture<'_, ()>;

    /// Lists the files that are kept for a branch or tag.
    fn choices(&self, query: ChoiceQuery) -> BoxFuture<'_, Result<Vec<KeptChoice>, WarmError>>;

    /// Lists all keeps.
    fn all(&self) -> KeepListFuture<'_>;
}

impl From<KeepError> for WarmError {
    fn from(error: KeepError) -> Self {
        match error {
            KeepError::NoSpace(reason) => Self::NoSpace(reason),
            KeepError::Invalid(reason) => Self::NotKeepable(reason),
            error => Self::KeepRequestFailed(error.into()),
        }
    }
}
