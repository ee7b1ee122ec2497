//! What the keeps need of their node: its disks, and its copies of the cluster's objects.
use std::fmt::Debug;
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_cache::{CacheError, DiskWatch, Disks, Keep, Object};
use straightway_cluster::ObjectId;
use straightway_cluster::catalogue::Entry;
use straightway_proxy::{ResponseStore, TimedWriter};

use crate::inventory::Caches;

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

/// The program's side of a member of a cluster.
pub trait MemberAccess: Debug + Send + Sync {
    /// `--copies` and `--repair-after`.
    fn replication(&self) -> (usize, Duration);
    /// The key of this member's copy of an object.
    fn key_of(&self, object: ObjectId) -> String;

    /// Opens that copy.
    fn open_copy<'a>(
        &'a self,
        entry: &'a Entry,
    ) -> BoxFuture<'a, Result<Option<Object>, CacheError>>;

    /// Begins to store a copy.
    fn writer<'a>(
        &'a self,
        key: &'a str,
        len: u64,
    ) -> BoxFuture<'a, Result<TimedWriter, CacheError>>;

    /// The caches of all members, for one run of the inventory. `None`: the node is in no cluster.
    fn caches(&self) -> Option<Box<dyn Caches + Send>>;
}

impl KeepStorage {
    pub(super) async fn keep(&self, keep: Keep) -> Result<(), CacheError> {
        self.watch.limit(self.timeout, || self.disks.keep(keep)).await
    }

    pub(super) async fn amend(&self, keep: Keep) -> Result<(), CacheError> {
        self.watch.limit(self.timeout, || self.disks.amend(keep)).await
    }

    pub(super) async fn release(&self, name: &str) -> Result<bool, CacheError> {
        self.watch.limit(self.timeout, || self.disks.release(name)).await
    }
}
