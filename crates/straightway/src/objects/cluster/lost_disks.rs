//! Reports the object copies that were on a lost disk, so that the cluster replaces them before a reader needs them.
use std::time::Duration;

use straightway_cluster::Cluster;
use straightway_cluster::timer::next_check;
use tokio::time::{sleep, sleep_until};

use crate::objects::names::object_key;
use crate::storage::Storage;

/// The interval between checks for added or lost disks. Also the timeout for the cluster to become ready.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Number of catalogue entries checked between pauses, which keep the queue of loss reports from overflowing.
const BATCH_ENTRIES: usize = 256;
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// Reports missing local copies to the cluster, at startup and whenever a disk is added or lost. Runs until the node stops.
pub(crate) async fn run(cluster: Cluster, storage: Storage) {
    // Skip the startup check if this node has only ever had one disk.
    let mut checked_version =
        storage.was_always_single_disk().then_some(storage.disk_set_version());
    loop {
        let current_version = Some(storage.disk_set_version());
        if checked_version != current_version && cluster.ready(CHECK_INTERVAL).await {
            report_missing_copies(&cluster, &storage).await;
            checked_version = current_version;
        }
        sleep_until(next_check(CHECK_INTERVAL)).await;
    }
}

async fn report_missing_copies(cluster: &Cluster, storage: &Storage) {
    let mut cursor = None;
    let mut lost_count = 0_u64;
    loop {
        let page = cluster.catalogue().list("", cursor.as_deref(), BATCH_ENTRIES);
        for entry in page.iter().filter(|entry| entry.holders.contains(&cluster.id())) {
            let key = object_key(entry.object);
            // Skip records of kept content, because this node rewrites them from its local state.
            if !storage.may_hold(&key) && !storage.responses().is_kept(&key) {
                // Report the copy as damaged, because the cluster replaces damaged copies but not evicted ones.
                cluster.damaged(entry.object);
                lost_count += 1;
            }
        }
        let Some(last) = page.get(BATCH_ENTRIES - 1) else { break };
        cursor = Some(last.key.clone());
        sleep(BATCH_DELAY).await;
    }
    if lost_count > 0 {
        tracing::warn!(
            objects = lost_count,
            "copies were lost with a disk; the cluster makes new ones"
        );
    }
}
