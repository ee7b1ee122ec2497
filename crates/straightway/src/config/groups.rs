//! The settings as the program uses them, grouped by subject.
//!
//! This module converts the public [`NodeSettings`] and [`MoreSettings`] into these groups. The conversion destructures both structs, so a
//! new field causes a compile error until it is handled here. A configuration reload replaces only [`LiveSettings`].
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use straightway_cache::{IoMode, ZeroCopyConfig};
use straightway_cluster::Start;
use straightway_codec::OptimizerMode;
use straightway_proxy::PublicUrl;
use straightway_proxy::route::{NoProxy, OutgoingProxy, RouteTls};

use super::settings::{
    AccessLog, ClientLimits, ClusterSettings, DiskSettings, KeptHeaders, MoreSettings, Network,
    NodeSettings, PathPrefix, PeerSettings, Protocol, ProxyPeers, RouteSettings, ServedHost,
    TlsPaths, TokenAccess, TokenSettings,
};
use crate::feed::FeedLimits;

/// All checked settings of a node. The fields of the groups are documented in [`NodeSettings`] and [`MoreSettings`].
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) listeners: ListenerSettings,
    pub(crate) requests: RequestSettings,
    pub(crate) storage: StorageSettings,
    pub(crate) events: EventSettings,
    /// The cluster settings, or `None` if no cluster is configured.
    pub(crate) cluster: Option<ClusterSettings>,
    pub(crate) peers: PeerSettings,
    pub(crate) live: LiveSettings,
}

/// Where the node listens, and how it takes connections.
#[derive(Debug, Clone)]
pub(crate) struct ListenerSettings {
    pub(crate) data: Vec<SocketAddr>,
    /// Addresses of additional client-facing listeners that never use TLS.
    pub(crate) plain_data: Vec<SocketAddr>,
    pub(crate) admin: SocketAddr,
    pub(crate) admin_tls: Option<SocketAddr>,
    pub(crate) monitor: Option<SocketAddr>,
    pub(crate) s3: Option<SocketAddr>,
    /// Number of network threads, or 0 for one per core.
    pub(crate) workers: usize,
    pub(crate) http1_only: bool,
    pub(crate) proxy_protocol: Vec<ProxyPeers>,
}

/// Settings for handling requests: host names, stored headers, trusted proxies and rate limits.
#[derive(Debug, Clone)]
pub(crate) struct RequestSettings {
    pub(crate) hosts: Vec<ServedHost>,
    pub(crate) host_ports: Vec<(ServedHost, u16)>,
    pub(crate) public_url: Option<PublicUrl>,
    pub(crate) keep_headers: KeptHeaders,
    pub(crate) trust_proxy: Vec<Network>,
    pub(crate) client_limits: ClientLimits,
}

/// Settings for the cache's disks and for the data directory.
#[derive(Debug, Clone)]
pub(crate) struct StorageSettings {
    /// The first cache file or block device.
    pub(crate) path: PathBuf,
    /// All cache files and block devices.
    pub(crate) disks: Vec<DiskSettings>,
    /// The size of the cache in bytes, or `None` to keep the size of an existing cache.
    pub(crate) size: Option<u64>,
    /// The cache size as a percentage of the free disk space. An alternative to `size`.
    pub(crate) size_percent: Option<u8>,
    pub(crate) io: IoMode,
    pub(crate) format: bool,
    pub(crate) block_size: u32,
    pub(crate) ttl: Duration,
    pub(crate) max_object: Option<u64>,
    pub(crate) index_memory: Option<u64>,
    pub(crate) catalogue_memory: Option<u64>,
    pub(crate) verify_ahead: u64,
    pub(crate) scrub_rate: u64,
    pub(crate) data_dir: PathBuf,
}

/// Settings for the event feed and for logging.
#[derive(Debug, Clone)]
pub(crate) struct EventSettings {
    pub(crate) node_name: Option<String>,
    pub(crate) feed: FeedLimits,
    pub(crate) optimizer: OptimizerMode,
    pub(crate) json_log: bool,
}

/// The settings that a reload can change. `node/reload.rs` destructures this struct without `..`, so that a new field cannot be overlooked.
#[derive(Debug, Clone)]
pub(crate) struct LiveSettings {
    pub(crate) access: AccessSettings,
    /// The origins of the web pages that may call the node from a browser (CORS), such as `https://tools.example`.
    pub(crate) cors_origins: Vec<String>,
    pub(crate) routing: RoutingSettings,
    pub(crate) limits: ConnectionLimits,
    pub(crate) certificate: Option<TlsPaths>,
    pub(crate) zero_copy: ZeroCopyConfig,
    pub(crate) memory: Option<u64>,
    pub(crate) access_log: AccessLog,
    pub(crate) serve_without_majority: bool,
}

