//! [`MemberError`]: why an exchange with another member has failed.
use http::StatusCode;
use thiserror::Error;

use crate::upstream::OriginError;

/// Why an exchange with another member has failed.
#[derive(Debug, Error)]
pub(crate) enum MemberError {
    #[error("there is no other member to ask")]
    NoMember,
    #[error("the member does not answer in time, or does not know the call")]
    Unanswered,
    #[error("the request to the member has failed")]
    Request(#[from] OriginError),
    #[error("the member answers {0}")]
    Status(StatusCode),
    #[error("the message is malformed")]
    Malformed(#[from] serde_json::Error),
    #[error("the member's checksums still differ after the last permitted call")]
    NotSynced,
}
