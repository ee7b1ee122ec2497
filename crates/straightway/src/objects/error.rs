//! Why an object could not be found, stored, removed, purged or listed.
use straightway_cache::CacheError;
use straightway_cluster::ClusterError;
use thiserror::Error;

use super::fields::HeadersTooLong;

/// An error of an operation on an object. The messages are for clients.
#[derive(Debug, Error)]
pub(crate) enum ObjectError {
    /// Nothing is stored under the key.
    #[error("nothing is stored under this key")]
    NotFound,
    /// A precondition of the write, such as `If-Match`, failed.
    #[error("a precondition does not hold; look the object up again")]
    Precondition,
    /// The request is invalid, and retrying will not help.
    #[error("{0}")]
    Invalid(String),
    /// A conditional write failed because the cache relocated the existing object on disk during the upload. The client should retry.
    #[error("the object was moved while the body came in; nothing was stored, send it again")]
    Relocated,
    /// The cache of this node failed.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The members of the cluster cannot carry out the operation now.
    #[error(transparent)]
    Cluster(ClusterError),
    /// Too few members have room for the object.
    #[error("a majority of the members has no room")]
    NoSpace,
    /// No member that was asked sent any bytes of the object.
    #[error("no member sent the object's bytes")]
    NoBytes,
    /// Sorted listing is unavailable: the cache is rebuilding its key index after a crash, and has too many objects to sort on demand.
    #[error("the keys are being sorted after a crash; ask again in a minute")]
    KeyIndexRebuilding,
    /// A soft purge could not be recorded on disk, so a restart would undo it.
    #[error(
        "a restart would undo the soft purge, because it cannot be recorded ({0}); check --data-dir and repeat it"
    )]
    SoftPurgeNotSaved(std::io::Error),
    /// The response of an origin ended before its last byte.
    #[error("the origin's response broke off")]
    Truncated,
}

impl From<HeadersTooLong> for ObjectError {
    fn from(error: HeadersTooLong) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<ClusterError> for ObjectError {
    fn from(error: ClusterError) -> Self {
        match error {
            // A `Config` error means that the request itself is invalid. Other cluster errors are treated as temporary.
            ClusterError::Config { .. } => Self::Invalid(error.to_string()),
            other => Self::Cluster(other),
        }
    }
}
