//! Starts a member that has a list of peers.
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::announcement::JoinStage;
use super::decide::{DiscoveryStep, next_step};
use super::follow::{lacks_name, track_peers};
use super::greeter::Greeter;
use super::names::PeerList;
use crate::error::ClusterError;
use crate::net::{Identity, JoinRole, Ticket};
use crate::node::cluster::{Cluster, Node};
use crate::node::config::{ClusterConfig, Start};
use crate::node::later::DeferredWeak;
use crate::node::lifecycle::enrol::{advertised_addresses, listen_ip};
use crate::node::observer::Observer;
use crate::store::{BoxFuture, ObjectStore};

/// The delay between two rounds of discovery handshakes.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which an unchanged "waiting for peers" warning is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum time that a new member waits for the cluster to become stable before it reports readiness.
const FIRST_SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time that a restarted member waits for the cluster to become stable before it reports readiness.
const RESTART_SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
const SETTLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A handle to a started member's peer discovery. Nodes cannot join through this member with the cluster secret until [`Self::admit_peers`]
/// is called.
#[derive(Debug)]
pub struct PeerDiscovery {
    greeter: Arc<Greeter>,
}

impl PeerDiscovery {
    /// Starts a member that finds its peers through `peer_list`. A new node without a join ticket waits for its peers, then joins their
    /// cluster. If all nodes are new, the one with the highest `priority` creates the cluster. Pass an `Err` as `priority` if this node
    /// must not create it. The node then ranks lowest, and fails with that error if it is still chosen.
    ///
    /// Cancel-safe: the next start resumes from the state in the data folder.
    ///
    /// # Errors
    /// Also [`ClusterError::Config`] if the peers refuse the secret.
    pub async fn start(
        peer_list: PeerList,
        priority: Result<u64, ClusterError>,
        config: ClusterConfig,
        store: Arc<dyn ObjectStore>,
        observer: Arc<dyn Observer>,
    ) -> Result<(Cluster, Self), ClusterError> {
        Self::start_boxed(peer_list, priority, config, store, observer).await
    }

    /// Implements [`Self::start`]. The future is boxed and the function never inlined, so that the code is compiled in this crate. An
    /// `async fn` would be compiled in the calling crate and slow its build.
    #[inline(never)]
    fn start_boxed(
        peer_list: PeerList,
        priority: Result<u64, ClusterError>,
        mut config: ClusterConfig,
        store: Arc<dyn ObjectStore>,
        observer: Arc<dyn Observer>,
    ) -> BoxFuture<'static, Result<(Cluster, Self), ClusterError>> {
        Box::pin(async move {
            let identity = Identity::open(&config.data_dir)?;
            let configured_ip = config.listen.ip();
            config.listen = listen_address(&peer_list, &config, &identity).await;
            // Try the configured IP first, which may be a wildcard. DNS may send peers to a different IP family than the one that QUIC
            // uses.
            let bind_addresses =
                [SocketAddr::new(configured_ip, config.listen.port()), config.listen];
            let listener = TcpListener::bind(&bind_addresses[..]).await.map_err(|error| ClusterError::Config {
                what: format!("cannot listen for the cluster on {} (TCP): {error}; free that port, or name another with --cluster-listen", config.listen),
            })?;
            let (priority, mut founding_error) = priority.map_or_else(
                |error| (0, Some(error)),
                |priority| (priority.saturating_add(1), None),
            );
            let addresses = advertised_addresses(&config, config.listen);
            config.http = addresses
                .first()
                .and_then(|address| replace_wildcard_ip(&config.http, address.ip()))
                .unwrap_or(config.http);
            let stage = match identity.record().cluster {
                Some(cluster) => JoinStage::Member { cluster: cluster.0, admits: false },
                None => JoinStage::New { priority, vote: None },
            };
            let is_new = matches!(stage, JoinStage::New { .. }) && config.start == Start::First;
            let greeter = Arc::new(Greeter {
                peer_list,
                key: identity.key().0,
                listen_ip: config.listen.ip(),
                addresses,
                stage: Mutex::new(stage),
                node: DeferredWeak::default(),
            });
            drop(identity);
            let mut tasks = JoinSet::new();
            tasks.spawn(greeter.clone().serve(listener));
            let cluster = loop {
                if is_new {
                    config.start = find_cluster(&greeter, priority).await?;
                }
                if let Some(founding_error) =
                    founding_error.take_if(|_| config.start == Start::First)
                {
                    return Err(founding_error);
                }
                match Cluster::start(config.clone(), store.clone(), observer.clone()).await {
                    Err(
                        error @ (ClusterError::Unreachable { .. }
                        | ClusterError::Refused { .. }
                        | ClusterError::Timeout { .. }),
                    ) if is_new => {
                        tracing::warn!(%error, "this node could not join its peers; trying again");
                        sleep(ROUND_INTERVAL).await;
                    }
                    result => break result?,
                }
            };
            *greeter.stage.lock() =
                JoinStage::Member { cluster: cluster.0.admission.cluster.0, admits: false };
            greeter.node.set(&cluster.0);
            tasks.spawn(track_peers(greeter.clone()));
            *cluster.0.discovery.lock() = tasks;
            Ok((cluster, Self { greeter }))
        })
    }

    /// Starts admitting nodes that know the cluster secret. Then waits, for up to 30 seconds, until the cluster can tolerate the loss of
    /// one voter. The wait is needed because a rolling restart stops the next node as soon as this node is ready.
    pub async fn admit_peers(self) {
        let Some(node) = self.greeter.node.upgrade() else { return };
        node.admission
            .standing_ticket
            .get_or_init(|| self.greeter.peer_list.secret.ticket_secret());
        // A new member gets the longer timeout. It counts as new until it has registered its host name, because it may have restarted since
        // it joined.
        let deadline = Instant::now()
            + if lacks_name(&node) || node.peers.by_distance().is_empty() {
                FIRST_SETTLE_TIMEOUT
            } else {
                RESTART_SETTLE_TIMEOUT
            };
        while !self.is_settled(&node) && Instant::now() < deadline {
            sleep(SETTLE_CHECK_INTERVAL).await;
        }
    }

    fn is_settled(&self, node: &Node) -> bool {
        let peers = &node.peers;
        let mut connected_peers =
            peers.by_distance().into_iter().filter(|id| peers.is_connected(*id));
        let conf_state = node.leader.progress.detail().conf_state;
        let voter_count = conf_state.voters.len();
        let min_voters = if self.greeter.peer_list.names.len() < 3 { 1 } else { 3 };
        let is_promoted = voter_count % 2 == 1
            || conf_state.voters.contains(&peers.id)
            || peers.is_learner(peers.id);
        let has_voters =
            conf_state.voters_outgoing.is_empty() && voter_count >= min_voters && is_promoted;
        has_voters && !lacks_name(node) && connected_peers.all(|id| peers.mesh.is_reachable(id))
    }
}

