//! Starts the node as a cluster member.
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use straightway_cluster::node::{PeerDiscovery, PeerList};
use straightway_cluster::{Cluster, ClusterConfig, ClusterError, JoinRole, Start};
use straightway_proxy::MissedPurgeCause;
use tokio::runtime::Runtime;

use super::error::NodeError;
use super::names::{host_name, url};
use crate::boxed;
use crate::config::groups::Settings;
use crate::config::settings::ClusterSettings;
use crate::objects::cluster::{
    CacheStore, ClusterObserver, check_new_cluster, founder_priority, import, is_import_due,
    report_lost_disks, sweep,
};
use crate::storage::Storage;

/// Information about a running member of a cluster.
#[derive(Debug, Clone)]
pub struct Membership {
    /// The member's ID in the cluster.
    pub id: u64,
    /// The UDP address on which the member listens for cluster traffic.
    pub address: SocketAddr,
    /// A ticket with which other nodes can join. `None` if this node was started with a join ticket or a peer list, or if the cluster was
    /// not ready in time.
    pub ticket: Option<String>,
}

/// How long startup waits for the cluster to become ready. After this timeout the node starts anyway, and responds with 503 to requests
/// that need a majority.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long startup waits for a first heartbeat from every other member, once the cluster is ready. The wait is limited because a member
/// may be down.
const FIRST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
const HEARTBEAT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long the join ticket that the first node prints at startup is valid.
const TICKET_LIFETIME: Duration = Duration::from_hours(1);
/// The member ID of the node that founded the cluster.
const FOUNDER_ID: u64 = 1;
/// The number of worker threads in the runtime for cluster traffic.
const CLUSTER_THREADS: usize = 2;

/// The Tokio runtime for cluster traffic. Dropping it cancels its tasks without blocking, so it can be dropped in async code, as happens if
/// startup fails.
#[derive(Debug)]
pub(super) struct ClusterRuntime(Option<Runtime>, tokio::runtime::Handle);

impl ClusterRuntime {
    fn handle(&self) -> &tokio::runtime::Handle {
        &self.1
    }
}

impl Drop for ClusterRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

fn cluster_runtime() -> Result<ClusterRuntime, NodeError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(CLUSTER_THREADS)
        .thread_name("cluster")
        .enable_all()
        .build()
        .map(|runtime| {
            let handle = runtime.handle().clone();
            ClusterRuntime(Some(runtime), handle)
        })
        .map_err(|source| NodeError::System { what: "threads for the cluster", source })
}

pub(super) fn cluster_config(
    settings: &Settings,
    cluster: &ClusterSettings,
    data_addresses: &[SocketAddr],
    uses_tls: bool,
) -> ClusterConfig {
    ClusterConfig {
        data_dir: settings.storage.data_dir.clone(),
        start: cluster.start.clone(),
        listen: cluster.listen,
        advertise: cluster.advertise.clone(),
        discover: cluster.discover,
        name: settings.events.node_name.clone().unwrap_or_else(host_name),
        http: url(data_addresses, uses_tls),
        copies: cluster.copies,
        repair_after: cluster.repair_after,
        compress: cluster.compress,
        log_entries: cluster.log_entries,
    }
}

/// The name of a marker file in the data folder, which exists if the member's cache may hold origin responses. The file stores the cache's
/// identity, so that a replaced cache is detected at startup. It may also be empty.
const ROUTES_MARKER: &str = "routes";

/// Makes cluster-wide purges apply to this member's cached origin responses. Does nothing if the member has no routes, no kept content and
/// no `marker` file from an earlier run.
///
/// `marker` records which cache was last used. If the cache has been replaced, it is assumed to have missed all earlier purges.
async fn follow_purges(
    marker: &Path,
    has_routes: bool,
    storage: &Storage,
    observer: &ClusterObserver,
) -> io::Result<()> {
    let last_identity = std::fs::read(marker).ok();
    let identity = storage.identity();
    if !has_routes && last_identity.is_none() && storage.keep_names().is_empty() {
        return Ok(());
    }
    observer.member.set_response_store(storage.responses());
    let last_identity = last_identity.unwrap_or_default();
    if last_identity == identity {
        return Ok(());
    }
    if !last_identity.is_empty() {
        storage.responses().handle_missed_purges(MissedPurgeCause::OtherCache).await?;
    }
    let folder = marker.parent().unwrap_or(marker);
    std::fs::create_dir_all(folder)?;
    std::fs::write(marker, identity)?;
    [marker, folder].into_iter().try_for_each(|path| std::fs::File::open(path)?.sync_all())
}

fn data_folder_error(source: io::Error) -> NodeError {
    NodeError::System { what: "a file in the data folder", source }
}

/// Makes the node a member of its cluster. Returns the runtime of its connections, the cluster, and information about the member.
pub(super) async fn join(
    config: ClusterConfig,
    settings: &Settings,
    storage: &Storage,
    observer: &Arc<ClusterObserver>,
) -> Result<(ClusterRuntime, (Cluster, Membership)), NodeError> {
    let founding_check = match config.start {
        Start::First => check_new_cluster(storage, &settings.storage.path, &config.data_dir).await,
        Start::Join(_) => Ok(()),
    };
    // With a peer list, defer the error in `founding_check`. It matters only if this node turns out to be the one that founds the cluster.
    let peers = match settings.peers.list().map_err(NodeError::Cluster)? {
        Some(peer_list) => Some((
            peer_list,
            founding_check.and(Ok(founder_priority(storage, &config.data_dir).await)),
        )),
        None => founding_check.map(|()| None).map_err(NodeError::Cluster)?,
    };
    let has_routes = settings.live.routing.has_origins();
    let runtime = cluster_runtime()?;
    observer.attach_storage(storage);
    let marker = config.data_dir.join(ROUTES_MARKER);
    follow_purges(&marker, has_routes, storage, observer).await.map_err(data_folder_error)?;
    let start_future = start_member(config, peers, storage.clone(), observer.clone());
    let task_result = runtime.handle().spawn(start_future.boxed()).await;
    let member = task_result.map_err(|_| NodeError::Expelled {
        reason: "could not start its part of the cluster".to_owned(),
    })??;
    Ok((runtime, member))
}

