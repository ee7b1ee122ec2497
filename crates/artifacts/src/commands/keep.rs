//! Handles `POST /api/keeps`, which protects files from eviction. This request is also the last step of `warm --keep`.
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{
    Action, Addition, Command, File, FileRole, HistoryNote, Item, ItemId, LeaseId, LeasePhase,
    Ledger, LedgerError, NewHold, Precondition, TagChange, TagChanges, Text,
};
use straightway_mirrors::record::RecordReason;
use straightway_mirrors::{ArtifactName, Family};
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::redacted;
use straightway_proxy::transfer::BundleOperator;

use super::records::LedgerAdditions;
use crate::error::KeepError;
use crate::keep::messages::{KeepList, KeepRequest, KeepSummary, WantedKeep};
use crate::keep::{CommandLease, ResolvedPaths, WantedPaths, owner_of, resolve, versions_of};
use crate::ledger::{Requester, run_detached};
use crate::service::Artifacts;

/// Where a command has got the tags that it adds.
#[derive(Debug, Clone, Copy)]
pub(super) enum TagSource {
    /// The bundle assigns them, wherever they lead now.
    Bundle,
    /// The command has read them, so they yield to a command that moves them meanwhile.
    Mirror,
}

impl Artifacts {
    /// Atomically creates all keeps (protections from eviction) in `request`, and records the file lists of the stored versions. On
    /// success, the keeps are durable, and each stored file has a majority of its replicas. `token` is the operator's token, which other
    /// members require for private paths.
    ///
    /// # Errors
    /// [`KeepError::Invalid`], [`KeepError::NoSpace`], or a failure after which the request may still take effect, as a whole.
    ///
    /// # Cancel safety
    /// The request goes on if the future is dropped.
    #[inline(never)]
    pub fn keep<'a>(
        self: &'a Arc<Self>,
        request: KeepRequest,
        token: Option<http::HeaderValue>,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<KeepList, KeepError>> {
        Box::pin(async move {
            request.check()?;
            if request.keeps.is_empty() {
                self.keeps.wait_for_writes().await;
                return Ok(KeepList::default());
            }
            let artifacts = self.clone();
            let requester = requester.clone();
            run_detached(async move {
                let lease = request.lease.map(|id| {
                    artifacts.keeps.resume_lease(&requester, LeaseId(id)).hand_to_client()
                });
                let work = Box::pin(artifacts.make_keeps(request, token, &requester));
                // The client has stopped renewing, and looking up many files takes minutes.
                match &lease {
                    Some(lease) => lease.renew_during(work).await,
                    None => work.await,
                }
            })
            .await
        })
    }

    async fn make_keeps(
        &self,
        request: KeepRequest,
        token: Option<http::HeaderValue>,
        requester: &Requester,
    ) -> Result<KeepList, KeepError> {
        let KeepRequest { host, mut keeps, lease } = request;
        self.ledger.require_current().await?;
        self.keeps.wait_for_writes().await;
        let holds: Vec<_> = keeps.iter().map(hold_of).collect();
        let paths_of = |(keep, hold): (&mut WantedKeep, &NewHold)| WantedPaths {
            name: hold.name.to_string(),
            host: host.clone(),
            route: None,
            files: std::mem::take(&mut keep.files),
        };
        let wanted_paths: Vec<_> = keeps.iter_mut().zip(&holds).map(paths_of).collect();
        let mut resolved_paths =
            resolve(Some(&self.keeps), &self.keeps.routes(), &wanted_paths).await;
        for (hold, paths) in holds.iter().zip(&mut resolved_paths).filter(|_| lease.is_some()) {
            drop_unstored_tag_paths(&self.ledger.read(), &hold.name, paths);
        }
        if let Some((hold, _)) =
            holds.iter().zip(&resolved_paths).find(|(_, paths)| paths.files.is_empty())
        {
            return Err(KeepError::Invalid(format!(
                "{} cannot be kept, because no route stores responses for it; only responses of origins can be kept",
                hold.name
            )));
        }
        let mut warnings = Vec::from_iter(index_warning(&holds, &resolved_paths));
        let has_fetched = lease.is_some();
        let mut lease = match lease {
            Some(id) => self.keeps.resume_lease(requester, LeaseId(id)),
            // Begin with an empty lease. The files are added when their presence is checked, so that the check also catches a file that was
            // lost after the lookup above.
            None => self.keeps.begin_lease(requester, LeasePhase::Storing, Vec::new()).await?,
        };
        let operator = BundleOperator { host, route: None, token };
        let outcome = async {
            if let Some(missing_file) =
                resolved_paths.iter().find_map(ResolvedPaths::first_missing).filter(|_| has_fetched)
            {
                return Err(KeepError::file_is_gone(missing_file.host_and_path().1));
            }
            let (additions, keys_with_bodies) = lease
                .renew_during(Box::pin(self.additions_for(&operator, holds, resolved_paths)))
                .await;
            if let Some(version) = removed_version(&self.ledger.read(), lease.id, &additions) {
                return Err(KeepError::Conflict(format!(
                    "nothing new is kept, because {version} was removed meanwhile; import or warm it again"
                )));
            }
            self.commit_with_lease(&mut lease, additions, TagSource::Mirror, &keys_with_bodies)
                .await
        };
        let outcome = outcome.await;
        lease.end().await;
        let list = outcome?;
        warnings.extend(
            list.tags
                .listed
                .iter()
                .filter_map(|change| shorter_keep_warning(&self.ledger.read(), change)),
        );
        Ok(KeepList { warnings, ..list })
    }

