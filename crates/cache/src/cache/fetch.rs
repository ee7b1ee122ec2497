//! [`RawDiskCache::get_or_fetch`]: concurrent misses of one key share one fetch.
//!
//! The callers of a key join a [`Flight`], and take turns until one of them has fetched and stored the body. Each turn runs in its
//! caller's task, so a caller that is cancelled, fails or panics only passes the turn on.
use std::collections::HashMap;
use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::cache::RawDiskCache;
use crate::error::CacheError;
use crate::logged::LoggedResult as _;
use crate::purge::overdue;
use crate::state::catalog::Catalog;
use crate::state::rules::UploadPurgeGuard;
use crate::write::object::{Expect, StoreOptions};

/// Number of failed fetches after which a waiting caller gives up. Without a limit, callers would queue up behind a source that is down.
const MAX_FAILURES: u64 = 2;
/// Number of fetches after which a flight takes no further callers. No rule of a purge is retired while an older flight lasts, so the
/// callers of a key whose source is down must not keep one alive.
const MAX_FETCHES: u64 = 8;

/// The newest flight of each key. An entry lasts as long as its flight has a caller.
#[derive(Debug, Default)]
pub(super) struct Flights(Mutex<HashMap<String, Weak<Flight>>>);

/// The state that the concurrent callers of one key share.
#[derive(Debug)]
struct Flight {
    flights: Arc<Flights>,
    key: String,
    /// Notices the changes of the key since the flight began. The fetched body may be older than those.
    upload: UploadPurgeGuard,
    fetch_count: AtomicU64,
    failures: Mutex<FetchFailures>,
    /// The body before it is stored, so that a caller that is cancelled during the store costs no second fetch.
    fetched: OnceLock<Bytes>,
    /// The body after the attempt to store it. Initialising this cell is a turn.
    finished: OnceCell<Bytes>,
}

#[derive(Debug, Default)]
struct FetchFailures {
    count: u64,
    last: Option<Arc<dyn Error + Send + Sync>>,
}

impl RawDiskCache {
    /// Returns the body under `key`. On a miss, calls `fetch`, stores its body with the cache's default lifetime, and returns that body.
    /// A hit is returned as by [`Self::lookup_zero_copy`], and an unreadable object counts as a miss. If that is [kept](Self::keep),
    /// the fetched body does not replace it, because it may be the only copy on a disk that recovers.
    ///
    /// Concurrent misses of one key run one fetch, and all return its body. `fetch` runs in the caller's task and has no timeout. It must
    /// not call this method for the same key, because that would wait forever.
    ///
    /// | if | then |
    /// |---|---|
    /// | the fetch fails or panics | its caller gets the error or the panic, and the next waiting caller runs its own `fetch` |
    /// | two fetches fail while a caller waits | that caller gets the last error. No error is cached |
    /// | eight fetches in a row have begun, and the last one still runs | new callers share a fetch of their own |
    /// | the body cannot be stored, for example because it is too large | the callers still get it |
    /// | the key is stored, removed or purged during the fetch | the body is not stored, and only the earlier callers get it |
    ///
    /// # Errors
    /// [`CacheError::Fetch`] with the error of a fetch, [`CacheError::InvalidKey`], [`CacheError::Closed`].
    ///
    /// # Cancel safety
    /// Dropping the future drops its fetch. The next waiting caller then runs its own `fetch`, unless the body has already arrived.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use straightway_cache::RawDiskCache;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let cache = RawDiskCache::new(dir.path().join("c"), 4 << 20, 4096, Duration::ZERO).await?;
    /// let download = || async { Ok::<_, std::io::Error>(bytes::Bytes::from("weights")) };
    /// let (first, second) =
    ///     tokio::try_join!(cache.get_or_fetch("model", download), cache.get_or_fetch("model", download))?;
    /// assert_eq!((first, cache.stats().stores), (second, 1));
    /// # Ok(()) }
    /// ```
    pub async fn get_or_fetch<F, E>(
        &self,
        key: &str,
        fetch: impl FnOnce() -> F,
    ) -> Result<Bytes, CacheError>
    where
        F: Future<Output = Result<Bytes, E>>,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        if let Some(body) = self.readable_body(key).await? {
            return Ok(body);
        }
        // Boxed, so that the state of a store does not enlarge the future of every hit.
        Box::pin(self.join_flight(key, fetch)).await
    }

    async fn readable_body(&self, key: &str) -> Result<Option<Bytes>, CacheError> {
        match self.lookup_zero_copy(key).await {
            Err(CacheError::Corrupt { .. } | CacheError::Io { .. }) => Ok(None),
            outcome => outcome,
        }
    }

    async fn join_flight<F, E>(
        &self,
        key: &str,
        fetch: impl FnOnce() -> F,
    ) -> Result<Bytes, CacheError>
    where
        F: Future<Output = Result<Bytes, E>>,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        // A pending purge of the key would outdate every flight.
        let retried = overdue::retry_matching(&self.engine().purging, key, &[]).await;
        retried.ok_or_log("an earlier purge of the key is still pending");
        let flight = self.0.flights.join(&self.engine().catalog, key);
        let earlier_failures = flight.failures.lock().count;
        // The error of a turn is the answer for its caller alone.
        let turn = || async {
            let body = if let Some(body) = flight.fetched.get() {
                body
            } else if let Some(answer) = self.stored_meanwhile(key).await.transpose() {
                // A removal that began before the flight may be under way, so later callers must look for themselves.
                return Err(answer);
            } else {
                flight.check_failures(earlier_failures).map_err(Err)?;
                flight.fetch_count.fetch_add(1, Ordering::Relaxed);
                let fetched = fetch().await;
                let body = fetched.map_err(|error| Err(flight.record_failure(error.into())))?;
                flight.fetched.get_or_init(|| body)
            };
            self.store_fetched(&flight, body).await.ok_or_log("a fetched body was not stored");
            Ok(body.clone())
        };
        flight.finished.get_or_try_init(turn).await.cloned().or_else(|answer| answer)
    }

    /// The body that an earlier flight or another writer has stored since the caller's miss. Does not count a second miss.
    async fn stored_meanwhile(&self, key: &str) -> Result<Option<Bytes>, CacheError> {
        match self.contains(key).await {
            Ok(true) => self.readable_body(key).await,
            Ok(false) | Err(_) => Ok(None),
        }
    }

    async fn store_fetched(&self, flight: &Flight, body: &Bytes) -> Result<(), CacheError> {
        let options = StoreOptions { expect: Expect::Absent, ..StoreOptions::default() };
        let mut writer = self.writer(&flight.key, Some(body.len() as u64), options).await?;
        writer.yield_to_changes();
        // The writer notices later changes, so checking after its creation leaves no gap.
        if flight.upload.is_outdated(&flight.key) {
            return Ok(());
        }
        writer.write(body).await?;
        writer.finish(None).await.map(drop)
    }
}

