//! Counts the origin responses in this node's cache that a purge would affect.
use std::time::Duration;

use serde::{Deserialize, Serialize};
use straightway_cache::{CacheError, ObjectMeta, Purge};
use straightway_mirrors::Sha256;
use tokio::time::{Instant, timeout_at};

use super::error::ObjectError;
use super::names::{cluster_wide_key, is_url};
use super::page::MissingMember;
use crate::storage::Storage;

/// The time limit for counting the responses that a purge affects.
pub(super) const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for one batch, so that a scan over many non-matching objects still returns a partial result.
const MAX_BATCH_TIME: Duration = Duration::from_millis(250);
/// Maximum number of responses in a batch, chosen so that the JSON fits into one cluster message.
const BATCH_RESPONSES: usize = 3000;

/// The number of cached responses or objects that a scan has counted, and whether the scan was complete.
#[derive(Debug, Default)]
pub(crate) struct ObjectCount {
    pub(crate) total: u64,
    /// Whether the count is incomplete, so that there may be more than `total`.
    pub(crate) is_partial: bool,
    /// The cluster members that did not respond, so that their caches are missing from the count.
    pub(crate) missing_members: Vec<MissingMember>,
}

/// Selects the cached origin responses to count for a purge: by key, prefix or tag.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CountScope {
    /// The response under this key, and all its variants (the keys that start with `KEY#`).
    Key(String),
    Prefix(String),
    Tag(String),
}

/// One batch of the cached responses that match a [`CountScope`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CountBatch {
    /// A hash of each response's key. All members compute the same hash, so replicas can be deduplicated.
    pub(super) hashes: Vec<u64>,
    /// The cursor for the next batch, or `None` if this is the last batch.
    pub(super) cursor: Option<u64>,
}

impl CountScope {
    pub(super) fn from_purge(target: &Purge) -> Self {
        match target {
            Purge::Key(key) => Self::Key(key.clone()),
            Purge::Prefix(prefix) => Self::Prefix(prefix.clone()),
            Purge::Tag(tag) => Self::Tag(tag.clone()),
            _ => Self::Prefix(String::new()),
        }
    }

    /// Counts the responses in this scope, for at most [`COUNT_TIMEOUT`].
    pub(super) async fn count(&self, storage: &Storage) -> ObjectCount {
        let deadline = Instant::now() + COUNT_TIMEOUT;
        let mut total = 0;
        let mut cursor = Some(0);
        while let Some(batch_cursor) = cursor.filter(|_| Instant::now() < deadline)
            && let Ok(Ok(batch)) =
                timeout_at(deadline, self.next_batch(storage, batch_cursor)).await
        {
            total += batch.hashes.len() as u64;
            cursor = batch.cursor;
        }
        ObjectCount { total, is_partial: cursor.is_some(), missing_members: Vec::new() }
    }

    /// Scans the next batch of matching responses, starting at `cursor`. Pass 0 for the first batch.
    pub(super) async fn next_batch(
        &self,
        storage: &Storage,
        cursor: u64,
    ) -> Result<CountBatch, ObjectError> {
        let mut hashes = Vec::new();
        let (prefix, tag) = match self {
            Self::Key(key) => {
                match storage.meta_for_listing(key).await {
                    Ok(Some(meta)) if cursor == 0 => hashes.push(hash(&meta)),
                    Ok(_) | Err(CacheError::InvalidKey { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
                (format!("{key}#"), None)
            }
            Self::Prefix(prefix) => (prefix.clone(), None),
            Self::Tag(tag) => (String::new(), Some(tag)),
        };
        let mut walk = match tag {
            Some(tag) => storage.walk_tag(tag, cursor).await,
            None => storage.walk_prefix(&prefix, cursor).await,
        };
        let deadline = Instant::now() + MAX_BATCH_TIME;
        while let Some(meta) = walk.next().await.transpose()? {
            let has_tag = tag.is_none_or(|tag| meta.tags.contains(tag));
            if is_url(&meta.key) && meta.key.starts_with(&prefix) && has_tag {
                hashes.push(hash(&meta));
            }
            if hashes.len() == BATCH_RESPONSES || Instant::now() >= deadline {
                return Ok(CountBatch { hashes, cursor: Some(walk.cursor()) });
            }
            tokio::task::consume_budget().await;
        }
        Ok(CountBatch { hashes, cursor: None })
    }
}

fn hash(meta: &ObjectMeta) -> u64 {
    let digest = Sha256::digest(cluster_wide_key(&meta.key));
    digest.iter().take(8).fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}
