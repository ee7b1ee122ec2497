//! Handles `POST /api/keeps`, which protects files from eviction. This request is also the last step of `warm --keep`.
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{
    Addition, File, FileRole, Item, ItemId, LeaseId, LeasePhase, Ledger, NewHold, Precondition,
    TagChange, Text,
};
use straightway_mirrors::record::RecordReason;
use straightway_mirrors::{ArtifactName, Family};
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::redacted;
use straightway_proxy::transfer::BundleOperator;

use super::commit::{KeepCommitter, TagSource};
use super::own::is_own_metadata;
use super::records::{LedgerAdditions, RecordWithRoute, RecordWriter};
use super::replacement::successor_at;
use crate::error::KeepError;
use crate::keep::messages::{KeepList, KeepRequest, WantedKeep};
use crate::keep::{
    Keeps, Leases, MemberCaches, ResolvedPaths, StoredFiles, WantedPaths, owner_of, resolve,
    versions_of,
};
use crate::ledger::{Requester, SiteLedger, run_detached};
use crate::package::rows::unlisted_warning;
use crate::proxy_slot::ProxySlot;

/// Keeps files that are already stored.
#[derive(Debug)]
pub struct KeepMaker {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    members: Arc<MemberCaches>,
    files: Arc<StoredFiles>,
    leases: Arc<Leases>,
    records: Arc<RecordWriter>,
    committer: Arc<KeepCommitter>,
}

impl KeepMaker {
    pub(crate) fn new(
        keeps: &Keeps,
        records: &Arc<RecordWriter>,
        committer: &Arc<KeepCommitter>,
    ) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            members: keeps.members.clone(),
            files: keeps.files.clone(),
            leases: keeps.leases.clone(),
            records: records.clone(),
            committer: committer.clone(),
        }
    }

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
                self.members.wait_for_writes().await;
                return Ok(KeepList::default());
            }
            let maker = self.clone();
            let requester = requester.clone();
            run_detached(async move {
                let lease = request
                    .lease
                    .map(|id| maker.leases.resume(&requester, LeaseId(id)).hand_to_client());
                let work = Box::pin(maker.make_keeps(request, token, &requester));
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
        self.members.wait_for_writes().await;
        let routes = self.proxy.routes();
        for keep in &mut keeps {
            let ledger = self.ledger.read();
            keep.files.retain(|file| !is_own_metadata(&ledger, &routes, &host, &file.path));
            for file in &mut keep.files {
                if let Some(path) = successor_at(&ledger, &routes, &host, &file.path) {
                    file.path = path;
                }
            }
        }
        let holds: Vec<_> = keeps.iter().map(hold_of).collect();
        let paths_of = |(keep, hold): (&mut WantedKeep, &NewHold)| WantedPaths {
            name: hold.name.to_string(),
            host: host.clone(),
            route: None,
            files: std::mem::take(&mut keep.files),
        };
        let wanted_paths: Vec<_> = keeps.iter_mut().zip(&holds).map(paths_of).collect();
        let mut resolved_paths = resolve(Some(&self.files), &routes, &wanted_paths).await;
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
            Some(id) => self.leases.resume(requester, LeaseId(id)),
            // Begin with an empty lease. The files are added when their presence is checked, so that the check also catches a file that was
            // lost after the lookup above.
            None => self.leases.begin(requester, LeasePhase::Storing, Vec::new()).await?,
        };
        let operator = BundleOperator { host, token, ..BundleOperator::default() };
        let outcome = async {
            if let Some(missing_file) =
                resolved_paths.iter().find_map(ResolvedPaths::first_missing).filter(|_| has_fetched)
            {
                return Err(KeepError::file_is_gone(missing_file.host_and_path().1));
            }
            let (additions, keys_with_bodies) = lease
                .renew_during(Box::pin(self.additions_for(
                    &operator,
                    holds,
                    resolved_paths,
                    &mut warnings,
                )))
                .await;
            if let Some(version) = removed_version(&self.ledger.read(), lease.id, &additions) {
                return Err(KeepError::Conflict(format!(
                    "nothing new is kept, because {version} was removed meanwhile; import or warm it again"
                )));
            }
            self.committer
                .commit_with_lease(&mut lease, additions, TagSource::Mirror, &keys_with_bodies)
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
        warnings: &mut Vec<String>,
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
        let mut records = self.records.build_records(operator, names, &stems).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "kept versions have no records yet; the node tries again within an hour");
            Vec::new()
        });
        add_typed_tags(&holds, &mut records);
        warnings.extend(unlisted_warning(records.iter().map(|(_, record)| record)));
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
}

/// Gives its [recorded tag](Family::recorded_tag) to each version that was kept by that tag.
fn add_typed_tags(holds: &[NewHold], records: &mut [RecordWithRoute]) {
    let mut tags = HashMap::new();
    for hold in holds {
        for typed in hold.typed_names.iter().filter_map(|it| it.parse::<ArtifactName>().ok()) {
            if let Some(tag) = typed.kind.family().recorded_tag()
                && typed.version.as_deref() == Some(tag)
            {
                tags.insert(&*hold.name, tag);
            }
        }
    }
    for (_, record) in records {
        // The earlier holder of the tag may be among the records, and must not take it back.
        if record.kind.family().recorded_tag().is_some() {
            record.tags = tags.get(&*record.name()).map(ToString::to_string).into_iter().collect();
        }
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
