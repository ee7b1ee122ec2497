//! [`KeepStorage`]: the disks of a node, with a limit on each wait for them.
use std::time::Duration;

use straightway_cache::{CacheError, DiskWatch, Disks, Keep, Purge, Purged};
use straightway_proxy::ResponseStore;

/// The cache of a node.
#[derive(Debug, Clone)]
pub struct KeepStorage {
    /// Its files and devices.
    pub disks: Disks,
    /// Notices that one of them has stopped answering.
    pub watch: DiskWatch,
    /// How long a change waits for such a disk.
    pub timeout: Duration,
    /// The responses on them.
    pub responses: ResponseStore,
}

impl KeepStorage {
    pub(crate) async fn purge(&self, what: Purge) -> Result<Purged, CacheError> {
        self.watch.limit(self.timeout, || self.disks.purge(what)).await
    }

    pub(crate) async fn keep(&self, keep: Keep) -> Result<(), CacheError> {
        self.watch.limit(self.timeout, || self.disks.keep(keep)).await
    }

    pub(crate) async fn amend(&self, keep: Keep) -> Result<(), CacheError> {
        self.watch.limit(self.timeout, || self.disks.amend(keep)).await
    }

    pub(crate) async fn release(&self, name: &str) -> Result<bool, CacheError> {
        self.watch.limit(self.timeout, || self.disks.release(name)).await
    }
}
