//! [`WatermarkFile`]: records the log position of the last ledger change that this member has seen.
//!
//! The file is in the data folder, beside the Raft log. The ledger copy in the cache records its own position. Comparing the two at startup
//! reveals a cache that was restored, replaced or not written.
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::store::LogPosition;

const FILE_NAME: &str = "ledger";
/// The size in bytes to which the [`WatermarkFile`] is padded. An update then overwrites a single sector in place, and needs no free disk
/// space.
const FILE_BYTES: usize = 128;

/// The data folder of a member.
#[derive(Debug, Clone)]
pub struct MemberFolder {
    /// The folder's path.
    pub path: PathBuf,
    /// Whether the operator has deliberately erased the cache with `--format`.
    pub is_cache_given_up: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LedgerWatermark {
    /// The Raft log position that the ledger copy in the cache must have reached to be up to date.
    pub(super) place: LogPosition,
    /// Whether the cluster's ledger has never been changed. If so, the cache is not expected to contain a copy.
    pub(super) is_blank: bool,
    /// Whether the ledger protected any files from eviction as of the log position `place`.
    pub(super) has_holds: bool,
}

#[derive(Debug)]
pub(super) struct WatermarkFile(PathBuf);

impl WatermarkFile {
    pub(super) fn new(folder: &Path) -> Self {
        Self(folder.join(FILE_NAME))
    }

    /// Reads the recorded ledger position. Returns `None` if the member has never seen a ledger in its cluster. A damaged file yields a
    /// position that matches no ledger copy, which forces the member to catch up.
    pub(super) async fn read(&self) -> Option<LedgerWatermark> {
        let bytes = tokio::fs::read(&self.0).await;
        if bytes.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return None;
        }
        Some(
            bytes
                .ok()
                .and_then(|bytes| serde_json::from_slice(&bytes).ok())
                .unwrap_or_else(LedgerWatermark::unknown),
        )
    }

    pub(super) async fn write(&self, watermark: LedgerWatermark) {
        let mut bytes = serde_json::to_vec(&watermark).unwrap_or_default();
        bytes.resize(FILE_BYTES, b' ');
        self.change(move |path| {
            let is_new = !path.exists();
            let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
            file.write_all(&bytes)?;
            file.sync_data()?;
            if is_new { sync_folder(path) } else { Ok(()) }
        })
        .await;
    }

    pub(super) async fn remove(&self) {
        self.change(|path| fs::remove_file(path).and_then(|()| sync_folder(path))).await;
    }

    async fn change(&self, change: impl FnOnce(&Path) -> io::Result<()> + Send + 'static) {
        let path = self.0.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || change(&path)).await {
            let path = self.0.display();
            tracing::error!(%path, %error, "a file cannot be written, so a start may not notice an outdated cache; check --data-dir");
        }
    }
}

impl LedgerWatermark {
    pub(super) fn unknown() -> Self {
        let position = LogPosition { folder: getrandom::u64().unwrap_or_default(), index: 0 };
        Self { place: position, is_blank: false, has_holds: false }
    }
}

fn sync_folder(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}
