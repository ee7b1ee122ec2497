//! Decides which version a branch or tag in the ledger points to. Both `ls` and the mirrors use this module.
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use straightway_mirrors::record::{RecordReason, TagTarget};

use super::artifact::Artifact;
use super::repository::StoredRepository;

/// The tag targets seen in stored origin responses. Maps a branch or tag to its versions, and each version to the time it was last seen.
#[derive(Debug, Default)]
pub(crate) struct ObservedTagTargets(HashMap<String, BTreeMap<String, u64>>);

impl ObservedTagTargets {
    pub(crate) fn add(&mut self, tag: &str, version: &str, sent_ms: u64) {
        let last_ms =
            self.0.entry(tag.to_owned()).or_default().entry(version.to_owned()).or_default();
        *last_ms = sent_ms.max(*last_ms);
    }

    /// Returns the time of the latest origin response for each tag, in milliseconds since the Unix epoch.
    pub(crate) fn last_seen_ms(&self) -> HashMap<String, u64> {
        self.0
            .iter()
            .filter_map(|(tag, versions)| Some((tag.clone(), *versions.values().max()?)))
            .collect()
    }

    /// Returns the versions that `tag` was seen to point to after `time_ms`, the newest first.
    fn versions_since(&self, tag: &str, time_ms: u64) -> impl Iterator<Item = &String> {
        let mut sightings: Vec<_> = self
            .0
            .get(tag)
            .into_iter()
            .flatten()
            .filter(|(_, sent_ms)| **sent_ms > time_ms)
            .collect();
        sightings.sort_by_key(|(_, sent_ms)| Reverse(**sent_ms));
        sightings.into_iter().map(|(version, _)| version)
    }
}

/// Returns the recorded targets of each branch and tag, the newest first. The flag is `true` if `import` or `tag` may have chosen
/// the target, rather than the service.
fn tag_histories(repository: &StoredRepository) -> BTreeMap<&String, Vec<(&TagTarget, bool)>> {
    let mut histories = BTreeMap::<_, Vec<_>>::new();
    let is_own = repository.is_own();
    let records = repository.records.iter().filter(|record| record.artifact.is_own == is_own);
    // Skip packages, because their tags are part of the index page.
    for record in records.filter(|_| repository.preset.family().has_movable_tags()) {
        for (tag, target) in &record.tags {
            histories.entry(tag).or_default().push((
                target,
                record.reason == RecordReason::Imported || record.artifact.is_retagged,
            ));
        }
    }
    for history in histories.values_mut() {
        history.sort_by_key(|(target, _)| Reverse(target.since_ms));
        // A model imported from a local folder never falls back to an earlier version, because it has no origin that would correct the tag
        // later.
        history.truncate(if is_own { 1 } else { usize::MAX });
    }
    histories
}

/// Returns the version to which the ledger last pointed `tag`.
pub(crate) fn recorded_target<'a>(
    repository: &'a StoredRepository,
    tag: &String,
) -> Option<&'a String> {
    Some(&tag_histories(repository).get(tag)?.first()?.0.version)
}

/// Returns the ledger's tags that belong to other versions than `removed`, wherever the cached responses point. The tag that the operator
/// has `named` also belongs to its earlier versions, because it may have fallen back to one.
pub(crate) fn tags_of_others<'a>(
    repository: &'a StoredRepository,
    removed: &[Artifact],
    named: &str,
) -> HashSet<&'a str> {
    let samples: HashSet<_> = samples(repository).collect();
    let removed: HashSet<_> = removed.iter().flat_map(|artifact| &artifact.revision).collect();
    let mut histories = tag_histories(repository);
    histories.retain(|tag, history| {
        history.retain(|(target, _)| !samples.contains(&target.version));
        history.truncate(if *tag == named { usize::MAX } else { 1 });
        !history.is_empty() && !history.iter().any(|(target, _)| removed.contains(&target.version))
    });
    histories.into_keys().map(String::as_str).collect()
}

/// The commits that are not kept and of which only selected files were fetched. Such a sample must not take the branch from a kept commit.
fn samples(repository: &StoredRepository) -> impl Iterator<Item = &String> {
    let unkept = repository.records.iter().filter(|record| !record.is_kept);
    let chosen = unkept.filter(|record| record.reason == RecordReason::Chosen);
    chosen.map(|record| &record.artifact.version)
}

