//! A member with peers and an empty cache is not ready until it has copied its share of the kept files. An orchestrator that replaces one
//! machine after another waits only for readiness, and would otherwise discard the last replica.
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::config::groups::Settings;
use crate::state::NodeState;
use crate::storage::Storage;

/// The name of a marker file in the data folder. It exists while a new member is copying its replicas, so that the member stays unready
/// even after a restart.
const MARKER: &str = "copying";

/// A new member's pending initial copy of the kept files that it must replicate. Holds the path of the [`MARKER`] file.
#[derive(Debug)]
pub(super) struct FirstShare(PathBuf);

impl FirstShare {
    /// Creates the marker file and returns `Some` if this member still has to copy its initial replicas of kept files. Call this before the
    /// member learns what the cluster keeps, because a new member is recognized by a cache that keeps nothing.
    pub(super) fn begin_if_needed(settings: &Settings, storage: &Storage) -> Option<Self> {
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

    /// Returns a future that copies this member's replicas and then removes the marker file. The node reports "not ready" from this call
    /// until the future completes.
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
