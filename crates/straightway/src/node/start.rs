//! The composition root: builds a node from checked settings, and takes it down again.
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use futures_util::future::{self, FutureExt as _, OptionFuture};
use straightway_artifacts::cluster::{ClusterLink, ReplicationSettings};
use straightway_artifacts::{Artifacts, KeepError, MemberFolder, SiteLedger};
use straightway_cache::{CacheError, CacheInfo, MemoryStats, Observer};
use straightway_cluster::Cluster;
use straightway_proxy::PublicUrl;
use straightway_proxy::tls_config;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use super::checks::{check_admin_certificate, check_data_dir, check_exposure};
use super::error::NodeError;
use super::first_share::InitialReplication;
use super::member::{ClusterRuntime, Membership, cluster_config, join, limit_catalogue};
use super::names::{host_name, public_url, url};
use super::reload::Reloader;
use super::sockets::{EarlyListeners, ListeningSockets, bound_address};
use crate::access_log::AccessLogger;
use crate::admin::AdminServer;
use crate::artifacts::pulls::PullCountSaver;
use crate::boxed;
use crate::config::groups::{ListenerSettings, LiveSettings, Settings};
use crate::config::settings::{MoreSettings, NodeSettings};
use crate::config::sources::ConfigSources;
use crate::feed::{Feed, FeedError};
use crate::objects::CacheEvents;
use crate::objects::cluster::{ClusterObserver, RaftLink, check_keeps, warn_if_former_member};
use crate::server::DataServer;
use crate::server::inherited::InheritedSockets;
use crate::server::listen::DataListener;
use crate::server::tls::{LoadedCertificate, RenewableCertificate};
use crate::state::addresses::NodeAddresses;
use crate::state::reload::ReloadHandle;
use crate::state::{NodeParts, NodeState};
use crate::storage::Storage;

/// Information about a running node.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Ready {
    /// The bound addresses of the data listeners. A configured port 0 is replaced by the actual port.
    pub data: Vec<SocketAddr>,
    /// The URL that clients should be configured with.
    pub(crate) public_url: Option<PublicUrl>,
    /// The address of the admin listener.
    pub admin: SocketAddr,
    /// The address of the admin listener with TLS.
    pub(crate) admin_tls: Option<SocketAddr>,
    /// The address of the monitoring listener, which serves only health checks and metrics.
    pub(crate) monitor: Option<SocketAddr>,
    /// The S3 listener, which speaks TLS if the data listeners do.
    pub(crate) s3: Option<SocketAddr>,
    /// Whether the data listeners speak TLS.
    pub tls: bool,
    /// The addresses of the additional data listeners that never use TLS.
    pub plain: Vec<SocketAddr>,
    /// The number of network threads.
    pub workers: usize,
    /// Properties of the cache file and the system. With several disks, sizes are sums.
    pub cache: CacheInfo,
    /// The number of disks in use.
    pub(crate) disk_count: usize,
    /// The state of the in-memory cache for large bodies at startup.
    pub memory: MemoryStats,
    /// The cluster that the node is a member of.
    pub cluster: Option<Membership>,
}

/// A running node. If it is dropped without [`Node::stop`], its threads keep running until the process exits.
#[derive(Debug)]
pub struct Node {
    state: Arc<NodeState>,
    ready: Ready,
    pub(super) data_server: DataServer,
    admin_server: AdminServer,
    /// The background task that refetches kept files after they are lost.
    keep_task: JoinHandle<()>,
    saved_tables: Option<PullCountSaver>,
    /// The runtime of the cluster's connections.
    cluster_runtime: Option<ClusterRuntime>,
}

/// Additional startup options for a node that runs as a standalone process.
#[derive(Debug, Default)]
pub(super) struct LaunchOptions {
    /// The sources from which a reload reads the configuration, and the configuration as it was at startup. A reload uses the latter to
    /// detect changes.
    pub(super) sources: Option<(ConfigSources, toml::Table)>,
    pub(super) inherited_sockets: InheritedSockets,
}

impl Node {
    /// Opens the cache and starts to serve.
    pub async fn start(settings: NodeSettings) -> Result<Self, NodeError> {
        Self::start_with(settings, MoreSettings::default()).await
    }

    /// Opens the cache and starts serving. Unlike [`Self::start`], also takes `extra_settings`.
    pub async fn start_with(
        settings: NodeSettings,
        extra_settings: MoreSettings,
    ) -> Result<Self, NodeError> {
        Box::pin(Self::start_from(
            Settings::new(settings, extra_settings),
            LaunchOptions::default(),
        ))
        .await
    }

