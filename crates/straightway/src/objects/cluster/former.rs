//! Detects leftover cluster data when a former member is started without its cluster.
use std::path::{Path, PathBuf};
use std::time::Duration;

use straightway_cluster::net::Identity;
use straightway_cluster::{Cluster, ClusterError};
use tokio::time::{sleep, timeout};

use crate::clock::now_ms;
use crate::config::groups;
use crate::objects::names::{KEEP_PREFIX, OBJECT_KEY_PREFIX, is_object_key};
use crate::storage::Storage;

/// Maximum number of directory entries to scan when looking for a member's data folder.
const MAX_SCANNED_ENTRIES: usize = 1000;
/// Maximum number of data folders listed in an error message.
const MAX_LISTED_FOLDERS: usize = 3;
/// Maximum number of cache entries that [`warn_if_former_member`] examines for leftover cluster objects. Without a limit, it would scan the whole
/// cache after a crash.
const MAX_SCANNED_OBJECTS: usize = 100;
/// The timeout for searching the cache for leftover cluster objects in [`warn_if_former_member`].
const SCAN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long startup waits for another member to supply a lost record of kept (eviction-protected) content. After this timeout,
/// [`check_keeps`] refuses to start the node.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);
const RECORD_RETRY_DELAY: Duration = Duration::from_millis(250);

/// Refuses to found a new cluster if the cache holds cluster objects but `data_dir` records no membership. The cache file or the data
/// folder may have been renamed, in which case the node would leave its cluster by accident.
///
/// # Errors
/// [`ClusterError::Config`] says what was found and what to do.
pub(crate) async fn check_new_cluster(
    storage: &Storage,
    cache_path: &Path,
    data_dir: &Path,
) -> Result<(), ClusterError> {
    if read_member_id(data_dir)?.is_some() || !has_objects(storage, usize::MAX).await {
        return Ok(());
    }
    let folders = [cache_path.parent(), data_dir.parent()];
    let mut member_folders: Vec<_> =
        folders.into_iter().flatten().flat_map(find_member_folders).collect();
    member_folders.sort();
    member_folders.dedup();
    let folder_names: Vec<_> = member_folders
        .iter()
        .take(MAX_LISTED_FOLDERS)
        .map(|path| path.display().to_string())
        .collect();
    let hint = if folder_names.is_empty() {
        String::new()
    } else {
        format!(" (there is a member in {})", folder_names.join(", "))
    };
    let message = format!(
        "the cache file {} holds objects of a cluster, but the data folder {} holds no member of one. If one of them was renamed, name the \
         member's folder with --data-dir{hint}. If the folder is lost, join the cluster again with --join TICKET. To found a new cluster, \
         name another cache file with --cache, or remove this one, which erases kept content too",
        cache_path.display(),
        data_dir.display()
    );
    Err(ClusterError::Config { what: message })
}

/// Refuses to start a member that has lost its records of eviction-protected content, unless another member can supply a record. An
/// unmounted disk can cause such a loss. Without this check, all members could start and report their records as lost, which would end the
/// content's protection.
///
/// # Errors
/// [`ClusterError::Config`] says what is at stake and what to do.
pub(crate) async fn check_keeps(
    cluster: &Cluster,
    storage: &Storage,
    storage_settings: &groups::StorageSettings,
) -> Result<(), ClusterError> {
    if storage_settings.format || !storage.keep_names().is_empty() {
        return Ok(());
    }
    let mut records = cluster.catalogue().list(KEEP_PREFIX, None, usize::MAX);
    records.retain(|entry| entry.holders.contains(&cluster.id()) && entry.live(now_ms()));
    let find_any_record = async {
        loop {
            for entry in &records {
                // A record that has left the catalogue also passes the check, because other members have since replaced or removed it.
                if cluster.catalogue().by_object(entry.object).is_none()
                    || cluster.bring(entry).await.is_ok()
                {
                    return;
                }
            }
            sleep(RECORD_RETRY_DELAY).await;
        }
    };
    let Some(lost_record) = records.first() else { return Ok(()) };
    if timeout(RECORD_TIMEOUT, find_any_record).await.is_ok() {
        return Ok(());
    }
    let message = format!(
        "kept content is at stake: {} is not the cache file that keeps {:?}. Mount its disk, or start another member first. If all \
         their disks are gone for good, see docs/guides/disks.md#start-empty",
        storage_settings.path.display(),
        lost_record.key.trim_start_matches(KEEP_PREFIX)
    );
    Err(ClusterError::Config { what: message })
}

/// Logs a warning if the data folder or cache belongs to a cluster member. Called when the node starts without `--cluster`.
pub(crate) async fn warn_if_former_member(storage: &Storage, data_dir: &Path) {
    if let Ok(Some(member)) = read_member_id(data_dir) {
        tracing::warn!(
            data_dir = %data_dir.display(),
            member,
            "this node is a member of a cluster but was started without --cluster, so it does not serve the cluster's objects; \
             start it with --cluster to go on as that member"
        );
    } else if timeout(SCAN_TIMEOUT, has_objects(storage, MAX_SCANNED_OBJECTS)).await == Ok(true) {
        tracing::warn!(
            "the cache holds objects of a cluster, which this node does not serve; to go on as a member, start it with --cluster \
             and name the member's folder with --data-dir"
        );
    }
}

/// Returns the member ID recorded in the data folder `folder`, if any.
fn read_member_id(folder: &Path) -> Result<Option<u64>, ClusterError> {
    let record = Identity::read_record(folder)?;
    Ok(record.map(|record| record.raft_id).filter(|id| *id != 0))
}

/// Whether the cache holds any cluster object. Examines no more than `max_entries` entries.
async fn has_objects(storage: &Storage, max_entries: usize) -> bool {
    let mut walk = storage.walk_prefix(OBJECT_KEY_PREFIX, 0).await;
    for _ in 0..max_entries {
        let Some(entry) = walk.next().await else { break };
        if entry.is_ok_and(|meta| is_object_key(&meta.key)) {
            return true;
        }
    }
    false
}

fn find_member_folders(folder: &Path) -> Vec<PathBuf> {
    let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    let Ok(entries) = std::fs::read_dir(folder) else { return Vec::new() };
    let paths = entries.take(MAX_SCANNED_ENTRIES).flatten().map(|entry| entry.path());
    paths.filter(|path| matches!(read_member_id(path), Ok(Some(_)))).collect()
}
