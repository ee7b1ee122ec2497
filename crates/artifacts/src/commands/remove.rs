//! Removes artifacts by name.
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use straightway_cache::Purge;
use straightway_ledger::{
    self as ledger, Action, Addition, ChangeStamp, Command, Discard, File, HistoryItem,
    HistoryNote, HistoryTarget, HoldSelector, Item, ItemId, Ledger, NamedDiscard, NewTag, Removal,
    TagEntry,
};
use straightway_mirrors::ArtifactName;
use straightway_proxy::clock::now_ms;
use straightway_proxy::{Routes, name_rule};

use super::cache_purge::CachePurger;
use super::kept_names::KeptNames;
use super::labels::TagHandover;
use super::records::LedgerAdditions;
use crate::error::KeepError;
use crate::inventory::RemovalPlan;
use crate::keep::{Keeps, add_removed, versions_of};
use crate::ledger::{Requester, SiteLedger, cache_purges, ledger_purge};
use crate::proxy_slot::ProxySlot;
use crate::search::{Finder, no_match_text};
use crate::stored::MissingMember;

/// Concurrency limit for purges. Concurrent purges share disk flushes.
const MAX_CONCURRENT_PURGES: usize = 32;

/// The result of removing artifacts.
#[derive(Debug, Serialize, Deserialize)]
pub struct ArtifactRemoval {
    /// The names of the removed versions.
    pub removed: Vec<String>,
    /// The number of purged cache objects, counting file bodies, metadata documents and URL-to-file mappings.
    pub purged: usize,
    /// The unreachable members that will not apply the removal automatically when they rejoin. The operator must repeat the command once
    /// they are back.
    pub missing_members: Vec<MissingMember>,
    /// Whether another running command still uses some of the files. Those files are removed when that command ends, unless it has
    /// protected them from eviction by then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leased: bool,
    /// Whether some files may remain reachable by commit or digest, because only an unreachable member knows that they belong to the
    /// removed version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_leave_parts: bool,
    /// The branches and tags that have gone with a removed version, although the ledger has other versions of that name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed_tags: BTreeSet<String>,
    /// The removed versions that had been kept.
    #[serde(flatten)]
    pub kept: KeptNames,
}

/// Runs `rm`.
#[derive(Debug)]
pub struct Remover {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    finder: Arc<Finder>,
    caches: Arc<CachePurger>,
}

