//! Decides which version a branch or tag in the ledger points to. Both `ls` and the mirrors use this module.
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use straightway_mirrors::record::{RecordReason, TagTarget};

use super::artifact::Artifact;
use super::repository::StoredRepository;

/// The tag targets seen in stored origin responses. Maps a branch or tag to its versions, and each version to the time it was last seen.
#[derive(Debug, Default)]
pub(super) struct TagSightings(HashMap<String, BTreeMap<String, u64>>);

impl TagSightings {
    pub(super) fn add(&mut self, tag: &str, version: &str, sent_ms: u64) {
        let last_ms =
            self.0.entry(tag.to_owned()).or_default().entry(version.to_owned()).or_default();
        *last_ms = sent_ms.max(*last_ms);
    }

    /// Returns the time of the latest origin response for each tag, in milliseconds since the Unix epoch.
    pub(super) fn last_seen_ms(&self) -> HashMap<String, u64> {
        self.0
            .iter()
            .filter_map(|(tag, versions)| Some((tag.clone(), *versions.values().max()?)))
            .collect()
    }

    /// Returns the versions that `tag` was seen to point to after `time_ms`, the newest first.
    fn versions_since(&self, tag: &str, time_ms: u64) -> impl Iterator<Item = &String> {
        let mut later: Vec<_> = self
            .0
            .get(tag)
            .into_iter()
            .flatten()
            .filter(|(_, sent_ms)| **sent_ms > time_ms)
            .collect();
        later.sort_by_key(|(_, sent_ms)| Reverse(**sent_ms));
        later.into_iter().map(|(version, _)| version)
    }
}

/// Returns the recorded targets of each branch and tag, the newest first. The flag is `true` if the target version was imported.
fn tag_histories(repository: &StoredRepository) -> BTreeMap<&String, Vec<(&TagTarget, bool)>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    let is_own = repository.is_own_model();
    let records = repository.records.iter().filter(|record| record.artifact.is_own == is_own);
    // Skip packages, because their tags are part of the index page.
    for record in records.filter(|_| repository.preset.has_blobs()) {
        for (tag, target) in &record.tags {
            all.entry(tag).or_default().push((target, record.reason == RecordReason::Imported));
        }
    }
    for history in all.values_mut() {
        history.sort_by_key(|(target, _)| Reverse(target.since_ms));
        // A model imported from a local folder never falls back to an earlier version, because it has no origin that would correct the tag
        // later.
        history.truncate(if is_own { 1 } else { usize::MAX });
    }
    all
}

/// Returns the `(tag, version)` pairs for which the ledger's target takes precedence over cached origin responses. `sent_ms` has the time
/// of each tag's latest origin response.
///
/// The ledger wins if the tag has no such response, if the tag was imported after that response, or if the model was imported from a local
/// folder.
pub(super) fn overriding_ledger_tags(
    repository: &StoredRepository,
    sent_ms: &HashMap<String, u64>,
) -> Vec<(String, String)> {
    let newest = tag_histories(repository).into_iter().filter_map(|(tag, history)| {
        let (target, is_imported) = history.first()?;
        let holds = repository.is_own_model()
            || sent_ms.get(tag).is_none_or(|ms| *is_imported && *ms < target.since_ms);
        holds.then(|| (tag.clone(), target.version.clone()))
    });
    newest.collect()
}

/// Finds a fully stored fallback for each ledger tag that points to an incomplete version. If the mirror is offline or the tag's version is
/// unknown, the tag itself moves to the fallback. `targets` maps a model's branches to commits, which need not be in `versions`.
/// `lacks_member` is true if a cluster member did not respond.
pub(super) fn assign_fallbacks(
    repository: &StoredRepository,
    versions: &mut Vec<Artifact>,
    targets: &BTreeMap<String, String>,
    sightings: &TagSightings,
    lacks_member: bool,
) {
    let mut places = HashMap::new();
    for (at, version) in versions.iter().enumerate() {
        places.extend(
            version.pointers.iter().chain(&version.revision).map(|name| (name.clone(), at)),
        );
    }
    // Find the commits that are not kept and of which only selected files were fetched. Such a sample must not take the branch from a kept
    // commit.
    let samples = repository
        .records
        .iter()
        .filter(|record| record.reason == RecordReason::Chosen && !record.is_kept);
    let mut samples: Vec<_> =
        samples.filter_map(|record| places.get(&record.artifact.version).copied()).collect();
    samples.retain(|at| versions[*at].files.iter().any(|file| file.missing.is_some()));
    for (tag, mut history) in tag_histories(repository) {
        // Do not fall back past the latest import while a member is unreachable, because that member may have the files that seem to be
        // missing.
        if lacks_member && history.first().is_some_and(|(_, is_imported)| *is_imported) {
            history.truncate(1);
        }
        let named: Vec<_> =
            history.iter().filter_map(|(target, _)| places.get(&target.version).copied()).collect();
        let recorded_ms = history
            .first()
            .filter(|_| !repository.is_own_model())
            .map_or(u64::MAX, |(target, _)| target.since_ms);
        let pulled =
            sightings.versions_since(tag, recorded_ms).filter_map(|version| places.get(version));
        let whole = pulled
            .chain(&named)
            .copied()
            .filter(|at| versions[*at].has_all_parts())
            .min_by_key(|at| samples.contains(at));
        let present = places.get(tag).copied();
        let is_unknown = present.is_none()
            && targets
                .get(tag)
                .is_none_or(|version| history.iter().any(|(target, _)| target.version == *version));
        // If no version is complete and the tag's current target is unknown, give the tag to its latest recorded version, even though that
        // version has lost files.
        let Some(at) = whole.or(named.first().copied().filter(|_| is_unknown)) else { continue };
        let suffices = |candidate: usize| {
            let has = |platform| {
                versions[candidate].platforms.is_empty()
                    || versions[candidate].platforms.contains(platform)
            };
            versions[candidate].has_all_parts()
                && (candidate == at || !samples.contains(&candidate))
                && versions[at].platforms.iter().all(has)
        };
        if present.is_some_and(suffices) {
            continue;
        }
        if is_unknown || repository.route.settings.offline {
            move_tag(tag, present, at, versions);
        } else {
            versions[at].fallback_for.push(tag.clone());
        }
    }
}

fn move_tag(tag: &str, from: Option<usize>, mut to: usize, versions: &mut Vec<Artifact>) {
    // Only an image has a version in its name, because an image is listed once per tag.
    let is_image = versions[to].name.version.is_some();
    if let Some(former) = from.map(|at| &mut versions[at]) {
        former.pointers.retain(|pointer| pointer != tag);
        former.name.version = former.revision.clone().filter(|_| is_image);
    }
    if is_image && !versions[to].pointers.is_empty() {
        versions.push(Artifact { pointers: Vec::new(), ..versions[to].clone() });
        to = versions.len() - 1;
    }
    versions[to].name.version = is_image.then(|| tag.to_owned());
    versions[to].pointers.push(tag.to_owned());
}
