//! The options of [`ServeOptions`], a public struct that gets no new fields. New settings are declared in `more.rs`.
use std::path::PathBuf;

use straightway_cache::IoMode;
use straightway_cluster::{Start, Ticket};
use straightway_codec::OptimizerMode;
use straightway_wire::Compression;

use super::ConfigError;
use super::declare::{Setting, SettingText, TakesEffect, options, read};
use crate::config::disks::{default_data_dir, parse_disks};
use crate::config::settings::{AccessLog, ClusterSettings, NodeSettings, TlsPaths};
use crate::config::token_file;
use crate::config::units::{duration, parse_percent, size};
use crate::config::values::{
    parse_address, parse_bool, parse_choice, parse_choice_or_bool, parse_count, parse_listener,
    parse_path, parse_size,
};

options! {
    /// Settings of a node, as typed. In `straightway.toml` the same names with underscores.
    #[serde(deny_unknown_fields)]
    pub struct ServeOptions into |node: NodeSettings, text| {
        /// Address of the data listener; repeatable or comma-separated [default: 127.0.0.1:8080]
        #[arg(env = "STRAIGHTWAY_LISTEN", value_name = "ADDR")]
        listen: Option<String>, Restart => node.listen = text.split(',').map(parse_listener).collect::<Result<_, _>>()?,
        /// Address of the admin listener [default: 127.0.0.1:8081]
        #[arg(env = "STRAIGHTWAY_ADMIN", value_name = "ADDR")]
        admin: Option<String>, Restart => node.admin = parse_listener(text)?,
        /// Cache file or block device, also as FILE=SIZE; repeatable, for several disks [default: ./straightway.cache]
        #[arg(env = "STRAIGHTWAY_CACHE", value_name = "FILE")]
        cache: Option<String>, Restart => node.cache = parse_disks(text)?.swap_remove(0).path,
        /// Size of each cache file, or a share of the free space such as 80%; a larger size keeps the objects of an existing cache
        /// [default: that of the file, 1GiB for a new one]
        #[arg(env = "STRAIGHTWAY_SIZE", value_name = "SIZE")]
        size: Option<String>, Restart => if parse_percent(text)?.is_none() { node.size = size(text)? },
        /// Alignment of large objects, a power of two from 512 to 1MiB [default: 4KiB]
        #[arg(env = "STRAIGHTWAY_BLOCK_SIZE", value_name = "SIZE")]
        block_size: Option<String>, Restart => node.block_size = parse_size(text)?,
        /// I/O backend: auto, standard, `io_uring` or portable [default: auto]
        #[arg(env = "STRAIGHTWAY_IO", value_name = "MODE")]
        io: Option<String>, Restart => node.io = parse_choice(text, "I/O backend", IO_MODES)?,
        /// Erase a cache file, kept content included, if it is no usable cache or has another size or block size: yes or no [default: no]
        #[arg(env = "STRAIGHTWAY_FORMAT", value_name = "BOOL", num_args = 0..=1, default_missing_value = "yes")]
        format: Option<String>, Restart => node.format = parse_bool(text)?,
        /// Lifetime of objects whose PUT sets none, not of responses of origins; 0: they do not expire [default: 0]
        #[arg(env = "STRAIGHTWAY_TTL", value_name = "DURATION")]
        ttl: Option<String>, Restart => node.ttl = duration(text)?,
        /// Size of the largest object that is stored [default: a quarter of the cache; 7/8 for a response of known length]
        #[arg(env = "STRAIGHTWAY_MAX_OBJECT", value_name = "SIZE")]
        max_object: Option<String>, Restart => node.max_object = Some(size(text)?),
        /// Serve objects of at least this size from the memory-mapped cache file [default: 64KiB]
        #[arg(env = "STRAIGHTWAY_MMAP_THRESHOLD", value_name = "SIZE")]
        mmap_threshold: Option<String>, Live => node.zero_copy.mmap_threshold = parse_size(text)?,
        /// Allow sending with sendfile: yes or no [default: yes]
        #[arg(env = "STRAIGHTWAY_SENDFILE", value_name = "BOOL")]
        sendfile: Option<String>, Live => node.zero_copy.enable_sendfile = parse_bool(text)?,
        /// Choose between the ways to send bodies below 256 KiB by their measured costs: yes or no [default: yes]
        #[arg(env = "STRAIGHTWAY_ADAPTIVE", value_name = "BOOL")]
        adaptive: Option<String>, Live => node.zero_copy.adaptive = parse_bool(text)?,
        /// Verify objects up to this size completely before sending their first byte [default: 64MiB]
        #[arg(env = "STRAIGHTWAY_VERIFY_AHEAD", value_name = "SIZE")]
        verify_ahead: Option<String>, Restart => node.verify_ahead = size(text)?,
        /// Bytes per second at which all objects are verified; 0: only kept files, every two weeks [default: 0]
        #[arg(env = "STRAIGHTWAY_SCRUB_RATE", value_name = "SIZE")]
        scrub_rate: Option<String>, Restart => node.scrub_rate = size(text)?,
        /// File with the token that changing requests need, as a bearer token or as the password of any user
        #[arg(env = "STRAIGHTWAY_TOKEN_FILE", value_name = "FILE", id = "serve_token_file")]
        token_file: Option<String>, Live => node.token = Some(token_file::read(&parse_path(text))?),
        /// Certificate chain (PEM); the listeners of --listen and --s3 then accept TLS only
        #[arg(env = "STRAIGHTWAY_TLS_CERT", value_name = "FILE")]
        tls_cert: Option<String>, Live => tls_paths_mut(node).cert = parse_path(text),
        /// Private key (PEM) of the certificate
        #[arg(env = "STRAIGHTWAY_TLS_KEY", value_name = "FILE")]
        tls_key: Option<String>, Live => tls_paths_mut(node).key = parse_path(text),
        /// Allow listening beyond loopback without a token: yes or no [default: no]
        #[arg(env = "STRAIGHTWAY_INSECURE", value_name = "BOOL", num_args = 0..=1, default_missing_value = "yes")]
        insecure: Option<String>, Live => node.insecure = parse_bool(text)?,
        /// Network threads; 0: one per core [default: 0]
        #[arg(env = "STRAIGHTWAY_WORKERS", value_name = "N")]
        workers: Option<String>, Restart => node.workers = parse_count(text)?,
        /// Open data connections at a time; further ones wait [default: 10000]
        #[arg(env = "STRAIGHTWAY_MAX_CONNECTIONS", value_name = "N")]
        max_connections: Option<String>, Live => node.max_connections = parse_count(text)?,
        /// Close a connection whose transfer makes no progress for this long [default: 60s]
        #[arg(env = "STRAIGHTWAY_SEND_TIMEOUT", value_name = "DURATION")]
        send_timeout: Option<String>, Live => node.send_timeout = duration(text)?,
        /// Timeout for receiving the headers of a request [default: 15s]
        #[arg(env = "STRAIGHTWAY_HEADER_TIMEOUT", value_name = "DURATION")]
        header_timeout: Option<String>, Live => node.header_timeout = duration(text)?,
        /// Close a connection without a request after this time [default: 75s]
        #[arg(env = "STRAIGHTWAY_IDLE_TIMEOUT", value_name = "DURATION")]
        idle_timeout: Option<String>, Live => node.idle_timeout = duration(text)?,
        /// Time that running requests have to finish on SIGTERM [default: 30s]
        #[arg(env = "STRAIGHTWAY_DRAIN_TIMEOUT", value_name = "DURATION")]
        drain_timeout: Option<String>, Live => node.drain_timeout = duration(text)?,
        /// Name of the node in events [default: the host's name]
        #[arg(env = "STRAIGHTWAY_NODE_NAME", value_name = "NAME")]
        node_name: Option<String>, Restart => node.node_name = Some(text.trim_end_matches(['\r', '\n']).to_owned()),
        /// Memory for encoded events, which are kept for subscribers that resume [default: 64MiB]
        #[arg(env = "STRAIGHTWAY_FEED_HISTORY", value_name = "SIZE")]
        feed_history: Option<String>, Restart => node.feed.history_bytes = parse_size(text)?,
        /// Subscribers of the event feed at a time [default: 10000]
        #[arg(env = "STRAIGHTWAY_FEED_SUBSCRIBERS", value_name = "N")]
        feed_subscribers: Option<String>, Restart => node.feed.max_subscribers = parse_count(text)?,
        /// Time over which events are gathered into one write while many arrive [default: 2ms]
        #[arg(env = "STRAIGHTWAY_FEED_WINDOW", value_name = "DURATION")]
        feed_window: Option<String>, Restart => node.feed.flush_window = duration(text)?,
        /// Ping a subscriber after this much silence [default: 20s]
        #[arg(env = "STRAIGHTWAY_FEED_HEARTBEAT", value_name = "DURATION")]
        feed_heartbeat: Option<String>, Restart => node.feed.heartbeat = duration(text)?,
        /// Adapt the encoding of events to measurements: off, observe or on [default: on]
        #[arg(env = "STRAIGHTWAY_FEED_OPTIMIZER", value_name = "MODE")]
        feed_optimizer: Option<String>, Restart => node.optimizer = parse_choice_or_bool(text, "mode", OPTIMIZER_MODES, OptimizerMode::Off, Some(OptimizerMode::On))?,
        /// Older name of --allow-origin: web pages such as `https://tools.example`, comma-separated. --origin, in contrast, names servers
        /// to fetch from
        #[arg(env = "STRAIGHTWAY_ORIGINS", value_name = "PAGES")]
        origins: Option<String>, Live => node.origins = text.split(',').map(|page| page.trim().to_owned()).collect(),
        /// Log of requests on standard error: off, text or json [default: off]
        #[arg(env = "STRAIGHTWAY_ACCESS_LOG", value_name = "FORMAT")]
        access_log: Option<String>, Live => node.access_log = parse_choice_or_bool(text, "format", ACCESS_LOGS, AccessLog::Off, Some(AccessLog::Text))?,
        /// Start a new cluster, or continue as the member that the data directory names; prints a join ticket
        #[arg(env = "STRAIGHTWAY_CLUSTER", value_name = "BOOL", num_args = 0..=1, default_missing_value = "yes")]
        cluster: Option<String>, Restart => if parse_bool(text)? { enable_cluster(node, Start::First) },
        /// Join the cluster that issued this ticket; a node that has joined before continues as the same member
        #[arg(env = "STRAIGHTWAY_JOIN", value_name = "TICKET", hide_env_values = true)]
        join: Option<String>, Restart => enable_cluster(node, parse_join_ticket(text)?),
        /// UDP address for members of the cluster; with --cluster-peers also TCP [default: the data listener's address, port 8082 or any
        /// free port]
        #[arg(env = "STRAIGHTWAY_CLUSTER_LISTEN", value_name = "ADDR")]
        cluster_listen: Option<String>, Restart => if let Some(cluster) = &mut node.cluster { cluster.listen = parse_listener(text)? },
        /// Addresses under which other members reach this node; repeatable or comma-separated [default: the one it listens on]
        #[arg(env = "STRAIGHTWAY_CLUSTER_ADVERTISE", value_name = "ADDRS")]
        cluster_advertise: Option<String>, Restart => if let Some(cluster) = &mut node.cluster { cluster.advertise = text.split(',').map(parse_address).collect::<Result<_, _>>()? },
        /// Find members whose addresses have changed, and be found, by multicast on the local network [default: no]
        #[arg(env = "STRAIGHTWAY_CLUSTER_DISCOVER", value_name = "BOOL", num_args = 0..=1, default_missing_value = "yes")]
        cluster_discover: Option<String>, Restart => if let Some(cluster) = &mut node.cluster { cluster.discover = parse_bool(text)? },
        /// Replicas of each object of a PUT (never fewer than a majority), and of each kept file (as far as the voters have room) [default:
        /// 3]
        #[arg(env = "STRAIGHTWAY_COPIES", value_name = "N")]
        copies: Option<String>, Restart => if let Some(cluster) = &mut node.cluster { cluster.copies = parse_count(text)? },
        /// When a member has not answered for this long, recreate its replicas of objects and kept files on others, and remove it if it
        /// joined as a learner; 0: never, and no repair of uploaded objects at all [default: 10m]
        #[arg(env = "STRAIGHTWAY_REPAIR_AFTER", value_name = "DURATION")]
        repair_after: Option<String>, Restart => if let Some(cluster) = &mut node.cluster { cluster.repair_after = duration(text)? },
        /// Compress log entries that are sent to members with the same setting: no, zstd or lz4 [default: no]
        #[arg(env = "STRAIGHTWAY_CLUSTER_COMPRESS", value_name = "CODEC")]
        cluster_compress: Option<String>, Restart => if let Some(cluster) = &mut node.cluster { cluster.compress = parse_choice_or_bool(text, "codec", CODECS, None, None)? },
        /// Entries at which the log of changes is truncated; a member that was away for longer takes a snapshot [default: 10000]
        #[arg(env = "STRAIGHTWAY_LOG_ENTRIES", value_name = "N")]
        log_entries: Option<String>, Restart => if let Some(cluster) = &mut node.cluster { cluster.log_entries = parse_count(text)? as u64 },
        /// Directory for records of purges, pulls and disks, and for the key, log and catalogue of a cluster member [default: beside the
        /// cache file, ending in .data]
        #[arg(env = "STRAIGHTWAY_DATA_DIR", value_name = "DIR")]
        data_dir: Option<String>, Restart => node.data_dir = parse_path(text),
    }
    tables {}
}

