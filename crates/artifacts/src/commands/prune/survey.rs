//! [`PruneEvaluator`]: gathers what the caches and the ledger know about the versions of a repository, and has the rules judge them.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};

use straightway_ledger::{
    ChangeTime, HoldOwner, Item, ItemId, Ledger, PruneObstacle, RepositoryId, Text, VersionVector,
};
use straightway_mirrors::record::RecordReason;
use straightway_mirrors::record::image::subject_of_tag;
use straightway_mirrors::{ArtifactName, Family, PackageKind, ReleaseTable};
use straightway_proxy::clock::now_ms;

use super::builds::{BuildFacts, indexes_by_platform, subject_of};
use super::messages::{PruneReason, PruneRow};
use super::rules::{PruneRules, VersionFacts, VersionPriority};
use crate::hub::bases::{BaseNeed, NeededBases};
use crate::inventory::{Inventory, LastPulls};
use crate::ledger::SiteLedger;
use crate::stored::{Artifact, ArtifactFile};

/// The inputs for deciding which versions to prune among the repositories of one mirror kind.
pub(super) struct PruneEvaluator<'a> {
    pub(super) inventory: Inventory<'a>,
    pub(super) ledger: &'a SiteLedger,
    /// The position of the ledger when the command began.
    pub(super) as_of: &'a VersionVector,
    pub(super) needed_bases: &'a NeededBases,
    pub(super) last_pulls: LastPulls,
    pub(super) rules: PruneRules,
    /// What the request selects.
    pub(super) names: &'a [ArtifactName],
    pub(super) scope: &'a PruneScope,
}

/// Which versions may go.
#[derive(Debug)]
pub(super) enum PruneScope {
    /// Those without a tag.
    Untagged,
    /// Also the tagged builds of the own images that are named.
    WithBuilds,
    /// Only the own versions of this image, with or without tags.
    BuildsOf(RepositoryId),
}

/// Maps each version to the tags that point to it.
type TagsByVersion = BTreeMap<String, BTreeSet<String>>;

