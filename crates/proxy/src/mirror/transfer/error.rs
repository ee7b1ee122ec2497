//! [`TransferError`]: why an import or an export fails.
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use http::StatusCode;
use straightway_cache::CacheError;
use straightway_mirrors::bundle::BundleError;
use thiserror::Error;

/// Bytes on their way into or out of a bundle.
pub type TransferStream<'a> = BoxStream<'a, Result<Bytes, TransferError>>;

/// Why an import or an export fails.
#[derive(Debug, Error)]
pub enum TransferError {
    /// The bundle is refused.
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// The node has no such mirror.
    #[error(
        "the node has no mirror of the kind {0} for this host; start it with --mirror {0}=URL, or choose one with --url or --route"
    )]
    NoMirror(&'static str),
    /// The named route is missing, or is no mirror of this kind.
    #[error(
        "the bundle has artifacts of the kind {1}, but the node has no such mirror named {0:?}; check --route, and make a bundle for each kind"
    )]
    NoRoute(String, &'static str),
    /// The package comes from an additional index for which this node has no mirror. Importing it would publish it through the main index.
    #[error(
        "{0} comes from a further index at {1:?}, and the node has no mirror there; add that route, or choose another one with --route"
    )]
    NoIndex(String, String),
    /// Requests to this host do not reach the named route.
    #[error("requests to {1} do not reach the route {0:?}; name one of its hosts in --url")]
    OtherHost(String, String),
    /// The target route (first field) shares its cache entries with another route (second field), which would serve the imported files too.
    #[error(
        "the route {0:?} shares its stored responses with the route {1:?}, which would serve the import too; give {0:?} another origin or a credentials_file"
    )]
    Shared(Arc<str>, Arc<str>),
    /// The mirror does not serve this path.
    #[error(
        "the mirror does not serve {0:?}; another route takes it, or it names a host that allow_hosts lacks"
    )]
    NotServed(String),
    /// The cache is too small.
    #[error("{0}")]
    NoRoom(String),
    /// The cache refuses a response.
    #[error("the cache cannot store {0:?}: {1}")]
    Cache(String, CacheError),
    /// A stored file cannot be read back, for this reason.
    #[error("the stored copy of {0:?} cannot be checked: {1}")]
    Unchecked(String, String),
    /// An imported response is gone.
    #[error("{0:?} was evicted or purged during the import; import again, or raise --size")]
    Lost(String),
    /// The node lacks files of these artifacts, which an incremental bundle has left out.
    #[error(
        "the bundle was made with --since, and needs files of {0}, which the node lacks; import the earlier bundles first, or export again without --since. If you have removed them on purpose, import the rest with --skip-missing"
    )]
    NoEarlierFiles(String),
    /// A response cannot be exported.
    #[error("{0:?} is not stored or cannot be read; warm it, or export the rest with --partial")]
    Unreadable(String),
    /// Another cluster member failed. Holds the member's name, the HTTP status and the error message.
    #[error("member {0}: {2}")]
    Member(String, StatusCode, String),
    /// The node is stopping, or the other side has left.
    #[error("the transfer was interrupted")]
    Interrupted,
}

impl TransferError {
    /// The HTTP status with which this error is reported to the user.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Bundle(_) => StatusCode::BAD_REQUEST,
            Self::NoMirror(_)
            | Self::NoRoute(..)
            | Self::NoIndex(..)
            | Self::OtherHost(..)
            | Self::Shared(..)
            | Self::NotServed(_)
            | Self::NoEarlierFiles(_)
            | Self::Unreadable(_) => StatusCode::CONFLICT,
            Self::NoRoom(_) | Self::Lost(_) => StatusCode::INSUFFICIENT_STORAGE,
            Self::Cache(..) | Self::Unchecked(..) | Self::Interrupted => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::Member(_, status, _) => *status,
        }
    }
}