impl ServeOptions {
    /// Parses and validates the options.
    pub fn settings(&self) -> Result<NodeSettings, ConfigError> {
        self.check_tls_pair()?;
        let mut settings = NodeSettings::default();
        read(Self::ALL, self, &mut settings)?;
        if self.data_dir.is_none() {
            let disks = self.cache.as_deref().and_then(|text| parse_disks(text).ok());
            settings.data_dir = disks
                .and_then(|disks| default_data_dir(&disks, settings.cluster.is_some()))
                .unwrap_or_else(|| settings.cache.with_extension("data"));
        }
        if self.size.as_ref().is_some_and(|text| text.contains(char::is_alphabetic)) {
            // Decimal units and fractions seldom give whole blocks. A plain number of bytes is taken as it is.
            settings.size -= settings.size % u64::from(settings.block_size.max(1));
        }
        Ok(settings)
    }

    fn check_tls_pair(&self) -> Result<(), ConfigError> {
        let (key, other) = match (&self.tls_cert, &self.tls_key) {
            (Some(_), None) => ("tls_key", "tls_cert"),
            (None, Some(_)) => ("tls_cert", "tls_key"),
            _ => return Ok(()),
        };
        Err(ConfigError::Value { key, message: format!("is missing beside {other}; give both") })
    }
}