    /// Opens the cache and starts serving. `launch` supplies the configuration sources for reloads, and any sockets inherited from a
    /// service manager.
    pub(super) async fn start_from(
        mut settings: Settings,
        launch: LaunchOptions,
    ) -> Result<Self, NodeError> {
        let LaunchOptions { sources, inherited_sockets } = launch;
        let sockets = ListeningSockets::adopt(inherited_sockets, &mut settings.listeners)?;
        let Settings { listeners, storage: storage_settings, events, live, .. } = &settings;
        check_exposure(listeners, &live.access)?;
        raise_open_file_limit();
        let NodeTls { renewable_cert, acceptor, admin_acceptor } = NodeTls::load(listeners, live)?;
        let certificate = renewable_cert.as_deref().map(RenewableCertificate::served);
        let is_encrypted = acceptor.is_some();
        let members_use_tls = settings.cluster.is_some() && is_encrypted;
        let origin_tls = tls_config(&live.routing.routes, members_use_tls)
            .map_err(|error| NodeError::Origins(Box::new(error)))?;
        // Bind the ports first, so that a port conflict fails early. Opening the cache may take seconds and may format a file.
        let ListeningSockets { data, plain, admin, admin_tls, s3 } =
            sockets.open(listeners).await?;
        let early_listeners = EarlyListeners::begin(admin, listeners).await?;
        let feed_error = |error: FeedError| NodeError::Feed(Box::new(error));
        let node_name = events.node_name.clone().unwrap_or_else(host_name);
        let feed = Feed::start(node_name, events.feed, events.optimizer).map_err(feed_error)?;
        let data_addresses = data.iter().map(bound_address).collect::<Result<Vec<_>, _>>()?;
        let plain_addresses = plain.iter().map(bound_address).collect::<Result<Vec<_>, _>>()?;
        let observer = ClusterObserver::new(feed.observer(), certificate.clone());
        let storage = open_observed_storage(&settings, &feed, &observer).await?;
        let config_sources = sources.as_ref().map(|(sources, _)| sources);
        let ledger = open_ledger(&settings, &storage, config_sources).await?;
        let joined_cluster = match &settings.cluster {
            Some(cluster) => {
                observer.member.set_ledger(&ledger);
                let config = cluster_config(&settings, cluster, &data_addresses, is_encrypted);

                let joined_cluster = join(config, &settings, &storage, &observer).await?;
                let (_, (cluster, _)) = &joined_cluster;
                limit_catalogue(cluster, storage_settings.catalogue_memory, &storage);
                Some(joined_cluster)
            }
            None => None,
        };
        let (cluster_runtime, joined_cluster) = joined_cluster.unzip();
        let (cluster, membership) = joined_cluster.unzip();
        let workers = network_threads(listeners.workers);
        let access_logger = access_logger(&settings)?;
        let (reload_handle, reload_requests) = ReloadHandle::new(config_sources.cloned());
        let mut bound_listeners = listeners.clone();
        bound_listeners.data.clone_from(&data_addresses);
        bound_listeners.plain_data.clone_from(&plain_addresses);
        let addresses = NodeAddresses::new(config_sources, &bound_listeners, is_encrypted);
        let reloader = Reloader::new(sources, renewable_cert, bound_listeners, &settings);
        let url = url(&data_addresses, is_encrypted);
        let first_share = InitialReplication::begin_if_needed(&settings, &storage);
        let artifacts = open_artifacts(&settings, &storage, ledger, cluster.as_ref()).await?;
        observer.member.set_artifacts(&artifacts);
        let parts = NodeParts {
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
        };
        let (admin_listener, monitor) = early_listeners.into_sockets().await?;
        let data_dir = settings.storage.data_dir.clone();
        let state = Arc::new(NodeState::new(parts, settings, workers));
        let saved_tables = open_tables(&state, &data_dir).await;
        let ready = Ready {
            public_url: public_url(&state, data_addresses.first().or(plain_addresses.first())),
            data: data_addresses,
            admin: bound_address(&admin_listener)?,
            admin_tls: admin_tls.as_ref().map(bound_address).transpose()?,
            monitor: monitor.as_ref().map(bound_address).transpose()?,
            s3: s3.as_ref().map(bound_address).transpose()?,
            tls: is_encrypted,
            plain: plain_addresses,
            workers,
            cache: state.storage.info(),
            disk_count: working_disks(&state.storage),
            memory: state.storage.memory_stats(),
            cluster: membership,
        };
        let listeners = data_listeners(data, plain, s3, is_encrypted);
        let data_server = DataServer::start(&state, listeners, acceptor.as_ref(), workers)
            .map_err(|source| NodeError::System { what: "a network thread", source })?;
        let first_share = OptionFuture::from(first_share.map(|share| share.copy(state.clone())));
        let admin_server =
            AdminServer::start(&state, admin_listener, admin_tls.zip(admin_acceptor), monitor);
        boxed::spawn(reloader.run(Arc::downgrade(&state), reload_requests));
        let keep_task =
            boxed::spawn(future::join(state.artifacts.clone().maintain(), first_share).map(drop));
        state.artifacts.keeps.status.wait_for_first_scan().await;
        Ok(Self {
            state,
            ready,
            data_server,
            admin_server,
            keep_task,
            saved_tables,
            cluster_runtime,
        })
    }

