//! Writes a record after its files, and removes it after them.
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use straightway_cache::Keep;
use straightway_mirrors::bundle::ImportMode;
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason, StoredRecord};
use straightway_mirrors::{ArtifactName, HubRequest, PRESETS};
use straightway_proxy::clock::now_ms;
use straightway_proxy::transfer::{BundleOperator, TransferError, TransferStream};
use straightway_proxy::{Proxy, Route};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::Artifacts;
use crate::bundle::{ArtifactReader, ImportReport, SitedRecord, import};
use crate::inventory::{Artifact, MissingReason, RecordRemoval};
use crate::keep::messages::{KeepError, KeepList, KeepRequest, WantedFile, WantedKeep};
use crate::keep::{LEASE_MS, NewRecord, RENEWAL_INTERVAL, lease_name};
use crate::warm::KeepTime;

impl Artifacts {
    /// Makes all keeps of a request, or none, and records the versions among them that are stored. When this returns, they outlast a
    /// crash, and hold on all members that answer. `token` is the operator's, which other members want for private paths.
    pub async fn keep(
        &self,
        request: KeepRequest,
        token: Option<http::HeaderValue>,
    ) -> Result<KeepList, KeepError> {
        let operator = BundleOperator { host: request.host.clone(), route: None, token };
        let made = self.keeps.keep(request).await?;
        let names = made.keeps.iter().filter_map(|keep| keep.name.parse().ok()).collect();
        if let Err(error) = self.record(&operator, names, RecordReason::Kept).await {
            tracing::warn!(%error, "kept versions have no records yet; the node tries again within an hour");
        }
        made.with_majority()
    }

    /// Ends the keeps of a version, of a name as it was typed, or of a path, and returns them.
    pub async fn release(&self, name: &str) -> Result<KeepList, KeepError> {
        let released = self.keeps.release(name).await?;
        let mut edits = Vec::new();
        for name in released.keeps.iter().filter_map(|keep| keep.name.parse::<ArtifactName>().ok())
        {
            for repository in self.keeps.shelves.repositories(&name) {
                let version = name.version.clone();
                edits.push((
                    ArtifactName { repository, ..name.clone() },
                    move |own: &mut StoredRecord| {
                        if Some(&own.artifact.version) == version.as_ref() {
                            own.kept_until_ms = 0;
                        }
                        true
                    },
                ));
            }
        }
        self.keeps.shelves.retain(edits).await.map(|()| released)
    }

    /// Stores the records of these versions, as far as they are stored. The files of a model that are neither there nor kept count as
    /// left out by choice.
    pub async fn record(
        &self,
        operator: &BundleOperator,
        names: Vec<ArtifactName>,
        reason: RecordReason,
    ) -> Result<(), KeepError> {
        let Some(proxy) = self.keeps.proxy().filter(|_| !names.is_empty()) else { return Ok(()) };
        let (found, kept, mut records) =
            (self.find_all(names).await?, self.keeps.versions(), Vec::new());
        let mut reader = ArtifactReader::new(proxy, operator);
        for mut stored in found {
            for file in
                stored.files.iter_mut().filter(|own| !own.is_kept && stored.name.kind.is_hub())
            {
                file.missing = file.missing.and(Some(MissingReason::NotChosen));
            }
            let until_ms = kept.until_ms(&stored).unwrap_or_default();
            match reader.records(&stored).await {
                Ok(all) => records.extend(
                    all.into_iter().map(|own| new_record(&stored.route, own, reason, until_ms)),
                ),
                Err(error) => {
                    tracing::info!(name = %stored.versioned_name(), %error, "it gets no record, so only its stored lists describe it");
                }
            }
        }
        self.keeps.shelves.add(records).await
    }

