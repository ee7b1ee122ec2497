//! How a member starts: recovers its data folder, joins if it must, builds the parts and connects them.
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use raft::prelude::{Message, MessageType};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use crate::catalogue::Catalogue;
use crate::consensus::Core;
use crate::error::ClusterError;
use crate::ids::{ClusterId, RaftId, StorageId};
use crate::lease::{LeaseTable, boot_clock};
use crate::log::{LogOptions, RaftStorage, SegmentLog};
use crate::mesh::discovery::Beacon;
use crate::net::{AppendLanes, Handlers, Identity, Lane, LocalNode, NetConfig, Network, silence};
use crate::node::agreement::leader::LeaderClient;
use crate::node::agreement::lease_renewal;
use crate::node::agreement::snapshots::{self, SnapshotFetcher, SnapshotProvider};
use crate::node::answers::CallHandler;
use crate::node::cluster::{Cluster, Node};
use crate::node::config::{ClusterConfig, Start};
use crate::node::later::DeferredWeak;
use crate::node::lifecycle::enrol::{
    CATALOGUE_DIR, LOG_DIR, NodeDescription, advertised_addresses, bind_mesh_socket, enrol,
    listen_address, mesh_addresses, remove_partial_state,
};
use crate::node::lifecycle::tasks::{
    notify_leader_changes, receive, sync_description, watch_connections,
};
use crate::node::membership::admit::{Admission, JoinHandler};
use crate::node::membership::change::{Membership, promote_learners};
use crate::node::membership::missed::poll_member_lists;
use crate::node::membership::removed::RemovalDetector;
use crate::node::membership::silent::remove_silent_learners;
use crate::node::objects::attributes::{AttributeExchange, SenderAttributes};
use crate::node::objects::expire;
use crate::node::objects::fetch::ObjectFetcher;
use crate::node::objects::holdings::{self, CopyReporter};
use crate::node::objects::put::ObjectWriter;
use crate::node::objects::repair::{self, RepairProgress, Repairer};
use crate::node::objects::replicas::Replicas;
use crate::node::objects::room::CatalogueLimiter;
use crate::node::objects::unannounced::UnannouncedObjects;
use crate::node::objects::unlogged::UnloggedData;
use crate::node::observer::Observer;
use crate::node::peers::beacons;
use crate::node::peers::directory::{Peers, member_addresses};
use crate::node::peers::mesh::MemberMesh;
use crate::node::threads::applier::{Applier, ApplierProgress};
use crate::node::threads::driver::{DriverState, FetchSnapshot, RaftDriver, members_of};
use crate::node::threads::handles::{self, MemberThreads};
use crate::node::threads::lease::ServeLease;
use crate::node::threads::log_writer::{LogJobSender, LogWriter, Outbox};
use crate::node::threads::pending::PendingCommands;
use crate::node::threads::progress::{ProgressDetail, RaftProgress};
use crate::node::threads::run_state::MemberRunState;
use crate::node::threads::wake::ThreadWaker;
use crate::node::threads::{inbox, installing};
use crate::store::{BoxFuture, ObjectStore};
use crate::transfer::{TransferServer, Transfers};

/// Capacity of the queue that passes received messages from the network to the Raft thread.
const INBOUND_QUEUE_CAPACITY: usize = 256;
/// Capacity of the task queue of the thread that applies committed entries. Batches of entries normally occupy at most `MAX_QUEUED_BATCHES`
/// slots, which leaves the rest for other tasks, such as snapshots.
const APPLIER_QUEUE_CAPACITY: usize = 256;
/// Maximum number of puts that continue to replicate in the background after they have returned.
const MAX_BACKGROUND_PUTS: usize = 1024;
/// Capacity of the log writer thread's job queue.
const LOG_QUEUE_CAPACITY: usize = 1024;

