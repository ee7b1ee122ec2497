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

/// Time between two sweeps. An object is removed if it is missing in the catalogue at two consecutive sweeps, and the member that
/// started its PUT confirms that it gave up. A PUT may take as long as its client, so its bytes may be here long before it is
/// committed.
const SWEEP_INTERVAL: Duration = Duration::from_mins(10);
/// The time between two sweeps after a purge of everything, from which an operator expects an empty cache.
const AFTER_PURGE: Duration = Duration::from_secs(2);
/// Most sweeps that follow a purge of everything at intervals of [`AFTER_PURGE`]. They end once one finds nothing.
const SWEEPS_AFTER_PURGE: u32 = 8;
/// Time limit for the answers of other members.
const PATIENCE: Duration = Duration::from_secs(5);
/// Objects checked without a pause.
const OBJECTS_PER_PAUSE: usize = 256;
const PAUSE: Duration = Duration::from_millis(50);
/// Most objects remembered from one sweep to the next. Later sweeps find the others.
const MAX_REMEMBERED: usize = 65_536;

/// Sweeps until the node stops.
pub(crate) async fn run(cluster: Cluster, storage: Storage, observer: Arc<ClusterObserver>) {
    let store = CacheStore::new(storage.clone());
    let mut before = HashSet::new();
    let mut early_sweeps = 0;
    loop {
        if early_sweeps == 0 && timeout(SWEEP_INTERVAL, observer.emptied()).await.is_ok() {
            early_sweeps = SWEEPS_AFTER_PURGE;
        }
        if early_sweeps > 0 {
            early_sweeps -= 1;
            sleep(AFTER_PURGE).await;
        }
        // Without answers of other members, the local catalogue may be outdated.
        if !cluster.ready(PATIENCE).await {
            continue;
        }
        let unknown = look(&cluster, &storage).await;
        let twice = unknown.iter().filter(|id| before.contains(*id)).copied();
        let gone = cluster.abandoned(twice).await;
        if !gone.is_empty() {
            tracing::info!(
                objects = gone.len(),
                "removing copies that no key of the cluster refers to"
            );
            store.forget(gone).await;
        }
        if unknown.is_empty() {
            early_sweeps = 0;
        }
        before = unknown;
    }
}

async fn look(cluster: &Cluster, storage: &Storage) -> HashSet<ObjectId> {
    let mut walk = storage.walk();
    let mut unknown = HashSet::new();
    let mut looked = 0;
    while unknown.len() < MAX_REMEMBERED {
        match walk.next().await {
            Some(Ok(meta)) => {
                let object = object_of_key(&meta.key);
                unknown.extend(object.filter(|id| cluster.catalogue().by_object(*id).is_none()));
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "the sweep could not read the description of an object");
            }
            None => break,
        }
        looked += 1;
        if looked % OBJECTS_PER_PAUSE == 0 {
            sleep(PAUSE).await;
        }
    }
    unknown
}
