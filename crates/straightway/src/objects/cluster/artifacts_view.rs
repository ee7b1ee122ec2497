//! [`ArtifactsView`]: a member as the crate of artifacts sees it.
use std::time::Duration;

use futures_util::future::BoxFuture;
use straightway_artifacts::inventory::Caches;
use straightway_artifacts::keep::MemberAccess;
use straightway_cache::{CacheError, Object, StoreOptions};
use straightway_cluster::catalogue::Entry;
use straightway_cluster::{Cluster, ObjectId};
use straightway_proxy::TimedWriter;
use tokio::runtime::Handle;

use super::inventory::MemberCaches;
use super::local_copy;
use crate::objects::names::object_key;
use crate::storage::Storage;

#[derive(Debug)]
pub(crate) struct ArtifactsView {
    pub(crate) storage: Storage,
    pub(crate) cluster: Option<Cluster>,
    pub(crate) replication: (usize, Duration),
}

impl MemberAccess for ArtifactsView {
    fn replication(&self) -> (usize, Duration) {
        self.replication
    }

    fn key_of(&self, object: ObjectId) -> String {
        object_key(object)
    }

    fn open_copy<'a>(
        &'a self,
        entry: &'a Entry,
    ) -> BoxFuture<'a, Result<Option<Object>, CacheError>> {
        Box::pin(local_copy::open(&self.storage, entry))
    }

    fn writer<'a>(
        &'a self,
        key: &'a str,
        len: u64,
    ) -> BoxFuture<'a, Result<TimedWriter, CacheError>> {
        Box::pin(self.storage.writer(key, Some(len), StoreOptions::default()))
    }

    fn caches(&self) -> Option<Box<dyn Caches + Send>> {
        Some(Box::new(MemberCaches::new(self.cluster.clone()?, Handle::current())))
    }
}
