//! Reports the copies that this member has lost with a disk, so that the cluster makes new ones before a reader misses them.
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
    // A node that has always had one disk is not checked.
    let mut checked = Some(storage.disk_set_version()).filter(|_| storage.was_always_single_disk());
    loop {
        let now = Some(storage.disk_set_version());
        if checked != now && cluster.ready(CHECK_INTERVAL).await {
            report_missing_copies(&cluster, &storage).await;
            checked = now;
        }
        sleep_until(next_check(CHECK_INTERVAL)).await;
    }
}

async fn report_missing_copies(cluster: &Cluster, storage: &Storage) {
    let mut after = None;
    let mut lost = 0_u64;
    loop {
        let page = cluster.catalogue().list("", after.as_deref(), BATCH_ENTRIES);
        for entry in page.iter().filter(|entry| entry.holders.contains(&cluster.id())) {
            let key = object_key(entry.object);
            // The record of a keep is written again from the keep itself.
            if !storage.may_hold(&key) && !storage.responses().is_kept(&key) {
                // Unlike an evicted copy, a damaged one is made again.
                cluster.damaged(entry.object);
                lost += 1;
            }
        }
        let Some(last) = page.get(BATCH_ENTRIES - 1) else { break };
        after = Some(last.key.clone());
        sleep(BATCH_DELAY).await;
    }
    if lost > 0 {
        tracing::warn!(objects = lost, "copies were lost with a disk; the cluster makes new ones");
    }
}