impl Remover {
    pub(crate) fn new(keeps: &Keeps, finder: &Arc<Finder>, caches: &Arc<CachePurger>) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            finder: finder.clone(),
            caches: caches.clone(),
        }
    }

    /// Atomically removes all artifacts that match `name`, even kept ones. Files shared with other artifacts remain. With `is_soft`, the
    /// responses are only marked as stale, and stay kept. The beginning of a name spares the names that have own versions.
    ///
    /// # Errors
    /// [`KeepError::NotFound`] if nothing matches, [`KeepError::Conflict`] if the name's branch or tag was kept but has since been lost or
    /// moved or if files of the version are kept meanwhile, or an error from the cache or cluster.
    ///
    /// # Cancel safety
    /// The removal happens completely or not at all.
    #[inline(never)]
    pub fn remove<'a>(
        &'a self,
        name: &'a ArtifactName,
        is_soft: bool,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<ArtifactRemoval, KeepError>> {
        Box::pin(async move {
            let ledger = &self.ledger;
            let has_ledger = is_soft || ledger.has_migrated().await?;
            let as_of = ledger.read().position().clone();
            let name = &self.finder.expand_revision(name).await?;
            let target_name = name.clone();
            let (mut plan, mut missing_members) = self
                .finder
                .with_inventory(move |inventory| inventory.plan_removal(&target_name, is_soft))
                .await?;
            // Defer freeing the blobs while a member is unreachable, because that member may store other URLs that refer to them.
            let deferred_blobs = if missing_members.is_empty() {
                BTreeSet::new()
            } else {
                std::mem::take(&mut plan.blobs)
            };
            let has_matches = !plan.names.is_empty()
                || !plan.artifacts.is_empty()
                || !is_soft && !plan.records.is_empty();
            let is_tag_lost = !plan.candidates.is_empty();
            let mut removal = Removal::default();
            if !is_soft {
                removal = Removal { as_of, ..removal_of(&ledger.read(), name, &mut plan) };
            }
            refuse_if_overtaken(&ledger.read(), name, &removal)?;
            if !has_matches && !plan.candidates.is_empty() {
                return Err(unclear_tag_error(name, &plan.candidates, is_tag_lost));
            }
            let removed_tags = removed_tags(&ledger.read(), name, &removal.items);
            let handover = TagHandover::plan(ledger, &removal.items);
            let mut kept_names = KeptNames::from_removal(&ledger.read(), name, &removal);
            kept_names.tags.merge(handover.changes.moved_tags());
            if name.is_beginning {
                // One of them may get an own version before the commit.
                removal.repositories.clear();
            }
            // If nothing is cached, report the names from the ledger. A keep whose files never arrived still reserves their space, so it
            // must be removable.
            let removed = if has_matches {
                removed_names(&plan)
            } else {
                item_names(&ledger.read(), &removal)
            };
            let has_items =
                !removal.items.is_empty() || !removal.holds.is_empty() || !removal.tags.is_empty();
            let mut may_leave_parts = false;
            if missing_members.is_empty() {
                if !has_matches && removed.is_empty() && kept_names.spared.is_empty() {
                    return Err(KeepError::NotFound(no_match_text(name)));
                }
            } else if has_ledger && !is_soft {
                may_leave_parts = !has_items && !plan.resolves(name);
                let members = missing_members.drain(..).map(|member| member.id).collect();
                removal.discards.push(named_discard(
                    &self.proxy.routes(),
                    name,
                    &plan.references,
                    members,
                ));
            }
            let mut purged_count = plan.objects;
            let mut is_leased = false;
            // The plan has only the stored keys, but fetches for others may be running.
            let running_fetches = Purge::Prefix(name_rule(name));
            if is_soft {
                let purges = plan.names.iter().chain([&running_fetches]);
                let soft_purges: Vec<_> =
                    purges.map(|purge| self.caches.mark_stale(purge)).collect();
                stream::iter(soft_purges)
                    .buffer_unordered(MAX_CONCURRENT_PURGES)
                    .try_collect::<()>()
                    .await?;
            } else if has_ledger || has_items {
                self.hand_over_signatures(name, &removal.items).await?;
                let label_changes = handover.changes.note().label_changes;
                let note = HistoryNote { label_changes, ..note_of(Some(name), &plan) };
                let stamp = requester.stamp(now_ms()).with_note(note);
                let effects =
                    ledger.commit(stamp, Action::Commit(None, Command::Remove(removal))).await?;
                handover.note_for_other_sites(ledger, &self.proxy.routes()).await;
                is_leased = effects.has_withheld;
                purged_count += plan
                    .blobs
                    .iter()
                    .filter(|blob| effects.discards.contains(&Discard::Stem(blob.as_str().into())))
                    .count();
            } else {
                self.purge_unused(&removal.discards).await?;
            }
            ledger.unnamed_blobs.add(deferred_blobs);
            // Only warn, because the removal is committed. It must also succeed on a full disk.
            if !is_soft && let Err(error) = self.caches.mark_stale(&running_fetches).await {
                tracing::warn!(%name, %error, "a response from before the removal may still be stored");
            }
            Ok(ArtifactRemoval {
                removed,
                purged: purged_count,
                missing_members,
                is_leased,
                may_leave_parts,
                removed_tags,
                kept: kept_names,
            })
        })
    }

    /// Returns the kept artifacts that [`Self::remove`] would affect now, without changing anything.
    ///
    /// # Errors
    /// The cache cannot be listed, or this member may lack changes of its cluster's ledger.
    #[inline(never)]
    pub fn preview_removal<'a>(
        &'a self,
        name: &'a ArtifactName,
    ) -> BoxFuture<'a, Result<KeptNames, KeepError>> {
        Box::pin(async move {
            self.ledger.has_migrated().await?;
            let name = &self.finder.expand_revision(name).await?;
            let target_name = name.clone();
            let (mut plan, _) = self
                .finder
                .with_inventory(move |inventory| inventory.plan_removal(&target_name, false))
                .await?;
            let ledger = self.ledger.read();
            let removal = Removal {
                as_of: ledger.position().clone(),
                ..removal_of(&ledger, name, &mut plan)
            };
            Ok(KeptNames::from_removal(&ledger, name, &removal))
        })
    }

    /// Gives the tag of each signature that `removed` share with another image to that image, because a tag goes with its last version.
    /// Both still have a signature afterwards, so it does no harm if the removal then fails.
    async fn hand_over_signatures(
        &self,
        name: &ArtifactName,
        removed: &[ItemId],
    ) -> Result<(), KeepError> {
        let mut additions = LedgerAdditions::default();
        if name.version.is_some() {
            additions.entries = shared_signatures(&self.ledger.read(), removed);
        }
        if !additions.entries.is_empty() {
            let stamp = ChangeStamp { time_ms: now_ms(), ..ChangeStamp::default() };
            self.ledger.commit(stamp, Action::Commit(None, additions.into_command())).await?;
        }
        Ok(())
    }

    /// Purges the responses in `discards`, except those that the local ledger copy still refers to. Used only while the cluster has no
    /// shared ledger yet.
    async fn purge_unused(&self, discards: &[Discard]) -> Result<(), KeepError> {
        let is_used = |cache_purge: &Purge| {
            ledger_purge(cache_purge).is_some_and(|purge| self.ledger.read().is_touched_by(&purge))
        };
        let purges: Vec<_> = discards
            .iter()
            .flat_map(cache_purges)
            .filter(|cache_purge| !is_used(cache_purge))
            .collect();
        let purge_futures: Vec<_> =
            purges.chunks(1).map(|cache_purge| self.caches.purge_each(cache_purge)).collect();
        stream::iter(purge_futures)
            .buffer_unordered(MAX_CONCURRENT_PURGES)
            .try_collect::<Vec<_>>()
            .await
            .map(drop)
    }
}

