//! [`ResultCache`]: in-memory caches of the tag lists and package pages that are computed from artifact records.
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use straightway_cache::CacheRevision;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::DISK_TIMEOUT;
use crate::bounded_table::BoundedTable;

/// A result that takes at least this long to compute counts as slow. Only slow results may be reused after this node's cache contents
/// change.
const SLOW_COMPUTE_TIME: Duration = Duration::from_millis(50);
/// After the cache changes, a slow result may still be reused up to the age `min(compute time * LAG_FACTOR, MAX_LAG)`.
const LAG_FACTOR: u32 = 10;
/// A result that was slow to compute may be reused even after the cache's contents change, but never beyond this age.
const MAX_LAG: Duration = Duration::from_secs(10);
/// Maximum time for which a computed result is reused. Results must expire, because the stored responses behind them may become too stale
/// to serve.
const MAX_AGE: Duration = Duration::from_mins(1);
/// The maximum time for which a cluster member reuses a result. It is short, because a member does not see the stores
/// and evictions of the others.
const MAX_AGE_ON_MEMBER: Duration = Duration::from_secs(1);
/// Concurrency limit for computing results of one kind.
const MAX_CONCURRENT_COMPUTES: usize = 4;
/// The memory limit of each [`ResultCache`].
const MAX_BYTES: u64 = 8 << 20;
/// The estimated fixed memory overhead of one cached result, in bytes, excluding its strings.
pub(crate) const RESULT_OVERHEAD_BYTES: usize = 1024;

/// A computed value that can be cached in [`ResultCache`].
pub(crate) trait CacheableResult: Clone {
    /// Returns the memory used by the value's strings, in bytes.
    fn text_bytes(&self) -> usize;
}

/// A version number that changes whenever this node's stored responses change. In a cluster it also changes on every purge, but not when
/// other members store or evict responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredRevision {
    pub(crate) cache: CacheRevision,
    pub(super) purge_count: u64,
}

/// Decides how long a computed result may be reused. The default policy allows no reuse.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReusePolicy {
    /// The cache revision from before the result was computed. If `None`, the result is not reused.
    revision: Option<StoredRevision>,
    /// How long the result may be reused while the cache's contents stay unchanged.
    max_age: Duration,
    /// Whether a result that was slow to compute may be reused for a few seconds after a cache write or eviction.
    may_lag: bool,
}

impl ReusePolicy {
    /// Chooses how long a result is reused. `may_lag` allows the result to be briefly outdated after a cache write or eviction. A cluster
    /// member reuses results only if `may_lag` is true.
    pub(super) fn new(revision: Option<StoredRevision>, is_member: bool, may_lag: bool) -> Self {
        let max_age = match (is_member, may_lag) {
            (false, _) => MAX_AGE,
            (true, true) => MAX_AGE_ON_MEMBER,
            (true, false) => Duration::ZERO,
        };
        Self { revision, max_age, may_lag }
    }

    /// Allows a result that was slow to compute to be reused briefly after a cache write or eviction.
    pub(super) fn allow_lag_if_slow(self) -> Self {
        Self { may_lag: true, ..self }
    }
}

/// A size-limited in-memory cache of computed results.
#[derive(Debug)]
pub(crate) struct ResultCache<V> {
    hasher: RandomState,
    results: Mutex<Cache<u64, ResultCacheEntry<V>, ResultWeighter>>,
    /// Lets concurrent requests wait for the one that computes their result.
    locks: BoundedTable<Weak<tokio::sync::Mutex<()>>, 1024>,
    compute_permits: Semaphore,
}

#[derive(Debug)]
struct ResultCacheEntry<V> {
    value: V,
    revision: StoredRevision,
    computed_at: Instant,
    max_age: Duration,
    max_lag: Duration,
}

#[derive(Debug, Clone)]
struct ResultWeighter;

impl<V: CacheableResult> Default for ResultCache<V> {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            results: Cache::with_weighter(MAX_BYTES, ResultWeighter).into(),
            locks: BoundedTable::default(),
            compute_permits: Semaphore::new(MAX_CONCURRENT_COMPUTES),
        }
    }
}

