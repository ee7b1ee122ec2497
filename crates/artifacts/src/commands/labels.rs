//! Changes the [labels](PackageLabels) of own packages: by an import or a removal, or as a client or the command `tag` asks.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{
    Action, Command, HistoryItem, HistoryNote, Item, ItemId, LedgerError, Precondition, Removal,
    RepositoryId, TagChange, TagChanges, Text, VersionVector,
};
use straightway_mirrors::record::{
    ArtifactRecord, LabelChange, LabelEdit, LabelError, PackageLabels, RecordReason,
};
use straightway_proxy::clock::now_ms;
use straightway_proxy::{Route, Routes};

use super::records::LedgerAdditions;
use crate::bundle::{OpenBundle, repository_of};
use crate::error::KeepError;
use crate::keep::Keeps;
use crate::ledger::{ReleaseFeature, Requester, SiteLedger, mirror_of};

/// How often an edit is made if versions are removed beside it.
const MAX_ATTEMPTS: usize = 3;

/// Sets and removes the tags of own packages, and deprecates their versions.
#[derive(Debug)]
pub struct LabelEditor {
    ledger: Arc<SiteLedger>,
}

/// What one command changes for the clients of own packages.
#[derive(Debug, Default)]
pub(super) struct LabelChanges {
    changes: Vec<(RepositoryId, LabelChange)>,
    /// The position of the ledger before the command.
    as_of: VersionVector,
}

/// The tags of own packages that a removal moves to earlier versions, or ends.
pub(super) struct TagHandover {
    /// The packages, with their labels before the removal.
    packages: Vec<(RepositoryId, PackageLabels)>,
    pub(super) changes: LabelChanges,
}

/// The own versions of a package, as the ledger has them.
#[derive(Default)]
struct Published {
    versions: Vec<(ArtifactRecord, Precondition)>,
    labels: PackageLabels,
}

impl LabelEditor {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self { ledger: keeps.ledger.clone() }
    }

    /// Makes `edit` to the own package `name` at each mirror in `routes`. Returns the tags that it has moved or removed.
    ///
    /// # Errors
    /// [`KeepError::NotFound`] for an unknown version or tag, [`KeepError::Invalid`] for an edit that is not
    /// allowed, [`KeepError::Conflict`] during an upgrade, or an error from the cache or cluster.
    ///
    /// # Cancel safety
    /// The edit is made completely or not at all.
    #[inline(never)]
    pub fn edit<'a>(
        &'a self,
        routes: &'a [Arc<Route>],
        name: &'a str,
        edit: &'a LabelEdit,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<TagChanges, KeepError>> {
        Box::pin(async move {
            self.ledger.require_current().await?;
            self.ledger.require(Some(ReleaseFeature::Labels)).await?;
            for _ in 0..MAX_ATTEMPTS {
                let (additions, changes) = self.plan(routes, name, edit)?;
                if additions.entries.is_empty() {
                    return Ok(TagChanges::default());
                }
                let stamp = requester.stamp(now_ms()).with_note(changes.note());
                let action = Action::Commit(None, additions.into_command());
                match self.ledger.commit(stamp, action).await {
                    Err(KeepError::Ledger(LedgerError::Gone(_))) => continue,
                    outcome => drop(outcome?),
                }
                changes.forget_removed_tags(&self.ledger).await;
                return Ok(changes.moved_tags());
            }
            Err(KeepError::Busy("other commands are removing versions of the package; try again"))
        })
    }

    fn plan(
        &self,
        routes: &[Arc<Route>],
        name: &str,
        edit: &LabelEdit,
    ) -> Result<(LedgerAdditions, LabelChanges), KeepError> {
        let mut additions = LedgerAdditions::default();
        let mut changes = LabelChanges::since(&self.ledger);
        for route in routes {
            let Some(mirror) = mirror_of(route) else { continue };
            let repository = RepositoryId::new(mirror, name);
            let published = Published::read(&self.ledger, &repository, |it| route.shows_own(it));
            let mut labels = published.labels.clone();
            labels.edit(edit, now_ms()).map_err(|error| match error {
                LabelError::Invalid(_) => KeepError::Invalid(format!("{repository} {error}")),
                _ => KeepError::NotFound(format!("{repository} {error}")),
            })?;
            changes.add(&repository, labels.changes_since(&published.labels));
            published.relabel(&labels, (&self.ledger, route), &mut additions);
        }
        Ok((additions, changes))
    }
}

