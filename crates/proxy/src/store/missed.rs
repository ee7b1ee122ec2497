//! Discards cached responses when the node may have missed purges.
//!
//! Normally all responses are purged immediately. But a kept (eviction-protected) response may be the only copy, so it must survive unless
//! it really was purged. If there is kept content, the store is therefore marked *in doubt*: no response may be served until the caller has
//! decided which responses stay.
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use straightway_cache::{CacheError, Purge, RetainPredicate};
use tokio::task::spawn_blocking;

use super::marker::create_durably;
use super::responses::ResponseStore;

/// Why purges may have been missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissedPurgeCause {
    /// The purges could not be written to disk.
    Overdue,
    /// The member installed a Raft snapshot, and so skipped log entries that may have contained purges.
    Snapshot,
    /// The cluster made changes while this cache was not in use, so the cache is out of date.
    OtherCache,
}

impl ResponseStore {
    /// Handles possibly missed purges. A node without kept (eviction-protected) content purges all responses. A node with kept content
    /// removes nothing yet, and marks the store as unsafe to serve. The caller must then run [`Self::purge_all_except`] and [`Self::clear_missed_purges`].
    ///
    /// # Errors
    /// Fails if the change cannot be written to disk. It still applies until the next restart.
    pub fn handle_missed_purges(&self, why: MissedPurgeCause) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            if !self.has_keeps() {
                if self.cache.untimed().stats().objects > 0 {
                    tracing::warn!(
                        ?why,
                        "purges may have been missed, so all responses of origins are purged"
                    );
                }
                return self.purge_all().await.map_err(io::Error::other);
            }
            self.doubt.missed_count.fetch_add(1, Ordering::SeqCst);
            tracing::warn!(?why, "purges may have been missed, so only kept responses will stay");
            let marker_path = self.doubt.marker_path.lock().await;
            if let Some(path) = marker_path.clone() {
                spawn_blocking(move || create_durably(&path)).await??;
            }
            // Mark all responses as stale too. The list of kept content cannot reveal which soft purges or invalidations were missed.
            if why == MissedPurgeCause::OtherCache {
                Ok(())
            } else {
                self.purge_softly(&Purge::All).await
            }
        })
    }

    /// Returns `None` if cached responses are safe to serve. Otherwise the node may have missed purges, and the result counts how often.
    /// Pass that count to [`Self::clear_missed_purges`] after the cleanup.
    #[inline]
    pub fn missed_purge_count(&self) -> Option<u64> {
        Some(self.doubt.missed_count.load(Ordering::SeqCst)).filter(|count| *count > 0)
    }

    /// Durably removes every response for which `is_spared` returns `false`.
    ///
    /// # Errors
    /// A disk has failed, so some responses may remain.
    pub async fn purge_all_except(&self, is_spared: RetainPredicate) -> Result<(), CacheError> {
        let should_retain: RetainPredicate =
            Arc::new(move |key, tags| !Self::is_response_key(key) || is_spared(key, tags));
        for disk in self.cache.untimed().active_caches().collect::<Vec<_>>() {
            disk.retain("purges may have been missed", should_retain.clone()).await?;
        }
        Ok(())
    }

    /// Marks the store as safe to serve again after missed purges. `seen_count` is the count that [`Self::missed_purge_count`] returned before the
    /// cleanup. Does nothing if more purges have been missed since.
    pub async fn clear_missed_purges(&self, seen_count: u64) {
        let marker_path = self.doubt.marker_path.lock().await;
        let reset_result = self.doubt.missed_count.compare_exchange(
            seen_count,
            0,
            Ordering::SeqCst,
            Ordering::SeqCst,
        );
        if let Some(path) = marker_path.as_ref().filter(|_| reset_result.is_ok()) {
            // Ignore errors. If the marker file remains, the next start merely repeats the cleanup.
            drop(tokio::fs::remove_file(path).await);
        }
    }
}
