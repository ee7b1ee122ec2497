//! [`MirrorRecords`]: answers the proxy's questions about records, own names and kept files.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_ledger::{ItemId, Ledger, MirrorId, Purge, RepositoryId};
use straightway_mirrors::ArtifactName;
use straightway_proxy::keep::Completeness;
use straightway_proxy::route::MirrorKeys;
use straightway_proxy::{
    ChangeSnapshot, Ownership, RecordSource, RepositoryRecords, Revocation, Route, WithdrawalChange,
};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::revocations::RevocationRecorder;
use crate::commands::WithdrawalRecorder;
use crate::inventory::Inventory;
use crate::keep::{Keeps, KeptView};
use crate::ledger::{SiteLedger, has_own_names_of, mirror_keys};
use crate::proxy_slot::ProxySlot;
use crate::search::{InventoryScanner, MAX_CONCURRENT_SCANS};

/// Timeout for an inventory scan that a client request needs.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(4);

/// The ledger as the proxy's [`RecordSource`].
#[derive(Debug)]
pub(super) struct MirrorRecords {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    view: Arc<KeptView>,
    scanner: Arc<InventoryScanner>,
    permits: Arc<Semaphore>,
    revocations: RevocationRecorder,
    withdrawals: Arc<WithdrawalRecorder>,
}

impl MirrorRecords {
    pub(super) fn new(keeps: &Keeps, scanner: &Arc<InventoryScanner>) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            view: keeps.view.clone(),
            scanner: scanner.clone(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_SCANS)),
            revocations: RevocationRecorder::new(keeps.ledger.clone()),
            withdrawals: Arc::new(WithdrawalRecorder::new(keeps)),
        }
    }
}

impl RecordSource for MirrorRecords {
    fn mirror_keys(&self, routes: &[&Route]) -> Vec<Option<MirrorKeys>> {
        mirror_keys(&self.ledger.read(), routes)
    }

    fn watch_changes(&self) -> Option<ChangeSnapshot> {
        let watch = self.ledger.revision.snapshot();
        (!self.ledger.is_behind()).then_some(watch)
    }

    fn has_records(&self) -> bool {
        self.ledger.copy.has_versions() || self.ledger.is_behind()
    }

    fn last_change_ms(&self) -> Option<u64> {
        self.ledger.read().history().unsorted().map(|entry| entry.time_ms).max()
    }

    fn may_have_own_names(&self) -> bool {
        self.ledger.may_have_own_names()
    }

    fn own_names(&self) -> Vec<String> {
        self.ledger.read().own_names().iter().map(ToString::to_string).collect()
    }

    fn ownership<'a>(
        &'a self,
        name: &'a ArtifactName,
        route: &'a Route,
    ) -> BoxFuture<'a, Ownership> {
        let is_relevant_mirror = move |ledger: &Ledger, mirror: &MirrorId| {
            mirror.preset() == Some(name.kind)
                && has_own_names_of(ledger, mirror, route, &self.proxy.routes())
        };
        Box::pin(self.ledger.ownership(name, is_relevant_mirror))
    }

    fn belongs_to_route(&self, key: &str, route: &Route) -> bool {
        let routes = self.proxy.routes();
        let ledger = self.ledger.read();
        ledger.files_of(key).any(|file| routes.owns_file(route, &file.key, file.host_and_path()))
    }

    fn is_held(&self, key: &str) -> bool {
        let ledger = self.ledger.read();
        ledger.files_of(key).any(|file| file.stored.body && ledger.is_held(&file.key))
    }

    fn is_leased_through(&self, key: &str, route: &Route) -> bool {
        let routes = self.proxy.routes();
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
        Box::pin(self.view.records.get(name))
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
            match timeout(CLIENT_TIMEOUT, self.scanner.run(&self.permits, false, work)).await {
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
        Box::pin(self.withdrawals.clone().record(route, changes))
    }

    fn are_stored<'a>(&'a self, urls: &'a [String]) -> BoxFuture<'a, Vec<bool>> {
        Box::pin(async move {
            match timeout(CLIENT_TIMEOUT, self.view.files.contents(urls)).await {
                Ok(contents) => contents
                    .iter()
                    .map(|content| content.part == Completeness::Body || content.is_unknown)
                    .collect(),
                Err(_) => vec![true; urls.len()],
            }
        })
    }
}
