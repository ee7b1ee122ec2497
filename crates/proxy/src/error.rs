//! The errors of a proxied request.
use std::sync::Arc;

use thiserror::Error;

use crate::logged::LoggedResult as _;
use crate::reason::Reason;
use crate::upstream::OriginError;

/// Why a proxied request got no response, or an incomplete one.
#[derive(Debug, Clone, Error)]
pub enum ProxyError {
    /// No origin responded, or the response was interrupted.
    #[error(transparent)]
    Origin(#[from] Arc<OriginError>),
    /// The stored response needs revalidation, but no origin responded.
    #[error("the stored response cannot be confirmed: {0}")]
    Unconfirmed(Arc<OriginError>),
    /// The request has `only-if-cached`, and no stored response is usable.
    #[error("nothing is stored, and the request has Cache-Control: only-if-cached")]
    NotStored,
    /// No origin answered, and the stored response cannot be served because this member may have missed a purge.
    #[error(
        "this member may have missed a purge, because it cannot reach a majority of its cluster or is still catching up; ask another member, or start the others"
    )]
    NoMajority,
}

impl ProxyError {
    /// Why the request was not a hit.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Origin(_) | Self::Unconfirmed(_) | Self::NoMajority => Reason::OriginError,
            Self::NotStored => Reason::NotYetStored,
        }
    }
}

impl From<OriginError> for ProxyError {
    fn from(error: OriginError) -> Self {
        Self::Origin(Arc::new(error))
    }
}

/// Returns the response to an `only-if-cached` request. Logs every error except an ordinary miss.
pub(crate) fn stored_or_log<T>(lookup: Result<T, ProxyError>) -> Option<T> {
    match lookup {
        Err(ProxyError::NotStored) => None,
        result => result.ok_or_log("a stored response cannot be read"),
    }
}
