//! [`Artifacts`]: the crate's entry point. Creates the part of each command, and connects them to the proxy and the cluster.
mod member;
mod proxy_view;
mod record_source;
mod revocations;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_proxy::{Membership, Proxy};

use self::proxy_view::ProxyMembership;
use self::record_source::MirrorRecords;
use crate::cluster::ClusterLink;
use crate::commands::{
    CachePurger, Choices, Chores, Confirmer, EvictedVersions, Exporter, Importer, KeepCommitter,
    KeepMaker, LabelEditor, OwnNames, Pruner, Purger, Pusher, RecordWriter, Remover, Tagger,
    Verifier,
};
use crate::error::KeepError;
use crate::history::{History, VersionDates};
use crate::keep::Keeps;
use crate::ledger::SiteLedger;
use crate::search::{Finder, InventoryScanner};

pub use member::LocalMember;

/// The models, images and packages of a node or its cluster, with one part for each command.
#[derive(Debug)]
#[expect(missing_docs, reason = "the type of each part describes it")]
pub struct Artifacts {
    pub keeps: Keeps,
    pub finder: Arc<Finder>,
    pub keep_maker: Arc<KeepMaker>,
    pub choices: Choices,
    pub importer: Importer,
    pub exporter: Exporter,
    pub pusher: Pusher,
    pub remover: Arc<Remover>,
    pub pruner: Arc<Pruner>,
    pub purger: Arc<Purger>,
    pub tagger: Tagger,
    pub labels: LabelEditor,
    pub verifier: Arc<Verifier>,
    pub confirmer: Confirmer,
    pub history: History,
    pub dates: VersionDates,
    pub own_names: OwnNames,
    chores: Chores,
    record_source: Arc<MirrorRecords>,
}

impl Artifacts {
    /// Opens the artifact service of a node. A cluster member passes `cluster`, and first spends up to a few seconds catching up with the
    /// cluster's ledger.
    ///
    /// # Errors
    /// Fails if the local ledger conflicts with the cluster's, or if the local ledger is unexpectedly missing and no peer supplies a copy.
    /// The member must then abort its startup.
    #[inline(never)]
    pub fn open(
        ledger: Arc<SiteLedger>,
        cluster: Option<Arc<dyn ClusterLink>>,
    ) -> BoxFuture<'static, Result<Arc<Self>, KeepError>> {
        Box::pin(async move {
            if let Some(cluster) = cluster {
                ledger.join(cluster).await?;
            }
            let keeps = Keeps::open(ledger).await;
            let scanner = Arc::new(InventoryScanner::new(&keeps));
            let finder = Arc::new(Finder::new(&keeps, &scanner));
            let records = Arc::new(RecordWriter::new(&keeps, &finder));
            let committer = Arc::new(KeepCommitter::new(&keeps));
            let evicted = Arc::new(EvictedVersions::new(&keeps, &finder));
            let caches = Arc::new(CachePurger::new(&keeps));
            let remover = Arc::new(Remover::new(&keeps, &finder, &caches));
            let pruner = Arc::new(Pruner::new(&keeps, &finder));
            Ok(Arc::new(Self {
                keep_maker: Arc::new(KeepMaker::new(&keeps, &records, &committer)),
                choices: Choices::new(&keeps, &records),
                importer: Importer::new(&keeps, &committer, &evicted),
                exporter: Exporter::new(&keeps, &finder),
                pusher: Pusher::new(&keeps, &committer, &remover, &pruner),
                remover,
                pruner,
                purger: Arc::new(Purger::new(&keeps, &caches)),
                tagger: Tagger::new(&keeps, &finder),
                labels: LabelEditor::new(&keeps),
                verifier: Arc::new(Verifier::new(&keeps, &finder)),
                confirmer: Confirmer::new(&keeps),
                history: History::new(&keeps),
                dates: VersionDates::new(&keeps),
                own_names: OwnNames::new(&keeps),
                chores: Chores::new(&keeps, &finder, &records, &evicted),
                record_source: Arc::new(MirrorRecords::new(&keeps, &scanner)),
                finder,
                keeps,
            }))
        })
    }

    /// Runs the background tasks until the future is dropped: keeps the ledger in sync and tidy, and reports and repairs lost files.
    #[inline(never)]
    pub fn maintain(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(
                Box::pin(self.keeps.ledger.maintain()),
                self.keeps.watcher.run(),
                self.chores.run(),
                Box::pin(self.pusher.run())
            );
        })
    }

    /// Returns the cluster interface for the node's proxy, or `None` on a standalone node.
    pub fn membership(&self) -> Option<Arc<dyn Membership>> {
        let ledger = &self.keeps.ledger;
        Some(Arc::new(ProxyMembership::new(ledger.cluster()?.clone(), ledger.clone())))
    }

    /// Sets whether this member serves kept files while it cannot reach a majority (`--serve-without-majority`).
    pub fn set_serve_without_majority(&self, is_allowed: bool) {
        self.keeps.ledger.set_serve_without_majority(is_allowed);
    }

    /// Whether this member is serving its kept files despite having lost its quorum, as `--serve-without-majority` allows.
    pub fn serves_without_majority(&self) -> bool {
        self.keeps.ledger.serves_without_majority()
    }

    /// Connects the artifacts and the proxy. Call it before the proxy gets its routes.
    pub fn set_proxy(&self, proxy: &Arc<Proxy>) {
        self.keeps.proxy.set(proxy);
        self.keeps.ledger.set_proxy(proxy);
        proxy.set_record_source(Arc::<MirrorRecords>::downgrade(&self.record_source));
    }
}
