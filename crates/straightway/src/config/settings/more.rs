//! Settings that are newer than [`NodeSettings`](super::NodeSettings), whose fields are fixed.
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use http::HeaderName;
use straightway_proxy::PublicUrl;
use straightway_proxy::route::{NoProxy, OutgoingProxy, RouteTls};

use super::{
    ClientLimits, Network, PathPrefix, PeerSettings, Protocol, ProxyPeers, RouteSettings,
    ServedHost, TokenSettings,
};

/// Settings beyond [`NodeSettings`](super::NodeSettings). The default is how a node behaves without them.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent switches")]
pub struct MoreSettings {
    /// Data listeners that do not encrypt, whether there is a certificate or not; port 0 takes a free port.
    pub listen_plain: Vec<SocketAddr>,
    /// A listener with only the health checks and the metrics.
    pub(crate) monitor: Option<SocketAddr>,
    /// A listener that serves the mirrors of a hub as S3 buckets.
    pub(crate) s3: Option<SocketAddr>,
    /// Whether the data listeners speak HTTP/1.1 only, and no HTTP/2.
    pub http1_only: bool,
    /// Names of this node in absolute request targets, besides its addresses, `localhost` and the machine's name.
    pub hosts: Vec<ServedHost>,
    /// The address by which clients reach the node.
    pub(crate) public_url: Option<PublicUrl>,
    /// Headers of a PUT that are kept, besides the usual ones.
    pub keep_headers: KeptHeaders,
    /// Whether an existing cache keeps its size: [`NodeSettings::size`](super::NodeSettings::size) is then that of a new
    /// one.
    pub keep_size: bool,
    /// With [`Self::keep_size`]: the percent of the free space that a disk without a size takes.
    pub(crate) size_share: Option<u8>,
    /// All disks. Empty: only [`NodeSettings::cache`](super::NodeSettings::cache).
    pub(crate) disks: Vec<DiskSettings>,
    /// Most memory for the bodies of large objects, in bytes; `None`: the default, which follows the cache's size and the system's memory.
    pub memory: Option<u64>,
    /// Most memory that the cache's index may take, in bytes; `None`: the default of the cache, which follows its size.
    pub index_memory: Option<u64>,
    /// Most memory that a cluster's catalogue may take, in bytes; `None`: the default, which follows the size of the cache.
    pub catalogue_memory: Option<u64>,
    /// How the nodes of a cluster find each other without tickets.
    pub(crate) peers: PeerSettings,
    /// Whether a member that cannot reach a majority serves its kept files.
    pub(crate) serve_without_majority: bool,
    /// Requests that go to origins, or to the node's own objects with answers of their own; the first route that fits counts.
    pub routes: Vec<RouteSettings>,
    /// Whether no origin is asked. Stale responses are then served without a limit, unless their origin forbade that.
    pub offline: bool,
    /// Whether the node's own objects are served as a web server does: with index pages, lists of folders, and types by file
    /// extension.
    pub web: bool,
    /// A protocol that changes answers for the node's own objects.
    pub protocol: Option<Protocol>,
    /// Origins of pages that may read answers of the data listener and use the admin listener, as with
    /// [`NodeSettings::origins`](super::NodeSettings::origins). `*`: all pages may read.
    pub allow_origins: Vec<String>,
    /// Whether `straightway serve` writes its log as JSON. A program that embeds a node sets up its own log.
    pub json_log: bool,
    /// Tokens with limited rights.
    pub tokens: Vec<TokenSettings>,
    /// Prefixes of the paths that need a token for reading.
    pub private: Vec<PathPrefix>,
    /// The clients that the data listeners answer. Behind routes, they need no token for private paths. Empty: no such list.
    pub allow_clients: Vec<Network>,
    /// Peers whose connections begin with a header of the PROXY protocol.
    pub proxy_protocol: Vec<ProxyPeers>,
    /// Proxies whose `X-Forwarded-For` or `Forwarded` header names the client.
    pub trust_proxy: Vec<Network>,
    /// Limits for each client.
    pub client_limits: ClientLimits,
    /// The outgoing proxy of routes that name none.
    #[doc(hidden)]
    pub proxy: Option<Arc<OutgoingProxy>>,
    /// The servers that are reached without a proxy, for routes that name none.
    #[doc(hidden)]
    pub no_proxy: Vec<NoProxy>,
    /// Most requests at a time for the slices of one body, for routes that name no number. `None`: 16.
    pub fill_connections: Option<usize>,
    /// The certificates that routes trust if they name none.
    #[doc(hidden)]
    pub origin_tls: Option<Arc<RouteTls>>,
}

