//! [`ClientInfo`]: what the server tells the proxy about a client.
use std::net::IpAddr;
use std::sync::Arc;

use http::HeaderValue;

use crate::public_url::PublicUrl;

/// What the server knows about the client of a request.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct ClientInfo {
    /// The client's address, as the socket, a trusted proxy or a member reports it.
    pub address: Option<IpAddr>,
    /// Whether the client uses HTTPS, as the socket, a trusted proxy or a member reports it.
    pub is_https: bool,
    /// The address by which the client reaches the node, if that is not the scheme and host of its request.
    pub public_url: Option<Arc<PublicUrl>>,
    /// Whether another member of the cluster asks, because this one owns the response.
    pub is_member: bool,
    /// Whether the host of a `POST` is an address that the node listens on, so that the client has not made it up.
    pub names_listener: bool,
    /// The node's token, if reading needed one. Another member asks for it too.
    pub token: Option<HeaderValue>,
    /// The node's token, whether reading needed it or not, if it was the only line of `Authorization`.
    pub shown_token: Option<HeaderValue>,
    /// The name of the token that a client of a mirror has shown.
    pub token_name: Option<Arc<str>>,
    /// The number of the network thread that serves the client.
    pub worker: usize,
    /// Whether the client's socket can send slices of the cache's mapping.
    pub takes_mapped: bool,
    /// Whether the client puts a mirror's files together from single ranges and checks no digest, as those of S3 do. The mirror then
    /// lets no such download complete with a wrong byte, and answers 412 for a while after it has found one. It ignores the conditions
    /// of these ranges, except `If-Match`.
    pub checks_no_digest: bool,
    /// An index into the mirror's former paths. Set if the node itself looks for a document whose links have that path.
    pub former_links: Option<u8>,
}