impl Cluster {
    /// Starts a member: recovers its data folder, joins a cluster if it must, and begins to take part.
    ///
    /// Must be called within a tokio runtime, whose threads it uses for the network.
    pub async fn start(
        config: ClusterConfig,
        store: Arc<dyn ObjectStore>,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, ClusterError> {
        Self::start_boxed(config, store, observer).await
    }

    /// Implements [`Self::start`]. The future is boxed and the function never inlined, so that the code is compiled in this crate. An
    /// `async fn` would be compiled in the calling crate and slow its build.
    #[inline(never)]
    fn start_boxed(
        config: ClusterConfig,
        store: Arc<dyn ObjectStore>,
        observer: Arc<dyn Observer>,
    ) -> BoxFuture<'static, Result<Self, ClusterError>> {
        Box::pin(async move {
            let mut identity = Identity::open(&config.data_dir)?;
            let (listen, placeholder_socket) = listen_address(&config, &identity)?;
            let mesh_socket = bind_mesh_socket(listen)?;
            let description = NodeDescription {
                name: config.name.clone(),
                addresses: advertised_addresses(&config, listen),
                mesh_addresses: mesh_addresses(&config, &mesh_socket)?,
                http: config.http.clone(),
            };
            if identity.record().raft_id == 0 {
                remove_partial_state(&config.data_dir)?;
                enrol(&config, listen, &description, &mut identity).await?;
            }
            check_ticket(&config, &identity)?;
            let parts = open(&config, &identity)?;
            if !identity.record().members.is_empty() && !parts.catalogue.members().is_empty() {
                identity.update(|record| record.members.clear())?;
            }
            let plan = NodeSetup {
                config,
                listen,
                placeholder_socket,
                description,
                mesh_socket,
                identity,
                store,
                observer,
            };
            build(plan, parts).await
        })
    }
}

/// Fails if the configured join ticket is for a different cluster than the one this node already belongs to.
fn check_ticket(config: &ClusterConfig, identity: &Identity) -> Result<(), ClusterError> {
    match (&config.start, identity.record().cluster) {
        (Start::Join(ticket), Some(cluster)) if ticket.cluster != cluster => {
            let what = format!(
                "the data folder {} belongs to a member of cluster {cluster}, the ticket is for cluster {}; give this node another --data-dir to join that, or start it with --cluster",
                config.data_dir.display(),
                ticket.cluster
            );
            Err(ClusterError::Config { what })
        }
        _ => Ok(()),
    }
}

/// The recovered content of the data folder.
struct RecoveredStorage {
    catalogue: Catalogue,
    log: SegmentLog,
    storage: RaftStorage,
}

/// Opens and recovers the catalogue (the Raft state machine) and the Raft log in the data folder. Fails if they do not match each other or
/// `identity`.
fn open(config: &ClusterConfig, identity: &Identity) -> Result<RecoveredStorage, ClusterError> {
    let record = identity.record();
    let (Some(cluster), Some(storage)) = (record.cluster, record.storage) else {
        return Err(ClusterError::Invalid {
            what: "the identity in the data folder",
            reason: "it names no cluster; empty the folder and let the node join again".to_owned(),
        });
    };
    let catalogue = Catalogue::open(&config.data_dir.join(CATALOGUE_DIR))?;
    if let Some(other_cluster) =
        catalogue.cluster().filter(|other_cluster| *other_cluster != cluster)
    {
        return Err(ClusterError::Invalid {
            what: "the catalogue in the data folder",
            reason: format!("it belongs to cluster {other_cluster}, the identity to {cluster}"),
        });
    }
    let options = LogOptions { must_exist: true, ..LogOptions::for_member(storage) };
    let (mut log, mut recovered) = SegmentLog::open(&config.data_dir.join(LOG_DIR), options)?;
    if recovered.torn_bytes > 0 {
        tracing::info!(
            bytes = recovered.torn_bytes,
            "dropped an incomplete write from the log, left by a crash"
        );
    }
    let mark = catalogue.mark();
    let applied_index = mark.index;
    // A catalogue without members has applied nothing yet, so it has no log position to recover from.
    let mark = if mark.conf_state.is_empty() { None } else { Some(mark.decode()?) };
    if let Some(mark) = &mark {
        installing::finish(&config.data_dir, mark, &mut log, &mut recovered)?;
    }
    let storage = RaftStorage::recover(recovered, mark)?;
    if applied_index + 1 < storage.first() {
        return Err(ClusterError::Invalid {
            what: "the data folder",
            reason: format!(
                "the catalogue ends at {applied_index} and the log begins at {}; remove this node from the cluster, empty the folder and let it join again",
                storage.first()
            ),
        });
    }
    Ok(RecoveredStorage { catalogue, log, storage })
}

