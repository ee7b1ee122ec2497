//! Why a file or a list cannot be warmed.
use std::error::Error;
use std::time::Duration;

use http::StatusCode;
use thiserror::Error;

/// A failure of `warm`. Its paths have no query, because that may be signed.
#[derive(Debug, Error)]
pub enum WarmError {
    /// The node cannot be reached.
    #[error(transparent)]
    NoNode(Box<dyn Error + Send + Sync>),
    /// A signal or the node's stop has ended the run.
    #[error("the warming was stopped before its end; repeat it to fetch the rest")]
    Stopped,
    /// A response has broken off.
    #[error("{path} was not received whole")]
    Broken {
        /// The path of the request.
        path: String,
        /// The cause.
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
    /// The node or the service answers with an error.
    #[error("{path}: {status}: {detail}")]
    Refused {
        /// The path of the request.
        path: String,
        /// The status of the answer.
        status: StatusCode,
        /// The explanation, with advice.
        detail: String,
        /// The least wait before another attempt, if the error is transient.
        retry_after: Option<Duration>,
    },
    /// An answer is not what its clients need.
    #[error("{path} {why}")]
    Unusable {
        /// The path of the request, or a name.
        path: String,
        /// Completes a sentence that begins with the path.
        why: String,
    },
    /// An index has other versions of a project, but not that of a lock.
    #[error("{0}")]
    NotInIndex(String),
    /// The files of all targets together are too large.
    #[error("{0}")]
    NoRoom(String),
    /// No route stores responses for a target.
    #[error("{0}")]
    NotKeepable(String),
    /// The admin listener cannot be reached.
    #[error("--keep needs the node's admin listener; name it with --admin-url")]
    NoAdmin(#[source] Box<dyn Error + Send + Sync>),
    /// A request about keeps has failed.
    #[error("the node has not confirmed the change of its keeps")]
    Keeps(#[source] Box<dyn Error + Send + Sync>),
}

impl WarmError {
    pub(super) fn unusable(path: &str, why: impl Into<String>) -> Self {
        Self::Unusable { path: shown(path), why: why.into() }
    }

    /// Whether the service says that it has no such thing, or none for this client.
    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if matches!(status.as_u16(), 401 | 403 | 404))
    }

    /// Whether the service would refuse further requests for the same target too, or wants fewer of them.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if status.is_client_error())
    }

    /// Whether no further request can succeed, for any target.
    pub(super) fn is_fatal(&self) -> bool {
        matches!(self, Self::NoNode(_) | Self::Stopped)
    }
}

/// A path or URL without its query.
pub fn shown(path: &str) -> String {
    path.split('?').next().unwrap_or_default().to_owned()
}