    /// Stores the files of a bundle. [`Self::adopt`] has to follow. In a cluster, a lease first makes room for those that are to be kept, which
    /// the further replicas of other keeps may have taken.
    pub async fn import(
        &self,
        proxy: &Proxy,
        operator: &BundleOperator,
        (mode, is_for_keep): (ImportMode, bool),
        stream: TransferStream<'_>,
    ) -> Result<ImportReport, TransferError> {
        let (name, lease) = (
            (is_for_keep && self.keeps.has_cluster()).then(lease_name),
            OnceLock::<KeepRequest>::new(),
        );
        // After a refusal, the import's own checks say what does not fit.
        let renew = || async { self.keeps.keep(lease.get()?.clone()).await.ok() };
        let reserve = |all: &[SitedRecord]| {
            if let Some((name, (first, _))) = name.clone().zip(all.first()) {
                let files = all
                    .iter()
                    .flat_map(|(site, own)| keep_of(site.route(), own, KeepTime::Forever).files)
                    .collect();
                let keeps = vec![WantedKeep {
                    name,
                    keep_ms: Some(LEASE_MS),
                    files,
                    ..WantedKeep::default()
                }];
                lease.get_or_init(|| KeepRequest { host: first.host().to_owned(), keeps });
            }
            renew()
        };
        let (mut importing, mut renewal) =
            (Box::pin(import(proxy, operator, mode, stream, reserve)), None);
        let imported = loop {
            if let Ok(done) = timeout(RENEWAL_INTERVAL, &mut importing).await {
                break done;
            }
            if let Some(request) = lease.get().cloned()
                && renewal.as_ref().is_none_or(JoinHandle::is_finished)
            {
                let keeps = self.keeps.clone();
                renewal = Some(tokio::spawn(async move { keeps.keep(request).await }));
            }
        };
        if let Some(name) = name.as_ref().filter(|_| imported.is_err()) {
            drop(self.keeps.release(name).await);
        }
        imported.map(|report| ImportReport { lease: name.clone(), ..report })
    }

    /// Completes an import: keeps its artifacts if that is wanted, and stores their records.
    pub async fn adopt(
        &self,
        report: &mut ImportReport,
        time: Option<KeepTime>,
    ) -> Result<KeepList, KeepError> {
        self.give_main_to_new_models(report).await;
        let imported = std::mem::take(&mut report.records);
        let records = |until_ms| {
            imported
                .iter()
                .map(|(route, own)| {
                    new_record(route, own.clone(), RecordReason::Imported, until_ms)
                })
                .collect()
        };
        let (_pending, mut kept) =
            (self.keeps.shelves.pending.read().await, Ok(KeepList::default()));
        if let Some(time) = time {
            let keeps = imported.iter().map(|(route, own)| keep_of(route, own, time)).collect();
            kept = self.keeps.keep(KeepRequest { host: report.host.clone(), keeps }).await;
        }
        if let Some(lease) = report.lease.take() {
            drop(self.keeps.release(&lease).await);
        }
        let first = kept.as_ref().ok().and_then(|made| made.keeps.first());
        let until_ms = first.map_or(0, |own| own.kept_until_ms.unwrap_or(Keep::FOREVER));
        let mut recorded = self.keeps.shelves.add(records(until_ms)).await;
        if matches!(recorded, Err(KeepError::NoRoom(_))) && self.drop_empty_records().await.is_ok()
        {
            recorded = self.keeps.shelves.add(records(until_ms)).await;
        }
        recorded.map_err(|error| error.after("the files are stored, but not all their records"))?;
        kept.map_err(|error| error.after("the bundle is imported, but not kept"))?.with_majority()
    }

    /// A new own model gets `main` even if its bundle names no branch, because clients could not load it otherwise.
    async fn give_main_to_new_models(&self, report: &mut ImportReport) {
        let tagged = report.records.iter().filter(|(_, it)| it.is_own && !it.tags.is_empty());
        let mut named: HashSet<_> =
            tagged.map(|(_, it)| it.repository.to_ascii_lowercase()).collect();
        for ((route, model), row) in report.records.iter_mut().zip(&mut report.artifacts) {
            if model.is_own
                && named.insert(model.repository.to_ascii_lowercase())
                && let Ok(name) = row.name.parse::<ArtifactName>()
                && !self.keeps.shelves.is_own_model(&name, &route.root().unwrap_or_default()).await
            {
                model.tags.insert(HubRequest::MAIN.to_owned());
                row.tags.push(HubRequest::MAIN.to_owned());
            }
        }
    }

