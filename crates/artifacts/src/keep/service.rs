//! [`Keeps`]: connects the parts that manage the kept files of one node or of its whole cluster.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_mirrors::Preset;

use tokio::sync::{Mutex, Semaphore};

use super::calls::MemberCalls;
use super::client_leases::ClientLeases;
use super::files::StoredFiles;
use super::lease::LocalLeases;
use super::leases::Leases;
use super::leftovers::Leftovers;
use super::losses::KnownLosses;
use super::members::MemberCaches;
use super::records::RecordCache;
use super::release::Releaser;
use super::replicas::Replicator;
use super::scrub::Scrubber;
use super::status::KeepStatus;
use super::strays::StraySlices;
use super::trial::KeptView;
use super::verify::ReplicaChecker;
use super::watch::{LossScanner, Refetcher, Watcher};
use crate::ledger::{ReleaseFeature, SiteLedger};
use crate::proxy_slot::ProxySlot;

/// The parts that manage the kept (eviction-protected) files of a node or its cluster.
#[derive(Debug)]
pub struct Keeps {
    /// Lists keeps, and reports their losses.
    pub status: Arc<KeepStatus>,
    /// Serves `/api/leases`.
    pub client_leases: ClientLeases,
    /// Ends keeps.
    pub releaser: Releaser,
    /// Verifies replicas.
    pub checker: Arc<ReplicaChecker>,
    /// Moves replicas when members come and go.
    pub files: Arc<StoredFiles>,
    pub(crate) ledger: Arc<SiteLedger>,
    pub(crate) proxy: ProxySlot,
    pub(crate) members: Arc<MemberCaches>,
    pub(crate) calls: Arc<MemberCalls>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) leftovers: Arc<Leftovers>,
    pub(crate) view: Arc<KeptView>,
    pub(crate) refetcher: Arc<Refetcher>,
    pub(crate) watcher: Watcher,
}

impl Keeps {
    /// Whether versions of `kind` can be kept, which all members must know. Asks the members only about a later kind.
    #[inline(never)]
    pub fn takes_records(&self, kind: &dyn Preset) -> BoxFuture<'_, bool> {
        let feature = kind.record_kind().and_then(ReleaseFeature::of_kind);
        Box::pin(async move { self.ledger.require(feature).await.is_ok() })
    }

    #[expect(clippy::too_many_lines, reason = "it only lists what each part gets")]
    pub(crate) async fn open(ledger: Arc<SiteLedger>) -> Self {
        let proxy = ProxySlot::default();
        let members = Arc::new(MemberCaches {
            storage: ledger.copy.storage.clone(),
            ledger: ledger.clone(),
            proxy: proxy.clone(),
            imported_stems: parking_lot::Mutex::default(),
        });
        // `None` on a standalone node.
        let replicator = Replicator::start(&members).await;
        let losses = Arc::new(KnownLosses::default());
        let scrubber = Arc::new(Scrubber::new(ledger.copy.storage.clone()));
        let files =
            Arc::new(StoredFiles { members: members.clone(), replicator: replicator.clone() });
        let calls = Arc::new(MemberCalls {
            ledger: ledger.clone(),
            proxy: proxy.clone(),
            members: members.clone(),
            replicator: replicator.clone(),
            losses: losses.clone(),
            scrubber: scrubber.clone(),
            strays: StraySlices {
                ledger: ledger.clone(),
                members: members.clone(),
                files: files.clone(),
            },
        });
        let leases = Arc::new(Leases {
            ledger: ledger.clone(),
            members: members.clone(),
            files: files.clone(),
            replicator: replicator.clone(),
            reservation_lock: Mutex::default(),
            local: LocalLeases::new(ledger.clone()),
        });
        let leftovers = Arc::new(Leftovers {
            ledger: ledger.clone(),
            members: members.clone(),
            calls: calls.clone(),
            leases: leases.clone(),
            replicator: replicator.clone(),
        });
        let view = Arc::new(KeptView {
            ledger: ledger.clone(),
            proxy: proxy.clone(),
            records: RecordCache::new(ledger.clone()),
            files: files.clone(),
        });
        let refetcher = Arc::new(Refetcher {
            ledger: ledger.clone(),
            proxy: proxy.clone(),
            members: members.clone(),
            files: files.clone(),
            replicator: replicator.clone(),
        });
        Self {
            status: Arc::new(KeepStatus {
                ledger: ledger.clone(),
                losses: losses.clone(),
                scrubber: scrubber.clone(),
                replicator: replicator.clone(),
            }),
            client_leases: ClientLeases {
                ledger: ledger.clone(),
                proxy: proxy.clone(),
                files: files.clone(),
                leases: leases.clone(),
                leftovers: leftovers.clone(),
            },
            releaser: Releaser { ledger: ledger.clone() },
            checker: Arc::new(ReplicaChecker {
                ledger: ledger.clone(),
                members: members.clone(),
                files: files.clone(),
                calls: calls.clone(),
                scrubber: scrubber.clone(),
                replicator: replicator.clone(),
                read_back_permits: Semaphore::new(ReplicaChecker::CLUSTER_CONCURRENT_CHECKS),
            }),
            watcher: Watcher {
                ledger: ledger.clone(),
                proxy: proxy.clone(),
                members: members.clone(),
                replicator,
                losses,
                scrubber,
                scanner: LossScanner {
                    ledger: ledger.clone(),
                    proxy: proxy.clone(),
                    members: members.clone(),
                    files: files.clone(),
                    view: view.clone(),
                },
                refetcher: refetcher.clone(),
            },
            files,
            ledger,
            proxy,
            members,
            calls,
            leases,
            leftovers,
            view,
            refetcher,
        }
    }
}
