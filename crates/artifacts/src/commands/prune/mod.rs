//! The `prune` command, which removes all but the newest versions, or the versions that have not been pulled recently.
//!
//! ```text
//! survey (the facts) --> rules (a pure decision) --> the plan of a removal --> one change, which the ledger checks again
//! ```
mod builds;
mod messages;
mod rules;
mod survey;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
pub use messages::{PruneReason, PruneReport, PruneRequest, PruneRow};
use straightway_ledger::{
    Action, Command, Item, ItemId, Ledger, LedgerError, Removal, RepositoryId, VersionVector,
};
use straightway_mirrors::record::RecordKind;
use straightway_mirrors::{ArtifactName, Family, Preset};
use straightway_proxy::clock::now_ms;
use straightway_proxy::probe::{InventoryError, PullCoverage};
use straightway_proxy::transfer::BundleOperator;

use super::remove::{named_discard, note_of, with_discards};
use crate::error::KeepError;
use crate::hub::bases::{AdapterVersion, NeededBases, as_adapter, find_needed_bases};
use crate::inventory::{Inventory, RecordRemoval, RemovalPlan};
use crate::keep::Keeps;
use crate::ledger::{Requester, SiteLedger, run_detached};
use crate::proxy_slot::ProxySlot;
use crate::search::{Finder, no_match_text};
use crate::stored::Artifact;
use crate::stored::reader::StoredReader;
use builds::indexes_by_platform;
use rules::PruneRules;
use survey::{PruneEvaluator, PruneScope};

/// Maximum number of retries after a concurrent command has invalidated the prune plan.
const MAX_RETRIES: usize = 2;

/// The state of one `prune` command.
struct PruneJob {
    request: PruneRequest,
    names: Vec<ArtifactName>,
    scope: PruneScope,
    ledger: Arc<SiteLedger>,
    /// The ledger position when the command began. Retries reuse it, so versions that a concurrent command has changed since are not
    /// pruned.
    as_of: VersionVector,
    members: Vec<u64>,
    adapters: Vec<AdapterVersion>,
}

/// The planned removal, and a report row for every version that was considered.
type PrunePlan = (RemovalPlan, Vec<PruneRow>);

/// Runs `prune`.
#[derive(Debug)]
pub struct Pruner {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    finder: Arc<Finder>,
}

impl Pruner {
    pub(crate) fn new(keeps: &Keeps, finder: &Arc<Finder>) -> Self {
        Self { ledger: keeps.ledger.clone(), proxy: keeps.proxy.clone(), finder: finder.clone() }
    }

