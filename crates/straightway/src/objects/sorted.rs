//! The keys in this node's cache, in order.
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::error::ObjectError;
use super::names::AFTER_OBJECTS;
use crate::storage::Storage;

/// The time limit for a scan of all objects.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns up to `limit` sorted keys that start with `prefix` and come after `after`. May include keys whose objects no longer exist.
pub(super) async fn keys(
    storage: &Storage,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<Vec<String>, ObjectError> {
    // Skip the internal keys of cluster objects, which sort before all other keys.
    let after = after.max(Some(AFTER_OBJECTS));
    match storage.sorted_keys(prefix, after, limit).await {
        Some(keys) => Ok(keys),
        None => keys_by_full_scan(storage, prefix, after, limit).await,
    }
}

/// The fallback for [`keys`] while the cache rebuilds its key index after a crash. Scans all objects and sorts the matching keys.
async fn keys_by_full_scan(
    storage: &Storage,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<Vec<String>, ObjectError> {
    let mut keys = BTreeSet::new();
    let mut walk = storage.walk_prefix(prefix, 0).await;
    let deadline = Instant::now() + SCAN_TIMEOUT;
    loop {
        let next = timeout_at(deadline, walk.next()).await;
        let Some(next) = next.map_err(|_| ObjectError::KeyIndexRebuilding)? else { break };
        let key = next?.key;
        if key.starts_with(prefix) && Some(key.as_str()) > after {
            keys.insert(key);
            if keys.len() > limit {
                keys.pop_last();
            }
        }
    }
    Ok(keys.into_iter().collect())
}