/// The configuration, sockets and callbacks from which a node is built. The state recovered from the disk is passed separately, as
/// [`RecoveredStorage`].
struct NodeSetup {
    config: ClusterConfig,
    listen: SocketAddr,
    /// A placeholder socket that keeps the `listen` address bound until the QUIC endpoint is ready to bind it.
    placeholder_socket: UdpSocket,
    description: NodeDescription,
    mesh_socket: UdpSocket,
    identity: Identity,
    store: Arc<dyn ObjectStore>,
    observer: Arc<dyn Observer>,
}

#[expect(
    clippy::too_many_lines,
    reason = "one list of parts, in the order in which they need each other"
)]
async fn build(plan: NodeSetup, parts: RecoveredStorage) -> Result<Cluster, ClusterError> {
    let NodeSetup {
        config,
        listen,
        placeholder_socket,
        description,
        mesh_socket: mesh,
        identity,
        store,
        observer,
    } = plan;
    let RecoveredStorage { catalogue, log, storage } = parts;
    let record = identity.record().clone();
    let id = record.raft_id;
    let boot = identity.boot();
    let cluster = record.cluster.unwrap_or(ClusterId([0; 16]));
    let (waker, wake_rx) = ThreadWaker::new();
    let (raft_inbox, inbox) = inbox::inbox(waker.clone());
    let (task_sender, tasks) = crossbeam_channel::bounded(APPLIER_QUEUE_CAPACITY);
    let (job_sender, jobs) = crossbeam_channel::bounded(LOG_QUEUE_CAPACITY);
    let (inbound_sender, inbound) = mpsc::channel(INBOUND_QUEUE_CAPACITY);

    // The network's request handlers need components that are built after the network, so these references are set later.
    let deferred_node = DeferredWeak::default();
    let deferred_admission = DeferredWeak::default();
    let deferred_attributes = DeferredWeak::default();
    let snapshot_provider = Arc::new(SnapshotProvider { tasks: task_sender.clone() });
    let mut transfer_server = TransferServer::new(store.clone(), snapshot_provider);
    transfer_server.unlogged = Some(Box::new(Arc::downgrade(&observer)));
    let transfer_server = Arc::new(
        transfer_server.with_attributes(Arc::new(SenderAttributes(deferred_attributes.clone()))),
    );
    let handlers = Handlers {
        service: Arc::new(CallHandler(deferred_node.clone())),
        bulk: transfer_server.clone(),
        join: Arc::new(JoinHandler(deferred_admission.clone())),
    };
    let members = member_addresses(&catalogue);
    // A new node's catalogue has no members until the first snapshot arrives. Use the member list saved when it joined, so that the
    // snapshot's sender can connect.
    let members = if members.is_empty() { record.members.clone() } else { members };
    let node = LocalNode {
        cluster,
        raft_id: id,
        storage: record.storage.unwrap_or(StorageId([0; 16])),
        boot,
    };
    let mut net_config = NetConfig::new(listen, identity.secret().clone(), node);
    net_config.limits.compress = config.compress;
    net_config.limits.keep_alive = silence::KEEP_ALIVE;
    net_config.limits.idle = silence::IDLE_TIMEOUT;
    drop(placeholder_socket);
    let network =
        Network::start_with(net_config, inbound_sender, handlers, &members, AppendLanes::OnDemand)
            .await?;
    let mesh = MemberMesh::start(mesh, id, identity.key(), &catalogue)?;
    let key = identity.key();
    let peers = Arc::new(Peers {
        id,
        catalogue: catalogue.clone(),
        network: network.clone(),
        mesh,
        host_name: Mutex::default(),
        fetched_list_index: Mutex::default(),
        _identity: identity,
    });
    peers.require_append_lanes();

    let conf_state = storage.conf_state();
    let applied_index = catalogue.applied().index;
    let mut core = Core::new(id, storage.clone(), applied_index, None)?;
    if conf_state.voters == [id] && conf_state.voters_outgoing.is_empty() {
        core.campaign();
    }
    let now = boot_clock();
    let mut lease_table = LeaseTable::new(now, applied_index > 1);
    lease_table.members(&members_of(&conf_state), applied_index, now);
    lease_table.scanned(applied_index);

    let progress = Arc::new(RaftProgress::new());
    // Publish the membership now, without waiting for the Raft thread, because the number of copies that a put needs depends on it from the
    // start.
    progress.set_detail(ProgressDetail {
        conf_state,
        commit_index: applied_index,
        ..ProgressDetail::default()
    });
    let applier_progress = Arc::new(ApplierProgress::new(applied_index, catalogue.durable()));
    let persisted_number = Arc::new(AtomicU64::new(0));
    let pending_commands = Arc::new(PendingCommands::new(id, boot));
    let lease = Arc::new(ServeLease::new(boot));
    lease.record_applied(applied_index, false);
    let run_state = Arc::new(MemberRunState::new(progress.clone(), lease.clone()));
    let leader = Arc::new(LeaderClient::new(
        peers.clone(),
        progress.clone(),
        run_state.clone(),
        raft_inbox.clone(),
        pending_commands.clone(),
    ));

    let membership = Arc::new(Membership { peers: peers.clone(), leader: leader.clone() });
    let admission = Arc::new(Admission {
        peers: peers.clone(),
        cluster,
        key,
        leader: leader.clone(),
        membership: membership.clone(),
        standing_ticket: OnceLock::new(),
    });
    deferred_admission.set(&admission);
    let removal = Arc::new(RemovalDetector::new(id, progress.clone(), run_state.clone()));

    let transfers = Transfers::new(network.clone());
    let (copy_reporter, copy_reports) = CopyReporter::new();
    let runtime = Handle::current();
    let replicas = Arc::new(Replicas {
        peers: peers.clone(),
        store,
        transfers: transfers.clone(),
        copy_reporter,
        runtime: runtime.clone(),
    });
    let attributes = Arc::new(AttributeExchange::new(replicas.clone()));
    deferred_attributes.set(&attributes);
    let repair_progress = Arc::new(RepairProgress::default());
    let repairer = Arc::new(Repairer {
        peers: peers.clone(),
        progress: repair_progress.clone(),
        replicas: replicas.clone(),
        run_state: run_state.clone(),
    });
    let snapshots = Arc::new(SnapshotFetcher {
        peers: peers.clone(),
        transfers,
        raft_inbox: raft_inbox.clone(),
    });

    let driver = RaftDriver {
        core,
        storage,
        inbox,
        wake_rx,
        log_jobs: LogJobSender(job_sender.clone()),
        applier_tasks: task_sender.clone(),
        outbox: Box::new(LaneRouter(network.clone())),
        persisted_number: persisted_number.clone(),
        applier_progress: applier_progress.clone(),
        fetch_snapshot: make_fetch_callback(&snapshots),
        progress: progress.clone(),
        compaction_entries: config.log_entries.max(1),
        state: DriverState::new(lease_table),
    };
    let log_writer = LogWriter {
        log: Box::new(log),
        outbox: Box::new(LaneRouter(network.clone())),
        persisted_number,
        raft_waker: waker.clone(),
        progress: progress.clone(),
    };
    let applier = Applier {
        data_dir: config.data_dir.clone(),
        catalogue,
        pending_commands,
        observer: observer.clone(),
        members_changed: make_members_callback(&peers, repair_progress),
        lease: lease.clone(),
        progress: applier_progress,
        raft_waker: waker,
        raft_inbox,
    };

    let beacon = Beacon { cluster, key, addresses: description.addresses.clone() };
    let beacons = config.discover.then(|| beacons::start(&peers, listen.ip(), beacon));
    let beacons = beacons.transpose().unwrap_or_else(|error| {
        tracing::warn!(%error, "discovery on the local network could not be started");
        None
    });
    let node = Arc::new(Node {
        name: config.name,
        address: network.local_addr().unwrap_or(listen),
        writer: ObjectWriter {
            peers: peers.clone(),
            leader: leader.clone(),
            replicas: replicas.clone(),
            copies: config.copies,
            background_permits: Arc::new(Semaphore::new(MAX_BACKGROUND_PUTS)),
            catalogue_limiter: CatalogueLimiter::new(),
        },
        fetcher: Arc::new(ObjectFetcher::new(replicas.clone(), attributes.clone())),
        unannounced: Arc::new(UnannouncedObjects::new(leader.clone(), boot)),
        unlogged: UnloggedData::new(peers.clone(), Arc::downgrade(&observer), runtime),
        peers,
        leader,
        lease,
        membership,
        admission,
        removal,
        replicas,
        attributes,
        repairer,
        transfer_server,
        _snapshots: snapshots,
        beacons: Mutex::new(beacons),
        discovery: Mutex::default(),
        threads: Mutex::new(None),
    });
    deferred_node.set(&node);
    let weak_run_state = || Arc::downgrade(&run_state);
    let threads = MemberThreads {
        applier_tasks: task_sender,
        log_jobs: LogJobSender(job_sender),
        handles: vec![
            handles::start("raft", weak_run_state(), move || driver.run())?,
            handles::start("raft-log", weak_run_state(), move || log_writer.run(&jobs))?,
            handles::start("raft-apply", weak_run_state(), move || applier.run(&tasks))?,
        ],
    };
    *node.threads.lock() = Some(threads);
    tokio::spawn(receive(Arc::downgrade(&node), inbound));
    tokio::spawn(holdings::run(Arc::downgrade(&node.leader), copy_reports));
    tokio::spawn(notify_leader_changes(Arc::downgrade(&progress), observer));
    tokio::spawn(sync_description(Arc::downgrade(&node.leader), description));
    spawn_tasks(&node, config.repair_after);
    Ok(Cluster(node))
}

