//! Purges that are acknowledged even if the disk write fails: cluster purges, and invalidations by requests such as `PUT`.
//!
//! After a failure, the cache hides the affected responses and retries the purge. The [`PurgeMarker`] keeps them from reappearing after a
//! restart.
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use straightway_cache::{CacheError, Purge};
use tokio::time::timeout;

use super::key_locks::KeyLockGuard;
use super::marker::{MissedPurgeTracker, PurgeMarker};
use super::missed::MissedPurgeCause;
use super::replica::split_variant_key;
use super::responses::ResponseStore;
use super::soft_purges::SoftPurges;
use super::stored_response::SlicedBody;
use super::timed::DISK_TIMEOUT;
use crate::redact::redacted;

/// The URL schemes with which the cache key of an origin response can start.
const SCHEMES: [&str; 3] = ["http://", "https://", "file://"];
/// Maximum number of failed prefix and tag purges that may await a retry. The cache can remember only a limited number of them. If more
/// purges fail, the store discards all responses except those protected from eviction.
const MAX_FAILURES: usize = 512;
/// The timeout for writing the marker file after a cluster purge has failed. The marker file lets the node remember the failure after a
/// restart. While the member waits for the write, it applies no Raft log entries, and loses its lease to serve cached responses.
const MARKER_TIMEOUT: Duration = Duration::from_mins(1);

impl ResponseStore {
    /// Uses `path` as the marker file for purges that are not yet durable. If the file already exists, the store treats those purges as
    /// missed. Call [`Self::with_soft_purges`] first.
    #[must_use]
    pub async fn with_purge_marker(mut self, path: PathBuf) -> Self {
        self.doubt = Arc::new(MissedPurgeTracker::open(path.with_file_name("missed-purges")));
        let marker = PurgeMarker::new(path);
        if marker.exists_on_disk() {
            tracing::warn!("the node stopped while a purge was overdue");
            if self.handle_missed_purges(MissedPurgeCause::Overdue).await.is_ok() {
                marker.remove().await;
            } else {
                marker.note_failure(&self.cache);
            }
        }
        self.purge_marker = Some(marker);
        self
    }

    /// Loads the soft purges (rules that mark responses as stale) from the file at `path`, and saves later soft purges there.
    #[must_use]
    pub async fn with_soft_purges(mut self, path: PathBuf) -> Self {
        self.soft_purges = Arc::new(SoftPurges::open(path).await);
        self
    }

    /// Marks the matching responses as stale, including responses still in flight.
    ///
    /// # Errors
    /// Fails if the purge cannot be written to disk. It still applies until the next restart.
    pub async fn purge_softly(&self, purge: &Purge) -> io::Result<()> {
        self.soft_purges.add(purge).await
    }

    /// Serializes the active soft purges for [`Self::import_soft_purges`]. Returns `None` if there are none.
    pub fn export_soft_purges(&self) -> Option<Vec<u8>> {
        self.soft_purges.export()
    }

    /// Adds the soft purges in `exported` to the active ones. If `exported` cannot be parsed, marks all responses as stale.
    ///
    /// # Errors
    /// Fails if the purges cannot be written to disk. They still apply until the next restart.
    pub async fn import_soft_purges(&self, exported: &[u8]) -> io::Result<()> {
        self.soft_purges.import(exported).await
    }

    /// Removes the marker file for non-durable purges. Call it only after the cache was closed with all purges durable.
    pub async fn remove_purge_marker(&self) {
        if let Some(marker) = self.purge_marker.as_ref().filter(|marker| marker.exists_on_disk()) {
            marker.remove().await;
        }
    }

