//! Reports the copies that this member has lost with a disk, so that the cluster makes new ones before a reader misses them.
use std::time::Duration;

use straightway_cluster::Cluster;
use straightway_cluster::timer::next_check;
use tokio::time::{sleep, sleep_until};

use crate::objects::names::object_key;
use crate::storage::Storage;

/// The interval between checks for added or lost disks. Also the timeout for the cluster to become ready.
const PERIOD: Duration = Duration::from_secs(2);
/// Number of catalogue entries checked between pauses, which keep the queue of loss reports from overflowing.
const AT_ONCE: usize = 256;
const PAUSE: Duration = Duration::from_millis(50);

/// Reports missing local copies to the cluster, at startup and whenever a disk is added or lost. Runs until the node stops.
pub(crate) async fn run(cluster: Cluster, storage: Storage) {
    // A node that has always had one disk is not checked.
    let mut checked = Some(storage.arrangement()).filter(|_| storage.has_been_alone());
    loop {
        let now = Some(storage.arrangement());
        if checked != now && cluster.ready(PERIOD).await {
            report(&cluster, &storage).await;
            checked = now;
        }
        sleep_until(next_check(PERIOD)).await;
    }
}

async fn report(cluster: &Cluster, storage: &Storage) {
    let mut after = None;
    let mut lost = 0_u64;
    loop {
        let page = cluster.catalogue().list("", after.as_deref(), AT_ONCE);
        for entry in page.iter().filter(|entry| entry.holders.contains(&cluster.id())) {
            let key = object_key(entry.object);
            // The record of a keep is written again from the keep itself.
            if !storage.may_hold(&key) && !storage.responses().is_kept(&key) {
                // Unlike an evicted copy, a damaged one is made again.
                cluster.damaged(entry.object);
                lost += 1;
            }
        }
        let Some(last) = page.get(AT_ONCE - 1) else { break };
        after = Some(last.key.clone());
        sleep(PAUSE).await;
    }
    if lost > 0 {
        tracing::warn!(objects = lost, "copies were lost with a disk; the cluster makes new ones");
    }
}