    /// Builds the ledger additions for the requested keeps (`holds`) and their `resolved_paths` files. Also returns the keys of the files
    /// whose bodies must be in the cache at commit time.
    async fn additions_for(
        &self,
        operator: &BundleOperator,
        holds: Vec<NewHold>,
        resolved_paths: Vec<ResolvedPaths>,
    ) -> (LedgerAdditions, BTreeSet<Text>) {
        let mut additions = LedgerAdditions::default();
        // No stored response says who may read an import, so a record that is built from one must not outlast its removal.
        for name in holds.iter().filter_map(|hold| hold.name.parse().ok()) {
            let ledger = self.ledger.read();
            let imports = exact_items(&ledger, &name)
                .filter(|(_, item)| item.reason() == RecordReason::Imported);
            additions.preconditions.extend(imports.map(|(id, _)| Precondition::Item(id.clone())));
        }
        let names = holds.iter().filter_map(|hold| hold.name.parse().ok()).collect();
        let stems = resolved_paths.iter().flat_map(|paths| paths.files.keys()).collect();
        let records = self.build_records(operator, names, &stems).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "kept versions have no records yet; the node tries again within an hour");
            Vec::new()
        });
        let mut keys_with_bodies = BTreeSet::new();
        for (hold, paths) in holds.into_iter().zip(resolved_paths) {
            let paths_item = ItemId::Paths(hold.name.clone());
            let (item, replaced_item) = match version_of(&mut additions, &hold.name, &paths) {
                Some(version) => {
                    (version, Some(paths_item).filter(|id| self.ledger.read().item(id).is_some()))
                }
                None => (paths_item, None),
            };
            if let Some(path) = paths.requested_paths.first() {
                additions.add_route(path.route());
            }
            keys_with_bodies.extend(paths.keys_with_bodies);
            additions.entries.push(Addition {
                files: paths.files.into_values().collect(),
                hold: Some(hold),
                takes_over: replaced_item,
                ..Addition::to(item)
            });
        }
        for (route, record) in records {
            additions.add_record(&self.ledger.read(), &route, record, RecordReason::Kept);
        }
        (additions, keys_with_bodies)
    }

    /// Finishes a command that adds files: ensures that the files are stored and replicated, and commits `additions` to the ledger.
    /// `keys_with_bodies` has the keys of the files whose bodies must be in the cache. Returns the created keeps.
    pub(super) async fn commit_with_lease(
        &self,
        lease: &mut CommandLease,
        additions: LedgerAdditions,
        source: TagSource,
        keys_with_bodies: &BTreeSet<Text>,
    ) -> Result<KeepList, KeepError> {
        let files: Vec<&File> =
            additions.entries.iter().flat_map(|addition| &addition.files).collect();
        let shortages = lease
            .renew_during(self.keeps.lease_and_replicate(
                lease,
                &files,
                &keys_with_bodies.iter().collect(),
            ))
            .await?;
        let holds = || {
            additions
                .entries
                .iter()
                .filter_map(|addition| Some((addition.hold.as_ref()?, &addition.files)))
        };
        let new_keeps: Vec<_> = holds()
            .map(|(hold, files)| (hold.name.clone(), shortages.worst(files.iter())))
            .collect();
        let mut time_ms = now_ms();
        if holds().any(|(hold, _)| hold.length_ms.is_some()) {
            let clocks_ms = self.ledger.member_clocks_ms().await;
            time_ms = clocks_ms.get(clocks_ms.len() / 2).copied().unwrap_or(time_ms);
        }
        let mut command = additions.into_command();
        self.ledger.read().spare_own_holds(&mut command, time_ms);
        let tags = match source {
            TagSource::Bundle => lease.commit(time_ms, command, HistoryNote::default()).await?,
            TagSource::Mirror => match self.commit_keep(lease, time_ms, command.clone()).await {
                // An earlier keep of the version may just have ended with its tags, which the next attempt sets.
                Err(KeepError::Ledger(LedgerError::Gone(_))) => {
                    self.commit_keep(lease, time_ms, command).await?
                }
                outcome => outcome?,
            },
        };
        self.keeps.update_shortages().await;
        let keeps = new_keeps.into_iter().filter_map(|(name, shortage)| {
            Some(KeepSummary { shortage, ..self.keeps.find(&name)? })
        });
        Ok(KeepList { keeps: keeps.collect(), tags, warnings: Vec::new() })
    }

    async fn commit_keep(
        &self,
        lease: &mut CommandLease,
        time_ms: u64,
        mut command: Command,
    ) -> Result<TagChanges, KeepError> {
        let note = self.ledger.read().drop_stale_tags(&mut command, lease.id.0);
        lease.commit(time_ms, command, note).await
    }

    /// Commits records that were built after the change with the number `since`. They must create no keeps, because no lease protects
    /// their files.
    pub(super) async fn commit_records(
        &self,
        mut additions: LedgerAdditions,
        since: u64,
        requester: &Requester,
    ) -> Result<(), KeepError> {
        if additions.entries.is_empty() {
            return Ok(());
        }
        // No command reports this change, so it moves no tag to a version that an earlier one has kept.
        for Addition { item, tags, .. } in &mut additions.entries {
            let ledger = self.ledger.read();
            let is_kept =
                ledger.item(item).is_some_and(|item| item.is_held() && item.is_recorded());
            if let Some(repository) = item.repository().filter(|_| is_kept) {
                tags.retain(|tag| ledger.tag(repository, &tag.name).next().is_none());
            }
        }
        let mut command = additions.into_command();
        self.ledger.read().drop_stale_tags(&mut command, since);
        self.ledger.commit(requester.stamp(now_ms()), Action::Commit(None, command)).await.map(drop)
    }
}

