//! The checked settings of a node. They do not know where their values come from.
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

pub(in crate::config) use clients::bandwidth;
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

/// Everything that [`crate::node::run`] needs.
#[derive(Debug, Clone)]
pub struct NodeSettings {
    /// Data listeners; port 0 takes a free port.
    pub listen: Vec<SocketAddr>,
    /// Admin listener.
    pub admin: SocketAddr,
    /// The cache file or block device.
    pub cache: PathBuf,
    /// Size of the cache in bytes.
    pub size: u64,
    /// I/O backend.
    pub io: IoMode,
    /// Bearer token that changing methods must show.
    pub token: Option<Secret>,
    /// Certificate and key; the data listeners then speak TLS only.
    pub tls: Option<TlsPaths>,
    /// Whether listening beyond loopback without a token is allowed.
    pub insecure: bool,
    /// Whether a file that is not a cache may be overwritten.
    pub format: bool,
    /// Alignment of large objects in bytes.
    pub block_size: u32,
    /// Lifetime of objects stored without one; zero: they do not expire.
    pub ttl: Duration,
    /// Largest object in bytes; a quarter of the cache when `None`.
    pub max_object: Option<u64>,
    /// How bytes leave the cache.
    pub zero_copy: ZeroCopyConfig,
    /// Objects up to this many bytes are verified whole before their first byte is served.
    pub verify_ahead: u64,
    /// Bytes per second at which all objects are verified; 0: only kept files are.
    pub scrub_rate: u64,
    /// Network threads; 0: one a core.
    pub workers: usize,
    /// A transfer that makes no progress for this long is cut off.
    pub send_timeout: Duration,
    /// A request head must be complete this long after its first byte.
    pub header_timeout: Duration,
    /// A connection without a request is closed after this long.
    pub idle_timeout: Duration,
    /// Time that running requests have to finish when the node stops.
    pub drain_timeout: Duration,
    /// Data connections held at a time; further ones wait in the kernel's queue.
    pub max_connections: usize,
    /// Identity and log of a cluster node.
    pub data_dir: PathBuf,
    /// The cluster that the node is a member of.
    pub cluster: Option<ClusterSettings>,
    /// The node's name in events; the host's name when `None`.
    pub node_name: Option<String>,
    /// Limits of the live feed.
    pub feed: FeedLimits,
    /// Whether the encoding of events adapts to measurements.
    pub optimizer: OptimizerMode,
    /// Origins of pages that may use the admin listener, besides its own.
    pub origins: Vec<String>,
    /// Format of the access log.
    pub access_log: AccessLog,
}

/// How a node takes part in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterSettings {
    /// Whether the node starts a cluster or joins one.
    pub start: Start,
    /// The address of the cluster listener. Port 0 means the port of the last start, otherwise 8082, otherwise any free one.
    pub listen: SocketAddr,
    /// Addresses under which other members reach this one; empty: the one it listens on.
    pub advertise: Vec<SocketAddr>,
    /// Whether members that have moved are looked for on the local network.
    pub discover: bool,
    /// Members that keep a copy of each object.
    pub copies: usize,
    /// Time without an answer from a member after which its copies are recreated on others; zero: never.
    pub repair_after: Duration,
    /// Compression of log entries between members with the same setting.
    pub compress: Option<Compression>,
    /// Entries at which the log is truncated.
    pub log_entries: u64,
}

impl ClusterSettings {
    /// The defaults for a node with these data listeners.
    pub(in crate::config) fn new(start: Start, data: &[SocketAddr]) -> Self {
        let ip = data.first().map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), SocketAddr::ip);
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

/// Default number of copies of each object. Two members may be lost.
pub const DEFAULT_COPIES: usize = 3;

/// Default of [`ClusterSettings::repair_after`]. A machine that restarts is back by then.
pub const DEFAULT_REPAIR_AFTER: Duration = Duration::from_mins(10);

/// Default of [`ClusterSettings::log_entries`]: some megabytes, some minutes of changes.
pub const DEFAULT_LOG_ENTRIES: u64 = 10_000;

/// How requests are logged, one line each, on standard error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AccessLog {
    /// Not at all.
    #[default]
    Off,
    /// As text, in the combined format of other servers.
    Text,
    /// As JSON objects.
    Json,
}

/// The paths of the certificate chain and its key, both PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsPaths {
    /// Certificate chain, leaf first.
    pub cert: PathBuf,
    /// Private key.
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