fn tls_paths_mut(node: &mut NodeSettings) -> &mut TlsPaths {
    node.tls.get_or_insert_with(|| TlsPaths { cert: PathBuf::new(), key: PathBuf::new() })
}

fn enable_cluster(node: &mut NodeSettings, start: Start) {
    node.cluster = Some(ClusterSettings::new(start, &node.listen));
}

fn parse_join_ticket(text: &str) -> Result<Start, String> {
    let ticket = text.parse::<Ticket>().map_err(|error| error.to_string())?;
    Ok(Start::Join(Box::new(ticket)))
}

const IO_MODES: &[(&str, IoMode)] = &[
    ("auto", IoMode::Auto),
    ("standard", IoMode::Standard),
    ("io_uring", IoMode::IoUring),
    ("portable", IoMode::Portable),
];

const CODECS: &[(&str, Option<Compression>)] =
    &[("no", None), ("zstd", Some(Compression::Zstd)), ("lz4", Some(Compression::Lz4))];

const OPTIMIZER_MODES: &[(&str, OptimizerMode)] =
    &[("off", OptimizerMode::Off), ("observe", OptimizerMode::Observe), ("on", OptimizerMode::On)];

const ACCESS_LOGS: &[(&str, AccessLog)] =
    &[("off", AccessLog::Off), ("text", AccessLog::Text), ("json", AccessLog::Json)];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::file::ConfigFile;

    #[test]
    fn flags_override_the_file_and_the_file_overrides_defaults() {
        let text = "size = \"2GiB\"\nttl = \"5m\"\nworkers = 3\nsendfile = false";
        let file = ConfigFile::from_text(text).options;
        let flags = ServeOptions { size: Some("3GiB".into()), ..ServeOptions::default() };
        let settings = flags.over(file).settings().expect("good");
        assert_eq!((settings.size, settings.workers), (3 << 30, 3));
        assert_eq!(settings.ttl, std::time::Duration::from_mins(5));
        assert!(!settings.zero_copy.enable_sendfile);
        assert_eq!(settings.admin, NodeSettings::default().admin);
    }

    #[test]
    fn a_choice_that_can_be_off_takes_a_switch() {
        let read = |line: &str| {
            let file = ConfigFile::from_text(&format!("cluster = true\n{line}"));
            file.options.settings().ok().map(|settings| format!("{settings:?}"))
        };
        for (switch, name) in [
            ("access_log = false", "access_log = 'off'"),
            ("access_log = true", "access_log = 'text'"),
            ("feed_optimizer = false", "feed_optimizer = 'off'"),
            ("feed_optimizer = true", "feed_optimizer = 'on'"),
            ("cluster_compress = 'off'", "cluster_compress = 'no'"),
        ] {
            assert_eq!(read(switch), Some(read(name).expect(name)), "{switch}");
        }
        assert_eq!(read("cluster_compress = true"), None, "it names no codec");
    }

    #[test]
    fn half_a_tls_pair_is_refused() {
        let half = ServeOptions { tls_cert: Some("c.pem".into()), ..ServeOptions::default() };
        assert!(half.settings().is_err());
    }

    #[test]
    fn sizes_with_decimal_units_are_rounded_down_to_whole_blocks() {
        let size = |size: &str| {
            let options = ServeOptions { size: Some(size.into()), ..ServeOptions::default() };
            options.settings().expect("good").size
        };
        assert_eq!(size("1 GB"), 1_000_000_000 / 4096 * 4096);
        assert_eq!(size("4194305"), 4_194_305, "refused later, with its reason");
    }
}