    /// Plans the removal of old versions. If `request.remove` is set, also removes them in a single ledger change.
    ///
    /// # Errors
    /// [`KeepError::Invalid`] if the request has no rule or a name includes a version, [`KeepError::NotFound`] if a name matches nothing,
    /// or an error from committing to the ledger.
    ///
    /// # Cancel safety
    /// The removal happens completely or not at all.
    #[inline(never)]
    pub fn prune<'a>(
        &'a self,
        request: PruneRequest,
        operator: &'a BundleOperator,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<PruneReport, KeepError>> {
        Box::pin(async move {
            if request.keep_last.is_none() && request.unused_for_ms.is_none() {
                return Err(KeepError::Invalid(
                    "say which versions are old, with keep_last or unused_for_ms".into(),
                ));
            }
            let ledger = self.ledger.clone();
            if !ledger.has_migrated().await? {
                return Err(KeepError::Busy(
                    "nothing is pruned while the cluster has no ledger; upgrade and start all members",
                ));
            }
            ledger.wait_for_catch_up().await;
            let as_of = ledger.read().position().clone();
            let mut names = Vec::new();
            for input in &request.names {
                names.push(self.name_to_prune(input).await?);
            }
            if names.is_empty() {
                names.extend(self.proxy.routes().kinds().into_iter().map(ArtifactName::all));
            }
            names.retain(|name| name.kind.record_kind().is_some());
            let members = self.ledger.cluster().map_or_default(|cluster| cluster.members());
            let has_models = names.iter().any(|name| name.kind.family() == Family::Hub);
            let adapters =
                if has_models { Box::pin(self.adapters(operator)).await? } else { Vec::new() };
            let scope = if request.untag { PruneScope::WithBuilds } else { PruneScope::Untagged };
            let job = PruneJob { request, names, scope, ledger, as_of, members, adapters };
            self.run(job, requester).await
        })
    }

    /// Does what `prune --untag --keep-last` would do, for the own versions of one image at one mirror.
    pub(super) async fn retain(
        &self,
        repository: RepositoryId,
        keep_last: usize,
        requester: &Requester,
    ) -> Result<PruneReport, KeepError> {
        let name = ArtifactName {
            kind: RecordKind::Docker.preset(),
            repository: repository.name.to_string(),
            version: None,
            is_beginning: false,
        };
        let as_of = self.ledger.read().position().clone();
        let job = PruneJob {
            request: PruneRequest {
                keep_last: Some(keep_last),
                remove: true,
                ..PruneRequest::default()
            },
            names: vec![name],
            scope: PruneScope::BuildsOf(repository),
            ledger: self.ledger.clone(),
            as_of,
            members: Vec::new(),
            adapters: Vec::new(),
        };
        self.run(job, requester).await
    }

    async fn run(&self, job: PruneJob, requester: &Requester) -> Result<PruneReport, KeepError> {
        let pruning = Arc::new(job);
        for _ in 0..MAX_RETRIES {
            match self.prune_once(&pruning, requester).await {
                Err(KeepError::Ledger(LedgerError::PruneConflict(_))) => {}
                outcome => return outcome,
            }
        }
        self.prune_once(&pruning, requester).await
    }

    /// Parses a name argument of `prune`. The text is treated as a prefix only if no repository has exactly that name.
    async fn name_to_prune(&self, input: &str) -> Result<ArtifactName, KeepError> {
        let prefix = self.finder.parse_required_name(input, true)?;
        if prefix.version.is_some() {
            return Err(KeepError::Invalid(format!(
                "{prefix} is one version; give prune the name without it, or remove that version with rm"
            )));
        }
        if prefix.repository.is_empty() {
            return Ok(prefix);
        }
        let exact_name =
            input.parse::<ArtifactName>().ok().filter(|_| !input.ends_with(['/', '-']));
        for name in exact_name.into_iter().chain([prefix.clone()]) {
            let (matches, missing_members) = self.finder.find(&name).await?;
            if !matches.is_empty() || !missing_members.is_empty() {
                return Ok(name);
            }
        }
        Err(KeepError::NotFound(no_match_text(&prefix)))
    }

    /// Lists all stored adapter models, including those outside the names being pruned.
    async fn adapters(&self, operator: &BundleOperator) -> Result<Vec<AdapterVersion>, KeepError> {
        let Some(proxy) = self.proxy.get() else { return Ok(Vec::new()) };
        let listing = self.finder.with_inventory(|inventory: Inventory<'_>| {
            let mut models = Vec::new();
            for kind in inventory.kinds().into_iter().filter(|kind| kind.family() == Family::Hub) {
                inventory.for_each_artifact(&ArtifactName::all(kind), |model| {
                    models.extend(as_adapter(model));
                })?;
            }
            Ok(models)
        });
        let (models, _) = listing.await?;
        let reader = StoredReader::new(proxy, operator);
        let mut adapters = Vec::new();
        for model in models {
            adapters.push(AdapterVersion::read(&reader, &model).await);
        }
        Ok(adapters)
    }

    async fn prune_once(
        &self,
        pruning: &Arc<PruneJob>,
        requester: &Requester,
    ) -> Result<PruneReport, KeepError> {
        let planner = Arc::clone(pruning);
        let planning = self.finder.with_inventory(move |inventory| {
            // A member may stop responding midway, after decisions that assumed all members were reachable. Plan again if a member is
            // missing at the end.
            let first_plan = planner.plan(inventory)?;
            if inventory.lacks_member() { planner.plan(inventory) } else { Ok(first_plan) }
        });
        let ((mut plan, versions), missing_members) = planning.await?;
        let ledger = &pruning.ledger;
        let mut items: Vec<_> = plan.artifacts.iter().filter_map(Artifact::item_id).collect();
        let untags = !matches!(pruning.scope, PruneScope::Untagged);
        items.extend(parts_to_prune(&ledger.read(), &plan, &pruning.as_of, untags));
        items.sort();
        items.dedup();
        let freed_bytes = freed_bytes(&ledger.read(), &plan, &items);
        let should_remove = pruning.request.remove;
        if should_remove && !items.is_empty() {
            // Defer freeing the blobs while a member is unreachable, because that member may store other URLs that refer to them.
            let deferred_blobs = if missing_members.is_empty() {
                BTreeSet::new()
            } else {
                std::mem::take(&mut plan.blobs)
            };
            let as_of = pruning.as_of.clone();
            let removal = Removal { items, as_of, is_pruning: true, ..Removal::default() };
            let mut removal = with_discards(removal, &ledger.read(), &plan);
            let missing_ids: Vec<_> = missing_members.iter().map(|member| member.id).collect();
            for (name, references) in
                plan.pruned_references.iter().filter(|_| !missing_ids.is_empty())
            {
                removal.discards.push(named_discard(
                    &self.proxy.routes(),
                    name,
                    references,
                    missing_ids.clone(),
                ));
            }
            let stamp = requester.stamp(now_ms()).with_note(note_of(None, &plan));
            let command =
                if untags { with_tags(&ledger.read(), removal) } else { Command::Remove(removal) };
            let committer = ledger.clone();
            run_detached(
                async move { committer.commit(stamp, Action::Commit(None, command)).await },
            )
            .await?;
            ledger.unnamed_blobs.add(deferred_blobs);
        }
        Ok(PruneReport { versions, freed_bytes, removed: should_remove, missing_members })
    }
}

