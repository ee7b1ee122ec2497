//! Delays a new member's readiness until it has copied its share of the cluster's kept (eviction-protected) files. This applies to a member
//! with a peer list and an empty cache. An orchestrator replaces the next machine as soon as this one is ready, and could otherwise discard
//! a file's last replica.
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

/// Indicates that a new member must still copy its share of the cluster's kept (eviction-protected) files. Holds the path of the [`MARKER`]
/// file, which preserves this state across restarts.
#[derive(Debug)]
pub(super) struct InitialReplication(PathBuf);

impl InitialReplication {
    /// If this member still has to copy its share of the kept (eviction-protected) files, creates the marker file and returns `Some`. A
    /// member counts as new if its cache keeps nothing. So call this before the member learns which files the cluster keeps.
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
        node.is_copying_replicas.store(true, Ordering::Relaxed);
        async move {
            node.artifacts.keeps.files.fetch_assigned_replicas().await;
            // Ignore errors. A leftover marker only makes the next start check the replicas again.
            drop(fs::remove_file(self.0));
            node.is_copying_replicas.store(false, Ordering::Relaxed);
        }
    }
}
