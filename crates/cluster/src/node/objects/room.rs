//! Keeps the catalogue within its memory limit. If the limit is exceeded, the member that handles a put first evicts the oldest objects.
//!
//! The state machine does not enforce the limit. Evictions enter the log as ordinary reports of lost copies, so members with different
//! limits or versions still have identical catalogues.
use std::collections::BTreeMap;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::catalogue::{Holders, Op, Put, entry_memory, limits};
use crate::error::ClusterError;
use crate::node::agreement::leader::{LeaderClient, PROPOSAL_TIMEOUT};

/// Maximum memory in bytes of the catalogue entries that one member has proposed but not yet applied. Each member can overshoot the
/// catalogue's memory limit by this amount.
const IN_FLIGHT_BYTES: u32 = 1 << 20;
/// Extra bytes that each eviction frees, so that not every put has to evict.
const EXTRA_EVICTION_BYTES: u64 = 512 << 10;

/// Enforces the catalogue's memory limit on this member's puts.
pub(crate) struct CatalogueLimiter {
    max_bytes: AtomicU64,
    in_flight_bytes: Semaphore,
    eviction_lock: Mutex<()>,
    warn_once: Once,
}

impl CatalogueLimiter {
    pub(crate) fn new() -> Self {
        Self {
            max_bytes: AtomicU64::new(u64::MAX),
            in_flight_bytes: Semaphore::new(IN_FLIGHT_BYTES as usize),
            eviction_lock: Mutex::new(()),
            warn_once: Once::new(),
        }
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.max_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Evicts old objects if the catalogue is over its memory limit, and reserves memory for the put's entry. Keep the returned permit
    /// until the put is applied.
    pub(crate) async fn admit(
        &self,
        leader: &LeaderClient,
        put: &Put,
    ) -> Result<SemaphorePermit<'_>, ClusterError> {
        let busy_error = || ClusterError::Busy { what: "the catalogue" };
        let text_lens = [&put.key, &put.content_type, &put.content_encoding].map(String::len);
        let bytes = entry_memory(text_lens, put.tags.iter().map(String::len));
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(IN_FLIGHT_BYTES);
        let admission = async {
            let permit =
                self.in_flight_bytes.acquire_many(bytes).await.map_err(|_| busy_error())?;
            self.evict(leader).await.map(|()| permit)
        };
        timeout(PROPOSAL_TIMEOUT, admission).await.unwrap_or_else(|_| Err(busy_error()))
    }

    /// Evicts one batch of the oldest objects if the catalogue is over its memory limit. One batch per put is enough, because a batch frees
    /// more than any put adds.
    async fn evict(&self, leader: &LeaderClient) -> Result<(), ClusterError> {
        let catalogue = &leader.peers.catalogue;
        let limit = self.max_bytes.load(Ordering::Relaxed);
        if catalogue.memory() <= limit {
            return Ok(());
        }
        let _guard = self.eviction_lock.lock().await;
        let excess_bytes = catalogue.memory().saturating_sub(limit);
        if excess_bytes == 0 {
            return Ok(());
        }
        self.warn_once.call_once(|| {
            tracing::warn!(limit, "the catalogue has reached its memory limit, so the oldest objects are evicted; raise --catalogue-memory on all members to keep more");
        });
        let mut by_holder = BTreeMap::<_, Vec<_>>::new();
        for entry in
            catalogue.oldest(excess_bytes + EXTRA_EVICTION_BYTES.min(limit / 16), limits::IDS)
        {
            for holder in entry.holders.iter() {
                by_holder.entry(*holder).or_default().push(entry.object);
            }
        }
        // Evict by reporting every copy as lost. The catalogue removes an entry when its last copy is lost, and all members then delete the
        // body.
        for (node, lost) in by_holder {
            let holders = Holders { node, gained: Vec::new(), lost, damaged: Vec::new() };
            leader.propose(Op::Holders(holders)).await?;
        }
        Ok(())
    }
}
