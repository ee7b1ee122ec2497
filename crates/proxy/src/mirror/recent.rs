//! [`RecentAnswers`]: results that are made from records, and that many requests need.
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use straightway_cache::Revision;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::bounded_table::BoundedTable;

/// A result that has taken less is never used after a store or an eviction.
const SLOW: Duration = Duration::from_millis(50);
/// A slow result may lag for this many times as long as it has taken, up to [`MAX_LAG`].
const LAG_FACTOR: u32 = 10;
const MAX_LAG: Duration = Duration::from_secs(10);
/// No result lasts longer, because a response may become too old to stand in for its service.
const MAX_AGE: Duration = Duration::from_mins(1);
/// Results of one kind that are made at a time. Each may hold a long page in memory.
const AT_ONCE: usize = 4;
/// The memory for the results of one kind.
const MAX_BYTES: u64 = 32 << 20;
/// That of a result without its texts: its fields, and its place in the table.
const RESULT_BYTES: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct RecentAnswers {
    pub(super) tags: RecentResults<Arc<BTreeMap<String, String>>>,
    pub(super) pages: RecentResults<Response<Bytes>>,
    /// The versions of pages to which no kept file could be added. `false`: one was not tried, because it was not stored for the client.
    pub(super) whole_pages: BoundedTable<bool, 8192>,
}

/// A result that can be remembered.
pub(super) trait Weighed: Clone {
    /// The memory of its texts, in bytes.
    fn text_bytes(&self) -> usize;
}

/// When a result may be used again.
#[derive(Clone, Copy)]
pub(super) struct Reuse {
    /// That of the stored responses, from before any of them was read.
    pub(super) revision: Option<Revision>,
    /// Whether a slow result may miss a store or an eviction for a few seconds.
    pub(super) may_lag: bool,
}

/// The results that were used last.
#[derive(Debug)]
pub(super) struct RecentResults<V> {
    hasher: RandomState,
    results: Mutex<Cache<u64, RecentResult<V>, ByBytes>>,
    turns: Semaphore,
}

#[derive(Debug)]
struct RecentResult<V> {
    value: Option<V>,
    revision: Option<Revision>,
    made: Instant,
    lag: Duration,
}

#[derive(Debug, Clone)]
struct ByBytes;

impl<V: Weighed> Default for RecentResults<V> {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            results: Cache::with_weighter(1024, MAX_BYTES, ByBytes).into(),
            turns: Semaphore::new(AT_ONCE),
        }
    }
}

impl<V: Weighed> RecentResults<V> {
    /// The result of `make`, or of an earlier call with this key. The key has to change with each import, purge and reload.
    pub(super) async fn get(
        &self,
        key: impl Hash,
        Reuse { revision, may_lag }: Reuse,
        make: impl Future<Output = Option<V>>,
    ) -> Option<V> {
        let key = self.hasher.hash_one(key);
        let known = || {
            let results = self.results.lock();
            results.get(&key).filter(|known| known.holds(revision)).map(|known| known.value.clone())
        };
        if let Some(value) = known() {
            return value;
        }
        let _turn = self.turns.acquire().await;
        if let Some(value) = known() {
            return value;
        }
        let began = Instant::now();
        let value = make.await;
        let spent = Some(began.elapsed()).filter(|spent| may_lag && *spent >= SLOW);
        let lag = MAX_LAG.min(spent.unwrap_or_default() * LAG_FACTOR);
        if revision.is_some() || !lag.is_zero() {
            let result = RecentResult { value: value.clone(), revision, made: Instant::now(), lag };
            self.results.lock().insert(key, result);
        }
        value
    }
}

impl<V> RecentResult<V> {
    fn holds(&self, revision: Option<Revision>) -> bool {
        let is_current = revision.is_some() && revision == self.revision;
        self.made.elapsed() < if is_current { MAX_AGE } else { self.lag }
    }
}

impl<V: Weighed> Weighter<u64, RecentResult<V>> for ByBytes {
    fn weight(&self, _key: &u64, result: &RecentResult<V>) -> u64 {
        (RESULT_BYTES + result.value.as_ref().map_or(0, Weighed::text_bytes)) as u64
    }
}

impl Weighed for Response<Bytes> {
    fn text_bytes(&self) -> usize {
        self.body().len()
    }
}

impl Weighed for Arc<BTreeMap<String, String>> {
    fn text_bytes(&self) -> usize {
        self.iter().map(|(tag, version)| 4 * size_of::<String>() + tag.len() + version.len()).sum()
    }
}