impl PruneJob {
    fn plan(&self, inventory: Inventory<'_>) -> Result<PrunePlan, InventoryError> {
        let (hub_kinds, other_kinds): (Vec<_>, Vec<_>) =
            inventory.kinds().into_iter().partition(|kind| kind.family() == Family::Hub);
        let mut needed_bases = NeededBases::new();
        // Repeat until no new base model is found, because a retained base may itself be an adapter that needs a base. The loop ends
        // because the retained set only grows.
        loop {
            let (plan, rows) =
                self.add_kinds(PrunePlan::default(), inventory, &hub_kinds, &needed_bases)?;
            let previous_count = needed_bases.len();
            needed_bases.extend(find_needed_bases(&plan.artifacts, &self.adapters));
            if needed_bases.len() == previous_count {
                return self.add_kinds((plan, rows), inventory, &other_kinds, &needed_bases);
            }
        }
    }

    fn add_kinds(
        &self,
        partial_plan: PrunePlan,
        inventory: Inventory<'_>,
        kinds: &[&'static dyn Preset],
        needed_bases: &NeededBases,
    ) -> Result<PrunePlan, InventoryError> {
        let (mut plan, mut rows) = partial_plan;
        for &kind in kinds {
            let names: Vec<_> =
                self.names.iter().filter(|name| name.kind == kind).cloned().collect();
            if names.is_empty() {
                continue;
            }
            let recent_since_ms =
                now_ms().saturating_sub(self.request.unused_for_ms.unwrap_or_default());
            let (last_pulls, coverages) = inventory.last_pulls(kind)?;
            let cutoff_ms = self.request.unused_for_ms.map(|unused_for_ms| {
                if inventory.lacks_member() {
                    return Err(PruneReason::MemberAway);
                }
                let cutoff =
                    |coverage: &PullCoverage| coverage.cutoff_ms(unused_for_ms, &self.members);
                // Take the earliest cutoff. `None` sorts first, so the cutoff is unknown if any member cannot determine it.
                coverages.iter().map(cutoff).min().flatten().ok_or(PruneReason::UnknownPulls)
            });
            let rules =
                PruneRules { keep_last: self.request.keep_last, cutoff_ms, recent_since_ms };
            let survey = PruneEvaluator {
                inventory,
                ledger: &self.ledger,
                as_of: &self.as_of,
                needed_bases,
                last_pulls,
                rules,
                names: &names,
                scope: &self.scope,
            };
            plan = inventory.plan_pruning(plan, &names, |artifacts| {
                let mut pruned_revisions = HashSet::new();
                for (revision, row) in survey.evaluate(artifacts) {
                    pruned_revisions.extend(row.remove.then_some(revision));
                    rows.push(row);
                }
                pruned_revisions
            })?;
        }
        Ok((plan, rows))
    }
}

/// Adds the tags of its own versions to `removal`.
fn with_tags(ledger: &Ledger, mut removal: Removal) -> Command {
    for id in removal.items.iter().filter(|id| ledger.item(id).is_some_and(Item::is_own)) {
        let Some(repository) = id.repository() else { continue };
        removal.tags.extend(ledger.tags_at(id).map(|tag| (repository.clone(), tag.clone())));
    }
    if removal.tags.is_empty() { Command::Remove(removal) } else { Command::PruneWithTags(removal) }
}

/// The [parts](Artifact::parts) that go with the images of `plan`. A platform that was pushed again after its index waits for a new one.
/// One that has had a tag was a version in its own right, and goes unlisted only if the command `untags`.
fn parts_to_prune(
    ledger: &Ledger,
    plan: &RemovalPlan,
    as_of: &VersionVector,
    untags: bool,
) -> Vec<ItemId> {
    let unneeded: BTreeSet<_> = plan.records.iter().flat_map(RecordRemoval::items).collect();
    let last_addition = |id: &ItemId| ledger.item(id).map(Item::last_addition);
    let mut parts = Vec::new();
    for image in &plan.artifacts {
        let Some(image_id) = image.item_id() else { continue };
        let platforms = indexes_by_platform(image.records.iter());
        for digest in &image.parts {
            let Some(id) = image_id.repository().map(|it| it.version(digest.as_str())) else {
                continue;
            };
            let waits = platforms.contains_key(digest.as_str())
                && last_addition(&id) > last_addition(&image_id);
            let may_go = !waits && (untags || ledger.last_tagging(&id).is_none());
            if may_go && unneeded.contains(&id) && ledger.prune_obstacle(&id, as_of).is_none() {
                parts.push(id);
            }
        }
    }
    parts
}

fn freed_bytes(ledger: &Ledger, plan: &RemovalPlan, items: &[ItemId]) -> u64 {
    let files = plan.artifacts.iter().flat_map(|artifact| &artifact.files);
    let stored_files = files.filter(|file| file.stored_bytes > 0);
    let mut body_sizes: HashMap<_, _> =
        stored_files.filter_map(|file| Some((file.stem()?, file.stored_bytes))).collect();
    let is_unused = ledger.unused_without(items);
    body_sizes.retain(|stem, _| !plan.spared_stems.contains(*stem) && is_unused(stem));
    body_sizes.into_values().fold(0, u64::saturating_add)
}