impl<V: CacheableResult> ResultCache<V> {
    /// Returns the cached result for `key`, or computes it with `compute`. A `None` result is not cached. The caller must use a key that
    /// changes with each import, purge and reload.
    pub(crate) async fn get_or_compute(
        &self,
        key: impl Hash,
        ReusePolicy { revision, max_age, may_lag }: ReusePolicy,
        compute: impl Future<Output = Option<V>>,
    ) -> Option<V> {
        let key = self.hasher.hash_one(key);
        let cached = || {
            let results = self.results.lock();
            results
                .get(&key)
                .filter(|cached| cached.is_reusable(revision))
                .map(|cached| cached.value.clone())
        };
        if let Some(value) = cached() {
            return Some(value);
        }
        let lock = self.locks.share(key, tokio::sync::Mutex::default);
        let _guard = if max_age.is_zero() { None } else { Some(lock.lock().await) };
        let _permit = self.compute_permits.acquire().await;
        if let Some(value) = cached() {
            return Some(value);
        }
        let started_at = Instant::now();
        let value = compute.await?;
        let compute_time = started_at.elapsed();
        let max_lag = if may_lag && compute_time >= SLOW_COMPUTE_TIME {
            MAX_LAG.min(compute_time * LAG_FACTOR)
        } else {
            Duration::ZERO
        };
        // If the computation took `DISK_TIMEOUT` or longer, a cache lookup may have timed out. The result may then be incomplete, so reuse
        // it only briefly.
        let max_age = if compute_time < DISK_TIMEOUT { max_age.max(max_lag) } else { max_lag };
        if let Some(revision) = revision.filter(|_| !max_age.is_zero()) {
            let computed_at = Instant::now();
            let result =
                ResultCacheEntry { value: value.clone(), revision, computed_at, max_age, max_lag };
            self.results.lock().insert(key, result);
        }
        Some(value)
    }
}

impl<V> ResultCacheEntry<V> {
    fn is_reusable(&self, revision: Option<StoredRevision>) -> bool {
        self.computed_at.elapsed()
            < if revision == Some(self.revision) { self.max_age } else { self.max_lag }
    }
}

impl<V: CacheableResult> Weighter<u64, ResultCacheEntry<V>> for ResultWeighter {
    fn weight(&self, _key: &u64, result: &ResultCacheEntry<V>) -> u64 {
        (RESULT_OVERHEAD_BYTES + result.value.text_bytes()) as u64
    }
}

impl CacheableResult for Arc<BTreeMap<String, String>> {
    fn text_bytes(&self) -> usize {
        self.iter().map(|(tag, version)| 4 * size_of::<String>() + tag.len() + version.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn neither_a_failure_nor_a_result_with_a_timeout_outlasts_its_cause() {
        let folder = tempfile::tempdir().unwrap();
        let opening = straightway_cache::RawDiskCache::builder(folder.path().join("cache"));
        let disks = straightway_cache::Disks::from(opening.size(16 << 20).open().await.unwrap());
        let revision = StoredRevision { cache: disks.revision(), purge_count: 0 };
        let reuse = ReusePolicy::new(Some(revision), false, false);
        let tags = ResultCache::<Arc<BTreeMap<String, String>>>::default();
        let is_made = async |spent, has_failed: bool| {
            let mut is_made = false;
            let making = async {
                tokio::time::advance(spent).await;
                is_made = true;
                (!has_failed).then(Arc::default)
            };
            tags.get_or_compute("tags", reuse, making).await;
            is_made
        };
        let mut remembered = Vec::new();
        for (fault, spent, has_failed) in
            [("failure", Duration::ZERO, true), ("timeout", DISK_TIMEOUT, false)]
        {
            assert!(is_made(spent, has_failed).await);
            if !is_made(SLOW_COMPUTE_TIME, false).await {
                remembered.push(fault);
            }
            tokio::time::advance(MAX_AGE).await;
        }
        assert!(remembered.is_empty(), "{remembered:?}");
        assert!(
            is_made(SLOW_COMPUTE_TIME, false).await && !is_made(SLOW_COMPUTE_TIME, false).await
        );
        tokio::time::advance(MAX_AGE).await;
        assert!(is_made(SLOW_COMPUTE_TIME, false).await);
    }
}
