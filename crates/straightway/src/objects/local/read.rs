//! Finding objects in this node's cache.
use straightway_cache::{CacheError, ObjectMeta};

use crate::objects::ObjectError;
use crate::objects::ObjectLocation;
use crate::objects::recent::RecentKeys;
use crate::storage::Storage;
use straightway_proxy::is_response;

/// The cache of a node outside a cluster.
#[derive(Debug)]
pub(crate) struct LocalObjects {
    pub(super) storage: Storage,
    pub(super) recent_keys: RecentKeys,
}

impl LocalObjects {
    pub(in crate::objects) fn new(storage: Storage) -> Self {
        let recent_keys = RecentKeys::new(storage.info().recovered_objects == 0);
        Self { storage, recent_keys }
    }

    /// Opens the uploaded object under `key`. A cached origin response counts as not found.
    pub(in crate::objects) async fn find(&self, key: &str) -> Result<ObjectLocation, ObjectError> {
        // Ignore cached origin responses, which only the proxy may serve.
        let found =
            self.storage.open(key).await?.filter(|object| !is_response(object.attributes()));
        Ok(found.map_or(ObjectLocation::NotFound, |object| ObjectLocation::Local(object, None)))
    }

    /// Returns the metadata of the uploaded object under `key`. Returns `None` if the key is absent or holds a cached origin response.
    pub(in crate::objects) async fn stat(
        &self,
        key: &str,
    ) -> Result<Option<ObjectMeta>, ObjectError> {
        let description = self.storage.describe(key).await?;
        let uploaded = description.filter(|(_, attributes)| !is_response(attributes));
        Ok(uploaded.map(|(meta, _)| meta))
    }

    /// Returns whether an object exists under `key`, and marks it as recently used.
    pub(in crate::objects) async fn touch(&self, key: &str) -> Result<bool, ObjectError> {
        Ok(self.storage.touch(key).await?)
    }
}

/// Converts an error from reading an object into the error for the client. A corrupt object is reported as not found.
pub(in crate::objects) fn map_read_error(error: CacheError) -> ObjectError {
    match error {
        // The object turned out to be damaged. For the client it does not exist.
        CacheError::Corrupt { .. } => ObjectError::NotFound,
        error => error.into(),
    }
}
