//! [`RecentAnswers`]: results that take long to make from records, and that many requests need in a row.
use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::bounded_table::BoundedTable;

/// A result that has taken less is made anew for each request, and so is never outdated.
const SLOW: Duration = Duration::from_millis(50);
/// A slow result lasts this many times as long as it has taken, up to [`MAX_LIFETIME`].
const LIFETIME_FACTOR: u32 = 10;
const MAX_LIFETIME: Duration = Duration::from_secs(10);
/// Results of one kind that are made at a time. Each may hold a long page in memory.
const AT_ONCE: usize = 4;

#[derive(Debug, Default)]
pub(super) struct RecentAnswers {
    pub(super) tags: RecentResults<Option<Arc<BTreeMap<String, String>>>>,
    pub(super) pages: RecentResults<Option<Response<String>>>,
    /// The versions of pages to which no kept file could be added. `false`: one was not tried, because it was not stored for the client.
    pub(super) whole_pages: BoundedTable<bool, 8192>,
}

/// The last 64 slow results.
#[derive(Debug)]
pub(super) struct RecentResults<V> {
    results: BoundedTable<(V, Duration), 64>,
    turns: Semaphore,
}

impl<V> Default for RecentResults<V> {
    fn default() -> Self {
        Self { results: BoundedTable::default(), turns: Semaphore::new(AT_ONCE) }
    }
}

impl<V: Clone> RecentResults<V> {
    /// The key has to change with each import and purge. Only a store or an eviction is noticed late.
    pub(super) async fn get(
        &self,
        key: impl Hash,
        make: impl Future<Output = V>,
        is_small: fn(&V) -> bool,
    ) -> V {
        let known = || {
            self.results
                .get(&key)
                .filter(|((_, lifetime), age)| age < lifetime)
                .map(|((result, _), _)| result)
        };
        if let Some(result) = known() {
            return result;
        }
        let _turn = self.turns.acquire().await;
        if let Some(result) = known() {
            return result;
        }
        let (began, result) = (Instant::now(), make.await);
        if began.elapsed() >= SLOW && is_small(&result) {
            let lifetime = MAX_LIFETIME.min(began.elapsed() * LIFETIME_FACTOR);
            self.results.insert(&key, (result.clone(), lifetime));
        }
        result
    }
}