/// Warns of kept paths whose content the service can replace. A version needs no warning, because its record outlasts its index.
fn index_warning(holds: &[NewHold], resolved_paths: &[ResolvedPaths]) -> Option<String> {
    let mut changing = holds.iter().zip(resolved_paths).filter(|(hold, paths)| {
        hold.name.parse::<ArtifactName>().is_err()
            && paths.requested_paths.iter().any(KeepablePath::can_change)
    });
    let (first, _) = changing.next()?;
    let others = match changing.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "{}{others} can change, because a kept index or branch still follows the service; keep the files that you need too, and pin their versions in your clients",
        first.name
    ))
}

/// Finds a version in `additions` that a concurrent `rm` removed while this command was running. The command's `lease` preserves the files
/// but not the version's record (file list and metadata), so the version would be incomplete.
fn removed_version<'a>(
    ledger: &Ledger,
    lease: LeaseId,
    additions: &'a LedgerAdditions,
) -> Option<&'a ItemId> {
    let lease = ledger.leases().get(&lease)?;
    let recorded_items = additions.entries.iter().filter(|addition| !addition.records.is_empty());
    let recorded_items: BTreeSet<_> = recorded_items.map(|addition| &addition.item).collect();
    let is_removed =
        |file: &File| file.role == FileRole::Distinct && lease.defers_deletion_of(file);
    let mut versions =
        additions.entries.iter().filter(|addition| addition.item.repository().is_some());
    let removed = versions.find(|addition| {
        !recorded_items.contains(&addition.item) && addition.files.iter().any(is_removed)
    })?;
    Some(&removed.item)
}

