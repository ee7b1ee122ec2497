//! [`Artifacts`]: the crate's entry point. Combines kept files, artifact records and the inventory, and answers the proxy's queries.
mod holdings;
mod member;
mod proxy_view;
mod revocations;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_ledger::{ItemId, Ledger, MirrorId, Purge, RepositoryId};
use straightway_mirrors::ArtifactName;

use straightway_proxy::keep::Completeness;
use straightway_proxy::probe::InventoryError;
use straightway_proxy::route::MirrorKeys;
use straightway_proxy::{
    ChangeSnapshot, Membership, Ownership, Proxy, RecordSource, RepositoryRecords, Revocation,
    Route, WithdrawalChange,
};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use self::holdings::NodeHoldings;
use self::proxy_view::ProxyMembership;
use self::revocations::RevocationRecorder;
use crate::cluster::ClusterLink;
use crate::error::KeepError;
use crate::inventory::{Inventory, MissingMember, SiteCaches, WithdrawalMemory};
use crate::keep::Keeps;
use crate::ledger::{SiteLedger, has_own_names_of, mirror_keys, time_allowance};

pub use member::LocalMember;

/// Concurrency limit for inventory scans, applied separately to operators and to clients. Each scan uses one core, and memory for the keys
/// that it selects.
const MAX_CONCURRENT_SCANS: usize = 2;
/// Timeout for an operator's inventory scan, including the wait for earlier scans.
const OPERATOR_TIMEOUT: Duration = Duration::from_mins(2);
/// Timeout for an inventory scan that a client request needs.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(4);

/// The models, images and packages of a node or its cluster.
#[derive(Debug)]
pub struct Artifacts {
    /// The service that protects files from eviction, and replicates and repairs them.
    pub keeps: Arc<Keeps>,
    pub(crate) ledger: Arc<SiteLedger>,
    operator_permits: Arc<Semaphore>,
    client_permits: Arc<Semaphore>,
    revocations: RevocationRecorder,
    withdrawal_memory: Arc<WithdrawalMemory>,
    /// Held while a withdrawal is committed.
    pub(crate) withdrawal_turn: Arc<Mutex<()>>,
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
            Ok(Arc::new(Self {
                keeps: Keeps::open(ledger.clone()).await,
                operator_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_SCANS)),
                client_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_SCANS)),
                revocations: RevocationRecorder::new(ledger.clone()),
                withdrawal_memory: Arc::default(),
                withdrawal_turn: Arc::default(),
                ledger,
            }))
        })
    }

    /// Returns the cluster interface for the node's proxy, or `None` on a standalone node.
    pub fn membership(&self) -> Option<Arc<dyn Membership>> {
        Some(Arc::new(ProxyMembership::new(self.keeps.cluster()?.clone(), self.ledger.clone())))
    }

    /// Sets whether this member serves kept files while it cannot reach a majority (`--serve-without-majority`).
    pub fn set_serve_without_majority(&self, is_allowed: bool) {
        self.ledger.set_serve_without_majority(is_allowed);
    }

    /// Whether this member is serving its kept files despite having lost its quorum, as `--serve-without-majority` allows.
    pub fn serves_without_majority(&self) -> bool {
        self.ledger.serves_without_majority()
    }

    /// Connects the artifacts and the proxy. Call it before the proxy gets its routes.
    pub fn set_proxy(self: &Arc<Self>, proxy: &Arc<Proxy>) {
        self.keeps.set_proxy(proxy);
        proxy.set_record_source(Arc::<Self>::downgrade(self));
    }

    /// Runs `work` with an [`Inventory`] on a blocking thread. Returns the result, and the members that did not respond.
    ///
    /// # Errors
    /// A cache cannot be read in time, or the node has no routes.
    ///
    /// # Cancel safety
    /// The work goes on if the future is dropped.
    pub async fn with_inventory<T: Send + 'static>(
        &self,
        work: impl FnOnce(Inventory<'_>) -> Result<T, InventoryError> + Send + 'static,
    ) -> Result<(T, Vec<MissingMember>), InventoryError> {
        let timeout_message =
            "reading the stored lists takes too long; give a longer name, or check the disk";
        let limit = OPERATOR_TIMEOUT + time_allowance(&self.ledger.copy);
        timeout(limit, self.run_inventory(&self.operator_permits, true, work))
            .await
            .map_err(|_| InventoryError::Refused(timeout_message.into()))?
    }

    async fn run_inventory<T: Send + 'static>(
        &self,
        semaphore: &Arc<Semaphore>,
        reports_losses: bool,
        work: impl FnOnce(Inventory<'_>) -> Result<T, InventoryError> + Send + 'static,
    ) -> Result<(T, Vec<MissingMember>), InventoryError> {
        self.ledger.wait_for_catch_up().await;
        let proxy = self
            .keeps
            .proxy()
            .ok_or_else(|| InventoryError::Refused("the node has no mirror".into()))?;
        let local_cache = proxy.local_cache();
        let keeps = self.keeps.clone();
        let memory = self.withdrawal_memory.clone();
        let permit = semaphore.clone().acquire_owned().await;
        let task = self.ledger.runtime.spawn_blocking(move || {
            let _permit = permit;
            // Listing the keys is only the first step of a scan.
            let allowance = time_allowance(&keeps.ledger.copy) / 4;
            let caches = SiteCaches::new(local_cache, keeps.cluster().cloned(), allowance);
            let holdings = NodeHoldings::new(keeps, reports_losses);
            Ok((work(Inventory::new(&caches, &holdings, &memory))?, caches.missing_members()))
        });
        task.await.unwrap_or(Err(InventoryError::Unreadable))
    }
}