    /// Returns the information collected at startup, such as the listener addresses.
    pub fn ready(&self) -> &Ready {
        &self.ready
    }

    /// The node's shared state, including the cache and the counters.
    pub fn state(&self) -> &Arc<NodeState> {
        &self.state
    }

    /// Shuts the node down gracefully: stops accepting connections, waits up to the drain timeout for running requests, and closes the
    /// cache.
    pub async fn stop(self) -> Result<(), NodeError> {
        Box::pin(self.stop_with(Duration::ZERO)).await
    }

    /// Shuts the node down gracefully. A keep-alive connection may send one more request until it has been idle for `reuse_grace`, which is
    /// capped at half the drain timeout.
    pub(super) async fn stop_with(self, reuse_grace: Duration) -> Result<(), NodeError> {
        self.keep_task.abort();
        let started_at = Instant::now();
        let drain_timeout = self.state.limits().drain_timeout;
        let time_left = || drain_timeout.saturating_sub(started_at.elapsed());
        self.data_server.stop(reuse_grace.min(drain_timeout / 2)).await;
        self.state.deliveries.finish(time_left()).await;
        if let Some(saved_tables) = self.saved_tables {
            saved_tables.close().await;
        }
        if let Some(cluster) = self.state.cluster() {
            cluster.stop().await;
        }
        drop(self.cluster_runtime);
        let state = self.state.clone();
        // Stopping the event feed disconnects its subscribers, which blocks for up to a second.
        drop(tokio::task::spawn_blocking(move || state.feed.stop()).await);
        self.admin_server.stop().await;
        self.state.artifacts.confirmer.write_notes().await;
        self.state.deliveries.finish(time_left()).await;
        self.state
            .storage
            .close()
            .await
            .map_err(|source| NodeError::Cache { act: "closed", source })
    }
}

/// Opens the cache. A cluster member reports its changes to `cluster_observer`, and a single node straight to `feed`.
async fn open_observed_storage(
    settings: &Settings,
    feed: &Feed,
    cluster_observer: &Arc<ClusterObserver>,
) -> Result<Storage, NodeError> {
    let is_member = settings.cluster.is_some();
    // Before the other disks are opened, because they would record the missing one as outdated.
    check_data_dir(&settings.storage, is_member)?;
    if is_member {
        return open_storage(settings, cluster_observer.clone()).await;
    }
    let storage = open_storage(settings, Arc::new(CacheEvents::new(feed.observer()))).await?;
    warn_if_former_member(&storage, &settings.storage.data_dir).await;
    Ok(storage)
}

/// The node's certificate and the acceptors that serve it. All are `None` on a node without TLS.
struct NodeTls {
    renewable_cert: Option<Arc<RenewableCertificate>>,
    acceptor: Option<TlsAcceptor>,
    /// It offers no HTTP/2, which cannot upgrade a connection.
    admin_acceptor: Option<TlsAcceptor>,
}

impl NodeTls {
    fn load(listeners: &ListenerSettings, live: &LiveSettings) -> Result<Self, NodeError> {
        check_admin_certificate(listeners, live)?;
        let loaded = live.certificate.as_ref().map(LoadedCertificate::read).transpose();
        let renewable_cert = loaded.map_err(NodeError::Tls)?.map(RenewableCertificate::new);
        let acceptor_for = |http1_only| {
            let acceptor = renewable_cert.as_ref().map(|cert| cert.acceptor(http1_only));
            acceptor.transpose().map_err(NodeError::Tls)
        };
        let acceptor = acceptor_for(listeners.http1_only)?;
        let admin_acceptor = acceptor_for(true)?;
        Ok(Self { renewable_cert, acceptor, admin_acceptor })
    }
}

