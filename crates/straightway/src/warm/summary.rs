//! [`WarmSummary`]: the result of a warming.
use std::fmt;

use serde::Serialize;

use crate::config::units::human_bytes;

/// The result, in the form of `--json`. Lists and manifests are not counted as files.
#[derive(Debug, Default, Serialize)]
pub(crate) struct WarmSummary {
    pub(super) fetched: FileCount,
    pub(super) present: FileCount,
    /// The files that were delivered, and were missing at the end.
    pub(super) not_stored: FileCount,
    /// The targets that have failed for another reason.
    pub(super) failed: u64,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct FileCount {
    files: u64,
    bytes: u64,
}

impl WarmSummary {
    /// Whether all that was asked for is stored.
    pub(crate) fn is_success(&self) -> bool {
        self.failed == 0 && self.not_stored.files == 0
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
        write!(f, "{} fetched, {} already there", self.fetched, self.present)?;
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
