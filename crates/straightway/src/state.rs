//! The shared state of a running node: the cache, the limits, the counters.
pub(crate) mod addresses;
pub(crate) mod catalogue;
mod client_lists;
pub(crate) mod disk_space;
mod protocols;
mod recent;
pub(crate) mod reload;
mod slots;
pub(crate) mod warm_jobs;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use client_lists::ClientAllowlist;
use parking_lot::Mutex;
use straightway_artifacts::Artifacts;
use straightway_cluster::Cluster;

use crate::access_log::AccessLogger;
use crate::auth::Tokens;
use crate::certificate::ServedCertificate;
use crate::config::groups::{
    ConnectionLimits, ListenerSettings, RequestSettings, RoutingSettings, Settings,
};
use crate::config::readers::stricter_mirrors;
use crate::config::settings::{MoreSettings, NodeSettings, RouteSettings};
use crate::counters::{HttpStats, ServedStats, ThreadCounters};
use crate::deliveries::LingeringSockets;
use crate::feed::Feed;
use crate::objects::Objects;
use crate::rates::RateLimiter;
use crate::storage::{Disk, Storage};

pub(crate) use protocols::{EnabledProtocols, ProtocolTable};
pub(crate) use recent::CacheProblemCounts;
use recent::RecentCacheProblems;
use reload::ReloadHandle;
use slots::ConnectionSlots;
use straightway_proxy::{OriginClient, Proxy, Routes};

/// The state of a running node, which all connections share through an `Arc`.
#[derive(Debug)]
pub struct NodeState {
    pub(crate) storage: Storage,
    /// The URL of the data listener.
    pub(crate) url: String,
    pub(crate) addresses: addresses::NodeAddresses,
    /// The current TLS certificate, or `None` if the node does not use TLS.
    pub(crate) certificate: Option<ServedCertificate>,
    cluster: Option<Cluster>,
    /// True while this node, having just joined a cluster, is still copying its replicas of kept (eviction-protected) files. The node
    /// reports "not ready" meanwhile.
    pub(crate) is_copying_replicas: AtomicBool,
    pub(crate) tokens: Tokens,
    pub(crate) client_lists: ClientAllowlist,
    pub(crate) feed: Feed,
    pub(crate) access_logger: AccessLogger,
    /// The origins allowed by CORS on the data and admin listeners, in addition to the node's own origin.
    cors_origins: ArcSwap<Vec<String>>,
    /// Whether `cors_origins` has any entries. Checking this flag is cheaper than loading the list for each request.
    has_cors_origins: AtomicBool,
    limits: ArcSwap<ConnectionLimits>,
    /// Enforces the limit on open connections to the data listeners.
    pub(crate) connection_slots: ConnectionSlots,
    pub(crate) listeners: ListenerSettings,
    pub(crate) request_settings: RequestSettings,
    /// The store of uploaded objects, backed by the local cache or by the cluster.
    pub(crate) objects: Objects,
    /// The node's artifacts (such as models and images), and the keep records that protect them from eviction.
    pub(crate) artifacts: Arc<Artifacts>,
    /// The protocols (such as Bazel or `--web`) enabled for uploaded objects, by key prefix. `None` if no protocol is enabled.
    protocols: ArcSwapOption<ProtocolTable>,
    /// Whether `protocols` is set, so that most requests need not load it.
    has_protocols: AtomicBool,
    /// The caching proxy for requests that match a route. Created when the first route with an origin is configured.
    proxy: OnceLock<Arc<Proxy>>,
    /// The arguments of the last [`Self::set_routes`], because the routes in effect also depend on the tokens.
    configured_routes: Mutex<(Vec<RouteSettings>, Arc<rustls::ClientConfig>)>,
    /// The handle for requesting a reload of the settings.
    pub(crate) reload_handle: ReloadHandle,
    /// The rate limits for each client, if any.
    pub(crate) rate_limiter: Option<Box<RateLimiter>>,
    thread_counters: Box<[ThreadCounters]>,
    /// How long a connection stays open after its last response during graceful shutdown. Unset until shutdown begins.
    reuse_grace: OnceLock<Duration>,
    pub(crate) deliveries: LingeringSockets,
    pub(crate) recent_errors: RecentCacheProblems,
    /// The space for the data folder at the last check. Only members and nodes that take uploads of packages check it.
    pub(crate) data_folder_space: Mutex<Option<disk_space::DiskSpace>>,
    pub(crate) catalogue_rows: catalogue::CatalogueRowCache,
    pub(crate) warm_jobs: warm_jobs::WarmJobs,
    /// The runtime of the first network thread, which runs the requests that the node makes on its own behalf. Those tasks end with the
    /// thread.
    pub(crate) first_runtime: OnceLock<tokio::runtime::Handle>,
    started_at: Instant,
    boundary: BoundaryGenerator,
}

