//! Looks up keys on a member of a cluster.
use std::sync::Arc;

use http::HeaderMap;
use straightway_cache::{CacheError, ObjectMeta};
use straightway_cluster::catalogue::Entry;
use straightway_cluster::{Cluster, Consistency};

use super::attributes;
use super::description::ObjectDescription;
use super::local_copy::open;
use super::member::ClusterObjects;
use super::remote::RemoteObject;
use super::store::meta_of;
use crate::clock::now_ms;
use crate::objects::ObjectError;
use crate::objects::ObjectLocation;
use crate::objects::names::object_key;

/// The request header that selects a linearizable read.
const CONSISTENCY: &str = "consistency";

impl ClusterObjects {
    /// Looks up `key` in the cluster's catalogue, and opens the local copy if there is one. The `Consistency` header selects a local or a
    /// linearizable read.
    pub(in crate::objects) async fn find(
        &self,
        key: &str,
        headers: &HeaderMap,
    ) -> Result<ObjectLocation, ObjectError> {
        let consistency = parse_consistency(headers)?;
        let entry = self.cluster.read(key, consistency).await?;
        let Some(entry) = entry.filter(|entry| entry.live(now_ms())) else {
            return Ok(ObjectLocation::NotFound);
        };
        let local_copy = open(&self.storage, &entry).await?;
        if local_copy.is_none() && entry.holders.contains(&self.cluster.id()) {
            // The catalogue lists a local copy that is gone. Report the loss now, because the cluster could not be notified when it
            // happened.
            self.cluster.lost(entry.object);
        }
        let attributes =
            attributes::load(&self.cluster, &self.storage, &entry, local_copy.as_ref()).await;
        let description = ObjectDescription { entry, attributes };
        Ok(match local_copy {
            Some(object) => ObjectLocation::Local(object, Some(description)),
            None => ObjectLocation::Remote(RemoteObject::new(
                self.cluster.clone(),
                self.storage.clone(),
                description,
            )),
        })
    }

    /// Returns the metadata of the object under `key`, if there is one.
    pub(in crate::objects) async fn stat(
        &self,
        key: &str,
    ) -> Result<Option<ObjectMeta>, ObjectError> {
        Ok(self.live_entry(key).await?.map(|entry| meta_of(&entry)))
    }

    /// Returns whether an object exists under `key`, and marks the local copy as recently used.
    pub(in crate::objects) async fn touch(&self, key: &str) -> Result<bool, ObjectError> {
        let Some(entry) = self.live_entry(key).await? else { return Ok(false) };
        // The object exists even without a local copy, because a read would fetch it from another member.
        self.storage.touch(&object_key(entry.object)).await?;
        Ok(true)
    }

    async fn live_entry(&self, key: &str) -> Result<Option<Arc<Entry>>, ObjectError> {
        let entry = self.cluster.read(key, Consistency::Local).await?;
        Ok(entry.filter(|entry| entry.live(now_ms())))
    }

    /// Handles a failed read of an object's local copy. For corruption or an I/O error, reports the copy as damaged and returns `Ok(())`,
    /// so that the caller can retry the lookup and use another member's copy. Other errors are returned.
    pub(in crate::objects) fn handle_read_error(
        &self,
        description: Option<&ObjectDescription>,
        error: CacheError,
    ) -> Result<(), ObjectError> {
        let Some(description) = description else { return Err(error.into()) };
        report_damage(&self.cluster, &description.entry, error)
    }
}

/// Reports the local copy as damaged if `error` is corruption or an I/O error, and returns any other error. Reporting it as lost instead
/// would count as an eviction, so the cluster would not replace the copy.
fn report_damage(cluster: &Cluster, entry: &Entry, error: CacheError) -> Result<(), ObjectError> {
    if !matches!(error, CacheError::Corrupt { .. } | CacheError::Io { .. }) {
        return Err(error.into());
    }
    cluster.damaged(entry.object);
    Ok(())
}

fn parse_consistency(headers: &HeaderMap) -> Result<Consistency, ObjectError> {
    match headers.get(CONSISTENCY).map(http::HeaderValue::as_bytes) {
        None => Ok(Consistency::Local),
        Some(value) if value.eq_ignore_ascii_case(b"local") => Ok(Consistency::Local),
        Some(value) if value.eq_ignore_ascii_case(b"linearizable") => Ok(Consistency::Linearizable),
        Some(_) => Err(ObjectError::Invalid("Consistency is local or linearizable".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::path::Path;
    use std::time::Duration;

    use bytes::Bytes;
    use straightway_cluster::catalogue::Condition;
    use straightway_cluster::memory::{MemoryStore, NoObserver};
    use straightway_cluster::{ClusterConfig, JoinRole, ObjectInfo, Start};
    use straightway_testing::{PATIENCE, quiet_port, until};

    use super::*;

    /// Starts a member that repairs nothing. Its store, unlike a cache, does not report damage itself.
    async fn member(folder: &Path, start: Start, store: MemoryStore) -> Cluster {
        let config = ClusterConfig {
            data_dir: folder.to_owned(),
            start,
            listen: (Ipv4Addr::LOCALHOST, quiet_port()).into(),
            advertise: Vec::new(),
            name: "test".to_owned(),
            http: String::new(),
            copies: 3,
            repair_after: Duration::ZERO,
            log_entries: 10_000,
            discover: false,
            compress: None,
        };
        let starting = Box::pin(Cluster::start(config, Arc::new(store), Arc::new(NoObserver)));
        let cluster = starting.await.expect("a member");
        assert!(cluster.ready(PATIENCE).await);
        cluster
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_unreadable_copy_counts_as_damaged_and_not_as_evicted() {
        let folders = [(); 3].map(|()| tempfile::tempdir().expect("a folder"));
        let store = MemoryStore::new();
        let cluster = member(folders[0].path(), Start::First, store.clone()).await;
        let ticket = cluster.ticket(PATIENCE, JoinRole::Voter).await.expect("a ticket");
        let join = || Start::Join(Box::new(ticket.clone()));
        let _second = member(folders[1].path(), join(), MemoryStore::new()).await;
        let _third = member(folders[2].path(), join(), MemoryStore::new()).await;
        until("all vote and answer", || {
            let [voters, _] = cluster.voter_sets();
            voters.len() == 3 && voters.iter().all(|voter| cluster.is_responsive(*voter))
        })
        .await;
        let source = std::io::Error::other("a bad sector");
        for (key, error) in [
            ("corrupt", CacheError::Corrupt { key: String::new() }),
            ("unreadable", CacheError::Io { what: "reading", path: "cache".into(), source }),
        ] {
            let object = cluster.new_object();
            let info = ObjectInfo { key: key.to_owned(), ..ObjectInfo::default() };
            let info = store.insert(object.id(), info, Bytes::from_static(b"body"));
            Box::pin(cluster.put(object.id(), info, Condition::Any)).await.expect("stored");
            assert!(cluster.ready(PATIENCE).await);
            let entry = || cluster.catalogue().get(key).expect("an entry");
            assert!(report_damage(&cluster, &entry(), CacheError::Closed).is_err());
            assert!(report_damage(&cluster, &entry(), error).is_ok());
            until("the copy is reported", || !entry().holders.contains(&cluster.id())).await;
            assert_eq!(entry().evicted, 0, "{key}");
        }
    }
}
