//! Why an origin gave no response, or not all of it.
use thiserror::Error;

use crate::upstream::counters::OriginFault;

/// The underlying error.
pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why an origin gave no response, or not all of it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OriginError {
    /// No connection, or one that ended before the response began.
    #[error("no origin can be reached")]
    Unreachable(#[source] Cause),
    /// No connection in time, or the response did not begin or go on in time.
    #[error("the origin did not answer in time")]
    TimedOut,
    /// All connections that the node may have to the origin stayed in use.
    #[error("all connections to the origin are in use")]
    Crowded,
    /// The response broke off or is malformed.
    #[error("the response of the origin broke off")]
    Broken(#[source] Cause),
    /// A part of a response was asked for, and the origin has another version of it now.
    #[error("the origin has another version now")]
    Replaced,
    /// The body of the request broke off, so the origin did not get all of it.
    #[error("the body of the request broke off")]
    Request(#[source] Cause),
    /// The request has already passed this node, so the origin leads back to it. The answer to it is 508.
    #[error("the origin sends requests back to this node; check the addresses of the routes")]
    Loop,
}

impl OriginError {
    /// The kind under which the error is counted. `None`: the origin did not cause it.
    pub(super) fn fault(&self) -> Option<OriginFault> {
        match self {
            Self::Unreachable(_) => Some(OriginFault::Unreachable),
            Self::TimedOut => Some(OriginFault::TimedOut),
            Self::Broken(_) => Some(OriginFault::Broken),
            Self::Crowded | Self::Replaced | Self::Request(_) | Self::Loop => None,
        }
    }
}
