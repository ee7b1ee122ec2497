//! [`PrefetchState`]: limits and deduplicates the background requests with which a mirror prefetches data for outages.
use std::hash::Hash;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{AcquireError, OnceCell, Semaphore, SemaphorePermit};

use crate::bounded_table::BoundedTable;
use crate::shared::background::BackgroundTasks;

/// Maximum number of remembered prefetch results. If a result is dropped, its request is sent again.
const MAX_RESULTS: usize = 16 * 1024;
/// Concurrency limit for fetching file lists, and separately for searching stored lists. Each operation holds one page in memory.
const MAX_CONCURRENT_LISTS: usize = 4;

/// The shared result of a background request: whether it succeeded, and how long the result stays valid.
type PrefetchAttempt = Arc<OnceCell<(bool, Duration)>>;

#[derive(Debug)]
pub(super) struct PrefetchState {
    /// The prefetch tasks. They are separate from the cache's background tasks, so that prefetches waiting for an unresponsive service
    /// cannot block revalidations.
    pub(super) tasks: BackgroundTasks,
    pub(super) fetch_permits: Semaphore,
    /// For each list of which only the start was prefetched, the number of its files that clients have asked for.
    pub(super) long_lists: BoundedTable<Arc<AtomicUsize>, MAX_RESULTS>,
    search_permits: Semaphore,
    attempts: BoundedTable<PrefetchAttempt, MAX_RESULTS>,
    /// The URLs with running background tasks that the `warm` command waits for. Each task holds the strong reference to its URL.
    awaited_urls: Mutex<Vec<Weak<str>>>,
}

impl Default for PrefetchState {
    fn default() -> Self {
        Self {
            tasks: BackgroundTasks::default(),
            fetch_permits: Semaphore::new(MAX_CONCURRENT_LISTS),
            long_lists: BoundedTable::default(),
            search_permits: Semaphore::new(MAX_CONCURRENT_LISTS),
            attempts: BoundedTable::default(),
            awaited_urls: Mutex::default(),
        }
    }
}

impl PrefetchState {
    /// Waits until one more stored file list may be searched.
    pub(super) async fn acquire_search_permit(&self) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.search_permits.acquire().await
    }

    /// Runs `attempt`, unless an attempt with the same `key` is running or its result is still valid. `attempt` yields whether it
    /// succeeded, and how long that result stays valid. Returns whether the new or shared attempt succeeded.
    pub(super) async fn run_once(
        &self,
        key: impl Hash,
        attempt: impl Future<Output = (bool, Duration)>,
    ) -> bool {
        let shared_attempt = self.attempts.get_or_renew(key, |attempt, age| {
            attempt.get().is_none_or(|(_, lifetime)| age < *lifetime)
        });
        shared_attempt.get_or_init(|| attempt).await.0
    }

    /// Marks a prefetch for `url` as running until the returned guard is dropped. The `warm` command waits for such prefetches when it
    /// checks that the URL is stored.
    pub(super) fn mark_running(&self, url: &str) -> Arc<str> {
        let url = Arc::from(url);
        let mut awaited_urls = self.awaited_urls.lock();
        awaited_urls.retain(|awaited_url| awaited_url.strong_count() > 0);
        awaited_urls.push(Arc::downgrade(&url));
        url
    }

    pub(super) fn is_running(&self, url: &str) -> bool {
        self.awaited_urls
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .any(|awaited_url| *awaited_url == *url)
    }

    /// Records that the attempt with `key` has failed. The failure is remembered for `lifetime`.
    pub(super) fn record_failure(&self, key: impl Hash, lifetime: Duration) {
        self.attempts.insert(key, Arc::new(OnceCell::new_with(Some((false, lifetime)))));
    }

    pub(super) fn has_failed(&self, key: impl Hash) -> bool {
        let entry = self.attempts.get(key);
        entry.is_some_and(|(attempt, age)| {
            attempt.get().is_some_and(|(succeeded, lifetime)| !succeeded && age < *lifetime)
        })
    }
}
