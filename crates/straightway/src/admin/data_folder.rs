//! Notices that the data folder runs out of space, before a failed write stops a member or an upload.
use std::path::Path;

use rustix::fs::statvfs;
use tokio::task::spawn_blocking;

use super::publishing::takes_uploads;
use crate::state::NodeState;
use crate::state::disk_space::DiskSpace;

/// The data folder counts as full when fewer bytes than this are free. This is enough for four Raft log segments.
const MIN_FREE_BYTES: u64 = 32 << 20;

/// The message for a full data folder, with its effects and the remedy.
pub(super) const FULL_MESSAGE: &str = "the disk of the data folder is full or nearly so, and without space this member stops and cannot start \
     again; make room on that disk without deleting the files in --data-dir";

/// Updates [`NodeState::data_folder_space`], and logs when a member's folder becomes full or has room again.
pub(super) async fn check_space(node: &NodeState) {
    if node.cluster().is_none() && !takes_uploads(node) {
        return;
    }
    let path = node.storage.data_dir().to_owned();
    let Ok(result) = spawn_blocking(move || measure(&path)).await else { return };
    let path = node.storage.data_dir().display();
    let space = match result {
        Ok(space) => space,
        Err(error) => {
            tracing::debug!(%path, %error, "the free space of the data folder is unknown");
            return;
        }
    };
    let was_full = is_full(node);
    *node.data_folder_space.lock() = Some(space);
    match (was_full, is_full(node)) {
        (false, true) => tracing::warn!(%path, free_bytes = space.free_bytes, "{FULL_MESSAGE}"),
        (true, false) => tracing::info!(%path, "the data folder has room again"),
        _ => {}
    }
}

/// Whether the node is a member whose data folder had too little free space at the last check.
pub(super) fn is_full(node: &NodeState) -> bool {
    // Ignore file systems that report a total size of zero, which would otherwise always look full.
    let is_short = |space: DiskSpace| space.total_bytes > 0 && space.free_bytes < MIN_FREE_BYTES;
    node.cluster().is_some() && node.data_folder_space.lock().is_some_and(is_short)
}

fn measure(folder: &Path) -> std::io::Result<DiskSpace> {
    // A single node makes the folder only when it first writes there.
    let existing_folder = folder.ancestors().find(|folder| folder.exists());
    Ok(statvfs(existing_folder.unwrap_or(Path::new(".")))?.into())
}
