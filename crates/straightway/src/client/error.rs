//! [`ClientError`]: why a request to a node has failed.
use std::path::PathBuf;

use http::{Method, StatusCode};
use thiserror::Error;

/// Why a request to a node failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The URL is not usable.
    #[error("{url:?} is no URL of a node: {reason}; write one such as http://127.0.0.1:8080")]
    Url {
        /// The rejected URL.
        url: String,
        /// Why the URL is not usable.
        reason: String,
    },
    /// The node cannot be reached.
    #[error("no node answers at {authority}; is it running?")]
    Connect {
        /// The node's host and port.
        authority: String,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// TLS could not be set up, for example because the node's certificate is not trusted.
    #[error(
        "TLS with {authority} cannot be set up; give the certificate that signed the node's with --ca-file"
    )]
    Tls {
        /// The node's host and port.
        authority: String,
        /// The TLS error.
        #[source]
        source: std::io::Error,
    },
    /// The connection broke.
    #[error("the connection to {authority} broke{}", scheme_advice(authority, source))]
    Broken {
        /// The node's host and port.
        authority: String,
        /// The connection's error.
        #[source]
        source: hyper::Error,
    },
    /// The node did not respond in time.
    #[error("{authority} has not {what} for {seconds} s; is the node, or the network, stuck?")]
    Silent {
        /// The node's host and port.
        authority: String,
        /// What the node failed to do in time, worded to follow "has not" in the error message, such as `"answered"`.
        what: &'static str,
        /// The timeout that expired, in seconds.
        seconds: u64,
    },
    /// A value cannot be sent in an HTTP header, because it contains a control character.
    #[error("the {what} holds a line break or another control character; take it out")]
    Header {
        /// What the invalid value was for, as shown in the error message.
        what: &'static str,
    },
    /// The node refused the request.
    #[error("{method} {key:?}: {status}: {detail}")]
    Refused {
        /// The HTTP method of the refused request.
        method: Method,
        /// The object key or API path that was requested.
        key: String,
        /// The response status.
        status: StatusCode,
        /// The explanation in the node's response.
        detail: String,
    },
    /// The body does not match its digest, or the object changed during a download.
    #[error("{key:?}: {what}; fetch or store it again")]
    Digest {
        /// The key of the object that was being transferred.
        key: String,
        /// A description of the mismatch.
        what: &'static str,
    },
    /// An operation on a local file failed.
    #[error("{act} {} failed", path.display())]
    File {
        /// The operation that failed, such as `"writing"`.
        act: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// The node answers, but does not upgrade the connection to a WebSocket.
    #[error("{authority} does not open its feed: {reason}; is it the admin listener of a node?")]
    Upgrade {
        /// The node's host and port.
        authority: String,
        /// Why the upgrade failed.
        reason: String,
    },
    /// The node refuses the subscription of [`FeedClient::subscribe`](super::FeedClient::subscribe).
    #[error("the node does not take the subscription: {reason}; ask for something else")]
    Subscription {
        /// The node's error message.
        reason: String,
    },
    /// A message of the feed cannot be read.
    #[error("the feed cannot be read")]
    Codec(#[source] straightway_codec::CodecError),
    /// The node's response is not valid.
    #[error("the node's answer is not understood: {reason}; is it a Straightway node?")]
    Answer {
        /// Why the response is not valid.
        reason: &'static str,
    },
}

/// A listener with TLS answers plain HTTP with an alert, which does not parse.
fn scheme_advice(authority: &str, error: &hyper::Error) -> String {
    if error.is_parse() {
        format!(", as its answer is no HTTP; if it has TLS, write https://{authority}")
    } else {
        String::new()
    }
}
