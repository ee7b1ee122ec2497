//! The validated settings of a node, independent of whether they came from flags, the environment or a file.
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use straightway_cache::{IoMode, ZeroCopyConfig};
use straightway_cluster::Start;
use straightway_codec::OptimizerMode;
use straightway_wire::Compression;

use crate::feed::FeedLimits;

mod clients;
mod more;
mod peers;
mod secret;
mod tokens;

pub(in crate::config) use clients::parse_bandwidth;
pub use clients::{ClientLimits, Network, ProxyPeers, RequestRate};
pub(crate) use more::DiskSettings;
pub(crate) use more::is_credential;
pub use more::{KeptHeaders, MoreSettings};
pub(crate) use peers::PeerSettings;
pub use secret::Secret;
pub(crate) use straightway_proxy::route::has_host_characters;
pub use straightway_proxy::route::{
    FieldChanges, HostHeader, HostPattern, OriginAddress, Protocol, QueryRule, RouteSettings,
    ServedHost,
};
pub use tokens::{PathPrefix, TokenAccess, TokenSettings};

/// The validated settings with which [`crate::node::run`] starts a node.
#[derive(Debug, Clone)]
pub struct NodeSettings {
    /// The addresses on which the node serves clients. Port 0 selects a free port.
    pub listen: Vec<SocketAddr>,
    /// The address of the admin listener, which serves the dashboard, the metrics and the API.
    pub admin: SocketAddr,
    /// The cache file or block device.
    pub cache: PathBuf,
    /// Size of the cache in bytes.
    pub size: u64,
    /// The backend for the cache's disk I/O.
    pub io: IoMode,
    /// The bearer token required for requests that modify data, such as PUT and DELETE.
    pub token: Option<Secret>,
    /// The TLS certificate and private key. If set, the listeners in `listen` accept only TLS.
    pub tls: Option<TlsPaths>,
    /// Whether listening beyond loopback without a token is allowed.
    pub insecure: bool,
    /// Whether the cache file may be erased if it is not a usable cache, or has a different size or block size.
    pub format: bool,
    /// Alignment of large objects in bytes.
    pub block_size: u32,
    /// Default time to live for objects stored without an explicit lifetime. Zero means that they never expire.
    pub ttl: Duration,
    /// Maximum object size in bytes. `None` means a quarter of the cache, or 7/8 of it for an origin response of known length.
    pub max_object: Option<u64>,
    /// Which zero-copy methods are used to send cached bytes to clients.
    pub zero_copy: ZeroCopyConfig,
    /// Objects up to this many bytes are verified whole before their first byte is served.
    pub verify_ahead: u64,
    /// The rate at which all objects' checksums are verified in the background, in bytes per second. With 0, only files that are protected
    /// from eviction are verified.
    pub scrub_rate: u64,
    /// Number of network threads. 0 means one per CPU core.
    pub workers: usize,
    /// A transfer that makes no progress for this long is cut off.
    pub send_timeout: Duration,
    /// Timeout for receiving a request's headers, measured from its first byte.
    pub header_timeout: Duration,
    /// A connection without a request is closed after this long.
    pub idle_timeout: Duration,
    /// Time that running requests have to finish when the node stops.
    pub drain_timeout: Duration,
    /// Maximum number of open data connections. Further connections wait in the kernel's accept queue.
    pub max_connections: usize,
    /// The folder for the node's state, such as a cluster member's identity and Raft log.
    pub data_dir: PathBuf,
    /// The cluster settings, or `None` if no cluster is configured.
    pub cluster: Option<ClusterSettings>,
    /// The node's name in events; the host's name when `None`.
    pub node_name: Option<String>,
    /// Limits of the live feed.
    pub feed: FeedLimits,
    /// Whether the live event feed adapts its encoding of events to run-time measurements, only measures, or does neither.
    pub optimizer: OptimizerMode,
    /// The web origins, besides the dashboard's, from which browsers may call the admin listener.
    pub origins: Vec<String>,
    /// Format of the access log.
    pub access_log: AccessLog,
}

/// How a node takes part in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    /// Whether the node starts a cluster or joins one.
    pub start: Start,
    /// The address of the cluster listener. With port 0, the node tries the port of its previous run, then 8082, then any free port.
    pub listen: SocketAddr,
    /// The addresses at which other members reach this node. If empty, the listen address is used.
    pub advertise: Vec<SocketAddr>,
    /// Whether to search the local network for members whose address has changed.
    pub discover: bool,
    /// Number of members that store a copy of each object.
    pub copies: usize,
    /// How long a member may be unreachable before its copies are recreated on other members. Zero disables this repair.
    pub repair_after: Duration,
    /// Compression for replicated Raft log entries. It is used only between members that have the same setting.
    pub compress: Option<Compression>,
    /// Number of entries at which the Raft log is truncated.
    pub log_entries: u64,
}

impl ClusterSettings {
    /// Creates the default cluster settings. `data_addresses` lists the addresses on which the node serves clients, and the cluster
    /// listener binds to the IP address of the first one.
    pub(in crate::config) fn new(start: Start, data_addresses: &[SocketAddr]) -> Self {
        let ip = data_addresses.first().map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), SocketAddr::ip);
        Self {
            start,
            listen: SocketAddr::new(ip, 0),
            advertise: Vec::new(),
            discover: false,
            copies: DEFAULT_COPIES,
            repair_after: DEFAULT_REPAIR_AFTER,
            compress: None,
            log_entries: DEFAULT_LOG_ENTRIES,
        }
    }
}

/// Default number of copies of each object, so that an object survives the loss of two members.
pub const DEFAULT_COPIES: usize = 3;

/// Default for [`ClusterSettings::repair_after`]. It is long enough for a machine to reboot.
pub const DEFAULT_REPAIR_AFTER: Duration = Duration::from_mins(10);

/// Default for [`ClusterSettings::log_entries`]. A Raft log of this length takes a few megabytes and covers a few minutes of changes.
pub const DEFAULT_LOG_ENTRIES: u64 = 10_000;

/// How requests are logged, one line each, on standard error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AccessLog {
    /// Requests are not logged.
    #[default]
    Off,
    /// Requests are logged as text, in the combined log format of Apache and nginx.
    Text,
    /// Each request is logged as a JSON object.
    Json,
}

/// The paths of the certificate chain and its key, both PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsPaths {
    /// Certificate chain, leaf first.
    pub cert: PathBuf,
    /// The path of the private key's PEM file.
    pub key: PathBuf,
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            listen: vec![SocketAddr::from(([127, 0, 0, 1], 8080))],
            admin: SocketAddr::from(([127, 0, 0, 1], 8081)),
            cache: PathBuf::from("./straightway.cache"),
            size: 1 << 30,
            io: IoMode::Auto,
            token: None,
            tls: None,
            insecure: false,
            format: false,
            block_size: 4096,
            ttl: Duration::ZERO,
            max_object: None,
            zero_copy: ZeroCopyConfig::default(),
            verify_ahead: 64 << 20,
            scrub_rate: 0,
            workers: 0,
            send_timeout: Duration::from_mins(1),
            header_timeout: Duration::from_secs(15),
            idle_timeout: Duration::from_secs(75),
            drain_timeout: Duration::from_secs(30),
            max_connections: 10_000,
            data_dir: PathBuf::from("./straightway.data"),
            cluster: None,
            node_name: None,
            feed: FeedLimits::default(),
            optimizer: OptimizerMode::On,
            origins: Vec::new(),
            access_log: AccessLog::Off,
        }
    }
}