/// Starts the tasks that run until the node is dropped.
fn spawn_tasks(node: &Node, repair_after: Duration) {
    let leader = || Arc::downgrade(&node.leader);
    tokio::spawn(lease_renewal::renew_periodically(leader(), node.lease.clone()));
    tokio::spawn(lease_renewal::report_applied(leader(), node.lease.clone()));
    tokio::spawn(promote_learners(Arc::downgrade(&node.membership)));
    tokio::spawn(remove_silent_learners(Arc::downgrade(&node.membership), repair_after));
    tokio::spawn(poll_member_lists(leader(), node.lease.clone()));
    tokio::spawn(expire::run(leader()));
    tokio::spawn(repair::run(Arc::downgrade(&node.repairer), repair_after));
    tokio::spawn(watch_connections(Arc::downgrade(&node.peers)));
}

/// Builds the callback that updates the connections and wakes the repair task after a membership change. It holds `peers` weakly, so that
/// it does not keep the network alive.
fn make_members_callback(peers: &Arc<Peers>, repair: Arc<RepairProgress>) -> Box<dyn Fn() + Send> {
    let peers = Arc::downgrade(peers);
    Box::new(move || {
        if let Some(peers) = peers.upgrade() {
            peers.members_changed();
            repair.notify_members_changed();
        }
    })
}

fn make_fetch_callback(fetcher: &Arc<SnapshotFetcher>) -> FetchSnapshot {
    let runtime = Handle::current();
    let fetcher = Arc::downgrade(fetcher);
    Box::new(move |message| {
        runtime.spawn(snapshots::fetch(fetcher.clone(), message));
    })
}

/// Sends each Raft message over the append or control connection, depending on its type.
struct LaneRouter(Network);

impl Outbox for LaneRouter {
    fn send(&self, message: Message) {
        let lane = match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgAppendResponse | MessageType::MsgSnapshot => {
                Lane::Append
            }
            _ => Lane::Control,
        };
        self.0.send_raft(message.to, lane, message);
    }

    fn refused(&self, peer: RaftId, lane: Lane, reason: &dyn std::fmt::Display) {
        self.0.refuse(peer, lane, reason);
    }
}
