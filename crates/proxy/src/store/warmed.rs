//! Store support for `warm`: checks that a body is complete, delays its eviction and flushes it to disk.
use std::time::Instant;

use futures_util::future::BoxFuture;
use straightway_cache::CacheError;

use super::held::SliceSet;
use super::inspect::MAX_SLICES;
use super::responses::ResponseStore;
use super::stored_response::{SlicedBody, StoredResponse};

impl ResponseStore {
    /// Gives the object under `key` priority, so that other objects are evicted first.
    pub(crate) fn favor(&self, key: &str) {
        self.cache.favor(key);
    }

    /// The bytes reserved for kept (eviction-protected) content.
    pub(crate) fn kept_bytes(&self) -> u64 {
        self.cache.kept_bytes()
    }

    /// Delays the eviction of a response and its slices, and returns whether all slices are stored. Does not read the body.
    pub(crate) async fn favor_whole(&self, entry: &StoredResponse) -> bool {
        self.favor(&entry.object.meta().key);
        let Some(body) = entry.sliced_body() else { return true };
        // Bound the loop below, because an origin can claim any length.
        if body.len > self.capacity() {
            return false;
        }
        let mut has_all_slices = true;
        for key in (0..body.slice_count()).map(|index| body.slice_key(index)) {
            self.favor(&key);
            has_all_slices =
                has_all_slices && self.cache.contains_expired(&key).await.unwrap_or(false);
        }
        has_all_slices
    }

    /// Delays the eviction of this member's part of a body that is spread over the cluster: the response headers and the slices in
    /// `held_slices`.
    pub(crate) fn favor_slices(&self, body: &SlicedBody, held_slices: &SliceSet) {
        self.favor(&body.head_key);
        for index in (0..body.slice_count().min(MAX_SLICES)).filter(|index| held_slices.has(*index))
        {
            self.favor(&body.slice_key(index));
        }
    }

    /// Flushes the stored responses to the disk.
    ///
    /// # Errors
    /// The error of the disk, which is also logged as a warning.
    pub fn flush(&self) -> BoxFuture<'_, Result<(), CacheError>> {
        Box::pin(async move {
            let requested_at = Instant::now();
            let mut last_flush = self.last_flush.lock().await;
            if last_flush.is_none_or(|started_at| started_at <= requested_at) {
                let started_at = Instant::now();
                if let Err(error) = self.cache.flush().await {
                    tracing::warn!(%error, "warmed files may not survive a power failure; check the disk");
                    return Err(error);
                }
                *last_flush = Some(started_at);
            }
            Ok(())
        })
    }
}
