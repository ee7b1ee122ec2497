//! Replaces a stored response and frees its old slices. Slices are hidden from key scans, so they must be removed explicitly.
use straightway_cache::CacheError;

use super::attributes::SliceLayout;
use super::key_locks::KeyLockGuard;
use super::responses::ResponseStore;
use super::stored_response::StoredResponse;
use super::timed::TimedWriter;
use crate::logged::LoggedResult as _;

impl ResponseStore {
    /// Locks a request's key, so that one task at a time reads its response and decides whether to replace it.
    pub(crate) async fn lock_key(&self, key: &str) -> KeyLockGuard {
        self.head_locks.lock(key).await
    }

    /// Opens the response stored under `cache_key`. Returns `None` if it is missing or temporary, meaning that it will be discarded once
    /// its current readers finish.
    pub(super) async fn reopen_unless_transient(
        &self,
        cache_key: &str,
    ) -> Result<Option<StoredResponse>, CacheError> {
        Ok(self
            .reopen(cache_key)
            .await?
            .filter(|entry| !self.transient_bodies.contains(entry.slices)))
    }

    /// Commits a response (only its head, if `slices` is set), then frees the slices of the response it replaces. A failed commit leaves
    /// the old response intact.
    pub(crate) async fn commit_replacement(
        &self,
        writer: TimedWriter,
        cache_key: &str,
        slices: Option<SliceLayout>,
    ) -> Result<(), CacheError> {
        let previous = self
            .uncounted()
            .reopen(cache_key)
            .await
            .ok_or_log("the response to be replaced cannot be read")
            .flatten();
        let previous = previous.and_then(|entry| entry.sliced_body());
        writer.finish(None).await?;
        let body_id = slices.map(|slices| slices.body_id);
        if let Some(body) = previous.filter(|body| Some(body.slices.body_id) != body_id) {
            self.discard_in_background(body);
        }
        Ok(())
    }
}
