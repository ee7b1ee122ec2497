//! The `import` command. It registers a bundle's files in the ledger, stores them, and then commits the versions, tags and eviction
//! protection in one ledger change.
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{
    Action, Addition, File, HoldEnd, HoldOwner, Item, ItemId, LeaseId, LeasePhase, Ledger, NewHold,
    Precondition,
};
use straightway_mirrors::bundle::ImportMode;
use straightway_mirrors::record::{ArtifactRecord, RecordReason};
use straightway_mirrors::{Family, HubRequest};
use straightway_proxy::Proxy;
use straightway_proxy::clock::now_ms;
use straightway_proxy::transfer::{BundleOperator, TransferError, TransferStream};

use super::commit::{KeepCommitter, TagSource};
use super::evicted::EvictedVersions;
use super::labels::settle_labels;
use super::own::{self, ImportRights};
use super::records::{LedgerAdditions, normalize_name, paths_of};
use super::replacement::{Replacement, place_files, successors_in};
use crate::bundle::{
    BlobSource, BundleRepair, ImportAccess, ImportReport, ListedBundle, OpenBundle, repository_of,
};
use crate::error::KeepError;
use crate::keep::messages::KeepList;
use crate::keep::{
    CommandLease, IncompleteBodyPolicy, Keeps, Leases, Leftovers, ResolvedPaths, WantedPaths,
    resolve,
};
use crate::ledger::{ReleaseFeature, Requester, SiteLedger};
use crate::proxy_slot::ProxySlot;
use crate::warm::KeepDuration;

const ONLY_WHOLE_BUNDLES: &str =
    "only an admin token may import an update, repair files or import blobs alone";

/// How a bundle is imported.
#[derive(Debug, Clone, Copy)]
pub struct ImportRequest<'a> {
    /// The operator's host, route and token, which are used to access the mirrors.
    pub operator: &'a BundleOperator,
    /// Who has asked for the import.
    pub requester: &'a Requester,
    /// What the requester may add.
    pub rights: ImportRights<'a>,
    /// Whether the import stores whole artifacts, or only their blobs.
    pub mode: ImportMode,
    /// How long to keep the imported files. With `None`, own images and packages and the models of reserved names are kept for ever.
    /// Other files are then not replicated, and may be evicted.
    pub keep: Option<KeepDuration>,
    /// An incremental bundle omits files that earlier bundles delivered. If a version needs such a file and the file is missing, `true`
    /// skips that version and `false` fails the import.
    pub skips_missing: bool,
    /// What the import may change.
    pub purpose: ImportPurpose,
    /// Whether to only check the bundle, and report what the import would do.
    pub is_dry_run: bool,
}

/// What an import may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportPurpose {
    /// It adds the bundle's versions, and moves their branches and tags.
    Publish,
    /// As [`Self::Publish`], for the upload of a package, whose tags move to it even if it is a lower version.
    Upload,
    /// It adds the sound files of a folder that also has bad ones. The command fails, so it moves no tag and replaces no kept file.
    PublishRest,
    /// It only replaces lost files of kept versions.
    Repair,
}

impl ImportPurpose {
    fn moves_tags(self) -> bool {
        matches!(self, Self::Publish | Self::Upload)
    }
}

/// Which versions of a bundle get a hold.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeptPart {
    AsRequested,
    /// Those that are kept by default.
    Own,
    /// None, although the request asks for it.
    NoRoom,
}

/// Runs `import`, and stores what clients publish.
#[derive(Debug)]
pub struct Importer {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    leases: Arc<Leases>,
    leftovers: Arc<Leftovers>,
    committer: Arc<KeepCommitter>,
    evicted: Arc<EvictedVersions>,
    access: ImportAccess,
}