    /// Applies a cluster-wide purge to the cached responses. Once this returns, they are no longer served. If the cache cannot write the
    /// purge to disk, a marker file records the failure. A restart can undo the purge only if both writes fail.
    pub fn purge<'a>(&'a self, purge: &'a Purge) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let key_with_variants = match purge {
                Purge::Key(key) if self.prepare_removal(key).await => Some(key),
                _ => None,
            };
            // Limit the wait. With too many purge rules pending, the cache would block the cluster even though its disk works.
            let result = timeout(DISK_TIMEOUT, self.start_purges(narrow_to_responses(purge))).await;
            if let Err(error) = result.unwrap_or(Err(CacheError::Stalled)) {
                tracing::warn!(what = ?redact_purge(purge), %error, "responses of origins cannot be purged now; they are hidden until they can");
                let Some(marker) = &self.purge_marker else { return };
                marker.note_failure(&self.cache);
                if !matches!(purge, Purge::Key(_))
                    && marker.count_failed_bulk_purge() > MAX_FAILURES
                {
                    drop(
                        timeout(DISK_TIMEOUT, self.handle_missed_purges(MissedPurgeCause::Overdue))
                            .await,
                    );
                    marker.note_failure(&self.cache);
                }
                if timeout(MARKER_TIMEOUT, marker.wait_until_durable()).await.is_err() {
                    tracing::error!(
                        what = ?redact_purge(purge),
                        "a restart would undo a purge; repeat it once the disk works"
                    );
                }
            } else if let Some(key) = key_with_variants {
                self.remove_variants(key).await;
            }
        })
    }

    /// Handles purges that this member has missed, for example because it installed a Raft snapshot. Normally this purges all responses. If
    /// the member has content that is protected from eviction, it instead marks the responses as unsafe to serve ([`Self::handle_missed_purges`]).
    /// Errors and timeouts are only logged.
    pub async fn handle_skipped_purges(&self, reason: MissedPurgeCause) {
        if !self.has_keeps() {
            return self.purge(&Purge::All).await;
        }
        let result = timeout(MARKER_TIMEOUT, self.handle_missed_purges(reason)).await;
        if !matches!(result, Ok(Ok(()))) {
            tracing::error!(
                "a restart now would undo the purges that this member has missed; check --data-dir"
            );
        }
    }

    /// Whether `key` belongs to a cached origin response, including its slices and variants. Such keys start with a URL scheme.
    pub fn is_response_key(key: &str) -> bool {
        SCHEMES.iter().any(|scheme| key.starts_with(scheme))
    }

    /// Purges all cached origin responses. Objects uploaded to the node are not affected.
    pub(super) async fn purge_all(&self) -> Result<(), CacheError> {
        self.start_purges(narrow_to_responses(&Purge::All)).await
    }

    /// Removes all responses under `key`, because a request has modified the resource at the origin. If the cache cannot write the removal
    /// to disk, a marker file records the failure. A restart can undo the removal only if both writes fail.
    pub(crate) async fn invalidate(&self, key: &str) {
        if self.remove(key).await {
            // The tombstone is best effort. Without it, a disk that comes back online may serve the old response until it is stale.
            drop(Box::pin(self.write_tombstone(key)).await);
        } else if let Some(marker) = &self.purge_marker {
            marker.note_failure(&self.cache);
            // Wait for the marker file with a timeout. The file may be on the stalled disk, and the client must still get the origin's
            // response.
            let wait_for_marker = || async {
                marker.wait_for_write_attempt().await;
                Ok(())
            };
            if self.cache.watch.limit(DISK_TIMEOUT, wait_for_marker).await.is_err() {
                tracing::warn!(
                    key = &*redacted(key),
                    "a crash before the disk answers would bring back an outdated response"
                );
            }
        }
    }

    /// Removes the response under `key`, and prevents writes in progress from storing it. Returns `false` if the removal is not durable
    /// yet.
    pub(crate) async fn remove(&self, key: &str) -> bool {
        // A removal costs a disk flush, so skip it if the key is not cached.
        if !self.cache.may_contain(key) {
            return true;
        }
        Box::pin(self.prepare_removal(key)).await;
        let result = self.cache.start_purge(Purge::Key(key.to_owned())).await;
        let log_failure = |error: &_| tracing::debug!(key, %error, "an outdated response is hidden until it can be removed");
        result.inspect_err(log_failure).is_ok()
    }

    /// Removes a body that is cached in slices. Also removes the entry with its status and headers, unless another response has replaced
    /// that entry.
    pub(crate) async fn remove_sliced(&self, body: &SlicedBody) {
        let key_guard = self.lock_head_key(body).await;
        if self.has_head_of(body).await {
            self.remove(&body.head_key).await;
        }
        drop(key_guard);
        self.discard_slices(body, 0..body.slice_count()).await;
    }

    /// Gives up on a partly cached `body` because the origin no longer serves the missing slices. Removes the entry with its status and
    /// headers. The exception is an eviction-protected body that another task has since completed or spread across members.
    pub(crate) async fn give_up_body(&self, body: &SlicedBody) {
        let _key_guard = self.lock_head_key(body).await;
        if self.has_head_of(body).await
            && !(self.is_kept(&body.head_key) && self.is_adopted(body).await)
        {
            self.remove(&body.head_key).await;
        }
    }

    async fn lock_head_key(&self, body: &SlicedBody) -> KeyLockGuard {
        self.lock_key(
            split_variant_key(&body.head_key).map_or(&body.head_key, |(list_key, ..)| list_key),
        )
        .await
    }

    /// Removes the `Vary` variants that became unreachable when `key` was purged, and returns how many were removed. If the removal fails,
    /// the variants are eventually evicted.
    pub(crate) async fn remove_variants(&self, key: &str) -> u64 {
        self.cache.discard_prefix(&format!("{key}#")).await.unwrap_or_else(|error| {
            tracing::debug!(key, %error, "the variants of a purged response were not removed");
            0
        })
    }

    /// Starts every purge, even if one fails. None may be skipped, because attempting a purge hides the matching responses even if the
    /// attempt fails.
    async fn start_purges(&self, purges: Vec<Purge>) -> Result<(), CacheError> {
        let results = join_all(purges.into_iter().map(|purge| self.cache.start_purge(purge))).await;
        // Ignore errors about an invalid key or tag. No response can have one, so there is nothing to purge.
        results
            .into_iter()
            .filter(|result| !matches!(result, Err(CacheError::InvalidKey { .. })))
            .collect()
    }
}

/// Whether `purge` can match any cached origin response. Returns `false` if it can match only objects uploaded to the node.
pub fn may_cover_responses(purge: &Purge) -> bool {
    !narrow_to_responses(purge).is_empty()
}

/// Returns a copy of `purge` with the secrets in its URL redacted, for logging.
fn redact_purge(purge: &Purge) -> Purge {
    match purge {
        Purge::Key(key) => Purge::Key(redacted(key).into_owned()),
        Purge::Prefix(prefix) => Purge::Prefix(redacted(prefix).into_owned()),
        _ => purge.clone(),
    }
}

/// Converts `purge` to purges that match cached origin responses, whose keys are URLs. Objects uploaded to the cluster have other keys. The
/// result is empty if no response can match.
fn narrow_to_responses(purge: &Purge) -> Vec<Purge> {
    let is_url = ResponseStore::is_response_key;
    let schemes_with = |prefix: &str| {
        let schemes = SCHEMES.into_iter().filter(|scheme| scheme.starts_with(prefix));
        schemes.map(|scheme| Purge::Prefix(scheme.to_owned())).collect()
    };
    match purge {
        Purge::Key(text) | Purge::Prefix(text) if is_url(text) => vec![purge.clone()],
        Purge::Tag(_) => vec![purge.clone()],
        Purge::Prefix(prefix) => schemes_with(prefix),
        Purge::All => schemes_with(""),
        _ => Vec::new(),
    }
}