/// Builds a ledger instruction that makes the unreachable `members` remove the artifact `name` when they rejoin. The instruction uses
/// the name instead of cache keys, because those members' keys cannot be listed now.
pub(super) fn named_discard(
    routes: &Routes,
    name: &ArtifactName,
    references: &BTreeSet<String>,
    members: Vec<u64>,
) -> Discard {
    let roots =
        routes.iter().filter_map(|route| Some((route.root()?, route.preset() == Some(name.kind))));
    let with_references = |version| references.iter().cloned().chain([version]).collect();
    Discard::Named(Box::new(NamedDiscard {
        members,
        kind: name.kind.about().name.to_owned(),
        repository: name.repository.clone(),
        is_beginning: name.is_beginning,
        references: name.version.clone().map(with_references),
        roots: roots.collect(),
    }))
}

fn unclear_tag_error(name: &ArtifactName, versions: &[String], is_lost: bool) -> KeepError {
    let reason = match versions {
        _ if is_lost => "that branch or tag is lost or has moved",
        [_] => "its version is also kept under another branch or tag",
        _ => "several kept versions have had that branch or tag",
    };
    KeepError::Conflict(format!(
        "{name} is not removed, because {reason}; name a version that was kept by it: {}",
        versions.join(", ")
    ))
}

/// Fails if a version would lose its holds but stay, and has gained files since the scan began. The scan may have missed its record.
fn refuse_if_overtaken(
    ledger: &Ledger,
    name: &ArtifactName,
    removal: &Removal,
) -> Result<(), KeepError> {
    let released = removal.holds.iter().map(HoldSelector::item);
    let mut staying =
        released.filter(|id| !removal.items.contains(id)).filter_map(|id| ledger.item(id));
    if staying.any(|item| item.has_file_unknown_to(&removal.as_of)) {
        return Err(KeepError::Conflict(format!(
            "files of {name} were kept meanwhile, so nothing was removed; try again"
        )));
    }
    Ok(())
}

/// Converts `plan` into a ledger removal. The plan may be outdated by commit time, so the ledger makes the final decision on which keys are
/// unused.
fn removal_of(ledger: &Ledger, name: &ArtifactName, plan: &mut RemovalPlan) -> Removal {
    let mut removal = Removal::default();
    for records in &plan.records {
        removal.items.extend(records.items());
        removal.tags.extend(
            records.tags.iter().map(|tag| (records.repository.clone(), tag.as_str().into())),
        );
        removal.repositories.extend(name.version.is_none().then(|| records.repository.clone()));
    }
    let candidates = add_removed(&mut removal, ledger, name, &plan.artifacts, &plan.references);
    if plan.candidates.is_empty() {
        plan.candidates = candidates;
    }
    with_discards(removal, ledger, plan)
}

