//! [`ClientInfo`]: what the server tells the proxy about a client.
use std::net::IpAddr;
use std::sync::Arc;

use http::HeaderValue;

use super::range_client::RangeClient;
use crate::public_url::PublicUrl;

/// What the server knows about the client of a request.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct ClientInfo {
    /// The client's address, as the socket, a trusted proxy or a member reports it.
    pub address: Option<IpAddr>,
    /// Whether the client uses HTTPS, as the socket, a trusted proxy or a member reports it.
    pub is_https: bool,
    /// The node's external base URL for this client, such as a reverse proxy's URL. If `None`, the request's scheme and host are used.
    pub public_url: Option<Arc<PublicUrl>>,
    /// Whether the request comes from another cluster member, which forwards it because this node owns the response.
    pub is_member: bool,
    /// For a `POST`, whether `Host` is one of the node's listen addresses. Such a host can be trusted, unlike an arbitrary client-supplied
    /// value.
    pub names_listener: bool,
    /// The client's access token for this node, if the read required one. It is passed on to other members, which check it too.
    pub token: Option<HeaderValue>,
    /// The client's access token for this node, even if the read did not require one. Set only if the request had no other `Authorization`
    /// header.
    pub shown_token: Option<HeaderValue>,
    /// The name of the node access token that a mirror client presented.
    pub token_name: Option<Arc<str>>,
    /// The number of the network thread that serves the client.
    pub worker: usize,
    /// Whether the response body may refer directly to the memory-mapped cache file. Must be false if this thread reads the bytes itself.
    pub takes_mapped: bool,
    /// Whether the client assembles files from range requests without verifying a digest, as S3 clients do.
    ///
    /// If true, the mirror prevents a download with wrong bytes from completing, and returns 412 for a while after finding a mismatch. It
    /// also ignores all conditional headers on these range requests, except `If-Match`.
    pub checks_no_digest: bool,
    /// How the client uses range requests.
    pub range_client: RangeClient,
    /// An index into the mirror's former route paths. After the route's path is reconfigured, cached documents may still contain links with
    /// an old path. This is set only on internal requests for such a document.
    pub former_links: Option<u8>,
}
