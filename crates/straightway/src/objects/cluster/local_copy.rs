//! The copy of a cluster's object in this node's cache.
use straightway_cache::{CacheError, Expect, Object};
use straightway_cluster::catalogue::Entry;

use crate::objects::names::object_key;
use crate::storage::Storage;

/// Opens the local copy of the cluster object `entry`, if there is one. A copy with the wrong digest is removed and treated as missing.
pub(crate) async fn open(storage: &Storage, entry: &Entry) -> Result<Option<Object>, CacheError> {
    let cache_key = object_key(entry.object);
    match storage.open(&cache_key).await? {
        // Object IDs restart in each new cluster, so an older cache may hold different content under the same ID.
        Some(object) if object.meta().digest != Some(entry.digest) => {
            tracing::warn!(object = ?entry.object, "removing a copy that is left from an earlier cluster");
            let result = storage.remove_if(&cache_key, Expect::Version(object.version())).await;
            if let Err(error) = result {
                tracing::debug!(%error, "the copy from an earlier cluster was not removed; it may have been replaced meanwhile");
            }
            Ok(None)
        }
        found => Ok(found),
    }
}
