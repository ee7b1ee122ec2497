//! Looks up keys on a member of a cluster.
use std::sync::Arc;

use http::HeaderMap;
use straightway_cache::{CacheError, ObjectMeta};
use straightway_cluster::Consistency;
use straightway_cluster::catalogue::Entry;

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
        let consistency = consistency(headers)?;
        let entry = self.cluster.read(key, consistency).await?;
        let Some(entry) = entry.filter(|entry| entry.live(now_ms())) else {
            return Ok(ObjectLocation::Nothing);
        };
        let here = open(&self.storage, &entry).await?;
        if here.is_none() && entry.holders.contains(&self.cluster.id()) {
            // The copy was evicted or lost while the cluster could not be notified.
            self.cluster.lost(entry.object);
        }
        let attributes = attributes::of(&self.cluster, &self.storage, &entry, here.as_ref()).await;
        let description = ObjectDescription { entry, attributes };
        Ok(match here {
            Some(object) => ObjectLocation::Here(object, Some(description)),
            None => ObjectLocation::Elsewhere(RemoteObject::new(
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
        Ok(self.live(key).await?.map(|entry| meta_of(&entry)))
    }

    /// Returns whether an object exists under `key`, and marks the local copy as recently used.
    pub(in crate::objects) async fn touch(&self, key: &str) -> Result<bool, ObjectError> {
        let Some(entry) = self.live(key).await? else { return Ok(false) };
        // Without a copy here, one of another member is fetched when it is asked for.
        self.storage.touch(&object_key(entry.object)).await?;
        Ok(true)
    }

    async fn live(&self, key: &str) -> Result<Option<Arc<Entry>>, ObjectError> {
        let entry = self.cluster.read(key, Consistency::Local).await?;
        Ok(entry.filter(|entry| entry.live(now_ms())))
    }

    /// Handles a failed read of an object's local copy. Reports the copy as damaged if it is corrupt, or as lost after an I/O error, and
    /// returns `Ok(())`, so that the caller can retry the lookup and use another member's copy. Other errors are returned.
    pub(in crate::objects) fn unreadable(
        &self,
        description: Option<&ObjectDescription>,
        error: CacheError,
    ) -> Result<(), ObjectError> {
        match (description, error) {
            (Some(ObjectDescription { entry, .. }), CacheError::Corrupt { .. }) => {
                self.cluster.damaged(entry.object);
                Ok(())
            }
            (Some(ObjectDescription { entry, .. }), CacheError::Io { .. }) => {
                self.cluster.lost(entry.object);
                Ok(())
            }
            (_, error) => Err(error.into()),
        }
    }
}

fn consistency(headers: &HeaderMap) -> Result<Consistency, ObjectError> {
    match headers.get(CONSISTENCY).map(http::HeaderValue::as_bytes) {
        None => Ok(Consistency::Local),
        Some(value) if value.eq_ignore_ascii_case(b"local") => Ok(Consistency::Local),
        Some(value) if value.eq_ignore_ascii_case(b"linearizable") => Ok(Consistency::Linearizable),
        Some(_) => Err(ObjectError::Invalid("Consistency is local or linearizable".to_owned())),
    }
}