impl Importer {
    pub(crate) fn new(
        keeps: &Keeps,
        committer: &Arc<KeepCommitter>,
        evicted: &Arc<EvictedVersions>,
    ) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            leases: keeps.leases.clone(),
            leftovers: keeps.leftovers.clone(),
            committer: committer.clone(),
            evicted: evicted.clone(),
            access: ImportAccess::new(keeps),
        }
    }

    /// Imports a bundle. Returns a report of the stored content, and the keeps that were created to protect it from eviction.
    ///
    /// # Errors
    /// [`KeepError::NoSpace`] if there is no room to keep the files. The bundle may still have been imported without keeps, which the
    /// message says. After any other error, either all or none of the bundle's versions, tags and keeps are committed.
    ///
    /// # Cancel safety
    /// If the future is dropped, the commit also happens completely or not at all.
    pub fn import<'a>(
        &'a self,
        proxy: &'a Proxy,
        request: ImportRequest<'a>,
        stream: TransferStream<'a>,
    ) -> BoxFuture<'a, Result<(ImportReport, KeepList), KeepError>> {
        self.import_from(proxy, request, stream, None)
    }

    /// Like [`Self::import`]. With a `source`, it reads `stream` only through the tar header of the first file, and then opens the files
    /// that it needs, several at once.
    #[inline(never)]
    pub fn import_from<'a>(
        &'a self,
        proxy: &'a Proxy,
        request: ImportRequest<'a>,
        stream: TransferStream<'a>,
        source: Option<Arc<dyn BlobSource>>,
    ) -> BoxFuture<'a, Result<(ImportReport, KeepList), KeepError>> {
        Box::pin(async move {
            let source = source.as_deref();
            let is_trusted = matches!(request.rights, ImportRights::All);
            if !is_trusted
                && (request.purpose == ImportPurpose::Repair || request.mode == ImportMode::Blobs)
            {
                return Err(KeepError::Forbidden(ONLY_WHOLE_BUNDLES.to_owned()));
            }
            self.access.members.detect_unreachable().await;
            if request.purpose == ImportPurpose::Repair {
                let report = Box::pin(self.repair_from(proxy, request, stream, source)).await?;
                return Ok((report, KeepList::default()));
            }
            if request.mode == ImportMode::Artifacts {
                self.ledger.require_current().await?;
            }
            let mut bundle = Box::pin(self.open_bundle(proxy, request, stream, source)).await?;
            let keeps_only_own =
                request.keep.is_none() && bundle.artifacts.iter().any(own::is_kept_by_default);
            let keep = request.keep.or(keeps_only_own.then_some(KeepDuration::Forever));
            let request = ImportRequest { keep, ..request };
            self.give_main_to_new_models(&mut bundle);
            if request.purpose == ImportPurpose::PublishRest && self.displaces_content(&bundle) {
                return Err(KeepError::Conflict(
                    "nothing is imported, because the folder has bad files, and the rest would replace kept files or hide a stored model; mend or remove the bad files".to_owned(),
                ));
            }
            if request.is_dry_run {
                return Ok((
                    Box::pin(self.preview_import(bundle, request)).await?,
                    KeepList::default(),
                ));
            }
            if request.mode == ImportMode::Blobs {
                let unfinished_keys = parking_lot::Mutex::default();
                Box::pin(bundle.receive(&unfinished_keys)).await?;
                Box::pin(bundle.finish(&unfinished_keys)).await?;
                return Ok((bundle.settle(false), KeepList::default()));
            }
            Box::pin(own::discard_namesakes(&self.ledger, &bundle.artifacts)).await?;
            let (mut lease, mut keep_error) =
                self.lease_bundle(&wanted_paths(&bundle), request).await?;
            let must_be_kept = bundle.artifacts.iter().any(own::is_kept_by_default);
            if let Some(error) =
                keep_error.take_if(|_| must_be_kept || self.displaces_content(&bundle))
            {
                lease.end().await;
                return Err(error.prefixed_with("nothing is imported"));
            }
            let kept = match () {
                () if keep_error.is_some() => KeptPart::NoRoom,
                () if keeps_only_own => KeptPart::Own,
                () => KeptPart::AsRequested,
            };
            let import = self.import_with_lease(&mut lease, bundle, request, kept);
            let outcome = Box::pin(import).await;
            lease.end().await;
            let outcome = outcome?;
            keep_error.map_or(Ok(outcome), |error| {
                Err(error.prefixed_with("the bundle is imported, but not kept, and moves no tag"))
            })
        })
    }

    /// Reads a bundle's metadata, and applies the rules for own names to it.
    async fn open_bundle<'a>(
        &self,
        proxy: &Proxy,
        ImportRequest { operator, rights, mode, skips_missing, .. }: ImportRequest<'_>,
        stream: TransferStream<'a>,
        source: Option<&'a dyn BlobSource>,
    ) -> Result<OpenBundle<'a>, KeepError> {
        let is_trusted = matches!(rights, ImportRights::All);
        let mut listed = ListedBundle::read(proxy, operator, mode, stream, source).await?;
        if !is_trusted && listed.is_update() {
            return Err(KeepError::Forbidden(ONLY_WHOLE_BUNDLES.to_owned()));
        }
        let mut conflicting = BTreeSet::new();
        if mode == ImportMode::Artifacts {
            let ListedBundle { artifacts, superseded, .. } = &mut listed;
            own::admit(artifacts, rights)?;
            conflicting = own::skip_conflicting(&self.ledger.read(), artifacts, superseded);
            place_files(&self.ledger.read(), artifacts);
        }
        let opening = listed.open(proxy, &self.access, operator, skips_missing, is_trusted);
        let mut bundle = Box::pin(opening).await?;
        bundle.report.conflicting = conflicting;
        if mode == ImportMode::Artifacts {
            self.reconcile(&mut bundle)?;
            let features =
                bundle.artifacts.iter().map(|(_, record)| ReleaseFeature::of_record(record));
            self.ledger.require(features.max().flatten()).await?;
            let new_keys = own::unpublished_keys(&self.ledger.read(), &bundle.artifacts);
            if let Some(key) = new_keys.iter().find(|key| bundle.replaced_keys().contains(*key)) {
                return Err(KeepError::Conflict(format!(
                    "{} already exists as a kept file of the service; first remove it with rm",
                    key.rsplit('/').next().unwrap_or(key)
                )));
            }
        }
        Ok(bundle)
    }

    fn reconcile(&self, bundle: &mut OpenBundle<'_>) -> Result<Replacement, KeepError> {
        let OpenBundle { artifacts, superseded, .. } = bundle;
        let ledger = self.ledger.read();
        // It is too late to skip a version that another command has given other bytes since the bundle was read.
        if let Some(name) = own::skip_conflicting(&ledger, artifacts, superseded).pop_first() {
            return Err(TransferError::Overtaken(name).into());
        }
        let planned = successors_in(artifacts);
        let replacement = own::reconcile(&ledger, artifacts, superseded)?;
        // The writes, the lease and the turn are for the planned keys.
        if let Some((name, _)) = planned.symmetric_difference(&successors_in(artifacts)).next() {
            return Err(TransferError::Overtaken(name.clone()).into());
        }
        bundle.report.replaced.clone_from(&replacement.versions);
        Ok(replacement)
    }

    /// Makes the checks and decisions of an import, and changes nothing.
    async fn preview_import(
        &self,
        mut bundle: OpenBundle<'_>,
        request: ImportRequest<'_>,
    ) -> Result<ImportReport, KeepError> {
        if request.keep.is_some() {
            let files = self.files_to_lease(&wanted_paths(&bundle)).await;
            let room = self.leases.check_capacity(LeasePhase::Storing, &files).await;
            room.map_err(|error| error.prefixed_with("the bundle could not be kept"))?;
        }
        Box::pin(bundle.check()).await?;
        let label_changes = settle_labels(&self.ledger, &mut bundle, false).await;
        let mut report = settle(&mut bundle, request.purpose.moves_tags());
        if request.mode == ImportMode::Artifacts {
            let mut additions = LedgerAdditions::default();
            for (site, record) in bundle.artifacts {
                additions.add_record(
                    &self.ledger.read(),
                    site.route(),
                    record,
                    RecordReason::Imported,
                );
                tokio::task::consume_budget().await;
            }
            report.tags = self.ledger.read().tag_changes(&additions.into_command());
            report.tags.merge(label_changes.moved_tags());
        }
        Ok(report)
    }

    /// Replaces lost files. The ledger gets only a lease, whose end frees the files of a version that is removed meanwhile.
    async fn repair_from(
        &self,
        proxy: &Proxy,
        request: ImportRequest<'_>,
        stream: TransferStream<'_>,
        source: Option<&dyn BlobSource>,
    ) -> Result<ImportReport, KeepError> {
        self.ledger.require_current().await?;
        let planning =
            BundleRepair::plan(proxy, &self.access, request.operator, request.mode, stream, source);
        let mut repair = Box::pin(planning).await?;
        let files = std::mem::take(&mut repair.files);
        if request.is_dry_run || files.is_empty() {
            // The sender of a stream expects it to be read to its end.
            if request.is_dry_run || source.is_none() {
                repair.check().await?;
            }
            return Ok(repair.report);
        }
        let lease =
            self.leases.begin(request.requester, LeasePhase::Storing, files.clone()).await?;
        let keys: BTreeSet<_> = files.iter().map(|file| &file.key).collect();
        let files: Vec<_> = files.iter().collect();
        let store_files = Box::pin(async {
            self.ledger.read().check_preconditions(&repair.preconditions)?;
            repair.run(&lease.unfinished_keys).await?;
            self.leases.lease_and_replicate(&lease, &files, &keys).await
        });
        let outcome = lease.renew_during(store_files).await;
        lease.end().await;
        outcome.map(|_| repair.report)
    }

    async fn files_to_lease(&self, wanted_paths: &[WantedPaths]) -> Vec<File> {
        let resolved_paths = resolve(None, &self.proxy.routes(), wanted_paths).await;
        resolved_paths.into_iter().flat_map(|paths| paths.files.into_values()).collect()
    }

    /// Takes a lease, which registers a bundle's files in the ledger for the duration of the import. If `request.keep` is set, the lease
    /// also protects the files from eviction. If the cache has no room to protect them, the result is a lease without protection, plus an
    /// error for the caller to report after the import.
    async fn lease_bundle(
        &self,
        wanted_paths: &[WantedPaths],
        request: ImportRequest<'_>,
    ) -> Result<(CommandLease, Option<KeepError>), KeepError> {
        let files = self.files_to_lease(wanted_paths).await;
        let mut keep_error = None;
        if request.keep.is_some() {
            match self.leases.begin(request.requester, LeasePhase::Storing, files.clone()).await {
                Err(error @ KeepError::NoSpace(_)) => keep_error = Some(error),
                lease_result => return Ok((lease_result?, None)),
            }
        }
        let mut lease_result =
            self.leases.begin(request.requester, LeasePhase::Unprotected, files.clone()).await;
        if matches!(lease_result, Err(KeepError::NoSpace(_))) && self.evicted.forget().await.is_ok()
        {
            lease_result =
                self.leases.begin(request.requester, LeasePhase::Unprotected, files).await;
        }
        Ok((lease_result?, keep_error))
    }

    async fn import_with_lease(
        &self,
        lease: &mut CommandLease,
        mut bundle: OpenBundle<'_>,
        request: ImportRequest<'_>,
        kept: KeptPart,
    ) -> Result<(ImportReport, KeepList), KeepError> {
        let lacks_room = kept == KeptPart::NoRoom;
        let keep = request.keep.filter(|_| !lacks_room);
        let new_keys = own::unpublished_keys(&self.ledger.read(), &bundle.artifacts);
        own::await_turn(&self.ledger, lease.id, &new_keys).await?;
        let replacement = self.reconcile(&mut bundle)?;
        if keep.is_none() || kept == KeptPart::Own {
            bundle
                .update
                .preconditions
                .retain(|precondition| matches!(precondition, Precondition::Item(_)));
        }
        bundle.update.preconditions.extend(replacement.preconditions);
        // The end of the lease frees the files of a later removal. Those of an earlier one would be stored again, and stay.
        self.ledger.read().check_preconditions(&bundle.update.preconditions)?;
        let owner = HoldOwner::Bundle(bundle.digest.as_str().into());
        let receive_files = async {
            if keep.is_some() {
                Box::pin(self.leftovers.clear(lease, IncompleteBodyPolicy::Drop)).await?;
            }
            Box::pin(bundle.receive(&lease.unfinished_keys)).await?;
            if !bundle.replaced_keys().is_empty() {
                Box::pin(self.rehearse_commit(lease.id, &mut bundle)).await?;
            }
            Ok::<_, KeepError>(())
        };
        lease.renew_during(receive_files).await?;
        let mut additions = LedgerAdditions::default();
        additions.entries = replacement.additions;
        let store_files = async {
            Box::pin(bundle.finish(&lease.unfinished_keys)).await?;
            let is_upload = request.purpose == ImportPurpose::Upload;
            let label_changes = settle_labels(&self.ledger, &mut bundle, is_upload).await;
            let report = settle(&mut bundle, !lacks_room && request.purpose.moves_tags());
            let resolved_paths = resolve(
                keep.map(|_| &*self.access.files),
                &self.proxy.routes(),
                &wanted_paths(&bundle),
            )
            .await;
            if let Some(missing_file) =
                keep.and_then(|_| resolved_paths.iter().find_map(ResolvedPaths::first_missing))
            {
                return Err(KeepError::file_is_gone(missing_file.host_and_path().1));
            }
            Ok((report, label_changes, resolved_paths))
        };
        let (report, label_changes, resolved_paths) = lease.renew_during(store_files).await?;
        additions.note = label_changes.note();
        let mut keys_with_bodies = BTreeSet::new();
        for (artifact, paths) in bundle.artifacts.into_iter().zip(resolved_paths) {
            let keep = keep.filter(|_| kept != KeptPart::Own || own::is_kept_by_default(&artifact));
            let (site, mut record) = artifact;
            let locks = std::mem::take(&mut record.locks);
            let hold = keep.map(|time| hold_of(&record, owner.clone(), time));
            let addition = additions.add_record(
                &self.ledger.read(),
                site.route(),
                record,
                RecordReason::Imported,
            );
            addition.files = paths.files.into_values().collect();
            let lock_additions = hold
                .as_ref()
                .map(|hold| lock_holds(&self.ledger.read(), &addition.item, hold, locks));
            addition.hold = hold;
            additions.entries.extend(lock_additions.into_iter().flatten());
            keys_with_bodies.extend(paths.keys_with_bodies);
            tokio::task::consume_budget().await;
        }
        additions.preconditions = bundle.update.preconditions;
        let mut keeps = self
            .committer
            .commit_with_lease(lease, additions, TagSource::Bundle, &keys_with_bodies)
            .await?;
        label_changes.forget_removed_tags(&self.ledger).await;
        keeps.tags.merge(label_changes.moved_tags());
        Ok((ImportReport { tags: keeps.tags.clone(), ..report }, keeps))
    }

    /// Fails if the commit of `bundle` would be refused now. The reference is exclusive because the bundle's stream is not `Sync`.
    async fn rehearse_commit(
        &self,
        lease: LeaseId,
        bundle: &mut OpenBundle<'_>,
    ) -> Result<(), KeepError> {
        let wanted_paths = wanted_paths(bundle);
        let resolved_paths = resolve(None, &self.proxy.routes(), &wanted_paths).await;
        let mut additions = LedgerAdditions::default();
        additions.preconditions.clone_from(&bundle.update.preconditions);
        let mut kept_files = Vec::new();
        for ((site, record), paths) in bundle.artifacts.iter().zip(resolved_paths) {
            let item = repository_of(site, record).version(record.version.as_str());
            let files: Vec<_> = paths.files.into_values().collect();
            let is_replaced = |file: &&File| bundle.replaced_keys().contains(&file.key);
            kept_files.extend(files.iter().filter(is_replaced).cloned());
            additions.entries.push(Addition { files, ..Addition::to(item) });
        }
        // The new bytes inherit the holds of the old ones, so they need room even without `--keep`.
        let room = self.leases.check_capacity(LeasePhase::Storing, &kept_files).await;
        room.map_err(|error| error.prefixed_with("nothing is imported"))?;
        self.ledger.require_current().await?;
        let commit = Action::Commit(Some(lease), additions.into_command());
        Ok(self.ledger.read().check(&commit)?)
    }

    /// Whether the bundle replaces kept files, or has an own version whose name hides versions of the service, with all their tags.
    fn displaces_content(&self, bundle: &OpenBundle<'_>) -> bool {
        let ledger = self.ledger.read();
        let hides_model =
            bundle.artifacts.iter().filter(|(_, model)| model.is_own).any(|(site, model)| {
                let name = repository_of(site, model);
                !ledger.is_own_name(&name) && ledger.versions(&name).next().is_some()
            });
        hides_model || !bundle.replaced_keys().is_empty()
    }

    /// Adds the branch `main` to each new model from a local folder whose bundle names no branch. Clients could not load the model
    /// otherwise.
    fn give_main_to_new_models(&self, bundle: &mut OpenBundle<'_>) {
        let ledger = self.ledger.read();
        let is_own_model =
            |record: &ArtifactRecord| record.is_own && record.kind.family() == Family::Hub;
        let tagged_models = bundle
            .artifacts
            .iter()
            .filter(|(_, model)| is_own_model(model) && !model.tags.is_empty());
        let mut seen_names: HashSet<_> =
            tagged_models.map(|(_, model)| model.repository.to_ascii_lowercase()).collect();
        for (site, model) in bundle.artifacts.iter_mut().filter(|(_, model)| is_own_model(model)) {
            if seen_names.insert(model.repository.to_ascii_lowercase())
                && !ledger.is_own_name(&repository_of(site, model))
            {
                model.tags.insert(HubRequest::MAIN.to_owned());
            }
        }
    }
}

