//! Why a file or a list cannot be warmed.
use std::error::Error;
use std::time::Duration;

use http::StatusCode;
use straightway_mirrors::SelectError;
use thiserror::Error;

/// An error of the `warm` command. Paths in errors omit the query, which may contain a signature.
#[derive(Debug, Error)]
pub enum WarmError {
    /// The node cannot be reached.
    #[error(transparent)]
    NodeUnreachable(Box<dyn Error + Send + Sync>),
    /// The run was interrupted by a signal or by node shutdown.
    #[error("the warming was stopped before its end; repeat it to fetch the rest")]
    Stopped,
    /// The response ended before it was complete.
    #[error("{path} was not received whole")]
    IncompleteResponse {
        /// The path of the request.
        path: String,
        /// The error that interrupted the response.
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
    /// The node or the upstream service responded with an error status.
    #[error("{path}: {status}: {detail}")]
    Refused {
        /// The path of the request.
        path: String,
        /// The HTTP status of the response.
        status: StatusCode,
        /// The error message, which may include advice for the user.
        detail: String,
        /// The minimum delay before a retry. `None` if the error is not transient.
        retry_after: Option<Duration>,
    },
    /// A response arrived, but clients could not use its content.
    #[error("{path} {why}")]
    Unusable {
        /// The request path or artifact name that the error refers to.
        path: String,
        /// The problem, worded to follow the path in the error message, such as `names no commit`.
        why: String,
    },
    /// No index that may be asked has the wanted version of a package.
    #[error("{0}")]
    NotInIndex(String),
    /// The files to warm do not fit into the cache.
    #[error("{0}")]
    NoSpace(String),
    /// The node rejected the request to keep a target as invalid, for example because no route caches the target.
    #[error("{0}")]
    NotKeepable(String),
    /// The admin listener cannot be reached.
    #[error("--keep needs the node's admin listener; name it with --admin-url")]
    AdminUnreachable(#[source] Box<dyn Error + Send + Sync>),
    /// A request to create, release or list keeps has failed.
    #[error("the node has not confirmed the change of its keeps")]
    KeepRequestFailed(#[source] Box<dyn Error + Send + Sync>),
}

impl WarmError {
    pub(crate) fn unusable(path: &str, why: impl Into<String>) -> Self {
        Self::Unusable { path: display_path(path), why: why.into() }
    }

    /// Reports why the index at `path` yields no files.
    pub(crate) fn from_selection(path: &str, error: SelectError) -> Self {
        match error {
            SelectError::NotJson => {
                Self::unusable(path, "is not the expected JSON; has the node a mirror there?")
            }
            SelectError::NotInIndex(message) => Self::NotInIndex(message),
            SelectError::Unusable { subject, reason } => Self::unusable(&subject, reason),
        }
    }

    /// Whether the upstream service reports the resource as missing or inaccessible (401, 403 or 404).
    pub(crate) fn is_absent(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if matches!(status.as_u16(), 401 | 403 | 404))
    }

    /// Whether the error is a 4xx response. `warm` then abandons the target, because further requests would probably be rejected too.
    pub(crate) fn is_client_error(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if status.is_client_error())
    }

    /// Whether a rate limit or a hub's allowance has refused the request. Only a hub's 402 is transient.
    pub(crate) fn is_over_quota(&self) -> bool {
        matches!(
            self,
            Self::Refused { status: StatusCode::TOO_MANY_REQUESTS, .. }
                | Self::Refused { status: StatusCode::PAYMENT_REQUIRED, retry_after: Some(_), .. }
        )
    }

    /// Whether the node has refused a keep because it lacks one of its responses. The admin API says so only in words.
    pub(crate) fn is_about_missing_file(&self) -> bool {
        matches!(self, Self::KeepRequestFailed(cause) if cause.to_string().contains("was stored and is gone"))
    }

    /// Whether no further request can succeed, for any target.
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self, Self::NodeUnreachable(_) | Self::Stopped)
    }
}

/// Returns a path or URL for display, without its query, which may contain a signature.
pub fn display_path(path: &str) -> String {
    path.split('?').next().unwrap_or_default().to_owned()
}