/// Determines the listen address. If the configured port is 0, uses the port from the peer list, because peers connect to that port. If the
/// IP is a wildcard and no advertised address is configured, uses the local IP that routes to the peers.
async fn listen_address(
    peer_list: &PeerList,
    config: &ClusterConfig,
    identity: &Identity,
) -> SocketAddr {
    let port = if config.listen.port() == 0 { peer_list.port() } else { config.listen.port() };
    if !config.listen.ip().is_unspecified() || !config.advertise.is_empty() {
        return SocketAddr::new(listen_ip(config), port);
    }
    let previous_address =
        identity.record().listen.filter(|previous_address| !previous_address.ip().is_unspecified());
    let mut wait_logger = WaitLogger::default();
    loop {
        if let Some(ip) = peer_list.local_ip(previous_address).await {
            return SocketAddr::new(ip, port);
        }
        wait_logger.pause("the names of --cluster-peers are not in DNS yet", "").await;
    }
}

/// Replaces a wildcard address in `url`, such as `0.0.0.0`, with `ip`. Returns `None` if `url` has no wildcard address.
fn replace_wildcard_ip(url: &str, ip: IpAddr) -> Option<String> {
    let (scheme, address) = url.split_once("://")?;
    let address =
        address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified())?;
    Some(format!("{scheme}://{}", SocketAddr::new(ip, address.port())))
}

async fn find_cluster(greeter: &Arc<Greeter>, priority: u64) -> Result<Start, ClusterError> {
    let mut wait_logger = WaitLogger::default();
    loop {
        let round = greeter.greet_all(greeter.peer_list.names.clone()).await;
        let step = next_step(&greeter.key, &round);
        let vote = if let DiscoveryStep::Vote(founder) = step { Some(founder) } else { None };
        *greeter.stage.lock() = JoinStage::New { priority, vote };
        match step {
            DiscoveryStep::CreateCluster => {
                tracing::info!("all peers are new, so this node founds the cluster");
                return Ok(Start::First);
            }
            DiscoveryStep::Join(cluster, members) => {
                let secret = greeter.peer_list.secret.ticket_secret();
                let ticket = Ticket { cluster, members, secret, expires_ms: u64::MAX, role: JoinRole::Voter };
                return Ok(Start::Join(Box::new(ticket)));
            }
            DiscoveryStep::Vote(_) => wait_logger.pause("all are new and choose a founder, for which they need the same --cluster-peers", "").await,
            DiscoveryStep::Wait(reason) => wait_logger.pause(reason, &round.describe_failures()).await,
            DiscoveryStep::GiveUp => {
                let peers = round.names_with_other_secret().join(", ");
                let what = format!("this node's cluster secret was refused by {peers}; give all nodes the same --cluster-secret-file");
                return Err(ClusterError::Config { what });
            }
        }
    }
}

/// Logs why the node is waiting, whenever the reason changes and periodically as a reminder.
#[derive(Default)]
struct WaitLogger(Option<(String, Instant)>);

impl WaitLogger {
    async fn pause(&mut self, reason: &str, failures: &str) {
        let message =
            if failures.is_empty() { reason.to_owned() } else { format!("{reason}. {failures}") };
        if self.0.as_ref().is_none_or(|(last_message, logged_at)| {
            *last_message != message || logged_at.elapsed() >= WARNING_INTERVAL
        }) {
            tracing::warn!("waiting for peers: {message}");
            self.0 = Some((message, Instant::now()));
        }
        sleep(ROUND_INTERVAL).await;
    }
}