impl Flights {
    /// Returns the flight of `key`, or a new one if that has finished, is outdated or has fetched too often.
    fn join(self: &Arc<Self>, catalog: &Catalog, key: &str) -> Arc<Flight> {
        let mut by_key = self.0.lock();
        let newest = by_key.get(key).and_then(Weak::upgrade);
        if let Some(flight) = &newest
            && !flight.finished.initialized()
            && flight.fetch_count.load(Ordering::Relaxed) < MAX_FETCHES
            && !flight.upload.is_outdated(key)
        {
            return flight.clone();
        }
        let mut upload = catalog.rules.begin_upload(catalog.hash(key));
        upload.yields_to_changes = true;
        let flight = Arc::new(Flight {
            flights: self.clone(),
            key: key.to_owned(),
            upload,
            fetch_count: AtomicU64::new(0),
            failures: Mutex::default(),
            fetched: OnceLock::new(),
            finished: OnceCell::new(),
        });
        by_key.insert(key.to_owned(), Arc::downgrade(&flight));
        // `newest` may be the last handle of its flight, whose destructor takes this lock.
        drop(by_key);
        flight
    }
}

impl Flight {
    /// Fails with the last error if [`MAX_FAILURES`] fetches have failed after the first `earlier_failures`.
    fn check_failures(&self, earlier_failures: u64) -> Result<(), CacheError> {
        let failures = self.failures.lock();
        match &failures.last {
            Some(source) if failures.count - earlier_failures >= MAX_FAILURES => {
                Err(CacheError::Fetch { key: self.key.clone(), source: source.clone() })
            }
            _ => Ok(()),
        }
    }

    fn record_failure(&self, error: Box<dyn Error + Send + Sync>) -> CacheError {
        let source: Arc<dyn Error + Send + Sync> = error.into();
        let mut failures = self.failures.lock();
        failures.count += 1;
        failures.last = Some(source.clone());
        CacheError::Fetch { key: self.key.clone(), source }
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        let mut by_key = self.flights.0.lock();
        // A newer flight may have taken the entry.
        if by_key.get(&self.key).is_some_and(|newest| newest.strong_count() == 0) {
            by_key.remove(&self.key);
        }
    }
}
