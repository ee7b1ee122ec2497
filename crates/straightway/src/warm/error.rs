//! Why a file or a list cannot be warmed.
use std::error::Error;

use http::StatusCode;
use thiserror::Error;

use crate::client::ClientError;

/// A failure of `warm`. Its paths have no query, because that may be signed.
#[derive(Debug, Error)]
pub(crate) enum WarmError {
    #[error(transparent)]
    NoNode(ClientError),
    #[error("the warming was stopped before its end; repeat it to fetch the rest")]
    Stopped,
    #[error("{path} was not received whole")]
    Broken {
        path: String,
        #[source]
        source: Box<dyn Error + Send + Sync>,
    },
    #[error("{path}: {status}: {detail}")]
    Refused { path: String, status: StatusCode, detail: String },
    #[error("{path} {why}")]
    Unusable { path: String, why: String },
    /// The files of all targets together are too large.
    #[error("{0}")]
    NoRoom(String),
    #[error("{0}")]
    NotKeepable(String),
    #[error("--keep needs the node's admin listener; name it with --admin-url")]
    NoAdmin(#[source] Box<dyn Error + Send + Sync>),
    #[error("the node has not confirmed the change of its keeps")]
    Keeps(#[source] Box<dyn Error + Send + Sync>),
}

impl WarmError {
    pub(super) fn of_client(path: &str, source: ClientError) -> Self {
        match source {
            ClientError::Connect { .. } | ClientError::Tls { .. } => Self::NoNode(source),
            source => Self::Broken { path: shown(path), source: source.into() },
        }
    }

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
pub(super) fn shown(path: &str) -> String {
    path.split('?').next().unwrap_or_default().to_owned()
}