/// Returns the `(tag, version)` pairs for which the ledger's target takes precedence over cached origin responses. `sent_ms` has the time
/// of each tag's latest origin response.
///
/// The ledger wins if the tag has no such response, if `import` or `tag` has set it after that response, or if the model was imported
/// from a local folder.
pub(crate) fn overriding_ledger_tags(
    repository: &StoredRepository,
    sent_ms: &HashMap<String, u64>,
) -> Vec<(String, String)> {
    let overrides = tag_histories(repository).into_iter().filter_map(|(tag, history)| {
        let (target, is_assigned) = history.first()?;
        let ledger_wins = repository.is_own()
            || sent_ms.get(tag).is_none_or(|ms| *is_assigned && *ms < target.since_ms);
        ledger_wins.then(|| (tag.clone(), target.version.clone()))
    });
    overrides.collect()
}

/// Finds a fully stored fallback for each ledger tag that points to an incomplete version. If the mirror is offline or the tag's version is
/// unknown, the tag itself moves to the fallback. `branch_commits` maps a model's branches to commits, which need not be in `versions`.
/// `lacks_member` is true if a cluster member did not respond.
pub(crate) fn assign_fallbacks(
    repository: &StoredRepository,
    versions: &mut Vec<Artifact>,
    branch_commits: &BTreeMap<String, String>,
    sightings: &ObservedTagTargets,
    lacks_member: bool,
) {
    let mut index_by_name = HashMap::new();
    for (index, version) in versions.iter().enumerate() {
        index_by_name.extend(
            version.pointers.iter().chain(&version.revision).map(|name| (name.clone(), index)),
        );
    }
    let mut partial_commits: Vec<_> =
        samples(repository).filter_map(|commit| index_by_name.get(commit).copied()).collect();
    partial_commits
        .retain(|index| versions[*index].files.iter().any(|file| file.missing.is_some()));
    for (tag, mut history) in tag_histories(repository) {
        // Do not fall back past the latest import while a member is unreachable, because that member may have the files that seem to be
        // missing.
        if lacks_member && history.first().is_some_and(|(_, is_assigned)| *is_assigned) {
            history.truncate(1);
        }
        let recorded_indices: Vec<_> = history
            .iter()
            .filter_map(|(target, _)| index_by_name.get(&target.version).copied())
            .collect();
        let recorded_ms = history
            .first()
            .filter(|_| !repository.is_own())
            .map_or(u64::MAX, |(target, _)| target.since_ms);
        let pulled_indices = sightings
            .versions_since(tag, recorded_ms)
            .filter_map(|version| index_by_name.get(version));
        let complete_index = pulled_indices
            .chain(&recorded_indices)
            .copied()
            .filter(|index| versions[*index].has_all_parts())
            .min_by_key(|index| partial_commits.contains(index));
        let current_index = index_by_name.get(tag).copied();
        let is_target_unknown = current_index.is_none()
            && branch_commits
                .get(tag)
                .is_none_or(|version| history.iter().any(|(target, _)| target.version == *version));
        // If no version is complete and the tag's current target is unknown, give the tag to its latest recorded version, even though that
        // version has lost files.
        let Some(index) =
            complete_index.or(recorded_indices.first().copied().filter(|_| is_target_unknown))
        else {
            continue;
        };
        let suffices = |candidate: usize| {
            let has_platform = |platform| {
                versions[candidate].platforms.is_empty()
                    || versions[candidate].platforms.contains(platform)
            };
            versions[candidate].has_all_parts()
                && (candidate == index || !partial_commits.contains(&candidate))
                && versions[index].platforms.iter().all(has_platform)
        };
        if current_index.is_some_and(suffices) {
            continue;
        }
        if is_target_unknown || repository.route.settings.offline {
            move_tag(tag, current_index, index, versions);
        } else {
            versions[index].fallback_for.push(tag.clone());
        }
    }
}

fn move_tag(
    tag: &str,
    from_index: Option<usize>,
    mut to_index: usize,
    versions: &mut Vec<Artifact>,
) {
    // Only an image has a version in its name, because an image is listed once per tag.
    let is_image = versions[to_index].name.version.is_some();
    if let Some(old_target) = from_index.map(|index| &mut versions[index]) {
        old_target.pointers.retain(|pointer| pointer != tag);
        old_target.name.version = old_target.revision.clone().filter(|_| is_image);
    }
    if is_image && !versions[to_index].pointers.is_empty() {
        versions.push(Artifact { pointers: Vec::new(), ..versions[to_index].clone() });
        to_index = versions.len() - 1;
    }
    versions[to_index].name.version = is_image.then(|| tag.to_owned());
    versions[to_index].pointers.push(tag.to_owned());
}