/// A cache file or block device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DiskSettings {
    pub(crate) path: PathBuf,
    /// The size of this disk in bytes. `None`: `--size` applies.
    pub(crate) size: Option<u64>,
}

/// Names of headers that may be kept with an object: none that carries a credential or belongs to one request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeptHeaders(Vec<HeaderName>);

impl KeptHeaders {
    /// Adds a name, or says why it cannot be kept.
    pub fn add(&mut self, name: &str) -> Result<(), String> {
        let header = HeaderName::try_from(name)
            .map_err(|_| format!("{name:?} is not the name of a header; write one name"))?;
        let name = header.as_str();
        let why = if is_credential(name) {
            "carries credentials, which every reader of the object would get"
        } else if is_of_request(name) {
            "is about one request or connection, not about the object"
        } else if MADE_HERE.contains(&name) {
            "is made by the node itself"
        } else {
            if !self.0.contains(&header) {
                self.0.push(header);
            }
            return Ok(());
        };
        Err(format!("{name} {why}; leave it out"))
    }

    /// Whether the name was added.
    pub fn contains(&self, name: &HeaderName) -> bool {
        self.0.contains(name)
    }
}

/// Words that mark a header as a credential. There are too many such headers to list them.
const SECRET_WORDS: &[&str] = &[
    "apikey",
    "auth",
    "authenticate",
    "authentication",
    "authorization",
    "cookie",
    "cookie2",
    "credential",
    "credentials",
    "password",
    "secret",
    "session",
    "signature",
    "token",
];

/// Whether a header, by its name in lower case, carries a credential.
pub(crate) fn is_credential(name: &str) -> bool {
    if name == "access-control-allow-credentials" {
        return false;
    }
    name.contains("api-key")
        || name.contains("customer-key")
        || name.split(['-', '_']).any(|word| SECRET_WORDS.contains(&word))
}

fn is_of_request(name: &str) -> bool {
    OF_REQUEST.contains(&name) || OF_REQUEST_PREFIXES.iter().any(|start| name.starts_with(start))
}

/// Beginnings of the names of headers about one request.
const OF_REQUEST_PREFIXES: &[&str] = &[
    "accept-",
    "access-control-request-",
    "if-",
    "proxy-",
    "sec-",
    "want-",
    "x-b3-",
    "x-forwarded-",
];

const OF_REQUEST: &[&str] = &[
    "accept",
    "baggage",
    "cache-tag",
    "client-ip",
    "connection",
    "consistency",
    "content-range",
    "depth",
    "destination",
    "dnt",
    "expect",
    "forwarded",
    "from",
    "host",
    "keep-alive",
    "max-forwards",
    "origin",
    "overwrite",
    "pragma",
    "prefer",
    "priority",
    "range",
    "referer",
    "te",
    "traceparent",
    "tracestate",
    "trailer",
    "transfer-encoding",
    "true-client-ip",
    "upgrade",
    "upgrade-insecure-requests",
    "user-agent",
    "via",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-decoded-content-length",
    "x-amz-trailer",
    "x-client-ip",
    "x-correlation-id",
    "x-http-method-override",
    "x-real-ip",
    "x-request-id",
];

const MADE_HERE: &[&str] = &[
    "age",
    "cache-status",
    "content-digest",
    "content-length",
    "content-md5",
    "content-type",
    "date",
    "digest",
    "etag",
    "last-modified",
    "repr-digest",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_headers_that_describe_the_object_can_be_kept() {
        let mut kept = KeptHeaders::default();
        for good in [
            "X-Build",
            "location",
            "access-control-allow-origin",
            "x-author",
            "vary",
            "access-control-allow-credentials",
        ] {
            assert_eq!(kept.add(good), Ok(()), "{good}");
            assert!(kept.contains(&HeaderName::try_from(good).expect("a name")));
        }
        for bad in [
            "Authorization",
            "Set-Cookie",
            "x-amz-security-token",
            "X-Api-Key",
            "x-amz-server-side-encryption-customer-key",
            "private-token",
            "host",
            "if-match",
            "x-forwarded-for",
            "range",
            "connection",
            "etag",
            "a b",
            "",
        ] {
            assert!(kept.add(bad).is_err(), "{bad}");
        }
    }
}
