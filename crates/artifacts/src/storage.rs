//! [`KeepStorage`]: the disks of a node, with a timeout on each operation.
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use straightway_cache::{CacheError, DiskWatch, Disks, Keep, Purge, Purged};
use straightway_proxy::ResponseStore;
use straightway_proxy::keep::ReplicaObjectId;
use tokio::task::spawn_blocking;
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

    /// Reads a replica's object from the disk itself, and returns the [ID of that copy](straightway_cache::ReadBack::copy_id) with its
    /// bytes. They end early at damage, which stays in place. Returns `None` if the object is missing or cannot be opened.
    pub(crate) async fn open_to_verify(
        &self,
        object: ReplicaObjectId,
    ) -> Option<(u64, BoxStream<'_, Bytes>)> {
        let responses = self.responses.clone();
        let open = || async move {
            let opening = spawn_blocking(move || responses.read_back_replica(&object));
            opening.await.map_err(|_| CacheError::Closed)?
        };
        let object =
            self.watch.limit(self.timeout, open).await.inspect_err(log_unreadable).ok()??;
        let copy_id = object.copy_id();
        let steps = stream::unfold(object, move |mut object| async move {
            object.position()?;
            let chunks = self.watch.limit(self.timeout, || object.read()).await;
            Some((stream::iter(chunks.inspect_err(log_unreadable).ok()?), object))
        });
        Some((copy_id, steps.flatten().boxed()))
    }

    pub(crate) async fn release(&self, name: &str) -> Result<bool, CacheError> {
        self.watch.limit(self.timeout, || self.disks.release(name)).await
    }
}

fn log_unreadable(error: &CacheError) {
    // A copy that was removed or moved is no fault, and damage is logged when its object is dropped.
    if !matches!(error, CacheError::PreconditionFailed { .. } | CacheError::Corrupt { .. }) {
        let error = error as &dyn std::error::Error;
        tracing::warn!(error, "a kept file cannot be read to verify it; check the disk");
    }
}
