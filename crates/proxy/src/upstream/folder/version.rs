//! Versions of a file, identified by length and time.
use std::fs::Metadata;
use std::time::{Duration, UNIX_EPOCH};

/// The assumed resolution of file modification times. Two writes within this interval may get the same timestamp.
const MTIME_RESOLUTION: Duration = Duration::from_secs(2);

/// The length and modification time that identify a version of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileVersion {
    pub(super) len: u64,
    /// Time of the last change, since the epoch.
    pub(super) mtime: Duration,
}

impl FileVersion {
    pub(super) fn from_metadata(metadata: &Metadata) -> std::io::Result<Self> {
        let mtime = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Self { len: metadata.len(), mtime })
    }

    /// Returns the file's `ETag`. It is weak if the file was modified so recently that another write could get the same timestamp.
    pub(super) fn etag(self, now: Duration) -> String {
        let weak_prefix = if now < self.mtime + MTIME_RESOLUTION { "W/" } else { "" };
        format!("{weak_prefix}\"{:x}-{:x}\"", self.len, self.mtime.as_nanos())
    }
}