/// Access control settings.
#[derive(Debug, Clone, Default)]
pub(crate) struct AccessSettings {
    /// All access tokens, including the admin token from `token_file`.
    pub(crate) tokens: Vec<TokenSettings>,
    pub(crate) private_paths: Vec<PathPrefix>,
    pub(crate) insecure: bool,
}

/// The routes, the allowed client networks, and the settings for serving uploaded objects.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoutingSettings {
    pub(crate) routes: Vec<RouteSettings>,
    pub(crate) web: bool,
    pub(crate) protocol: Option<Protocol>,
    pub(crate) allow_clients: Vec<Network>,
}

/// Connection timeouts, and the maximum number of connections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionLimits {
    pub(crate) header_timeout: Duration,
    pub(crate) idle_timeout: Duration,
    pub(crate) send_timeout: Duration,
    pub(crate) drain_timeout: Duration,
    pub(crate) max_connections: usize,
}

/// Applies the node-wide `proxy`, `no_proxy` and `fill_connections` settings to routes that do not set them.
fn with_defaults(
    mut routes: Vec<RouteSettings>,
    proxy: Option<&Arc<OutgoingProxy>>,
    no_proxy: &[NoProxy],
    fill_connections: Option<usize>,
) -> Vec<RouteSettings> {
    for route in &mut routes {
        route.proxy = route.proxy.take().or_else(|| proxy.cloned());
        route.no_proxy.get_or_insert_with(|| no_proxy.to_vec());
        route.fill_connections = route.fill_connections.or(fill_connections);
    }
    routes
}

/// Applies the node-wide `origin_ca_file` to routes that do not set `ca_file`.
fn with_default_ca(
    mut routes: Vec<RouteSettings>,
    default_tls: Option<&Arc<RouteTls>>,
) -> Vec<RouteSettings> {
    let Some(default_tls) = default_tls else { return routes };
    for route in routes.iter_mut().filter(|route| !route.origins.is_empty()) {
        route.tls = Some(match route.tls.take() {
            Some(route_tls) => route_tls.with_default_ca(default_tls).map_or(route_tls, Arc::new),
            None => Arc::clone(default_tls),
        });
    }
    routes
}

/// Applies the node-wide `allow_clients` to routes that do not set it.
fn with_default_clients(mut routes: Vec<RouteSettings>, clients: &[Network]) -> Vec<RouteSettings> {
    for route in routes.iter_mut().filter(|_| !clients.is_empty()) {
        route.allow_clients.get_or_insert_with(|| clients.iter().map(Network::addresses).collect());
    }
    routes
}

impl Settings {
    /// Converts the two public settings structs to the internal form, which is grouped by subject.
    #[expect(
        clippy::too_many_lines,
        reason = "a line for each setting, so that the compiler asks for a new one"
    )]
    pub(crate) fn new(node: NodeSettings, more: MoreSettings) -> Self {
        let NodeSettings {
            listen,
            admin,
            cache,
            size,
            io,
            token,
            tls,
            insecure,
            format,
            block_size,
            ttl,
            max_object,
            zero_copy,
            verify_ahead,
            scrub_rate,
            workers,
            send_timeout,
            header_timeout,
            idle_timeout,
            drain_timeout,
            max_connections,
            data_dir,
            cluster,
            node_name,
            feed,
            optimizer,
            origins,
            access_log,
        } = node;
        let MoreSettings {
            listen_plain,
            admin_tls,
            monitor,
            s3,
            http1_only,
            hosts,
            host_ports,
            public_url,
            keep_headers,
            keep_size,
            size_percent,
            mut disks,
            memory,
            index_memory,
            catalogue_memory,
            peers,
            serve_without_majority,
            routes,
            offline,
            web,
            protocol,
            allow_origins,
            json_log,
            tokens,
            private: private_paths,
            allow_clients,
            proxy_protocol,
            trust_proxy,
            client_limits,
            proxy,
            no_proxy,
            fill_connections,
            origin_tls,
        } = more;
        let routes = with_defaults(routes, proxy.as_ref(), &no_proxy, fill_connections);
        let routes = apply_offline(with_default_ca(routes, origin_tls.as_ref()), offline);
        let routes = with_default_clients(routes, &allow_clients);
        let admin_token = token.map(|secret| TokenSettings::new(secret, TokenAccess::Admin));
        let tokens = admin_token.into_iter().chain(tokens).collect();
        // Merge the two lists of CORS origins. The wildcard `*` is valid only in `--allow-origin`, so drop it from the older `--origins`.
        let cors_origins =
            origins.into_iter().filter(|origin| origin != "*").chain(allow_origins).collect();
        let cluster = cluster.or_else(|| {
            (!peers.names.is_empty()).then(|| ClusterSettings::new(Start::First, &listen))
        });
        if disks.is_empty() {
            disks.push(DiskSettings { path: cache.clone(), size: None });
        }
        Self {
            listeners: ListenerSettings {
                data: listen,
                plain_data: listen_plain,
                admin,
                admin_tls,
                monitor,
                s3,
                workers,
                http1_only,
                proxy_protocol,
            },
            requests: RequestSettings {
                hosts,
                host_ports,
                public_url,
                keep_headers,
                trust_proxy,
                client_limits,
            },
            storage: StorageSettings {
                path: cache,
                disks,
                size: (!keep_size).then_some(size),
                size_percent,
                io,
                format,
                block_size,
                ttl,
                max_object,
                index_memory,
                catalogue_memory,
                verify_ahead,
                scrub_rate,
                data_dir,
            },
            events: EventSettings { node_name, feed, optimizer, json_log },
            cluster,
            peers,
            live: LiveSettings {
                access: AccessSettings { tokens, private_paths, insecure },
                cors_origins,
                routing: RoutingSettings { routes, web, protocol, allow_clients },
                limits: ConnectionLimits {
                    header_timeout,
                    idle_timeout,
                    send_timeout,
                    drain_timeout,
                    max_connections,
                },
                certificate: tls,
                zero_copy,
                memory,
                access_log,
                serve_without_majority,
            },
        }
    }
}

