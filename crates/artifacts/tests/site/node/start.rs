//! Starts a node, in the order of the program.
use std::error::Error;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use straightway_artifacts::cluster::ClusterLink;
use straightway_artifacts::{
    Artifacts, KeepStorage, LocalMember, MemberFolder, SiteLedger, TagChanges, disk_policy,
};
use straightway_cache::{Disks, IoMode, RawDiskCache};
use straightway_cluster::node::weighted_rank;
use straightway_proxy::{MissedPurgeCause, OriginClient, Proxy, ResponseStore, Routes, tls_config};

use super::blobs::Transfers;
use super::routes::MirrorSettings;
use crate::cluster::link::{Network, SimulatedLink};
use crate::cluster::log::Log;
use crate::world::wall_clock::WallClock;

/// The length of slices. With the usual 8 MiB, a striped file would take a hundred times as long to test.
const SLICE_BYTES: u64 = 256 << 10;
/// As in the program.
const TIMEOUT: Duration = Duration::from_secs(5);

static TLS: LazyLock<Arc<rustls::ClientConfig>> =
    LazyLock::new(|| tls_config(&[], false).expect("TLS settings"));

pub(crate) type StartError = Box<dyn Error + Send + Sync>;

pub(super) struct NodeSettings {
    pub(super) caches: Vec<PathBuf>,
    pub(super) data_dir: PathBuf,
    pub(super) state_dir: PathBuf,
    pub(super) size: u64,
    pub(super) clock: WallClock,
    pub(super) mirrors: MirrorSettings,
    pub(super) cluster: Option<MemberSettings>,
}

#[derive(Debug, Clone)]
pub(crate) struct MemberSettings {
    pub(crate) id: u64,
    pub(crate) log: Arc<Log>,
    pub(crate) network: Arc<Network>,
}

/// A running node.
pub(crate) struct Node {
    pub(super) artifacts: Arc<Artifacts>,
    pub(super) proxy: Arc<Proxy>,
    pub(super) disks: Disks,
    pub(super) link: Option<Arc<dyn ClusterLink>>,
    /// The tags that the last command has printed.
    pub(crate) printed_tags: Mutex<TagChanges>,
    pub(crate) transfers: Mutex<Transfers>,
}

impl Node {
    pub(super) async fn start(settings: NodeSettings) -> Result<Arc<Self>, StartError> {
        let storage = open_storage(&settings).await?;
        let member = Arc::new(LocalMember::default());
        let folder = settings
            .cluster
            .as_ref()
            .map(|_| MemberFolder { path: settings.data_dir.clone(), is_cache_given_up: false });
        let ledger = SiteLedger::open(storage.clone(), folder.as_ref()).await?;
        ledger.read_notes(vec![settings.data_dir.clone(), settings.state_dir.clone()]).await;
        member.set_ledger(&ledger);
        let link = match &settings.cluster {
            Some(cluster) => Some(join(&settings, cluster.clone(), &storage, &member).await?),
            None => None,
        };
        let artifacts = Artifacts::open(ledger, link.clone()).await?;
        member.set_artifacts(&artifacts);
        let clients = vec![OriginClient::new(TLS.clone())];
        let proxy =
            Proxy::new(Routes::default(), storage.responses, clients, artifacts.membership());
        let node = Self {
            artifacts,
            proxy: Arc::new(proxy),
            disks: storage.disks,
            link,
            printed_tags: Mutex::default(),
            transfers: Mutex::default(),
        };
        node.artifacts.set_proxy(&node.proxy);
        node.set_mirrors(&settings.mirrors);
        tokio::spawn(node.artifacts.clone().maintain());
        Ok(Arc::new(node))
    }

    /// Repeats the step of a start that follows the opening of the cache.
    #[cfg(target_env = "gnu")]
    pub(crate) async fn open_ledger(&self) -> Result<(), StartError> {
        let storage = KeepStorage {
            watch: self.disks.watch().clone(),
            disks: self.disks.clone(),
            timeout: TIMEOUT,
            responses: ResponseStore::new(self.disks.clone()),
            checks_file: PathBuf::new(),
        };
        SiteLedger::open(storage, None).await?;
        Ok(())
    }

    pub(crate) fn set_serve_without_majority(&self, is_allowed: bool) {
        self.artifacts.set_serve_without_majority(is_allowed);
    }

    /// As `straightway reload`.
    pub(crate) fn set_mirrors(&self, mirrors: &MirrorSettings) {
        self.proxy.set_routes(mirrors.routes(), &TLS);
    }

    /// The other members that health names for their rules.
    pub(crate) async fn members_with_other_rules(&self) -> Vec<u64> {
        straightway_proxy::members_with_other_rules(&self.proxy)
            .await
            .into_values()
            .flatten()
            .collect()
    }
}

async fn open_storage(settings: &NodeSettings) -> Result<KeepStorage, StartError> {
    let builders = settings.caches.iter().map(|path| {
        RawDiskCache::builder(path)
            .size(settings.size)
            .max_object(SLICE_BYTES)
            .average_object(16 << 10)
            .ttl(Duration::ZERO)
            // Without the mapping, whose page tables are slow to read in shared memory.
            .io(IoMode::Portable)
            .clock(Arc::new(settings.clock))
    });
    let builders: Vec<_> = builders.collect();
    let mut policy = disk_policy();
    policy.is_stopgap = ResponseStore::is_withdrawal;
    policy.has_other_record = settings.cluster.is_some() && settings.caches.len() == 1;
    policy.expects_keeps = true;
    let file = |name| settings.data_dir.join(name);
    let (disks, _) = Disks::open_with(builders, file("disks"), weighted_rank, policy).await?;
    disks.set_memory(Some(0));
    let responses = ResponseStore::new(disks.clone()).with_max_object_bytes(None);
    let responses = responses.with_soft_purges(file("soft-purges")).await;
    let responses = responses.with_secrets(file("key-secrets")).await;
    let responses = responses.with_purge_marker(file("overdue-purges")).await;
    Ok(KeepStorage {
        watch: disks.watch().clone(),
        disks,
        timeout: TIMEOUT,
        responses,
        checks_file: file("checks"),
    })
}

/// Follows the log. As in the program, a cache that the cluster has run without may have missed purges.
async fn join(
    settings: &NodeSettings,
    cluster: MemberSettings,
    storage: &KeepStorage,
    member: &Arc<LocalMember>,
) -> Result<Arc<dyn ClusterLink>, StartError> {
    let KeepStorage { disks, responses, .. } = storage;
    member.set_response_store(responses);
    let marker = settings.data_dir.join("routes");
    if std::fs::read(&marker).is_ok_and(|last_cache| last_cache != disks.secret()) {
        responses.handle_missed_purges(MissedPurgeCause::OtherCache).await?;
    }
    std::fs::write(marker, disks.secret())?;
    let MemberSettings { id, log, network } = cluster;
    let link = SimulatedLink::connect(id, log, network, member.clone());
    link.ready(TIMEOUT).await;
    Ok(link)
}
