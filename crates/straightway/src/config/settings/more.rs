//! Additional node settings. They are separate because the public [`NodeSettings`](super::NodeSettings) cannot gain fields.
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

/// Node settings in addition to [`NodeSettings`](super::NodeSettings). The default value leaves the node's behaviour unchanged.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent switches")]
pub struct MoreSettings {
    /// Addresses of client-facing listeners that never use TLS, even if a certificate is configured. Port 0 selects a free port.
    pub listen_plain: Vec<SocketAddr>,
    /// A further admin listener, with TLS, on which each request needs a token.
    pub(crate) admin_tls: Option<SocketAddr>,
    /// A listener with only the health checks and the metrics.
    pub(crate) monitor: Option<SocketAddr>,
    /// The address of a listener that serves mirrored Hugging Face models through a read-only S3 API.
    pub(crate) s3: Option<SocketAddr>,
    /// Whether the data listeners speak HTTP/1.1 only, and no HTTP/2.
    pub http1_only: bool,
    /// Extra host names that refer to this node in absolute request targets (`GET http://host/path`). The node's addresses, `localhost` and
    /// the machine's name are always accepted.
    pub hosts: Vec<ServedHost>,
    /// The `(host name, port)` pairs from `--host NAME:PORT`. They are needed when clients reach the node on a port other than the one it
    /// listens on, for example through a Kubernetes Service.
    pub(crate) host_ports: Vec<(ServedHost, u16)>,
    /// The address by which clients reach the node.
    pub(crate) public_url: Option<PublicUrl>,
    /// Extra PUT request headers to store with an object, in addition to the standard set.
    pub keep_headers: KeptHeaders,
    /// Whether an existing cache keeps its size. If true, [`NodeSettings::size`](super::NodeSettings::size) applies only to a new cache.
    pub keep_size: bool,
    /// The size of a cache file that has no explicit size, as a percentage of the free disk space. Used only with [`Self::keep_size`].
    pub(crate) size_percent: Option<u8>,
    /// All cache files and block devices. If empty, the node uses only [`NodeSettings::cache`](super::NodeSettings::cache).
    pub(crate) disks: Vec<DiskSettings>,
    /// Memory limit for the bodies of large objects, in bytes. `None` derives the limit from the cache size and the system's memory.
    pub memory: Option<u64>,
    /// Memory limit for the cache's index, in bytes. `None` derives the limit from the cache size.
    pub index_memory: Option<u64>,
    /// Memory limit for the cluster's catalogue (its replicated object index), in bytes. `None` derives the limit from the cache size.
    pub catalogue_memory: Option<u64>,
    /// The host names of the cluster's nodes and their shared secret. With these, the nodes form a cluster automatically, without `--join`.
    pub(crate) peers: PeerSettings,
    /// Whether a cluster member that cannot reach a majority still serves the files that are protected from eviction.
    pub(crate) serve_without_majority: bool,
    /// The routing rules. A route forwards matching requests to an origin, or changes how uploaded objects are served. The first matching
    /// route wins.
    pub routes: Vec<RouteSettings>,
    /// Whether the node never contacts an origin. Stale responses are then served indefinitely, unless their origin forbade that.
    pub offline: bool,
    /// Whether uploaded objects are served like a static website, with index pages, directory listings and MIME types by file extension.
    pub web: bool,
    /// The build tool (Nx or Bazel) whose remote cache protocol the node follows for uploaded objects.
    pub protocol: Option<Protocol>,
    /// The origins of the web pages that may read cached content (CORS) and call the admin listener. They are added to
    /// [`NodeSettings::origins`](super::NodeSettings::origins). `*` gives every page read access.
    pub allow_origins: Vec<String>,
    /// Whether `straightway serve` writes its log as JSON. A program that embeds a node sets up its own log.
    pub json_log: bool,
    /// Additional access tokens, each with an access level and optional path restrictions.
    pub tokens: Vec<TokenSettings>,
    /// Prefixes of the paths that need a token for reading.
    pub private: Vec<PathPrefix>,
    /// The client networks that may use the data listeners. An empty list disables the check. Clients in these networks can read a route's
    /// private paths without a token.
    pub allow_clients: Vec<Network>,
    /// Peers whose connections begin with a header of the PROXY protocol.
    pub proxy_protocol: Vec<ProxyPeers>,
    /// Proxies whose `X-Forwarded-For` or `Forwarded` header names the client.
    pub trust_proxy: Vec<Network>,
    /// The per-client limits on request rate and bandwidth.
    pub client_limits: ClientLimits,
    /// The default outgoing proxy, for routes that do not set `proxy`.
    #[doc(hidden)]
    pub proxy: Option<Arc<OutgoingProxy>>,
    /// The default list of servers that bypass the outgoing proxy, for routes that do not set `no_proxy`.
    #[doc(hidden)]
    pub no_proxy: Vec<NoProxy>,
    /// Maximum number of concurrent range requests to an origin for one response body, unless the route overrides it. `None` means 16.
    pub fill_connections: Option<usize>,
    /// The default certificates to trust for origins, for routes that do not set `ca_file`.
    #[doc(hidden)]
    pub origin_tls: Option<Arc<RouteTls>>,
}

/// A cache file or block device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DiskSettings {
    pub(crate) path: PathBuf,
    /// The size of this disk in bytes. If `None`, `--size` applies.
    pub(crate) size: Option<u64>,
}

/// Names of request headers to store with an object. Never includes credential headers or headers that only describe one request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeptHeaders(Vec<HeaderName>);

impl KeptHeaders {
    /// Adds a header name. Returns an error message if that header must not be stored.
    pub fn add(&mut self, name: &str) -> Result<(), String> {
        let header = HeaderName::try_from(name)
            .map_err(|_| format!("{name:?} is not the name of a header; write one name"))?;
        let name = header.as_str();
        let reason = if is_credential(name) {
            "carries credentials, which every reader of the object would get"
        } else if is_request_only(name) {
            "is about one request or connection, not about the object"
        } else if GENERATED_HEADERS.contains(&name) {
            "is made by the node itself"
        } else {
            if !self.0.contains(&header) {
                self.0.push(header);
            }
            return Ok(());
        };
        Err(format!("{name} {reason}; leave it out"))
    }

    /// Whether the header `name` is in this list of headers to store.
    pub fn contains(&self, name: &HeaderName) -> bool {
        self.0.contains(name)
    }
}

/// A header counts as a credential if its name contains one of these words. There are too many credential headers to list by their full
/// names.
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

fn is_request_only(name: &str) -> bool {
    REQUEST_ONLY_HEADERS.contains(&name)
        || REQUEST_ONLY_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Name prefixes of headers that describe only one request, and so must not be stored with an object.
const REQUEST_ONLY_PREFIXES: &[&str] = &[
    "accept-",
    "access-control-request-",
    "if-",
    "proxy-",
    "sec-",
    "want-",
    "x-b3-",
    "x-forwarded-",
];

const REQUEST_ONLY_HEADERS: &[&str] = &[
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

const GENERATED_HEADERS: &[&str] = &[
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