/// Completes `removal` from `plan`: sets the cached responses to delete (`discards`) and the key prefixes to leave in place
/// (`spared_stems`).
pub(super) fn with_discards(mut removal: Removal, ledger: &Ledger, plan: &RemovalPlan) -> Removal {
    let discard = |purge: &Purge| match purge {
        // Purge a branch's or tag's key even if another version also lists that path, because the cached response points to the removed
        // version.
        Purge::Key(key) => Some(match plan.tag_keys.get(key) {
            Some(true) => Discard::response_only(key),
            Some(false) => Discard::Purge(ledger::Purge::Key(key.as_str().into())),
            None => Discard::Key(key.as_str().into()),
        }),
        Purge::Prefix(prefix) => Some(prefix.strip_suffix('#').map_or_else(
            || Discard::Folder(prefix.as_str().into()),
            |stem| Discard::Stem(stem.into()),
        )),
        _ => None,
    };
    let blobs = plan.blobs.iter().map(|blob| Discard::Stem(blob.as_str().into()));
    removal.discards = plan.names.iter().filter_map(discard).chain(blobs).collect();
    let tag_keys = removal
        .tags
        .iter()
        .flat_map(|(repository, tag)| ledger.tag(repository, tag))
        .flat_map(|entry| &entry.keys);
    let files = removal.items.iter().filter_map(|id| ledger.item(id)).flat_map(Item::files);
    let stems = files.flat_map(File::keys).map(|(stem, _)| stem).chain(tag_keys);
    removal.spared_stems =
        stems.filter(|stem| plan.spared_stems.contains(&***stem)).cloned().collect();
    removal
}

pub(super) fn note_of(name: Option<&ArtifactName>, plan: &RemovalPlan) -> HistoryNote {
    let items = plan.artifacts.iter().map(|artifact| HistoryItem {
        name: artifact.versioned_name().to_string().into(),
        tags: artifact.pointers.iter().map(|tag| tag.as_str().into()).collect(),
        ..HistoryItem::default()
    });
    let target = name.map(|name| HistoryTarget::Name(name.to_string().into()));
    HistoryNote { target, items: items.collect(), ..HistoryNote::default() }
}

fn shared_signatures(ledger: &Ledger, removed: &[ItemId]) -> Vec<Addition> {
    let mut additions = Vec::new();
    for repository in removed.iter().filter_map(ItemId::repository) {
        let item_of = |entry: &TagEntry| repository.version(entry.version.clone());
        for name in ledger.tags(repository) {
            let mut entries = ledger.tag(repository, name).enumerate();
            if let Some((1.., heir)) = entries.find(|(_, entry)| !removed.contains(&item_of(entry)))
                && heir.signature.is_some()
            {
                let TagEntry { signature, keys, .. } = heir.clone();
                let tags = vec![NewTag { name: name.clone(), signature, keys }];
                additions.push(Addition { tags, ..Addition::to(item_of(heir)) });
            }
        }
    }
    additions
}

/// Returns the tags, apart from the named one, that go with `removed` while other versions of that model or image stay.
fn removed_tags(ledger: &Ledger, name: &ArtifactName, removed: &[ItemId]) -> BTreeSet<String> {
    let Some(named) = name.version.as_ref().filter(|_| name.kind.family().has_movable_tags())
    else {
        return BTreeSet::new();
    };
    let others_stay = versions_of(ledger, name).any(|(id, _)| !removed.contains(id));
    let is_sample = |id| ledger.item(id).is_some_and(Item::is_partial_and_unheld);
    let items = removed.iter().filter(|id| others_stay && !is_sample(*id));
    let tags = items.flat_map(|id| ledger.tags_at(id)).map(ToString::to_string);
    tags.filter(|tag| tag != named).collect()
}

fn item_names(ledger: &Ledger, removal: &Removal) -> Vec<String> {
    let name_of = |id: &ItemId| {
        let hold = ledger.item(id)?.holds().next();
        Some(hold.map_or_else(|| id.to_string(), |hold| hold.name.to_string()))
    };
    removal.items.iter().filter_map(name_of).collect()
}

fn removed_names(plan: &RemovalPlan) -> Vec<String> {
    let stored_names = plan.artifacts.iter().map(|artifact| match artifact.name.version {
        Some(_) => artifact.name.to_string(),
        None => artifact.versioned_name().to_string(),
    });
    let recorded_names =
        plan.records.iter().filter(|_| plan.artifacts.is_empty()).flat_map(|removal| {
            removal.versions.iter().map(|version| {
                ArtifactName { version: Some(version.clone()), ..removal.name.clone() }.to_string()
            })
        });
    stored_names.chain(recorded_names).collect()
}
