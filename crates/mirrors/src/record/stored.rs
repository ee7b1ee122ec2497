//! [`StoredRecord`]: a record as a node holds it.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::artifact::ArtifactRecord;

/// The record of one version at one mirror. It does not say which files are present or who may read them: only the cache does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// The record, without its tags and signatures, which are in `tags`.
    pub artifact: ArtifactRecord,
    /// The prefix of the mirror's cache keys.
    pub root: String,
    /// Why the node has this record. Later commands can only raise the reason, in the order `Kept < Chosen < Imported`.
    pub reason: RecordReason,
    /// Whether its version is kept.
    pub is_kept: bool,
    /// The branches and tags that have named the version or its signatures. They may have moved on.
    pub tags: BTreeMap<String, TagTarget>,
}

/// Why a node has a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordReason {
    /// The version is kept. The record ends with the keep.
    Kept,
    /// Some files of the version were warmed. The record lasts as long as one of them does.
    Chosen,
    /// The version was imported. The record lasts as long as one of its files, and all readers of its mirror may see it.
    Imported,
}

/// Where a branch or a tag has pointed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagTarget {
    /// The commit, digest or version.
    pub version: String,
    /// When the tag was set, in milliseconds since the Unix epoch. The value increases with every move of the tag, even if a clock was
    /// wrong.
    pub since_ms: u64,
}
