//! [`StoredRecord`]: a record as a node holds it.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::artifact::ArtifactRecord;

/// The record of one version at one mirror. It does not say which files are present or who may read them: only the cache does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// Without its tags and signatures, which are in `tags`.
    pub artifact: ArtifactRecord,
    /// How the keys of its mirror begin.
    pub root: String,
    /// The strongest one so far.
    pub reason: RecordReason,
    /// Whether its version is kept.
    pub is_kept: bool,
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
    /// When that was recorded. It rises with each later target of the tag, also if a clock was wrong.
    pub since_ms: u64,
}