/// Decides where the tags of the own packages in `bundle` lead after its import, and leaves each version only those. `is_upload` says that
/// a client has just asked for them.
pub(super) async fn settle_labels(
    ledger: &SiteLedger,
    bundle: &mut OpenBundle<'_>,
    is_upload: bool,
) -> LabelChanges {
    let mut by_package = BTreeMap::<_, Vec<_>>::new();
    for (site, record) in bundle.artifacts.iter_mut().filter(|(_, record)| record.has_labels()) {
        by_package.entry(repository_of(site, record)).or_default().push(record);
    }
    let gives_orders = !by_package.is_empty() && has_labels_everywhere(ledger).await;
    let mut changes = LabelChanges::since(ledger);
    for (repository, records) in by_package {
        let before = Published::read(ledger, &repository, |_| true).labels;
        let mut labels = before.clone();
        let mut incoming: Vec<_> = records.iter().map(|record| &**record).collect();
        labels.import(&incoming);
        // A deprecation was meant for the bytes that an update replaces.
        let replaced = incoming.iter().filter(|it| bundle.report.replaced.contains(&it.name()));
        let messages = replaced
            .map(|it| (it.version.clone(), it.labels.deprecation().unwrap_or_default().to_owned()));
        drop(labels.edit(&LabelEdit::Deprecate(messages.collect()), 0));
        incoming.retain(|record| record.is_local && gives_orders);
        if is_upload {
            for ArtifactRecord { version, tags, .. } in incoming {
                for tag in tags {
                    labels.assign(tag, version, now_ms());
                }
            }
        } else {
            labels.advance_tags(&before, &incoming, now_ms());
        }
        labels.write_to(records);
        changes.add(&repository, labels.changes_since(&before));
    }
    changes
}

async fn has_labels_everywhere(ledger: &SiteLedger) -> bool {
    ledger.require(Some(ReleaseFeature::Labels)).await.is_ok()
}

impl TagHandover {
    /// Works out where the tags of own packages lead once `removed` are gone.
    pub(super) fn plan(ledger: &SiteLedger, removed: &[ItemId]) -> Self {
        let mut by_package = BTreeMap::<_, Vec<_>>::new();
        for id in removed {
            if let ItemId::Version(repository, version) = id
                && repository.mirror.preset().is_some_and(|preset| preset.family().has_labels())
            {
                by_package.entry(repository).or_default().push(version);
            }
        }
        let mut handover = Self { packages: Vec::new(), changes: LabelChanges::since(ledger) };
        for (repository, versions) in by_package {
            let before = Published::read(ledger, repository, |_| true).labels;
            let mut labels = before.clone();
            for version in versions {
                labels.remove_version(version);
            }
            let changes = labels.changes_since(&before);
            if !changes.is_empty() && !labels.is_empty() {
                handover.changes.add(repository, changes);
                handover.packages.push((repository.clone(), before));
            }
        }
        handover
    }

    /// Call this after the removal. It changes nothing for this site's clients, so it does no harm if it fails.
    pub(super) async fn note_for_other_sites(&self, ledger: &Arc<SiteLedger>, routes: &Routes) {
        if self.packages.is_empty() || !has_labels_everywhere(ledger).await {
            return;
        }
        let mut additions = LedgerAdditions::default();
        for (repository, before) in &self.packages {
            let is_mirror =
                |route: &&Arc<Route>| mirror_of(route).as_ref() == Some(&repository.mirror);
            let Some(route) = routes.iter().find(is_mirror) else { continue };
            let published = Published::read(ledger, repository, |_| true);
            let mut labels = published.labels.clone();
            labels.hand_over(before);
            published.relabel(&labels, (ledger, route), &mut additions);
        }
        let stamp = Requester::default().stamp(now_ms());
        let action = Action::Commit(None, additions.into_command());
        if let Err(error) = ledger.commit(stamp, action).await {
            tracing::warn!(%error, "other sites may leave a tag on the removed version; tag another one there");
        }
    }
}

