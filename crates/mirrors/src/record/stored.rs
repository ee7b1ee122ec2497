//! [`StoredRecord`]: a record as a node holds it.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::artifact::ArtifactRecord;

/// The record of one version at one mirror. It does not say which files are present or who may read them: only the cache does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRecord {
    /// Its own tags and signatures have moved to `tags`.
    pub artifact: ArtifactRecord,
    /// How the URLs of its mirror's origin begin. No other setting of the route matters.
    pub root: String,
    /// The strongest one so far.
    pub reason: RecordReason,
    /// The end of its keep, in milliseconds since the Unix epoch. 0: it has none.
    pub kept_until_ms: u64,
    /// When it was last written.
    pub stored_ms: u64,
    /// The branches and tags that have named it or its signatures. They may have moved on.
    pub tags: BTreeMap<String, TagTarget>,
}

/// Why a node has a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordReason {
    /// It ends with its keep.
    Kept,
    /// Some of its files were warmed. It lasts as long as one of them does.
    Chosen,
    /// It lasts likewise, and all readers of its mirror may see it.
    Imported,
}

/// Where a branch or a tag has pointed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagTarget {
    /// The commit, digest or version.
    pub version: String,
    /// When that was recorded.
    pub since_ms: u64,
}

impl StoredRecord {
    /// A record without a keep.
    pub fn new(
        mut artifact: ArtifactRecord,
        root: String,
        reason: RecordReason,
        now_ms: u64,
    ) -> Self {
        let own = std::mem::take(&mut artifact.tags)
            .into_iter()
            .map(|tag| (tag, artifact.version.clone()));
        let tags = own.chain(std::mem::take(&mut artifact.signatures));
        let tags =
            tags.map(|(tag, version)| (tag, TagTarget { version, since_ms: now_ms })).collect();
        Self { artifact, root, reason, kept_until_ms: 0, stored_ms: now_ms, tags }
    }

    /// Its end, if the files last.
    pub fn until_ms(&self) -> u64 {
        if self.reason == RecordReason::Kept { self.kept_until_ms } else { u64::MAX }
    }

    /// Adds records to those of their repository. Their tags become the newest, also if a clock is behind.
    pub fn add_all(records: &mut Vec<Self>, added: &[Self]) {
        let identity = |own: &Self| {
            (own.root.clone(), own.artifact.index.clone(), own.artifact.version.clone())
        };
        let latest = records.iter().flat_map(|own| own.tags.values()).map(|own| own.since_ms).max();
        let mut all: BTreeMap<_, _> = records.drain(..).map(|own| (identity(&own), own)).collect();
        for mut new in added.iter().cloned() {
            for target in new.tags.values_mut() {
                target.since_ms = target.since_ms.max(latest.map_or(0, |ms| ms.saturating_add(1)));
            }
            if let Some(old) = all.remove(&identity(&new)) {
                new.artifact.extend(&old.artifact);
                new.reason = new.reason.max(old.reason);
                new.tags = old.tags.into_iter().chain(new.tags).collect();
                if new.kept_until_ms == 0 {
                    new.kept_until_ms = old.kept_until_ms;
                }
            }
            all.insert(identity(&new), new);
        }
        records.extend(all.into_values());
    }
}
