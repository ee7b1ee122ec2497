//! [`StoredRecord`]: an artifact record, with the node's local state for it.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::artifact::ArtifactRecord;

/// The node's metadata for one artifact version on one mirror. It does not say whether the files are present or who may read them. Only the
/// cache knows that.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// The version's metadata. Its tags and signature tags are stored separately, in [`Self::tags`].
    pub artifact: ArtifactRecord,
    /// The prefix of the mirror's cache keys.
    pub root: String,
    /// Why the node has this record. A later command can change it only to a higher value, in the order `Kept < Chosen < Imported`.
    pub reason: RecordReason,
    /// Whether the version is kept, which protects its files from eviction.
    pub is_kept: bool,
    /// The branches and tags that have pointed to this version or its signatures. They may point elsewhere by now.
    pub tags: BTreeMap<String, TagTarget>,
}

/// Why the node stores an artifact record. This determines the record's lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordReason {
    /// The version is kept (protected from eviction). The record is removed when the version is no longer kept.
    Kept,
    /// The `warm` command prefetched selected files of the version. The record remains while any of these files is cached.
    Chosen,
    /// The version was imported. The record remains while any of its files is cached, and is visible to all clients that may read the
    /// mirror.
    Imported,
}

/// The version that a branch or tag was set to, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagTarget {
    /// The commit, digest or version.
    pub version: String,
    /// When the tag was set, in milliseconds since the Unix epoch. The value increases with every move of the tag, even if a clock was
    /// wrong.
    pub since_ms: u64,
}