fn settle(bundle: &mut OpenBundle<'_>, moves_tags: bool) -> ImportReport {
    let mut report = bundle.settle(moves_tags);
    for (row, artifact) in report.artifacts.iter_mut().zip(&bundle.artifacts) {
        row.is_kept_by_default = own::is_kept_by_default(artifact);
    }
    report
}

fn wanted_paths(bundle: &OpenBundle<'_>) -> Vec<WantedPaths> {
    bundle
        .artifacts
        .iter()
        .map(|(site, record)| {
            paths_of(site.route(), site.host(), record, |file| file.blob.is_some())
        })
        .collect()
}

/// Builds the ledger entries that keep the imported package `id` on behalf of each lock file in `locks`, for the duration given in `hold`.
/// Skips lock files that already keep the package for longer.
fn lock_holds(
    ledger: &Ledger,
    id: &ItemId,
    hold: &NewHold,
    locks: BTreeSet<String>,
) -> Vec<Addition> {
    let holds = locks
        .into_iter()
        .map(|lock| NewHold { owner: HoldOwner::Lock(lock.into()), ..hold.clone() });
    holds
        .filter(|hold| !is_held_longer(ledger, id, hold))
        .map(|hold| Addition { hold: Some(hold), ..Addition::to(id.clone()) })
        .collect()
}

