//! [`TransferError`]: why an import or an export fails.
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
        "the node has no mirror of the kind {0} for this host and route; start it with --mirror {0}=URL, or choose one with --url and --route"
    )]
    NoMirror(&'static str),
    /// A path leads elsewhere.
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
    /// An imported response is gone.
    #[error("{0:?} was evicted or purged during the import; import again, or raise --size")]
    Lost(String),
    /// A response cannot be exported.
    #[error("{0:?} is not stored or cannot be read; warm it, or export the rest with --partial")]
    Unreadable(String),
    /// Another member has failed, with the status that stands for its error.
    #[error("member {0}: {2}")]
    Member(String, StatusCode, String),
    /// The node is stopping, or the other side has left.
    #[error("the transfer was interrupted")]
    Interrupted,
}

impl TransferError {
    /// The status of the answer to the operator.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Bundle(_) => StatusCode::BAD_REQUEST,
            Self::NoMirror(_) | Self::NotServed(_) | Self::Unreadable(_) => StatusCode::CONFLICT,
            Self::NoRoom(_) | Self::Lost(_) => StatusCode::INSUFFICIENT_STORAGE,
            Self::Cache(..) | Self::Interrupted => StatusCode::SERVICE_UNAVAILABLE,
            Self::Member(_, status, _) => *status,
        }
    }
}
