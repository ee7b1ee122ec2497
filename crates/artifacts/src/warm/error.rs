//! Why a file or a list cannot be warmed.
use std::error::Error;
use std::time::Duration;

use http::StatusCode;
use thiserror::Error;

/// An error of the `warm` command. Paths in errors omit the query, which may contain a signature.
#[derive(Debug, Error)]
pub enum WarmError {
    /// The node cannot be reached.
    #[error(transparent)]
    NoNode(Box<dyn Error + Send + Sync>),
    /// The run was interrupted by a signal or by node shutdown.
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
        /// The minimum delay before a retry. `None` if the error is not transient.
        retry_after: Option<Duration>,
    },
    /// A response arrived, but clients could not use its content.
    #[error("{path} {why}")]
    Unusable {
        /// The path of the request, or a name.
        path: String,
        /// The problem, worded to follow the path in the error message, such as `names no commit`.
        why: String,
    },
    /// The package index has the project, but not the version that the lock file pins.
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

    /// Whether the upstream service reports the resource as missing or inaccessible (401, 403 or 404).
    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if matches!(status.as_u16(), 401 | 403 | 404))
    }

    /// Whether the response was a 4xx, so that further requests for the same target would be rejected or throttled too.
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
