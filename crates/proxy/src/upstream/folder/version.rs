//! Versions of a file, identified by length and time.
use std::fs::Metadata;
use std::time::{Duration, UNIX_EPOCH};

/// A file may change again without a new time until this long after its last change.
const RESOLUTION: Duration = Duration::from_secs(2);

/// The length and modification time that identify a version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileVersion {
    pub(super) len: u64,
    /// Time of the last change, since the epoch.
    pub(super) modified: Duration,
}

impl FileVersion {
    pub(super) fn of(metadata: &Metadata) -> std::io::Result<Self> {
        let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Self { len: metadata.len(), modified })
    }

    /// The file's `ETag`. It is weak while the file may still change without a new time.
    pub(super) fn etag(self, now: Duration) -> String {
        let mark = if now < self.modified + RESOLUTION { "W/" } else { "" };
        format!("{mark}\"{:x}-{:x}\"", self.len, self.modified.as_nanos())
    }
}
