//! [`TransferError`]: why an import or an export fails.
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use http::StatusCode;
use straightway_cache::CacheError;
use straightway_mirrors::bundle::BundleError;
use thiserror::Error;

/// A stream of file content that is being imported or exported.
pub type TransferStream<'a> = BoxStream<'a, Result<Bytes, TransferError>>;

/// Why an import or an export fails.
#[derive(Debug, Error)]
pub enum TransferError {
    /// The bundle is refused.
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// The node has no mirror of this kind for the requested host.
    #[error(
        "the node has no mirror of the kind {0} for this host; start it with --mirror {0}=URL, or choose one with --url or --route"
    )]
    NoMirror(&'static str),
    /// The route with this name (first field) does not exist, or is not a mirror of the required kind (second field).
    #[error(
        "the bundle has artifacts of the kind {1}, but the node has no such mirror named {0:?}; check --route, and make a bundle for each kind"
    )]
    NoRoute(String, &'static str),
    /// The package comes from an additional package index that this node does not mirror. It is refused, because it would otherwise be
    /// served as if it came from the main index.
    #[error(
        "{0} comes from a further index at {1:?}, and the node has no mirror there; add that route, or choose another one with --route"
    )]
    NoIndex(String, String),
    /// Requests to the host (second field) do not reach the chosen route (first field).
    #[error("requests to {1} do not reach the route {0:?}; name one of its hosts in --url")]
    HostMismatch(String, String),
    /// The target route (first field) shares its cache entries with another route (second field), which would serve the imported files too.
    #[error(
        "the route {0:?} shares its stored responses with the route {1:?}, which would serve the import too; give {0:?} another origin or a credentials_file"
    )]
    SharedRoute(Arc<str>, Arc<str>),
    /// The mirror does not serve this path.
    #[error(
        "the mirror does not serve {0:?}; another route takes it, or it names a host that allow_hosts lacks"
    )]
    NotServed(String),
    /// The cache is too small.
    #[error("{0}")]
    NoSpace(String),
    /// The cache refuses a response.
    #[error("the cache cannot store {0:?}: {1}")]
    Cache(String, CacheError),
    /// A stored file cannot be read for verification. Holds the file's name and the cause.
    #[error("the stored copy of {0:?} cannot be checked: {1}")]
    Unverifiable(String, String),
    /// A member has received other bytes of this file than were sent.
    #[error("{0:?} was damaged between two members; check their network, and import again")]
    DamagedInTransit(String),
    /// An imported file was evicted or purged before the import finished.
    #[error("{0:?} was evicted or purged during the import; import again, or raise --size")]
    Lost(String),
    /// An incremental bundle omits files that the node should already have, but does not. Holds the names of the affected artifacts.
    #[error(
        "the bundle was made with --since, and needs files of {0}, which the node lacks; import the earlier bundles first, or export again without --since. If you have removed them on purpose, import the rest with --skip-missing"
    )]
    NoEarlierFiles(String),
    /// While the import ran, another command has recorded other bytes for the version with this name.
    #[error("another command has changed the files of {0} meanwhile; import again")]
    Overtaken(String),
    /// A file cannot be exported, because it is not stored or cannot be read.
    #[error("{0:?} is not stored or cannot be read; warm it, or export the rest with --partial")]
    Unreadable(String),
    /// A package cannot be exported, because its kind makes no record without the version's entry in an index.
    #[error(
        "no stored index describes it, so no client could install it; keep a version while its service lists it"
    )]
    Undescribed,
    /// Another cluster member failed. Holds the member's name, the HTTP status and the error message.
    #[error("member {0}: {2}")]
    Member(String, StatusCode, String),
    /// The transfer was aborted, for example because the node is stopping or the peer has disconnected.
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
            | Self::HostMismatch(..)
            | Self::SharedRoute(..)
            | Self::NotServed(_)
            | Self::NoEarlierFiles(_)
            | Self::Overtaken(_)
            | Self::Undescribed
            | Self::Unreadable(_) => StatusCode::CONFLICT,
            Self::NoSpace(_) | Self::Lost(_) => StatusCode::INSUFFICIENT_STORAGE,
            Self::Cache(..) | Self::Unverifiable(..) | Self::Interrupted => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::DamagedInTransit(_) => StatusCode::BAD_GATEWAY,
            Self::Member(_, status, _) => *status,
        }
    }
}