impl RoutingSettings {
    /// Whether any requests go to an origin.
    pub(crate) fn has_origins(&self) -> bool {
        self.routes.iter().any(|route| !route.origins.is_empty())
    }

    /// Returns an error message if a mirror lacks its origin URL. This is checked after all settings are merged, because an offline node
    /// needs no URL.
    pub(crate) fn missing_url_error(&self) -> Option<String> {
        self.routes.iter().find_map(RouteSettings::missing_url)
    }
}

fn apply_offline(mut routes: Vec<RouteSettings>, is_offline: bool) -> Vec<RouteSettings> {
    for route in routes.iter_mut().filter(|_| is_offline) {
        route.offline = true;
        route.policy.stale_if_error = Duration::MAX;
    }
    routes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::options::{self, MoreOptions, ServeOptions};

    /// Each setting accepts one of these texts, and changes by it.
    const SAMPLES: &[&str] = &[
        "yes",
        "no",
        "7",
        "127.0.0.1:9",
        "http://b",
        "/a/",
        "json",
        "nx",
        "10/s",
        "10.0.0.0/8",
        "off",
        "portable",
        "zstd",
        "go=http://b",
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/tls-cert.pem"),
    ];

    /// The live settings and all others, as text, of a member with an origin and a certificate. `None`: the change is refused.
    fn groups(change: Option<(&str, &str)>) -> Option<(String, String)> {
        let mut text = toml::toml! {
            cluster = "yes"
            origin = "http://a"
            tls_cert = "cert"
            tls_key = "key"
        };
        text.extend(change.map(|(key, value)| (key.to_owned(), value.into())));
        let more: MoreOptions = text.clone().try_into().expect("options");
        text.retain(|key, _| ServeOptions::ALL.iter().any(|setting| setting.key == key));
        let node: ServeOptions = text.try_into().expect("options");
        let Settings { listeners, requests, storage, events, cluster, peers, live } =
            Settings::new(node.settings().ok()?, more.settings().ok()?);
        let others = (listeners, requests, storage, events, cluster, peers);
        Some((format!("{live:?}"), format!("{others:?}")))
    }

    #[test]
    fn a_setting_is_declared_live_if_and_only_if_it_is_in_the_live_group() {
        let token = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&token, "s3cret".repeat(6)).expect("written");
        let samples = [SAMPLES, &[token.path().to_str().expect("text")]].concat();
        let before = groups(None).expect("good");
        // Tables have no text, and only a running cluster makes a ticket.
        let has_sample = |key: &&str| !matches!(*key, "route" | "token" | "join");
        for key in options::keys().into_iter().filter(has_sample) {
            let mut changed = samples.iter().filter_map(|sample| groups(Some((key, sample))));
            let after = changed.find(|after| *after != before);
            let after = after.unwrap_or_else(|| panic!("no sample changes {key}; add one"));
            let is_live = options::is_reloadable(key);
            assert_eq!((after.0 != before.0, after.1 != before.1), (is_live, !is_live), "{key}");
        }
    }
}