/// Whether the owner of `hold` already keeps `id` beyond its end.
fn is_held_longer(ledger: &Ledger, id: &ItemId, hold: &NewHold) -> bool {
    let end = HoldEnd::after(now_ms(), hold.length_ms);
    let mut holds = ledger.item(id).into_iter().flat_map(Item::holds);
    holds.any(|existing_hold| existing_hold.owner == hold.owner && existing_hold.end > end)
}

/// Builds the hold, the ledger entry that protects an imported version from eviction. The hold is named as `warm --keep` would name it, so
/// that `warm --keep 0` can release it.
pub(super) fn hold_of(
    record: &ArtifactRecord,
    owner: HoldOwner,
    keep_time: KeepDuration,
) -> NewHold {
    let tag = record
        .tags
        .first()
        .filter(|_| record.kind.family() == Family::Image)
        .map(|tag| format!(":{tag}"));
    let typed_name = normalize_name(format!(
        "{}:{}{}",
        record.kind.name(),
        record.repository,
        tag.unwrap_or_default()
    ));
    let length_ms =
        if let KeepDuration::Millis(length_ms) = keep_time { Some(length_ms) } else { None };
    NewHold {
        owner,
        name: normalize_name(record.name()).into(),
        typed_names: [typed_name.into()].into(),
        length_ms,
    }
}
