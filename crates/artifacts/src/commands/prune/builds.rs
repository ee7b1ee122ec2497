//! What `prune --untag` and `keep_last` make of the versions of an own image. It does no I/O, and has no clock.
//!
//! A *build* is a version that has or had a tag.
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use straightway_ledger::ChangeTime;
use straightway_mirrors::record::ArtifactRecord;

use super::messages::PruneReason;
use super::rules::VersionFacts;
use crate::stored::Artifact;

/// How long a version that has never had a tag waits for the index that lists it.
const UNTAGGED_GRACE: Duration = Duration::from_hours(24);

/// What only the rule for builds asks about a version.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BuildFacts {
    /// Whether `keep_tags` has one of its tags.
    pub(super) has_kept_tag: bool,
    pub(super) last_tagging: Option<ChangeTime>,
    /// Whether another version lists it.
    pub(super) is_platform: bool,
    /// Whether it is attached to a manifest, which may be absent.
    pub(super) is_referrer: bool,
}

impl BuildFacts {
    /// Turns the `facts` of a version, without regard to its tags, into those by which a build is judged.
    pub(super) fn apply(self, facts: &mut VersionFacts, now_ms: u64) {
        let mut reason = self.has_kept_tag.then_some(PruneReason::Tag);
        if let Some(tagging) = self.last_tagging {
            // An unchanged image is as new as its last tag.
            facts.change_number = facts.change_number.max(tagging.number);
            facts.time_ms = facts.time_ms.max(Some(tagging.time_ms));
        } else {
            let age_ms = now_ms.saturating_sub(facts.time_ms.unwrap_or(now_ms));
            if Duration::from_millis(age_ms) < UNTAGGED_GRACE {
                reason = Some(PruneReason::Young);
            }
        }
        facts.counts = reason.is_none() && !self.is_platform && !self.is_referrer;
        facts.retain_reason = reason.or(facts.retain_reason);
    }
}

/// Returns, for each manifest that one of `records` lists beside its own, the versions that do so.
pub(super) fn indexes_by_platform<'a>(
    records: impl Iterator<Item = &'a ArtifactRecord>,
) -> HashMap<&'a str, BTreeSet<&'a str>> {
    let mut indexes = HashMap::<_, BTreeSet<_>>::new();
    for record in records {
        let manifests = record.files.iter().filter_map(|file| file.name.strip_prefix("manifests/"));
        for platform in manifests.filter(|digest| *digest != record.version) {
            indexes.entry(platform).or_default().insert(&*record.version);
        }
    }
    indexes
}

/// The digest of the manifest to which `image` is attached.
pub(super) fn subject_of(image: &Artifact) -> Option<&str> {
    image.records.iter().find_map(|record| Some(&*record.referrers.get(&record.version)?.subject))
}