impl Published {
    fn read(
        ledger: &SiteLedger,
        repository: &RepositoryId,
        is_wanted: impl Fn(&ArtifactRecord) -> bool,
    ) -> Self {
        // Thousands of records take too long to parse while the ledger is locked.
        let items: Vec<(_, Item, Vec<Text>)> = {
            let ledger = ledger.read();
            let own_items = ledger.versions(repository).filter(|(_, item)| item.is_own());
            own_items
                .map(|(id, item)| {
                    (id.clone(), item.clone(), ledger.tags_ever_at(id).cloned().collect())
                })
                .collect()
        };
        let mut published = Self::default();
        for (id, item, tags) in items {
            let Some(record) = item.records().find(&is_wanted) else { continue };
            published.labels.add(&record, tags.iter().map(|tag| &**tag));
            // The hold of an import also tells whether the version was removed and published again with other bytes.
            let precondition = match item.holds().max_by_key(|hold| hold.end) {
                Some(hold) => Precondition::Hold(id, hold.owner.clone()),
                None => Precondition::Item(id),
            };
            published.versions.push((record, precondition));
        }
        published
    }

    /// Adds the records of the versions to which `labels` give other ones.
    fn relabel(
        self,
        labels: &PackageLabels,
        (ledger, route): (&SiteLedger, &Arc<Route>),
        additions: &mut LedgerAdditions,
    ) {
        let (mut records, preconditions): (Vec<_>, Vec<_>) = self
            .versions
            .into_iter()
            .filter(|(record, _)| labels.differs_at(&self.labels, &record.version))
            .unzip();
        labels.write_to(&mut records);
        for record in records {
            // The ledger keeps the stronger reason of the import.
            additions.add_record(&ledger.read(), route, record, RecordReason::Kept);
        }
        additions.preconditions.extend(preconditions);
    }
}

impl LabelChanges {
    fn since(ledger: &SiteLedger) -> Self {
        Self { changes: Vec::new(), as_of: ledger.read().position().clone() }
    }

    fn add(&mut self, repository: &RepositoryId, changes: Vec<LabelChange>) {
        self.changes.extend(changes.into_iter().map(|change| (repository.clone(), change)));
    }

    /// The details of the history's entry for these changes.
    pub(super) fn note(&self) -> HistoryNote {
        let item_of = |(repository, change): &(RepositoryId, LabelChange)| {
            let name = |version: &str| repository.version(version).to_string().into();
            Some(match change {
                LabelChange::Tag { tag, from, to } => HistoryItem {
                    name: name(to.as_ref().or(from.as_ref())?),
                    tags: [tag.as_str().into()].into(),
                    from: to.as_ref().and(from.as_deref()).map(Text::from),
                    is_untagged: to.is_none(),
                    ..HistoryItem::default()
                },
                LabelChange::Deprecation(version, message) => HistoryItem {
                    name: name(version),
                    deprecated: Some(message.as_str().into()),
                    ..HistoryItem::default()
                },
            })
        };
        let label_changes = self.changes.iter().filter_map(item_of).collect();
        HistoryNote { label_changes, ..HistoryNote::default() }
    }

    /// The tags that have led to another version before.
    pub(super) fn moved_tags(&self) -> TagChanges {
        let moves = self.changes.iter().filter_map(|(repository, change)| {
            let LabelChange::Tag { tag, from, to } = change.clone() else { return None };
            Some(TagChange { name: repository.to_string(), tag, from: from?, to, warnings: vec![] })
        });
        moves.collect()
    }

    /// Drops the ledger's own entries of the removed tags, each of which would spare a version from `prune`. Clients see no difference.
    pub(super) async fn forget_removed_tags(&self, ledger: &Arc<SiteLedger>) {
        let removed = self.changes.iter().filter_map(|(repository, change)| match change {
            LabelChange::Tag { tag, to: None, .. } => {
                Some((repository.clone(), Text::from(&**tag)))
            }
            _ => None,
        });
        let tags: BTreeSet<_> = removed.collect();
        if tags.is_empty() {
            return;
        }
        let removal =
            Removal { tags: Vec::from_iter(tags), as_of: self.as_of.clone(), ..Removal::default() };
        let stamp = Requester::default().stamp(now_ms());
        if let Err(error) =
            ledger.commit(stamp, Action::Commit(None, Command::Remove(removal))).await
        {
            tracing::warn!(%error, "prune may spare the last version of a removed tag; rm takes it");
        }
    }
}
