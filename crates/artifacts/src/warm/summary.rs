//! [`WarmSummary`]: the result of a warming.
use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use straightway_ledger::TagChanges;

use crate::client::error::display_path;
use crate::keep::messages::{KeepEnd, KeepSummary};
use crate::units::human_bytes;

/// The result of a `warm` run, as printed by `--json`. The file counts exclude listings and manifests.
#[derive(Debug, Default, Serialize)]
pub struct WarmSummary {
    pub(super) fetched: FileCount,
    pub(super) present: FileCount,
    /// The files that were downloaded but were not in the cache at the end of the run.
    pub(super) not_stored: FileCount,
    /// The number of targets that failed for a reason other than files missing from the cache.
    pub(super) failed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kept: Option<Vec<KeepSummary>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) released: Option<Vec<KeepSummary>>,
    /// The artifacts in `released` that stay protected from eviction, because another tag, lock file or bundle also keeps them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) still_kept: BTreeSet<String>,
    /// The branches and tags that the run has moved or removed.
    #[serde(flatten)]
    pub tags: TagChanges,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct FileCount {
    files: u64,
    bytes: u64,
}

impl WarmSummary {
    /// Whether no target failed and every downloaded file was cached.
    pub fn is_success(&self) -> bool {
        self.failed == 0 && self.not_stored.files == 0
    }

    /// When the first of the created keeps ends. `None` if there are none.
    pub fn earliest_end(&self) -> Option<KeepEnd> {
        let until_ms = self.kept.as_ref()?.iter().filter_map(|keep| keep.kept_until_ms).min();
        Some(KeepEnd { until_ms })
    }

    /// Formats one output line for each keep (eviction exemption) that was created or released.
    pub fn keep_lines(&self) -> impl Iterator<Item = String> {
        let kept_lines = self.kept.iter().flatten().map(|keep| {
            let end = KeepEnd { until_ms: keep.kept_until_ms };
            format!("{} is kept {end}", display_path(&keep.name))
        });
        let released_lines = self.released.iter().flatten().map(|keep| {
            let result = match self.still_kept.contains(&keep.name) {
                true if keep.is_own => {
                    "is an own version, and stays kept as it was published; rm removes it"
                }
                true => "has one hold less, and stays kept",
                false => "is released",
            };
            format!("{} {result}", display_path(&keep.name))
        });
        kept_lines.chain(released_lines)
    }
}

impl FileCount {
    pub(super) fn add(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes += bytes;
    }
}

impl fmt::Display for WarmSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_ended = |keep: &&KeepSummary| !self.still_kept.contains(&keep.name);
        match self.released.as_ref().map(|keeps| keeps.iter().filter(has_ended).count()) {
            Some(1) => f.write_str("1 keep released")?,
            Some(count) => write!(f, "{count} keeps released")?,
            None => write!(f, "{} fetched, {} already there", self.fetched, self.present)?,
        }
        if !self.still_kept.is_empty() {
            let has_own = self.released.iter().flatten().any(|keep| keep.is_own);
            let state = if has_own { "still kept" } else { "still held by another owner" };
            write!(f, ", {} {state}", self.still_kept.len())?;
        }
        if self.not_stored.files > 0 {
            write!(f, ", {} not stored", self.not_stored)?;
        }
        if self.failed > 0 {
            write!(f, ", {} failed", self.failed)?;
        }
        Ok(())
    }
}

impl fmt::Display for FileCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.files == 1 { "file" } else { "files" };
        write!(f, "{} {noun} ({})", self.files, human_bytes(self.bytes))
    }
}
