//! Why an origin gave no response, or not all of it.
use http::{StatusCode, Uri};
use thiserror::Error;

use crate::upstream::fault::OriginFault;

/// The underlying error.
pub(super) type ErrorCause = Box<dyn std::error::Error + Send + Sync>;

/// Why an origin gave no response, or not all of it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OriginError {
    /// Connecting failed, or the connection closed before the response began.
    #[error("no origin can be reached")]
    Unreachable(#[source] ErrorCause),
    /// Connecting, waiting for the response, or reading the body timed out.
    #[error("the origin did not answer in time")]
    TimedOut,
    /// The origin's connection limit was reached, and no connection became free in time.
    #[error("all connections to the origin are in use")]
    PoolExhausted,
    /// The response broke off or is malformed.
    #[error("the response of the origin broke off")]
    Broken(#[source] ErrorCause),
    /// A range was requested, but the resource has since changed at the origin.
    #[error("the origin has another version now")]
    Replaced,
    /// The body of the request broke off, so the origin did not get all of it.
    #[error("the body of the request broke off")]
    Request(#[source] ErrorCause),
    /// The request has already passed through this node, so there is a forwarding loop. The client gets a 508.
    #[error("the origin sends requests back to this node; check the addresses of the routes")]
    Loop,
    /// The node runs with `--offline`.
    #[error(
        "nothing usable is stored, and the node is offline; import it, or start the node without the setting offline"
    )]
    Offline,
    /// The requested content is not stored and cannot be fetched, because it belongs to an own name.
    #[error(
        "this is not stored, and the service is never asked for an own model, image or package; import it again, or remove it with rm"
    )]
    OwnName,
    /// The origin links or redirects to this server, which the route is not allowed to contact.
    #[error(
        "the origin leads to {0}, which is not a public https server; add it to allow_hosts if the node may ask it"
    )]
    Forbidden(String),
    /// The client requested a path on this host that the origin's index does not link to. The client gets a 404.
    #[error(
        "the origin's index does not link to this file on {0}; add the host to allow_hosts if the node may ask it"
    )]
    NotLinked(String),
    /// The body does not match the digest that the origin declared.
    #[error("the file does not have the digest that the origin promises")]
    WrongDigest,
    /// The node rejected the response, because it is invalid or exceeds a limit.
    #[error("the response of the origin is refused: {0}")]
    ResponseRejected(ErrorCause),
    /// The outgoing proxy does not pass the request on.
    #[error(
        "the outgoing proxy refuses the request with {0}; check the settings proxy and no_proxy"
    )]
    ProxyRefused(StatusCode),
    /// A bucket request failed because of missing or rejected credentials, a wrong region or endpoint, or an unusable listing. Holds the
    /// error message.
    #[error("{0}")]
    Bucket(String),
    /// A bucket listing failed temporarily, so a retry may succeed. The client gets a 503.
    #[error("the bucket answers {status} when it is asked for a list; try again")]
    BucketBusy {
        /// The bucket's status.
        status: StatusCode,
        /// How many seconds the bucket asks the node to wait.
        pause_s: u32,
    },
}

impl OriginError {
    pub(crate) fn broken(cause: impl Into<ErrorCause>) -> Self {
        Self::Broken(cause.into())
    }

    pub(super) fn unreachable(cause: impl Into<ErrorCause>) -> Self {
        Self::Unreachable(cause.into())
    }

    /// Creates the error for a URL that the route may not contact. Only the scheme and host are included, because the rest may contain a
    /// signature.
    pub(super) fn forbidden(url: &Uri) -> Self {
        let host = url.authority().and_then(|host| host.as_str().rsplit('@').next());
        Self::Forbidden(format!(
            "{}://{}",
            url.scheme_str().unwrap_or("http"),
            host.unwrap_or_default()
        ))
    }

    /// Whether the error is permanent, so that a retry would fail in the same way.
    pub(crate) fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Offline
                | Self::OwnName
                | Self::Forbidden(_)
                | Self::NotLinked(_)
                | Self::WrongDigest
                | Self::ResponseRejected(_)
        )
    }

    /// Returns the error's category in the origin's statistics, or `None` if the error is not counted there.
    pub(super) fn fault(&self) -> Option<OriginFault> {
        match self {
            Self::Unreachable(_) | Self::ProxyRefused(_) | Self::Bucket(_) => {
                Some(OriginFault::Unreachable)
            }
            Self::TimedOut => Some(OriginFault::TimedOut),
            Self::Broken(_) => Some(OriginFault::Broken),
            _ => None,
        }
    }
}
