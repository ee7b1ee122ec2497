//! [`KeepStorage`]: the disks of a node, with a timeout on each operation.
use std::path::PathBuf;
use std::time::Duration;

use futures_util::FutureExt as _;
use straightway_cache::{CacheError, DiskWatch, Disks, Keep, Purge, Purged};
use straightway_proxy::ResponseStore;
use straightway_proxy::keep::{ReplicaObjectId, ReplicaStream};
use tokio::time::{Instant, sleep};

use crate::error::KeepError;

/// How long a key listing waits for the key index to be rebuilt after a crash.
const KEY_REBUILD_TIMEOUT: Duration = Duration::from_mins(1);
/// The polling interval while waiting for the key index to be rebuilt.
const KEY_REBUILD_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The cache of a node.
#[derive(Debug, Clone)]
pub struct KeepStorage {
    /// The cache's files and devices.
    pub disks: Disks,
    /// Detects unresponsive disks.
    pub watch: DiskWatch,
    /// The timeout for an operation on an unresponsive disk.
    pub timeout: Duration,
    /// The store of cached HTTP responses.
    pub responses: ResponseStore,
    /// The file that records when each kept object was last verified on disk.
    pub checks_file: PathBuf,
}

impl KeepStorage {
    pub(crate) async fn purge(&self, purge: Purge) -> Result<Purged, CacheError> {
        self.watch.limit(self.timeout, || self.disks.purge(purge)).await
    }

    pub(crate) async fn keep(&self, keep: Keep) -> Result<(), CacheError> {
        self.watch.limit(self.timeout, || self.disks.keep(keep)).await
    }

    pub(crate) async fn amend(&self, keep: Keep) -> Result<(), CacheError> {
        self.watch.limit(self.timeout, || self.disks.amend_keep(keep)).await
    }

    /// Reads the durable cache entry `name` at startup. Damaged entries were already excluded when the cache opened, so an error indicates
    /// a disk problem and must abort startup.
    pub(crate) async fn read_keep(&self, name: &str) -> Result<Option<Keep>, KeepError> {
        self.disks.read_keep(name).await.map_err(|error| {
            KeepError::MemberUnreachable(format!(
                "the ledger cannot be read ({error}); check the disk, and start again"
            ))
        })
    }

    pub(crate) async fn has_sound_keep(&self, name: &str) -> Result<bool, CacheError> {
        self.watch.limit(self.timeout, || self.disks.has_sound_keep(name)).await
    }

    pub(crate) async fn separate_twins(&self) -> Result<(), CacheError> {
        self.watch.limit(self.timeout, || self.disks.separate_twins()).await
    }

    /// Returns up to `limit` keys that start with `prefix` and sort after `after`, in order. Waits if the key index is being rebuilt
    /// after a crash.
    pub(crate) async fn sorted_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<String>, CacheError> {
        let list = || self.disks.sorted_keys(prefix, after, limit).map(Ok);
        let deadline = Instant::now() + KEY_REBUILD_TIMEOUT;
        while Instant::now() < deadline {
            match self.watch.limit(self.timeout, list).await? {
                Some(keys) => return Ok(keys),
                None => sleep(KEY_REBUILD_POLL_INTERVAL).await,
            }
        }
        Err(CacheError::Stalled)
    }

    /// Opens a replica's object in order to verify it. Returns `None` if it is missing, or after logging why it cannot be read.
    pub(crate) async fn open_to_verify(&self, object: &ReplicaObjectId) -> Option<ReplicaStream> {
        self.responses.send_replica(object, 0).await.unwrap_or_else(|error| {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "a kept file cannot be read to verify it; check the disk");
            None
        })
    }

    pub(crate) async fn release(&self, name: &str) -> Result<bool, CacheError> {
        self.watch.limit(self.timeout, || self.disks.release(name)).await
    }
}
