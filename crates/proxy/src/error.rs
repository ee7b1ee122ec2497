//! The errors of a proxied request.
use std::sync::Arc;

use thiserror::Error;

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

/// Converts the result of an `only-if-cached` request so that an ordinary miss is `None` instead of an error.
pub(crate) fn miss_as_none<T>(lookup: Result<T, ProxyError>) -> Result<Option<T>, ProxyError> {
    match lookup {
        Err(ProxyError::NotStored) => Ok(None),
        result => result.map(Some),
    }
}
