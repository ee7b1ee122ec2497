//! [`CachePurger`]: carries out purges in the caches, for `purge` and `rm`.
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, future};
use straightway_cache::{Purge, Purged};
use straightway_proxy::may_cover_responses;

use crate::error::KeepError;
use crate::keep::Keeps;
use crate::ledger::{MAX_CONCURRENT_PARTS, SiteLedger, is_own_file, without_own_files};
use crate::proxy_slot::ProxySlot;

const NOTHING_PURGED: Purged = Purged { objects: 0, complete: true };

/// Removes responses from the caches, or marks them as stale. It only reads the ledger.
#[derive(Debug)]
pub(crate) struct CachePurger {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
}

impl CachePurger {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self { ledger: keeps.ledger.clone(), proxy: keeps.proxy.clone() }
    }

    /// Carries out purges in the caches, and leaves the ledger as it is.
    pub(super) async fn purge_each(&self, purges: &[Purge]) -> Result<Purged, KeepError> {
        let mut total = NOTHING_PURGED;
        for purge in purges {
            total = sum(total, self.purge_one(purge).await?);
        }
        Ok(total)
    }

    async fn purge_one(&self, purge: &Purge) -> Result<Purged, KeepError> {
        self.ledger.require_majority()?;
        // The proxy would take the slices and variants of this key.
        if matches!(purge, Purge::Key(key) if is_own_file(&self.ledger.read(), key)) {
            return Ok(NOTHING_PURGED);
        }
        let proxy = self.proxy.get();
        let has_variants = match proxy {
            Some(proxy) => proxy.before_purge(purge).await,
            None => false,
        };
        let purged = match self.ledger.cluster() {
            Some(cluster) => {
                let objects = cluster.purge(purge).await;
                objects.map(|objects| Purged { objects, complete: true }).map_err(KeepError::from)
            }
            None => self.purge_cache(purge).await,
        };
        // Notify the proxy even after an error, because the cache hides the objects even if the purge fails.
        let variant_count = match proxy {
            Some(proxy) => proxy.after_purge(purge, has_variants && purged.is_ok()).await,
            None => 0,
        };
        let mut purged = purged?;
        // A key has either one response or several variants, so take the larger count instead of the sum. A cluster's responses are counted
        // elsewhere.
        if self.ledger.cluster().is_none() {
            purged.objects = purged.objects.max(variant_count);
        }
        Ok(purged)
    }

    /// Carries out a purge in the cache of a single node.
    async fn purge_cache(&self, purge: &Purge) -> Result<Purged, KeepError> {
        let storage = &self.ledger.copy.storage;
        let parts = without_own_files(&storage.disks, &self.ledger.copy.ledger, purge).await;
        let results = parts.map(|part| async { Ok(storage.purge(part?).await?) });
        let add = |total, purged| future::ok(sum(total, purged));
        results.buffer_unordered(MAX_CONCURRENT_PARTS).try_fold(NOTHING_PURGED, add).await
    }

    /// Marks the responses that match `purge` as stale, without expanding a key to a mirror's related keys.
    pub(super) async fn mark_stale(&self, purge: &Purge) -> Result<(), KeepError> {
        self.ledger.require_majority()?;
        let result = match self.ledger.cluster() {
            _ if !may_cover_responses(purge) => Ok(()),
            Some(cluster) => cluster.purge_softly(purge).await.map_err(KeepError::from),
            None => {
                let responses = &self.ledger.responses;
                responses.purge_softly(purge).await.map_err(KeepError::SoftPurgeNotPersisted)
            }
        };
        if let Some(proxy) = self.proxy.get() {
            proxy.after_soft_purge(purge);
        }
        result
    }
}

fn sum(one: Purged, other: Purged) -> Purged {
    Purged { objects: one.objects + other.objects, complete: one.complete && other.complete }
}
