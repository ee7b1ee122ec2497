//! [`Objects`]: the operations on objects, wherever they are kept.
use std::time::Duration;

use futures_util::FutureExt as _;
use http::HeaderMap;
use straightway_cache::{CacheError, ObjectMeta, Purge};
use straightway_cluster::Cluster;
use straightway_proxy::may_cover_responses;

use super::ObjectError;
use super::ObjectLocation;
use super::cluster::{ClusterObjects, ObjectDescription};
use super::condition::WriteCondition;
use super::count::{CountScope, ObjectCount};
use super::local::{self, LocalObjects};
use super::options::ObjectOptions;
use super::page::ObjectPage;
use super::storing::{ObjectUpload, PendingPut};
use crate::storage::Storage;

/// The objects that a node serves.
#[derive(Debug)]
pub(crate) enum Objects {
    /// The objects in the node's own cache.
    Local(LocalObjects),
    /// The objects of the node's cluster.
    Cluster(ClusterObjects),
}

impl Objects {
    /// Creates the object store, backed by `cluster` if the node is a member and by `storage` alone otherwise. `default_ttl` applies only
    /// to cluster objects stored without a TTL, because a standalone cache has its own default.
    pub(crate) fn new(
        storage: &Storage,
        cluster: Option<&Cluster>,
        default_ttl: Option<Duration>,
    ) -> Self {
        match cluster {
            Some(cluster) => {
                Self::Cluster(ClusterObjects::new(cluster.clone(), storage.clone(), default_ttl))
            }
            None => Self::Local(LocalObjects::new(storage.clone())),
        }
    }

    /// Looks up `key`. In a cluster, the request's `Consistency` header selects a local or a linearizable read.
    pub(crate) async fn find(
        &self,
        key: &str,
        headers: &HeaderMap,
    ) -> Result<ObjectLocation, ObjectError> {
        match self {
            Self::Local(local) => local.find(key).await,
            // Box the cluster lookup, so that its large future does not add to the memory of a standalone node's connections.
            Self::Cluster(member) => Box::pin(member.find(key, headers)).await,
        }
    }

    /// Returns the metadata of the object under `key`, without marking it as recently used.
    pub(crate) async fn stat(&self, key: &str) -> Result<Option<ObjectMeta>, ObjectError> {
        match self {
            Self::Local(local) => local.stat(key).await,
            Self::Cluster(member) => member.stat(key).boxed().await,
        }
    }

    /// Returns whether an object exists under `key`, and marks it as recently used, which delays its eviction.
    pub(crate) async fn touch(&self, key: &str) -> Result<bool, ObjectError> {
        match self {
            Self::Local(local) => local.touch(key).await,
            Self::Cluster(member) => member.touch(key).boxed().await,
        }
    }

    /// Handles a failed read of a locally stored object. Returns `Ok(())` if another cluster member may have a copy, in which case the
    /// caller should retry the lookup. Otherwise returns the error to report.
    pub(crate) fn handle_read_error(
        &self,
        description: Option<&ObjectDescription>,
        error: CacheError,
    ) -> Result<(), ObjectError> {
        match self {
            Self::Local(_) => Err(local::map_read_error(error)),
            Self::Cluster(member) => member.handle_read_error(description, error),
        }
    }

    /// Begins to store an object under `key`.
    ///
    /// # Errors
    /// [`ObjectError::Precondition`] if the condition already fails, so that the body need not be read.
    pub(crate) async fn store<'a>(
        &'a self,
        key: &'a str,
        options: ObjectOptions,
        condition: WriteCondition<'a>,
    ) -> Result<ObjectUpload<'a>, ObjectError> {
        match self {
            Self::Local(local) => {
                let (writer, put) = local.store(key, options, condition).await?;
                Ok(ObjectUpload { writer, put: PendingPut::Local(put) })
            }
            Self::Cluster(member) => {
                let (writer, put) = member.store(key, options, condition).await?;
                Ok(ObjectUpload { writer, put: PendingPut::Cluster(put) })
            }
        }
    }

    /// Durably removes the object under `key`, if `condition` holds.
    ///
    /// # Errors
    /// Returns [`ObjectError::NotFound`] if the key has no object.
    pub(crate) async fn remove(
        &self,
        key: &str,
        condition: WriteCondition<'_>,
    ) -> Result<(), ObjectError> {
        match self {
            Self::Local(local) => local.remove(key, condition).await,
            Self::Cluster(member) => member.remove(key, condition).await,
        }
    }

    /// Lists up to `limit` objects whose keys start with `prefix`, continuing at the previous page's `cursor`. Objects that are stored or
    /// removed meanwhile may or may not be listed.
    pub(crate) async fn list(
        &self,
        prefix: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<ObjectPage, ObjectError> {
        match self {
            Self::Local(local) => local.list(prefix, limit, cursor).await,
            Self::Cluster(member) => Ok(member.list(prefix, limit, cursor)),
        }
    }

    /// Lists up to `limit` objects whose keys start with `prefix`, continuing at `cursor`. In a cluster, includes the origin responses
    /// cached on every member, which [`Self::list`] omits.
    pub(crate) async fn list_with_responses(
        &self,
        prefix: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<ObjectPage, ObjectError> {
        match self {
            Self::Cluster(member) if may_cover_responses(&Purge::Prefix(prefix.to_owned())) => {
                Ok(member.list_with_responses(prefix, limit, cursor).await)
            }
            _ => self.list(prefix, limit, cursor).await,
        }
    }

    /// Counts the cached origin responses that the purge `target` affects, stopping after a few seconds. A key also matches all variants of
    /// its URL.
    pub(crate) async fn count_responses(&self, target: &Purge) -> ObjectCount {
        match self {
            _ if !may_cover_responses(target) => ObjectCount::default(),
            Self::Local(local) => local.count(&CountScope::from_purge(target)).await,
            Self::Cluster(member) => member.count(&CountScope::from_purge(target)).await,
        }
    }

    /// Whether the node may hold uploaded objects, as opposed to only cached origin responses.
    pub(crate) async fn may_have_uploads(&self) -> bool {
        let mut after = None;
        // Look for a key that is not a URL. Each iteration skips all keys of one URL scheme, because `scheme:/0` sorts just after
        // `scheme://...`.
        loop {
            let keys = match self.sorted_keys("", after.as_deref(), 1).await {
                Ok(keys) => keys,
                Err(error) => {
                    tracing::debug!(%error, "keys cannot be listed, so uploads may exist");
                    return true;
                }
            };
            let Some(key) = keys.first() else { return false };
            match key.split_once("://").filter(|_| super::names::is_url(key)) {
                Some((scheme, _)) => after = Some(format!("{scheme}:/0")),
                None => return true,
            }
        }
    }

    /// Returns up to `limit` keys that start with `prefix` and sort after `after`, in order. The result may include keys whose objects no
    /// longer exist.
    pub(super) async fn sorted_keys(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<String>, ObjectError> {
        match self {
            Self::Local(local) => local.sorted_keys(prefix, after, limit).await,
            Self::Cluster(member) => Ok(member.sorted_keys(prefix, after, limit)),
        }
    }
}
