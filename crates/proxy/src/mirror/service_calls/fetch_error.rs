//! [`IndexReadError`]: why an entry, or the index that it needs, cannot be fetched.
use http::{HeaderMap, StatusCode};

use crate::error::ProxyError;
use crate::mirror::entries::ReadFailure;
use crate::upstream::OriginError;

/// Why the index cannot be read now.
pub(crate) enum IndexReadError {
    /// The origin refuses the client with this status.
    Status(StatusCode),
    /// The origin is failing or rate-limiting. Holds its status and the headers to pass to the client, such as `Retry-After`.
    Outage(StatusCode, HeaderMap),
    /// The rules of this node or of its centre refuse the index, with this status and message.
    Refused(StatusCode, String),
    Error(OriginError),
}

impl From<ProxyError> for IndexReadError {
    fn from(error: ProxyError) -> Self {
        if let ProxyError::Origin(cause) | ProxyError::Unconfirmed(cause) = &error {
            match &**cause {
                OriginError::Forbidden(server) => {
                    return Self::Error(OriginError::Forbidden(server.clone()));
                }
                OriginError::Offline => return Self::Error(OriginError::Offline),
                _ => {}
            }
        }
        Self::Error(OriginError::Unreachable(error.into()))
    }
}

impl From<ReadFailure> for IndexReadError {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Proxy(error) => error.into(),
            other => Self::Error(OriginError::ResponseRejected(other.into())),
        }
    }
}