/// The components from which a node is built.
pub(crate) struct NodeParts {
    pub(crate) storage: Storage,
    pub(crate) url: String,
    pub(crate) addresses: addresses::NodeAddresses,
    pub(crate) certificate: Option<ServedCertificate>,
    pub(crate) cluster: Option<Cluster>,
    pub(crate) feed: Feed,
    pub(crate) access_logger: AccessLogger,
    /// The TLS client configuration for connections to origins.
    pub(crate) origin_tls: Arc<rustls::ClientConfig>,
    pub(crate) reload_handle: ReloadHandle,
    pub(crate) artifacts: Arc<Artifacts>,
}

impl NodeState {
    /// Creates the state for a node with `workers` network threads.
    pub(crate) fn new(parts: NodeParts, settings: Settings, workers: usize) -> Self {
        let NodeParts {
            storage,
            url,
            addresses,
            certificate,
            cluster,
            feed,
            access_logger,
            origin_tls,
            reload_handle,
            artifacts,
        } = parts;
        let Settings {
            listeners, requests: request_settings, storage: storage_settings, live, ..
        } = settings;
        let default_ttl = (!storage_settings.ttl.is_zero()).then_some(storage_settings.ttl);
        let objects = Objects::new(&storage, cluster.as_ref(), default_ttl);
        let node = Self {
            storage,
            url,
            addresses,
            certificate,
            cluster,
            is_copying_replicas: AtomicBool::new(false),
            tokens: Tokens::new(&live.access),
            client_lists: ClientAllowlist::default(),
            feed,
            access_logger,
            has_cors_origins: AtomicBool::new(!live.cors_origins.is_empty()),
            cors_origins: ArcSwap::from_pointee(live.cors_origins),
            limits: ArcSwap::from_pointee(live.limits),
            connection_slots: ConnectionSlots::new(live.limits.max_connections),
            rate_limiter: RateLimiter::new(&request_settings.client_limits),
            listeners,
            request_settings,
            objects,
            artifacts,
            protocols: ArcSwapOption::empty(),
            has_protocols: AtomicBool::new(false),
            proxy: OnceLock::new(),
            configured_routes: Mutex::new((Vec::new(), origin_tls.clone())),
            reload_handle,
            thread_counters: (0..workers.max(1)).map(|_| ThreadCounters::default()).collect(),
            reuse_grace: OnceLock::new(),
            deliveries: LingeringSockets::new(),
            recent_errors: RecentCacheProblems::default(),
            data_folder_space: Mutex::default(),
            catalogue_rows: catalogue::CatalogueRowCache::default(),
            warm_jobs: warm_jobs::WarmJobs::default(),
            first_runtime: OnceLock::new(),
            started_at: Instant::now(),
            boundary: BoundaryGenerator::new(),
        };
        node.set_protocols(&live.routing);
        node.client_lists.replace(&live.routing);
        node.set_routes(live.routing.routes, &origin_tls);
        node.artifacts.set_serve_without_majority(live.serve_without_majority);
        node
    }

    /// Replaces the routing table. `tls` is the client configuration for connections to the routes' origins.
    pub(crate) fn set_routes(&self, routes: Vec<RouteSettings>, tls: &Arc<rustls::ClientConfig>) {
        *self.configured_routes.lock() = (routes, tls.clone());
        self.apply_routes();
    }

    fn apply_routes(&self) {
        let (configured, tls) = &*self.configured_routes.lock();
        let mut routes = configured.clone();
        let has_origins = routes.iter().any(|route| !route.origins.is_empty());
        if !has_origins && self.proxy.get().is_none() {
            return;
        }
        let access = self.tokens.settings();
        for route in &mut routes {
            route.stricter_mirrors = stricter_mirrors(route, configured, &access);
            // A guess passes no check of tokens, so it could fetch what its client may not ask for.
            if let Some(mirror) = &mut route.mirror {
                mirror.fetch_ahead &= !self.tokens.has_mixed_rights(&route.path);
            }
        }
        let proxy = self.proxy.get_or_init(|| {
            let first_client = OriginClient::new(tls.clone());
            let other_clients = (1..self.thread_counters.len())
                .map(|_| first_client.for_another_thread())
                .collect::<Vec<_>>();
            let clients = std::iter::once(first_client).chain(other_clients).collect();
            let store = self.storage.responses().clone();
            Arc::new(Proxy::new(Routes::default(), store, clients, self.artifacts.membership()))
        });
        // Connect the artifacts before setting the routes, because the mirrors get their keys from the artifact ledger.
        self.artifacts.set_proxy(proxy);
        proxy.set_routes(routes, tls);
    }

    /// Applies the `web` and `protocol` settings of the node and its routes. They decide, by key, whether the node serves uploaded objects
    /// as a web server does, and whether it follows the rules of a build tool's remote cache (Bazel or Nx).
    pub(crate) fn set_protocols(&self, routing: &RoutingSettings) {
        let protocols = ProtocolTable::new(routing).map(Arc::new);
        let has_protocols = protocols.is_some();
        self.protocols.store(protocols);
        self.has_protocols.store(has_protocols, Ordering::Release);
    }