/// Starts this node as a cluster member and spawns its background tasks. Objects that it cached before joining are imported or removed.
/// `peers` is `(configured peer list, this node's priority for founding the cluster)`. If the node must not found a cluster, the priority
/// is an `Err` with the reason.
async fn start_member(
    config: ClusterConfig,
    peers: Option<(PeerList, Result<u64, ClusterError>)>,
    storage: Storage,
    observer: Arc<ClusterObserver>,
) -> Result<(Cluster, Membership), NodeError> {
    let prints_ticket = config.start == Start::First && peers.is_none();
    let data_dir = config.data_dir.clone();
    let local_storage = storage.clone();
    observer.is_first_start.store(is_import_due(&data_dir), Ordering::Release);
    let store = Arc::new(CacheStore::new(storage));
    let start_result = match peers {
        Some((peer_list, priority)) => {
            let start_result =
                PeerDiscovery::start(peer_list, priority, config, store, observer.clone()).await;
            start_result.map(|(cluster, discovery)| (cluster, Some(discovery)))
        }
        None => {
            Cluster::start(config, store, observer.clone()).await.map(|cluster| (cluster, None))
        }
    };
    let (cluster, discovery) = start_result.map_err(NodeError::Cluster)?;
    observer.set_cluster(cluster.clone());
    let is_ready = cluster.ready(READY_TIMEOUT).await;
    tokio::select! {
        imported = import(&cluster, &local_storage, &data_dir, cluster.id() == FOUNDER_ID) => imported
            .map_err(data_folder_error)?,
        reason = cluster.failed() => return Err(NodeError::Expelled { reason }),
    }
    observer.is_first_start.store(false, Ordering::Release);
    boxed::spawn(report_lost_disks(cluster.clone(), local_storage.clone()));
    boxed::spawn(sweep(cluster.clone(), local_storage, observer));
    // Admit peers only after the import, because the founder imports its objects only while it is the sole member.
    if let Some(discovery) = discovery {
        discovery.admit_peers().await;
    }
    if is_ready {
        drop(tokio::time::timeout(FIRST_HEARTBEAT_TIMEOUT, wait_for_all_members(&cluster)).await);
    }
    let mut ticket = None;
    if is_ready && prints_ticket {
        let issued_ticket = cluster.ticket(TICKET_LIFETIME, JoinRole::Voter).await;
        ticket = Some(issued_ticket.map_err(NodeError::Cluster)?.to_string());
    }
    let membership = Membership { id: cluster.id(), address: cluster.local_addr(), ticket };
    Ok((cluster, membership))
}

/// Waits until every member is known to be reachable. This matters because missing kept files are requested only from reachable members,
/// and the cluster can be ready before the first heartbeats arrive.
async fn wait_for_all_members(cluster: &Cluster) {
    while !cluster.catalogue().members().iter().all(|member| cluster.is_responsive(member.id)) {
        tokio::time::sleep(HEARTBEAT_POLL_INTERVAL).await;
    }
}

/// Sets the memory limit of the cluster's object catalogue to `configured_limit`, or to a default. The default takes the catalogue's
/// current size into account, so call this after importing existing objects.
pub(super) fn limit_catalogue(cluster: &Cluster, configured_limit: Option<u64>, storage: &Storage) {
    let default_limit =
        || default_catalogue_limit(storage.info().capacity, cluster.catalogue().memory());
    cluster.set_catalogue_limit(configured_limit.unwrap_or_else(default_limit));
}

/// Returns the default memory limit of the cluster's object catalogue: `capacity / 16`, clamped to between 16 MiB and 1 GiB.
///
/// `current_bytes` is the catalogue's current size. If it exceeds that limit by more than 4 MiB, the limit is raised to
/// `current_bytes - 4 MiB`, rounded up to a power of two. Rounding gives members the same limit even if they start at different times.
fn default_catalogue_limit(capacity: u64, current_bytes: u64) -> u64 {
    // Concurrent PUTs can overshoot the limit slightly. This allowance keeps the overshoot from raising the limit at the next start.
    const EXCESS_BYTES: u64 = 4 << 20;
    let base_limit = (capacity / 16).clamp(16 << 20, 1 << 30);
    let needed_bytes = current_bytes.saturating_sub(EXCESS_BYTES);
    if needed_bytes > base_limit { needed_bytes.next_power_of_two() } else { base_limit }
}

#[cfg(test)]
mod tests {
    use super::default_catalogue_limit;

    #[test]
    fn the_default_limit_follows_the_cache_and_keeps_a_larger_catalogue() {
        for (cache, found, limit) in
            [(64, 0, 16), (1024, 66, 64), (1024, 300, 512), (1 << 20, 0, 1024)]
        {
            assert_eq!(default_catalogue_limit(cache << 20, found << 20), limit << 20);
        }
    }
}
