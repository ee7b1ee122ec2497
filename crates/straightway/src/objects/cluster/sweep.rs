//! Removes objects from the cache that are not in the catalogue: the remains of failed PUTs, objects that were removed while this
//! member was away, and those whose removal was lost in a crash.
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use straightway_cluster::{Cluster, ObjectId, ObjectStore};
use tokio::time::{sleep, timeout};

use super::observe::ClusterObserver;
use super::store::CacheStore;
use crate::objects::names::object_of_key;
use crate::storage::Storage;

/// The interval between scans for orphans: local copies that the cluster's catalogue does not list. A copy is removed only after two
/// consecutive scans have found it orphaned. The member that started the PUT must also confirm that the PUT was abandoned, because a slow
/// PUT can store bytes long before it commits.
const SWEEP_INTERVAL: Duration = Duration::from_mins(10);
/// The shorter interval between scans for orphaned copies after a full purge, when the user expects the cache to empty promptly.
const POST_PURGE_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of scans at the short [`POST_PURGE_INTERVAL`] interval after a full purge. They stop early when a scan finds no orphaned
/// copies.
const SWEEPS_AFTER_PURGE: u32 = 8;
/// How long to wait for the cluster to be ready before a scan for orphaned copies. The scan is skipped on timeout.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of objects that the scan for orphaned copies checks before each pause.
const BATCH_OBJECTS: usize = 256;
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of suspected orphans remembered from one scan to the next. Later scans find the rest.
const MAX_SUSPECTED_ORPHANS: usize = 65_536;

/// Periodically removes local copies that the cluster's catalogue does not refer to. Runs until the node stops.
pub(crate) async fn run(cluster: Cluster, storage: Storage, observer: Arc<ClusterObserver>) {
    let store = CacheStore::new(storage.clone());
    let mut previous_suspects = HashSet::new();
    let mut quick_sweeps_left = 0;
    loop {
        if quick_sweeps_left == 0
            && timeout(SWEEP_INTERVAL, observer.wait_for_full_purge()).await.is_ok()
        {
            quick_sweeps_left = SWEEPS_AFTER_PURGE;
        }
        if quick_sweeps_left > 0 {
            quick_sweeps_left -= 1;
            sleep(POST_PURGE_INTERVAL).await;
        }
        // Skip this scan if the cluster is not ready, because the local catalogue may then be outdated.
        if !cluster.ready(READY_TIMEOUT).await {
            continue;
        }
        let suspects = find_suspected_orphans(&cluster, &storage).await;
        let repeat_suspects = suspects.iter().filter(|id| previous_suspects.contains(*id)).copied();
        let orphans = cluster.abandoned(repeat_suspects).await;
        if !orphans.is_empty() {
            tracing::info!(
                objects = orphans.len(),
                "removing copies that no key of the cluster refers to"
            );
            store.forget(orphans).await;
        }
        if suspects.is_empty() {
            quick_sweeps_left = 0;
        }
        previous_suspects = suspects;
    }
}

async fn find_suspected_orphans(cluster: &Cluster, storage: &Storage) -> HashSet<ObjectId> {
    let mut walk = storage.walk();
    let mut suspects = HashSet::new();
    let mut scanned_count = 0;
    while suspects.len() < MAX_SUSPECTED_ORPHANS {
        match walk.next().await {
            Some(Ok(meta)) => {
                let object = object_of_key(&meta.key);
                suspects.extend(object.filter(|id| cluster.catalogue().by_object(*id).is_none()));
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "the sweep could not read the description of an object");
            }
            None => break,
        }
        scanned_count += 1;
        if scanned_count % BATCH_OBJECTS == 0 {
            sleep(BATCH_DELAY).await;
        }
    }
    suspects
}