impl PruneEvaluator<'_> {
    /// Applies the prune rules to the versions of one repository. Returns each revision with its report row.
    pub(super) fn evaluate(&self, artifacts: &[Artifact]) -> Vec<(String, PruneRow)> {
        let mut tags = TagsByVersion::new();
        for artifact in artifacts {
            let version_tags = artifact.pointers.iter().chain(&artifact.fallback_for);
            let labelled = artifact.records.iter().filter(|record| record.has_labels());
            let version_tags = version_tags.chain(labelled.flat_map(|it| &it.tags)).cloned();
            tags.entry(revision_of(artifact).to_owned()).or_default().extend(version_tags);
        }
        let mut versions = distinct_versions(artifacts);
        if let PruneScope::BuildsOf(repository) = self.scope {
            versions.retain(|(id, image)| id.repository() == Some(repository) && image.is_own());
        }
        let rows = self.evaluate_with(&versions, tags.clone(), None);
        // Pages are large, so read their tags only if a version would otherwise be removed.
        if !artifacts.iter().any(has_tags_in_page) || !rows.iter().any(|(_, row)| row.remove) {
            return rows;
        }
        let are_tags_known = self.add_page_tags(artifacts, &mut tags);
        self.evaluate_with(&versions, tags, (!are_tags_known).then_some(PruneReason::UnknownTags))
    }

    /// Adds the tags from a package's stored pages to `tags`. Returns `true` if any tags were found, or if every page
    /// was readable.
    fn add_page_tags(&self, artifacts: &[Artifact], tags: &mut TagsByVersion) -> bool {
        let mut pages = BTreeMap::new();
        for artifact in artifacts {
            pages.extend(
                artifact.documents.iter().map(|page| (&page.key, (artifact.name.kind, &page.path))),
            );
        }
        let mut has_failed = false;
        let mut has_tags = false;
        for (key, (kind, path)) in pages {
            let text = self.inventory.document(key).ok().flatten();
            let page =
                text.and_then(|text| kind.family().index_reader(path)?.read(text.as_bytes()));
            has_failed |=
                !page.as_ref().is_some_and(|page| page.is_json && !page.has_malformed_tags);
            for (tag, version) in page.iter().flat_map(ReleaseTable::tags) {
                has_tags = true;
                tags.entry(version.to_owned()).or_default().insert(tag.to_owned());
            }
        }
        has_tags || !has_failed
    }

    fn evaluate_with(
        &self,
        versions: &[(ItemId, &Artifact)],
        mut tags: TagsByVersion,
        uncertainty: Option<PruneReason>,
    ) -> Vec<(String, PruneRow)> {
        let Some((ItemId::Version(repository, _), first_artifact)) = versions.first() else {
            return Vec::new();
        };
        let ledger = self.ledger.read();
        let goes_by_number = has_tags_in_page(first_artifact) && !ledger.is_own_name(repository);
        add_ledger_tags(&ledger, repository, goes_by_number, &mut tags);
        let recency = ledger.recency(repository);
        let builds = versions.iter().filter(|(_, artifact)| self.takes_as_build(artifact));
        let indexes = indexes_by_platform(builds.flat_map(|(_, image)| image.records.iter()));
        let mut all_facts = Vec::new();
        for (index, (id, artifact)) in versions.iter().enumerate() {
            let mut facts = self.facts_of(&ledger, id, artifact, recency.get(id).copied());
            let mut version_tags = tags.get(revision_of(artifact)).into_iter().flatten();
            if self.takes_as_build(artifact) {
                let build = BuildFacts {
                    has_kept_tag: version_tags
                        .any(|tag| self.inventory.keeps_tag(&artifact.route, tag)),
                    last_tagging: ledger.last_tagging(id),
                    is_platform: indexes.contains_key(revision_of(artifact)),
                    is_referrer: subject_of(artifact).is_some(),
                };
                build.apply(&mut facts, now_ms());
            } else if version_tags.next().is_some() {
                facts.retain_reason = Some(PruneReason::Tag);
            }
            if is_package(artifact) {
                facts.tie_breaker = index;
                facts.is_highest = index + 1 == versions.len();
            }
            facts.retain_reason =
                facts.retain_reason.or(self.needed_bases.get(id).map(|(need, _)| match need {
                    BaseNeed::Certain => PruneReason::Needed,
                    BaseNeed::Possible => PruneReason::UnknownNeeds,
                }));
            facts.uncertainty = facts.uncertainty.or(uncertainty);
            all_facts.push(facts);
        }
        let reasons = self.rules.evaluate(&all_facts);
        let staying = versions.iter().zip(&reasons).filter(|(_, it)| **it != PruneReason::Old);
        let staying: HashSet<_> = staying.map(|((_, artifact), _)| revision_of(artifact)).collect();
        let mut rows = Vec::new();
        for (((id, artifact), facts), &(mut reason)) in
            versions.iter().zip(&all_facts).zip(&reasons)
        {
            let mut needed_by = self.needed_bases.get(id).map(|(_, adapter)| adapter.clone());
            let subject = if self.takes_as_build(artifact) { subject_of(artifact) } else { None };
            let manifests = subject.into_iter().chain([revision_of(artifact)]);
            let its_indexes = manifests.filter_map(|digest| indexes.get(digest)).flatten().copied();
            if reason == PruneReason::Old
                && let Some(image) = its_indexes.chain(subject).find(|it| staying.contains(it))
            {
                reason = PruneReason::Needed;
                needed_by = Some(repository.version(image).to_string());
            }
            let arrival = ledger.item(id).and_then(Item::arrival);
            let row = PruneRow {
                name: artifact.versioned_name().to_string(),
                remove: reason == PruneReason::Old,
                reason,
                tags: tags.remove(revision_of(artifact)).into_iter().flatten().collect(),
                needed_by,
                kept: facts.priority == VersionPriority::Kept,
                bytes: artifact.stored_bytes(),
                arrived_ms: arrival.map(|moment| moment.time_ms).or(artifact.stored_ms),
                last_pulled_ms: facts.last_pulled_ms,
            };
            rows.push((revision_of(artifact).to_owned(), row));
        }
        rows.sort_by_key(|(_, row)| Reverse(row.arrived_ms));
        rows
    }

    /// Whether the rule for builds judges `artifact`, so that its tags may go with it.
    fn takes_as_build(&self, artifact: &Artifact) -> bool {
        !matches!(self.scope, PruneScope::Untagged)
            && artifact.name.kind.family() == Family::Image
            && artifact.is_own()
            && self.is_named(artifact)
    }

    fn is_named(&self, artifact: &Artifact) -> bool {
        self.names.iter().any(|name| !name.is_beginning && name.selects(&artifact.name.repository))
    }

    fn facts_of(
        &self,
        ledger: &Ledger,
        id: &ItemId,
        artifact: &Artifact,
        recency: Option<(ChangeTime, usize)>,
    ) -> VersionFacts {
        let item = ledger.item(id);
        let priority = match item {
            Some(item) if item.is_held() => VersionPriority::Kept,
            Some(item) if item.reason() == RecordReason::Imported => VersionPriority::Imported,
            None if artifact.is_complete() => VersionPriority::Pulled,
            _ => VersionPriority::PartlyPulled,
        };
        let obstacle = if self.takes_as_build(artifact) {
            ledger.obstacle_beside_tags(id, self.as_of)
        } else {
            ledger.prune_obstacle(id, self.as_of)
        };
        let retain_reason = obstacle.map(|retain_reason| match retain_reason {
            PruneObstacle::Tag => PruneReason::Tag,
            PruneObstacle::Lock => PruneReason::Lock,
            PruneObstacle::Command => PruneReason::Command,
        });
        let mut holds = item.into_iter().flat_map(Item::holds);
        let may_be_locked =
            is_package(artifact) && holds.any(|hold| hold.owner == HoldOwner::Unknown);
        // Other families share files among their versions.
        let is_kept = |file: &ArtifactFile| {
            let stem = file.stem().map(Text::from);
            file.is_kept || is_package(artifact) && stem.is_some_and(|stem| ledger.is_held(&stem))
        };
        let is_held_as_paths =
            priority != VersionPriority::Kept && artifact.files.iter().any(is_kept);
        let is_own = item.is_some_and(Item::is_own);
        let is_spared =
            is_own && artifact.name.kind.family() != Family::Hub && !self.is_named(artifact);
        let retain_reason = retain_reason.or(is_spared.then_some(PruneReason::Own));
        // An unreachable member matters only for versions that were merely pulled, because their tags exist only in the caches. The tags of
        // kept and imported versions are in the ledger.
        let uncertainty = if may_be_locked || is_held_as_paths {
            Some(PruneReason::UnknownHold)
        } else {
            (self.inventory.lacks_member() && priority < VersionPriority::Imported)
                .then_some(PruneReason::MemberAway)
        };
        let (moment, tie_breaker) = recency.unwrap_or_default();
        VersionFacts {
            retain_reason,
            uncertainty,
            priority,
            is_complete: artifact.is_complete(),
            counts: true,
            is_own,
            is_highest: false,
            change_number: moment.number,
            time_ms: if moment.time_ms > 0 { Some(moment.time_ms) } else { artifact.stored_ms },
            tie_breaker,
            last_pulled_ms: self.last_pull_of(artifact),
        }
    }

    /// Returns when the version was last pulled. Includes pulls under a model's former names, and pulls of a single image platform by
    /// digest.
    fn last_pull_of(&self, artifact: &Artifact) -> Option<u64> {
        let aliases = artifact.records.iter().flat_map(|record| &record.aliases);
        let alias_keys =
            aliases.map(|alias| (alias.to_ascii_lowercase(), revision_of(artifact).to_owned()));
        let digests = artifact.documents.iter().filter_map(|document| document.digest.as_ref());
        let manifest_keys =
            digests.map(|digest| (artifact.name.repository.clone(), digest.to_string()));
        let pull_times =
            alias_keys.chain(manifest_keys).filter_map(|key| self.last_pulls.get(&key).copied());
        pull_times.chain(artifact.pulls.last_ms).max()
    }
}

