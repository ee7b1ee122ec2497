//! Which keeps a name or an artifact stands for.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use straightway_mirrors::ArtifactName;
use straightway_proxy::keep::StoredPart;

use super::messages::ReplicaShortage;
use super::record::{KeepRecord, KeptPath};
use crate::inventory::{Artifact, KeptResponse, KeptVersion};

/// Fewest digits by which a commit can be named, as in git.
const MIN_COMMIT_DIGITS: usize = 7;
const COMMIT_DIGITS: usize = 40;

/// The keeps at one moment.
#[derive(Debug, Default)]
pub struct KeptVersions {
    /// Those of versions, by repository in lower case.
    named: HashMap<String, Vec<(ArtifactName, Arc<KeepRecord>)>>,
    /// Also those of paths, and of a running `warm`.
    all: Vec<Arc<KeepRecord>>,
    /// By the names of the keeps.
    pub(super) shortages: Arc<BTreeMap<String, ReplicaShortage>>,
}

impl KeptVersions {
    pub(super) fn add(&mut self, record: &Arc<KeepRecord>) {
        self.all.push(record.clone());
        if let Ok(name) = record.name.parse::<ArtifactName>() {
            let versions = self.named.entry(name.repository.to_ascii_lowercase()).or_default();
            versions.push((name, record.clone()));
        }
    }

    /// The end of its longest keep, as in [`Keep::until_ms`](straightway_cache::Keep::until_ms).
    pub fn until_ms(&self, artifact: &Artifact) -> Option<u64> {
        self.of(artifact).map(|own| own.until_ms).max()
    }

    /// Set if some of its kept files have too few replicas.
    pub fn shortage(&self, artifact: &Artifact) -> Option<ReplicaShortage> {
        self.of(artifact).filter_map(|own| self.shortages.get(&own.name)).min().copied()
    }

    fn of(&self, artifact: &Artifact) -> impl Iterator<Item = &Arc<KeepRecord>> {
        let ArtifactName { kind, repository, .. } = &artifact.name;
        let spellings = [repository.as_str()].into_iter().chain(kind.short_name(repository));
        let versions =
            spellings.filter_map(|own| self.named.get(&own.to_ascii_lowercase())).flatten();
        versions.filter(|(name, _)| stands_for(name, artifact)).map(|(_, own)| own)
    }

    /// Those of these keys that no keep names.
    pub fn unkept_blobs(&self, mut blobs: BTreeSet<String>) -> BTreeSet<String> {
        let paths = self.all.iter().flat_map(|record| record.paths.values());
        for blob in paths.filter_map(|own| own.blob.as_ref()) {
            blobs.remove(blob);
        }
        blobs
    }

    /// The keeps that a name may select, for the inventory.
    pub fn near(&self, name: &ArtifactName) -> Vec<KeptVersion> {
        let response = |(stem, own): (&String, &KeptPath)| KeptResponse {
            stem: stem.clone(),
            path: own.path.clone(),
            blob: own.blob.clone(),
            bytes: own.bytes,
            was_stored: own.stored > StoredPart::Nothing,
        };
        // Only the paths tell whether the name of an image leaves out `library/`.
        let is_near = |own: &ArtifactName| {
            is_same_repository(name, own)
                || name.is_beginning && name.kind == own.kind && !own.repository.contains('/')
        };
        let near = self.named.values().flatten().filter(|(own, _)| is_near(own));
        let mut near: Vec<_> = near.collect();
        near.sort_by_key(|(_, record)| &record.name);
        let version = |(name, record): &(ArtifactName, Arc<KeepRecord>)| KeptVersion {
            name: name.clone(),
            responses: record.paths.iter().map(response).collect(),
        };
        near.into_iter().map(version).collect()
    }
}

/// Whether a name is that of a keep's version, or one by which it was kept.
pub(super) fn is_named(record: &KeepRecord, name: &str) -> bool {
    [&record.name].into_iter().chain(&record.typed_names).any(|own| is_same_name(own, name))
}

/// Whether a keep ends with the removal of a name, which selects the artifacts `going`.
pub(super) fn is_removed(record: &KeepRecord, name: &ArtifactName, going: &[Artifact]) -> bool {
    let Ok(own) = record.name.parse::<ArtifactName>() else { return false };
    if name.version.is_none() {
        return is_same_repository(name, &own);
    }
    if going.is_empty() {
        return is_named(record, &name.to_string());
    }
    // An image that is kept by another tag stays. A keep of the version that a tag had earlier stays too.
    let has_other_tag = |artifact: &Artifact| {
        let tag = artifact.name.to_string();
        artifact.name.version.is_some()
            && name.version != own.version
            && record.typed_names.iter().any(|typed| !is_same_name(typed, &tag))
    };
    going.iter().any(|artifact| stands_for(&own, artifact) && !has_other_tag(artifact))
}

fn stands_for(name: &ArtifactName, artifact: &Artifact) -> bool {
    is_same_repository(name, &artifact.name)
        && artifact.has_version(name.version.as_deref().or(name.kind.default_version()))
}

fn is_same_repository(one: &ArtifactName, other: &ArtifactName) -> bool {
    one.kind == other.kind && (one.selects(&other.repository) || other.selects(&one.repository))
}

/// A name without a version stands for the default branch or tag, as it does for `warm`.
fn is_same_name(kept: &str, asked: &str) -> bool {
    let (Ok(kept), Ok(asked)) = (kept.parse::<ArtifactName>(), asked.parse::<ArtifactName>())
    else {
        return kept == asked;
    };
    let default = kept.kind.default_version().unwrap_or("latest");
    let [own, other] = [&kept, &asked].map(|name| name.version.as_deref().unwrap_or(default));
    let may_be_short =
        kept.kind.is_hub() && own.len() == COMMIT_DIGITS && other.len() >= MIN_COMMIT_DIGITS;
    is_same_repository(&kept, &asked) && (own == other || may_be_short && own.starts_with(other))
}