/// Drops the paths of a branch or tag that have no stored response, if `import` or `tag` may have set it. The ledger answers for those.
fn drop_unstored_tag_paths(ledger: &Ledger, name: &str, paths: &mut ResolvedPaths) {
    let Some(name) =
        name.parse::<ArtifactName>().ok().filter(|name| name.kind.family().has_movable_tags())
    else {
        return;
    };
    let is_assigned = |(_, item): (_, &Item)| {
        item.reason() == RecordReason::Imported || item.records().any(|record| record.is_retagged)
    };
    let is_by_tag = |file: &File| {
        let reference =
            file.key.rsplit_once('/').filter(|(folder, _)| folder.ends_with("/manifests"));
        if name.kind.family() == Family::Hub {
            return file.role == FileRole::Shared;
        }
        // The tag of a signature contains the digest of its image, so that path counts as distinct.
        file.role != FileRole::Document
            && reference.is_some_and(|(_, reference)| !reference.contains(':'))
    };
    if exact_items(ledger, &name).any(is_assigned) {
        paths.files.retain(|_, file| file.stored.name || !is_by_tag(file));
    }
}

/// Finds the version that `name` names exactly, at each mirror that has it.
fn exact_items<'a>(
    ledger: &'a Ledger,
    name: &'a ArtifactName,
) -> impl Iterator<Item = (&'a ItemId, &'a Item)> {
    versions_of(ledger, name).filter(move |(id, _)| {
        matches!(id, ItemId::Version(_, version) if name.version.as_deref() == Some(&**version))
    })
}

/// Warns if a tag has moved to a version whose keep ends sooner, because the earlier version is now open to `prune`.
fn shorter_keep_warning(ledger: &Ledger, change: &TagChange) -> Option<String> {
    let TagChange { name, tag, from, to, .. } = change;
    let end_of = |version: &str| {
        let exact_name = format!("{name}@{version}").parse::<ArtifactName>().ok()?;
        exact_items(ledger, &exact_name).filter_map(|(_, item)| item.held_until()).max()
    };
    (end_of(to.as_deref()?) < end_of(from)).then(|| {
        format!("{tag} of {name} is now kept for a shorter time than its earlier version {from}, which prune may remove; keep it for longer if others need it")
    })
}

/// Builds the hold, the ledger entry that protects the requested files from eviction. The names are redacted because they appear in
/// listings and logs, and a name may be a signed URL.
fn hold_of(keep: &WantedKeep) -> NewHold {
    let name = redacted(&keep.name);
    let typed_name = keep.typed_name.as_deref().map(redacted).filter(|typed| *typed != name);
    NewHold {
        owner: owner_of(&name, typed_name.as_deref(), keep.lock.as_deref()),
        name: (*name).into(),
        typed_names: typed_name.iter().map(|typed| (**typed).into()).collect(),
        length_ms: keep.keep_ms,
    }
}

/// Returns the ledger ID of the artifact version `name`. The ID depends on the mirror, so this finds the mirror from `paths`, and records
/// its address in `additions`. Returns `None` if `name` is not an artifact version, or if no path belongs to its repository.
fn version_of(
    additions: &mut LedgerAdditions,
    name: &str,
    paths: &ResolvedPaths,
) -> Option<ItemId> {
    let name: ArtifactName = name.parse().ok()?;
    let kind = name.kind.record_kind()?;
    let mut mirror_paths =
        paths.requested_paths.iter().filter(|path| path.route().preset() == Some(name.kind));
    let (route, repository) = mirror_paths.find_map(|path| {
        Some((path.route(), path.repository().filter(|repository| name.selects(repository))?))
    })?;
    Some(additions.register_version(route, kind, &repository, name.version.as_ref()?))
}
