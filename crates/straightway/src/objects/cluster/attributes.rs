//! Loads a cluster object's attributes: the response headers set by its PUT, which are encoded and stored with each copy.
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use http::header::CACHE_CONTROL;
use straightway_cache::Object;
use straightway_cluster::Cluster;
use straightway_cluster::catalogue::Entry;

use crate::clock::now_ms;
use crate::objects::fields::StoredHeaders;
use crate::storage::Storage;

/// Returns the attributes (encoded headers) of a cluster object. `local_copy` is `None` if this member has no copy.
///
/// A copy stored by an earlier release lacks attributes. They are then fetched from other members and added to the copy. If no member has
/// them, the result is empty. If a member does not respond, the result is only `Cache-Control: no-cache`.
pub(super) async fn load(
    cluster: &Cluster,
    storage: &Storage,
    entry: &Entry,
    local_copy: Option<&Object>,
) -> Bytes {
    if let Some(object) = local_copy
        && (!object.attributes().is_empty() || !entry.object.has_attributes())
    {
        return object.attributes().clone();
    }
    let attributes = match cluster.attributes(entry).await {
        Ok(attributes) => attributes,
        Err(error) => {
            tracing::debug!(key = %entry.key, %error, "an object is served without its headers");
            // Send `no-cache` to be safe, because the unavailable headers may forbid caching.
            let no_cache = (CACHE_CONTROL, HeaderValue::from_static("no-cache"));
            let stored_headers =
                StoredHeaders { headers: vec![no_cache], ..StoredHeaders::default() };
            return stored_headers.encode().unwrap_or_default();
        }
    };
    if let Some(object) = local_copy.filter(|_| !attributes.is_empty()) {
        backfill_attributes(storage, entry, object, attributes.clone()).await;
    }
    attributes
}

async fn backfill_attributes(storage: &Storage, entry: &Entry, object: &Object, attributes: Bytes) {
    let remaining_ms = entry.expires_ms.saturating_sub(now_ms());
    let ttl = (entry.expires_ms != 0).then(|| Duration::from_millis(remaining_ms));
    if let Err(error) = storage.renew(object, attributes, ttl).await {
        // The failure is harmless. Either another reader has already added the headers, or the next reader will retry.
        tracing::debug!(key = %entry.key, %error, "the headers could not be added to the local copy");
    }
}
