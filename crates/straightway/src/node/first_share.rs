//! A member with peers and an empty cache is not ready until it has copied its share of the kept files. An orchestrator that replaces one
//! machine after another waits only for readiness, and would otherwise discard the last replica.
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::config::groups::Settings;
use crate::state::NodeState;
use crate::storage::Storage;

/// A file in the data folder that carries the wait over a restart.
const MARKER: &str = "copying";

/// A member's pending copy of its share of the kept files. Holds the path of the [`MARKER`] file.
#[derive(Debug)]
pub(super) struct FirstShare(PathBuf);

impl FirstShare {
    /// Writes the marker if the member has yet to copy its share. `None`: it need not. Must be called before the member follows the
    /// cluster's keeps.
    pub(super) fn due(settings: &Settings, storage: &Storage) -> Option<Self> {
        let folder = &settings.storage.data_dir;
        let marker = folder.join(MARKER);
        if settings.peers.names.is_empty() || !storage.keep_names().is_empty() && !marker.exists() {
            return None;
        }
        if let Err(error) = File::create(&marker).and_then(|_| File::open(folder)?.sync_all()) {
            tracing::warn!(path = %marker.display(), %error, "a file cannot be made, so a restart would not wait for the replicas of kept files");
        }
        Some(Self(marker))
    }

    /// Copies the share and removes the marker. The node is not ready from now on, until the future has ended.
    pub(super) fn copy(self, node: Arc<NodeState>) -> impl Future<Output = ()> {
        node.lacks_share.store(true, Ordering::Relaxed);
        async move {
            node.artifacts.keeps.fetch_share().await;
            // A marker that stays only costs the next start a pass.
            drop(fs::remove_file(self.0));
            node.lacks_share.store(false, Ordering::Relaxed);
        }
    }
}