/// Returns the distinct versions in `artifacts`, skipping signatures and OCI referrers. Package versions are sorted in ascending order.
fn distinct_versions(artifacts: &[Artifact]) -> Vec<(ItemId, &Artifact)> {
    let attachments = artifacts.iter().flat_map(|artifact| &artifact.attachments);
    let mut seen_revisions: HashSet<_> =
        attachments.map(|attachment| attachment.digest.as_str()).collect();
    let mut versions: Vec<(ItemId, &Artifact)> = Vec::new();
    for artifact in artifacts {
        let is_signature = artifact.pointers.iter().any(|tag| subject_of_tag(tag).is_some());
        if !is_signature && seen_revisions.insert(revision_of(artifact)) {
            versions.extend(artifact.item_id().map(|id| (id, artifact)));
        }
    }
    let Some(kind) = artifacts.first().and_then(|first| first.name.kind.family().package()) else {
        return versions;
    };
    let numbers: Vec<_> = versions.iter().map(|(_, artifact)| revision_of(artifact)).collect();
    kind.version_order(&numbers).into_iter().map(|position| versions[position].clone()).collect()
}

/// Reads the repository's tags from the ledger, and lists each in `tags` under the version that it points to. If `include_highest` is true,
/// as for npm's public packages, each tag is also listed under the highest version that it has ever pointed to.
fn add_ledger_tags(
    ledger: &Ledger,
    repository: &RepositoryId,
    include_highest: bool,
    tags: &mut TagsByVersion,
) {
    for tag in ledger.tags(repository) {
        let entries: Vec<_> =
            ledger.tag(repository, tag).filter(|entry| entry.signature.is_none()).collect();
        let candidates = entries.iter().filter(|_| include_highest);
        let highest = candidates.max_by_key(|entry| semver::Version::parse(&entry.version).ok());
        for entry in entries.first().into_iter().chain(highest) {
            tags.entry(entry.version.to_string()).or_default().insert(tag.to_string());
        }
    }
}

fn revision_of(artifact: &Artifact) -> &str {
    artifact.revision.as_deref().unwrap_or_default()
}

fn is_package(artifact: &Artifact) -> bool {
    artifact.name.kind.family().is_package()
}

fn has_tags_in_page(artifact: &Artifact) -> bool {
    let family = artifact.name.kind.family();
    family.package().and_then(PackageKind::default_tag) != family.recorded_tag()
}
