//! Detects that the cache file was deleted, replaced or truncated. The running node continues to use the open file, but loses all objects
//! when it stops. Also logs stalled disks, and takes persistently failing disks out of service.
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use straightway_cache::{DiskReport, Presence};
use straightway_cluster::timer::next_check;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout_at};

use super::data_folder;
use crate::state::NodeState;

/// Interval between checks that the cache files are still in place.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Interval between checks for a stalled disk.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The message for a stalled disk, with its effects and the remedy.
pub(super) const STALLED_MESSAGE: &str = "the disk of the cache file does not answer: requests behind routes pass by the cache, and changes of \
     objects are refused; thaw its file system, or check the device";

/// Periodically checks that the disk responds, and logs when that changes. Runs until `stop` is signalled. This is a separate task because
/// [`watch_files()`] blocks on a stalled disk.
pub(super) async fn watch_disk(node: Arc<NodeState>, mut stop: watch::Receiver<bool>) {
    let mut stalled_path = None;
    while timeout_at(next_check(DISK_CHECK_INTERVAL), stop.changed()).await.is_err() {
        node.storage.retire_failing_disks().await;
        let disks = node.storage.disk_reports();
        let new_stalled_path =
            disks.iter().find(|disk| disk.is_stalled).map(|disk| disk.path.clone());
        match (std::mem::replace(&mut stalled_path, new_stalled_path), &stalled_path) {
            (None, Some(path)) => tracing::error!(path = %path.display(), "{STALLED_MESSAGE}"),
            (Some(path), None)
                if disks.iter().any(|disk| disk.path == path && disk.fault.is_none()) =>
            {
                tracing::info!(path = %path.display(), "the disk of the cache file answers again");
            }
            _ => node.storage.probe(),
        }
    }
}

/// Periodically checks that the cache files are still at their paths and that the data folder has room, and logs when that changes.
/// Runs until `stop` is signalled.
pub(super) async fn watch_files(node: Arc<NodeState>, mut stop: watch::Receiver<bool>) {
    let mut ticks = interval(FILE_CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut has_warned = false;
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = stop.changed() => return,
        }
        data_folder::check_space(&node).await;
        match node.storage.check_file_presence(log_presence_change).await {
            Ok(()) => has_warned = false,
            Err(error) if !has_warned => {
                has_warned = true;
                tracing::warn!(%error, "the node cannot tell whether its cache file is still there");
            }
            Err(_) => {}
        }
    }
}

fn log_presence_change(path: &Path, previous: Presence, current: Presence) {
    let path = path.display();
    match (loss_message(previous), loss_message(current)) {
        (previous, Some(loss_text)) if previous != Some(loss_text) => {
            tracing::error!(%path, "{loss_text}");
        }
        (Some(_), None) => tracing::info!(%path, "the cache file is back in its place"),
        _ => {}
    }
}

/// Returns the state of the first cache file that was deleted, replaced or truncated, or `InPlace` if there is no such file.
pub(super) fn first_lost_presence(disks: &[DiskReport]) -> Presence {
    let mut presences = disks.iter().map(|disk| disk.presence);
    presences.find(|presence| *presence != Presence::InPlace).unwrap_or(Presence::InPlace)
}

/// Returns a message that tells the operator what happened to the cache file and what to do. Returns `None` for [`Presence::InPlace`].
pub(super) fn loss_message(presence: Presence) -> Option<&'static str> {
    match presence {
        Presence::InPlace => None,
        Presence::Missing => Some(
            "the cache file was deleted or moved: its objects are served until the node stops, and are lost then; move the \
             file back, or restart the node to begin with an empty cache, without the kept content",
        ),
        Presence::Replaced => Some(
            "the cache file was replaced by another file: the objects of the old one are served until the node stops, and \
             are lost then; move the old file back, or restart the node to use the new one, without the kept content of the old",
        ),
        _ => Some(
            "the cache file was truncated: objects in the part that is gone are lost; export what is kept, stop the node, delete the file, and \
             start again with an empty cache, without the kept content",
        ),
    }
}