impl RecordSource for Artifacts {
    fn mirror_keys(&self, routes: &[&Route]) -> Vec<Option<MirrorKeys>> {
        mirror_keys(&self.ledger.read(), routes)
    }

    fn watch_changes(&self) -> Option<ChangeSnapshot> {
        let watch = self.ledger.revision.snapshot();
        (!self.keeps.is_behind()).then_some(watch)
    }

    fn has_records(&self) -> bool {
        self.ledger.copy.has_versions() || self.keeps.is_behind()
    }

    fn may_have_own_names(&self) -> bool {
        self.ledger.may_have_own_names()
    }

    fn ownership<'a>(
        &'a self,
        name: &'a ArtifactName,
        route: &'a Route,
    ) -> BoxFuture<'a, Ownership> {
        let is_relevant_mirror = move |ledger: &Ledger, mirror: &MirrorId| {
            mirror.preset() == Some(name.kind)
                && has_own_names_of(ledger, mirror, route, &self.keeps.routes())
        };
        Box::pin(self.ledger.ownership(name, is_relevant_mirror))
    }

    fn belongs_to_route(&self, key: &str, route: &Route) -> bool {
        let routes = self.keeps.routes();
        let ledger = self.ledger.read();
        ledger.files_of(key).any(|file| routes.owns_file(route, &file.key, file.host_and_path()))
    }

    fn is_held(&self, key: &str) -> bool {
        let ledger = self.ledger.read();
        ledger.files_of(key).any(|file| file.stored.body && ledger.is_held(&file.key))
    }

    fn is_leased_through(&self, key: &str, route: &Route) -> bool {
        let routes = self.keeps.routes();
        self.ledger.read().leased_files_of(key).any(|file| {
            let (host, path) = file.host_and_path();
            matches!(routes.choose(host, path), Ok(Some(chosen)) if chosen.name() == route.name())
        })
    }

    fn has_own_file_at(&self, key: &str) -> bool {
        self.ledger.read().has_own_file_in(&Purge::Prefix(format!("{key}#").into()))
    }

    fn records<'a>(
        &'a self,
        name: &'a ArtifactName,
    ) -> BoxFuture<'a, Option<Arc<RepositoryRecords>>> {
        Box::pin(self.keeps.records.get(name))
    }

    fn versions_with_alias(&self, alias: &ArtifactName, root: &str) -> Vec<(String, String)> {
        let alias =
            RepositoryId::new(MirrorId::new(alias.kind.about().name, root), &alias.repository);
        let ledger = self.ledger.read();
        let name_and_version = |id: &ItemId| {
            let ItemId::Version(repository, version) = id else { return None };
            Some((repository.name.to_string(), version.to_string()))
        };
        ledger.versions_with_alias(&alias).filter_map(name_and_version).collect()
    }

    fn tags(
        self: Arc<Self>,
        name: ArtifactName,
        root: String,
        prefixes: Vec<String>,
    ) -> BoxFuture<'static, Option<BTreeMap<String, String>>> {
        let work = move |inventory: Inventory<'_>| {
            let mut tags = BTreeMap::new();
            let mut fallbacks = Vec::new();
            let mut inventory = inventory;
            inventory.prefixes = &prefixes;
            inventory.for_each_artifact(&name, |artifact| {
                let Some(version) =
                    artifact.revision.filter(|_| artifact.route.root().as_ref() == Some(&root))
                else {
                    return;
                };
                tags.extend(artifact.pointers.into_iter().map(|tag| (tag, version.clone())));
                tags.extend(
                    artifact
                        .attachments
                        .into_iter()
                        .filter_map(|attachment| Some((attachment.tag?, attachment.digest))),
                );
                fallbacks
                    .extend(artifact.fallback_for.into_iter().map(|tag| (tag, version.clone())));
            })?;
            tags.extend(fallbacks);
            Ok(tags)
        };
        Box::pin(async move {
            match timeout(CLIENT_TIMEOUT, self.run_inventory(&self.client_permits, false, work))
                .await
            {
                Ok(Ok((tags, _))) => Some(tags),
                Ok(Err(error)) => {
                    tracing::debug!(%error, "the stored tags of an image cannot be listed");
                    None
                }
                Err(error) => {
                    tracing::debug!(%error, "listing the stored tags of an image takes too long");
                    None
                }
            }
        })
    }

    fn revoke(&self, revocation: &Revocation) -> BoxFuture<'_, bool> {
        Box::pin(self.revocations.record(revocation))
    }

    fn note_withdrawals(
        self: Arc<Self>,
        route: Arc<Route>,
        changes: Vec<WithdrawalChange>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.record_withdrawals(route, changes))
    }

    fn are_stored<'a>(&'a self, urls: &'a [String]) -> BoxFuture<'a, Vec<bool>> {
        Box::pin(async move {
            match timeout(CLIENT_TIMEOUT, self.keeps.contents(urls)).await {
                Ok(contents) => contents
                    .iter()
                    .map(|content| content.part == Completeness::Body || content.is_unknown)
                    .collect(),
                Err(_) => vec![true; urls.len()],
            }
        })
    }
}