    /// Returns the protocols enabled for uploaded objects, by key prefix, or `None` if no protocol is enabled.
    pub(crate) fn protocols(&self) -> Option<Arc<ProtocolTable>> {
        if self.has_protocols.load(Ordering::Acquire) { self.protocols.load_full() } else { None }
    }

    /// Returns the protocols (such as Bazel or `--web`) enabled for the uploaded object under `key`.
    pub(crate) fn protocols_for(&self, key: &str) -> EnabledProtocols {
        self.protocols().map_or_default(|protocols| protocols.for_key(key))
    }

    /// Returns the caching proxy, or `None` if no route with an origin has been configured since startup.
    pub(crate) fn proxy(&self) -> Option<&Arc<Proxy>> {
        self.proxy.get()
    }

    /// The number of routes to origins.
    pub(crate) fn route_count(&self) -> usize {
        self.proxy().map_or(0, |proxy| proxy.routes.load().count_with_origins())
    }

    /// Returns the origins allowed by CORS, or `None` if the list is empty.
    pub(crate) fn cors_origins(&self) -> Option<Arc<Vec<String>>> {
        if self.has_cors_origins.load(Ordering::Acquire) {
            Some(self.cors_origins.load_full())
        } else {
            None
        }
    }

    /// Replaces the list of origins allowed by CORS.
    pub(crate) fn set_cors_origins(&self, cors_origins: Vec<String>) {
        let has_cors_origins = !cors_origins.is_empty();
        self.cors_origins.store(Arc::new(cors_origins));
        self.has_cors_origins.store(has_cors_origins, Ordering::Release);
    }

    /// Replaces the node's tokens and private paths with the values in `settings` and `extra_settings`. Requests that are already
    /// authorized continue.
    pub fn swap_tokens(&self, settings: &NodeSettings, extra_settings: &MoreSettings) {
        self.tokens.replace(&Settings::new(settings.clone(), extra_settings.clone()).live.access);
        self.apply_routes();
    }

    /// Returns the current connection limits and timeouts.
    pub(crate) fn limits(&self) -> ConnectionLimits {
        **self.limits.load()
    }

    /// Replaces the connection limits and timeouts. The new values also apply to open connections.
    pub(crate) fn set_limits(&self, limits: ConnectionLimits) {
        self.limits.store(Arc::new(limits));
        self.connection_slots.set_limit(limits.max_connections);
    }

    /// Returns the cache that the node serves from. With several disks, this is only the first disk, and the caller must not modify it.
    pub fn cache(&self) -> &Disk {
        self.storage.first_disk()
    }

    /// The cluster that the node is a member of.
    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    /// The counters of one network thread.
    pub(crate) fn thread_counters(&self, worker: usize) -> &ThreadCounters {
        &self.thread_counters[worker % self.thread_counters.len()]
    }

    /// The counters of each network thread.
    pub(crate) fn all_thread_counters(&self) -> &[ThreadCounters] {
        &self.thread_counters
    }

    /// The HTTP counters, added up over the network threads.
    pub fn http_stats(&self) -> HttpStats {
        let mut total = HttpStats::default();
        for counters in &self.thread_counters {
            counters.add_to(&mut total);
        }
        total
    }

    /// The counters of proxied requests, added up over the network threads.
    pub(crate) fn served_stats(&self) -> ServedStats {
        let mut total = ServedStats::default();
        for counters in &self.thread_counters {
            counters.add_served_to(&mut total);
        }
        if let Some(proxy) = self.proxy() {
            proxy.add_counts_to(&mut total.origins);
        }
        total
    }

    /// Nanoseconds since the node started.
    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// The time since the node started.
    pub(crate) fn uptime(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Whether the node is shutting down.
    pub fn is_draining(&self) -> bool {
        self.reuse_grace.get().is_some()
    }

    /// Returns how long a connection stays open after its last response during graceful shutdown, or `None` if the node is not shutting
    /// down.
    pub(crate) fn reuse_grace(&self) -> Option<Duration> {
        self.reuse_grace.get().copied()
    }

    pub(crate) fn start_draining(&self, reuse_grace: Duration) {
        self.reuse_grace.get_or_init(|| reuse_grace);
    }

    /// Generates a new boundary string for a multipart response.
    pub(crate) fn next_boundary(&self) -> String {
        self.boundary.next()
    }
}

/// Generates multipart boundaries from a random value and a counter. The random part keeps an uploader from embedding a boundary in an
/// object.
#[derive(Debug)]
struct BoundaryGenerator {
    random: u64,
    count: AtomicU64,
}

impl BoundaryGenerator {
    fn new() -> Self {
        let mut bytes = [0; 8];
        // If the system has no random source, fall back to the process ID and a stack address, which are still hard to guess.
        let random = match getrandom::fill(&mut bytes) {
            Ok(()) => u64::from_le_bytes(bytes),
            Err(_) => u64::from(std::process::id()) ^ (&raw const bytes).addr() as u64,
        };
        Self { random, count: AtomicU64::new(0) }
    }

    fn next(&self) -> String {
        format!("straightway-{:016x}-{:x}", self.random, self.count.fetch_add(1, Ordering::Relaxed))
    }
}