fn working_disks(storage: &Storage) -> usize {
    storage.disk_reports().iter().filter(|disk| disk.fault.is_none()).count()
}

async fn open_storage(
    settings: &Settings,
    observer: Arc<dyn Observer>,
) -> Result<Storage, NodeError> {
    let opened = Storage::open_files(settings, observer).boxed().await;
    opened.map_err(|source| NodeError::Cache { act: "opened", source })
}

async fn open_ledger(
    settings: &Settings,
    storage: &Storage,
    sources: Option<&ConfigSources>,
) -> Result<Arc<SiteLedger>, NodeError> {
    let storage_settings = &settings.storage;
    let folder = settings.cluster.as_ref().map(|_| MemberFolder {
        path: storage_settings.data_dir.clone(),
        is_cache_given_up: storage_settings.format,
    });
    let ledger =
        SiteLedger::open(storage.keep_storage(), folder.as_ref()).await.map_err(ledger_failure)?;
    let mut note_folders = vec![storage_settings.data_dir.clone()];
    note_folders.extend(sources.and_then(ConfigSources::state_folder));
    ledger.read_notes(note_folders).await;
    Ok(ledger)
}

fn network_threads(configured_threads: usize) -> usize {
    if configured_threads == 0 {
        available_parallelism().map_or(1, usize::from)
    } else {
        configured_threads
    }
}

fn access_logger(settings: &Settings) -> Result<AccessLogger, NodeError> {
    let logger = AccessLogger::default();
    logger
        .set_format(settings.live.access_log)
        .map_err(|source| NodeError::System { what: "a thread for the access log", source })?;
    Ok(logger)
}

fn data_listeners(
    data: Vec<TcpListener>,
    plain: Vec<TcpListener>,
    s3: Option<TcpListener>,
    is_encrypted: bool,
) -> Vec<DataListener> {
    let data = data.into_iter().map(|socket| DataListener { socket, is_encrypted, is_s3: false });
    let plain =
        plain.into_iter().map(|socket| DataListener { socket, is_encrypted: false, is_s3: false });
    let s3 = s3.map(|socket| DataListener { socket, is_encrypted, is_s3: true });
    data.chain(plain).chain(s3).collect()
}

fn ledger_failure(error: KeepError) -> NodeError {
    match error {
        KeepError::Cache(source) => NodeError::Cache { act: "purged", source },
        error => NodeError::Cache {
            act: "opened",
            source: CacheError::KeepsAtStake { reason: error.to_string() },
        },
    }
}

async fn open_artifacts(
    settings: &Settings,
    storage: &Storage,
    ledger: Arc<SiteLedger>,
    cluster: Option<&Cluster>,
) -> Result<Arc<Artifacts>, NodeError> {
    let mut link: Option<Arc<dyn ClusterLink>> = None;
    if let Some((cluster, cluster_settings)) = cluster.zip(settings.cluster.as_ref()) {
        check_keeps(cluster, storage, &settings.storage).await.map_err(NodeError::Cluster)?;
        let replication = ReplicationSettings {
            copies: cluster_settings.copies,
            repair_after: cluster_settings.repair_after,
        };
        link = Some(Arc::new(RaftLink {
            cluster: cluster.clone(),
            storage: storage.clone(),
            replication,
        }));
    }
    let artifacts = Artifacts::open(ledger, link).await.map_err(ledger_failure)?;
    if let Some(finding) = artifacts.confirmer.unexpected_ledger() {
        tracing::error!("{finding}");
    }
    Ok(artifacts)
}

/// Raises the soft limit on open files to the hard one, because each connection and subscriber needs a socket.
fn raise_open_file_limit() {
    if let Err(error) = crate::sys::raise_open_files() {
        tracing::debug!(%error, "the limit of open files could not be raised");
    }
}

async fn open_tables(state: &NodeState, data_dir: &Path) -> Option<PullCountSaver> {
    let is_cache_empty = state.storage.info().recovered_objects == 0;
    Some(PullCountSaver::open(state.proxy()?.clone(), data_dir, is_cache_empty).await)
}