    /// Completes a removal.
    pub(crate) async fn forget(&self, removals: Vec<RecordRemoval>) -> Result<(), KeepError> {
        let edits = removals.into_iter().map(|RecordRemoval { name, root, versions, tags }| {
            (name, move |own: &mut StoredRecord| {
                own.tags.retain(|tag, _| own.root != root || !tags.contains(tag));
                own.root != root || !versions.contains(&own.artifact.version)
            })
        });
        self.keeps.shelves.retain(edits.collect()).await
    }

    /// The listed versions with these names, from one look at the keys for each kind.
    async fn find_all(&self, names: Vec<ArtifactName>) -> Result<Vec<Artifact>, KeepError> {
        let listing = self.with_inventory(move |inventory| {
            let mut found = Vec::new();
            for kind in
                PRESETS.into_iter().filter(|kind| RecordKind::of(kind.about().name).is_some())
            {
                let key = |repository: &str| {
                    kind.short_name(repository).unwrap_or(repository).to_ascii_lowercase()
                };
                let (mut wanted, mut scope) = (HashMap::<_, Vec<_>>::new(), None);
                for name in names.iter().filter(|own| own.kind == kind) {
                    wanted.entry(key(&name.repository)).or_default().push(name);
                    scope =
                        Some(if scope.is_some() { ArtifactName::all(kind) } else { name.clone() });
                }
                let (Some(scope), mut inventory) = (scope, inventory) else { continue };
                let is_wanted = |repository: &str| wanted.contains_key(&key(repository));
                inventory.is_wanted = &is_wanted;
                inventory.each(&scope, |own| {
                    let mut names = wanted.get(&key(&own.name.repository)).into_iter().flatten();
                    if own.is_listed
                        && own.stored_bytes() > 0
                        && names.any(|name| name.version == own.revision)
                    {
                        found.push(own);
                    }
                })?;
            }
            Ok(found)
        });
        Ok(listing.await?.0)
    }
}

fn new_record(
    route: &Arc<Route>,
    record: ArtifactRecord,
    reason: RecordReason,
    kept_until_ms: u64,
) -> NewRecord {
    let stored = StoredRecord::new(record, route.root().unwrap_or_default(), reason, now_ms());
    (route.clone(), StoredRecord { kept_until_ms, ..stored })
}

/// It has the names that `warm --keep` would give it, so `warm --keep 0` releases it.
fn keep_of(route: &Route, record: &ArtifactRecord, time: KeepTime) -> WantedKeep {
    let spelled = |name: String| name.parse::<ArtifactName>().map_or(name, |own| own.to_string());
    let (rules, repository) = (record.kind.rules(), &record.repository);
    let tag = record.tags.first().filter(|_| record.kind == RecordKind::Docker);
    let typed = format!(
        "{}:{repository}{}",
        rules.name(),
        tag.map(|tag| format!(":{tag}")).unwrap_or_default()
    );
    let at = |path: String| WantedFile {
        path: format!("{}{path}", route.settings.path),
        ..WantedFile::default()
    };
    let files = record.files.iter().filter(|file| file.blob.is_some()).map(|file| WantedFile {
        digest: Some(file.digest.to_string()),
        bytes: Some(file.size),
        ..at(record.path_of(file))
    });
    // Nothing is stored there, but a service's 404 for a kept path counts as an outage.
    let pointers = record
        .tags
        .iter()
        .chain(record.signatures.keys())
        .flat_map(|tag| rules.pointer_paths(repository, tag));
    WantedKeep {
        name: spelled(record.name()),
        typed_name: Some(spelled(typed)),
        keep_ms: if let KeepTime::Millis(ms) = time { Some(ms) } else { None },
        forever: time == KeepTime::Forever,
        is_imported: true,
        files: files.chain(pointers.chain(rules.list_path(record)).map(at)).collect(),
    }
}
