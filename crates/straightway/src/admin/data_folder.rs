//! Notices that a member's data folder runs out of space, before a failed write stops the member.
use std::sync::atomic::Ordering;

use rustix::fs::statvfs;
use tokio::task::spawn_blocking;

use crate::state::NodeState;

/// The data folder counts as full when fewer bytes than this are free. This is enough for four Raft log segments.
const MIN_FREE_BYTES: u64 = 32 << 20;

/// The message for a full data folder, with its effects and the remedy.
pub(super) const FULL_MESSAGE: &str = "the disk of the data folder is full or nearly so, and without space this member stops and cannot start \
     again; make room on that disk without deleting the files in --data-dir";

/// Updates [`NodeState::is_data_folder_full`] on a member, and logs when it changes.
pub(super) async fn check_space(node: &NodeState) {
    if node.cluster().is_none() {
        return;
    }
    let path = node.storage.data_dir().to_owned();
    let Ok(stat_result) = spawn_blocking(move || statvfs(path)).await else { return };
    let path = node.storage.data_dir().display();
    let fs_stats = match stat_result {
        Ok(fs_stats) => fs_stats,
        Err(error) => {
            tracing::debug!(%path, %error, "the free space of the data folder is unknown");
            return;
        }
    };
    let free_bytes = fs_stats.f_bavail.saturating_mul(fs_stats.f_frsize);
    // Ignore file systems that report a total size of zero, which would otherwise always look full.
    let is_full = fs_stats.f_blocks > 0 && free_bytes < MIN_FREE_BYTES;
    match (node.is_data_folder_full.swap(is_full, Ordering::Relaxed), is_full) {
        (false, true) => tracing::warn!(%path, free_bytes, "{FULL_MESSAGE}"),
        (true, false) => tracing::info!(%path, "the data folder has room again"),
        _ => {}
    }
}
