//! The one way by which a node drops its responses because it may have missed purges.
//!
//! Without keeps, all responses are purged at once. Kept ones may be the only copy, and only the present keeps tell whether they were
//! purged. So with keeps the responses are *in doubt*, and must not be served, until the program says which of them stay.
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use straightway_cache::{CacheError, Purge, SpareTest};
use tokio::task::spawn_blocking;

use super::marker::create_durably;
use super::responses::ResponseStore;

/// Why purges may have been missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissedPurges {
    /// The disk has refused the purges.
    Overdue,
    /// A snapshot has replaced the entries of the cluster's log.
    Snapshot,
    /// The cluster has run without this cache.
    OtherCache,
}

impl ResponseStore {
    /// Purges all responses, or puts them in doubt until [`Self::sort_out`].
    ///
    /// # Errors
    /// The purge or doubt is in force, but a restart would undo it.
    pub async fn missed_purges(&self, why: MissedPurges) -> io::Result<()> {
        if !self.has_keeps() {
            if self.cache.untimed().stats().objects > 0 {
                tracing::warn!(
                    ?why,
                    "purges may have been missed, so all responses of origins are purged"
                );
            }
            return self.purge_all().await.map_err(io::Error::other);
        }
        self.doubt.count.fetch_add(1, Ordering::SeqCst);
        tracing::warn!(?why, "purges may have been missed, so only kept responses will stay");
        let file = self.doubt.file.lock().await;
        if let Some(path) = file.clone() {
            spawn_blocking(move || create_durably(&path)).await??;
        }
        // Soft purges and invalidations leave no trace in the keeps.
        if why == MissedPurges::OtherCache { Ok(()) } else { self.purge_softly(&Purge::All).await }
    }

    /// How often purges may have been missed, for [`Self::end_doubt`]. `None` if the responses may be served.
    #[inline]
    pub fn doubt(&self) -> Option<u64> {
        Some(self.doubt.count.load(Ordering::SeqCst)).filter(|count| *count > 0)
    }

    /// Durably drops all responses that are not spared.
    ///
    /// # Errors
    /// A disk has failed, and some may be left.
    pub async fn sort_out(&self, is_spared: SpareTest) -> Result<(), CacheError> {
        let stays: SpareTest =
            Arc::new(move |key, tags| !Self::is_response_key(key) || is_spared(key, tags));
        for disk in self.cache.untimed().each().collect::<Vec<_>>() {
            disk.retain("purges may have been missed", stays.clone()).await?;
        }
        Ok(())
    }

    /// Lets the responses be served again, unless further purges were missed since [`Self::doubt`] gave `seen`.
    pub async fn end_doubt(&self, seen: u64) {
        let file = self.doubt.file.lock().await;
        let ended = self.doubt.count.compare_exchange(seen, 0, Ordering::SeqCst, Ordering::SeqCst);
        if let Some(path) = file.as_ref().filter(|_| ended.is_ok()) {
            // If it stays, the next start only does the same again.
            drop(tokio::fs::remove_file(path).await);
        }
    }
}
