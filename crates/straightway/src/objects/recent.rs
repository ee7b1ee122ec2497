//! Remembers recently stored keys.
//!
//! A client that resumes a download by `Last-Modified` cannot distinguish two versions stored in the same second, and would splice them
//! together. The date is therefore a strong validator only if the object did not change twice in that second (RFC 9110 §8.8.2.2). The
//! previous version may already have been removed from the cache, so this module tracks the keys itself. It also serializes concurrent
//! commits to the same key.
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Mutex as Turns, MutexGuard as Turn};
use tokio::time::timeout;

/// Minimum time for which a written key is remembered, to detect two writes within one `Last-Modified` second. It includes a margin,
/// because the object gets its timestamp some time after the check.
const WINDOW: Duration = Duration::from_secs(3);
/// Maximum number of keys remembered per [`WINDOW`]. Once it is reached, every key is assumed to have been stored recently, until
/// the next window ends.
const MAX_KEYS: usize = 100_000;
/// Number of striped locks that serialize writes to the same key. Large enough that few keys share a lock.
const LOCK_SHARDS: usize = 4096;
/// Maximum time that a write waits for an earlier write to the same key. Writes are serialized to detect two versions with the same
/// `Last-Modified` second. After this timeout, the two timestamps are certain to differ, so there is no need to wait longer.
const KEY_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks recently written keys, to detect two versions of an object with the same `Last-Modified` second.
#[derive(Debug)]
pub(super) struct RecentKeys {
    hashes: Mutex<RecentKeyHashes>,
    key_locks: Box<[Turns<()>]>,
    /// One second after startup. Until then, any write may get the same timestamp as a version from the previous run. `None` if the cache
    /// started empty.
    ambiguous_until: Option<Instant>,
}

/// A guard held while an object version is committed. Other writes to the same key wait until it is dropped, so versions are stored in the
/// order in which they were registered.
#[derive(Debug)]
pub(super) struct PendingVersion<'a> {
    /// Whether an earlier version of the object may have the same `Last-Modified` second as this version.
    pub(super) shares_second: bool,
    _key_guard: Option<Turn<'a, ()>>,
}

impl RecentKeys {
    /// Creates an empty tracker at startup. `is_cache_empty` is true if the cache has no objects from an earlier run.
    pub(super) fn new(is_cache_empty: bool) -> Self {
        let now = Instant::now();
        Self {
            hashes: Mutex::new(RecentKeyHashes::new(now)),
            key_locks: (0..LOCK_SHARDS).map(|_| Turns::default()).collect(),
            ambiguous_until: (!is_cache_empty).then(|| now + Duration::from_secs(1)),
        }
    }

    /// Waits up to [`KEY_LOCK_TIMEOUT`] for earlier commits to `key`, then records the key as recently written. Hold the returned guard
    /// until the new version is committed.
    pub(super) async fn begin(&self, key: &str) -> PendingVersion<'_> {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let hash = hasher.finish();
        #[expect(clippy::cast_possible_truncation, reason = "any bits of the hash will do")]
        let key_guard = self.key_locks[hash as usize % LOCK_SHARDS].lock();
        let key_guard = timeout(KEY_LOCK_TIMEOUT, key_guard).await.ok();
        let now = Instant::now();
        let is_recent = self.hashes.lock().check_and_insert(hash, now);
        let shares_second = is_recent || self.ambiguous_until.is_some_and(|until| now < until);
        PendingVersion { shares_second, _key_guard: key_guard }
    }
}

/// The hashes of the keys written in the current and the previous [`WINDOW`].
#[derive(Debug)]
struct RecentKeyHashes {
    window_start: Instant,
    current: HashSet<u64>,
    previous: HashSet<u64>,
}

impl RecentKeyHashes {
    fn new(window_start: Instant) -> Self {
        Self { window_start, current: HashSet::new(), previous: HashSet::new() }
    }

    fn check_and_insert(&mut self, key_hash: u64, now: Instant) -> bool {
        let age = now.saturating_duration_since(self.window_start);
        if age >= WINDOW {
            let last_window = std::mem::take(&mut self.current);
            self.previous = if age < 2 * WINDOW { last_window } else { HashSet::new() };
            self.window_start = now;
        }
        if self.current.len() >= MAX_KEYS {
            return true;
        }
        // A full window may have left this key out.
        let is_previous_full = self.previous.len() >= MAX_KEYS;
        !self.current.insert(key_hash) || is_previous_full || self.previous.contains(&key_hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn versions_of_a_key_take_turns() {
        let keys = RecentKeys::new(true);
        let first = keys.begin("k").await;
        assert!(!first.shares_second);
        let mut second = std::pin::pin!(keys.begin("k"));
        assert!(futures_util::poll!(&mut second).is_pending());
        drop(first);
        assert!(second.await.shares_second);
    }

    #[tokio::test]
    async fn an_object_may_follow_one_from_before_the_start() {
        assert!(RecentKeys::new(false).begin("k").await.shares_second);
    }

    #[test]
    fn a_key_is_remembered_for_one_window_at_least() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut recent = RecentKeyHashes::new(start);
        assert!(!recent.check_and_insert(1, at(2999)));
        assert!(recent.check_and_insert(1, at(3000)) && recent.check_and_insert(1, at(5998)));
        assert!(!recent.check_and_insert(2, at(5999)));
        assert!(!recent.check_and_insert(1, at(60_000)));
        assert!(recent.check_and_insert(1, at(60_001)));
    }

    #[test]
    fn a_key_that_a_full_window_left_out_is_recent_in_the_next() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut recent = RecentKeyHashes::new(start);
        recent.current.extend((10_u64..).take(MAX_KEYS));
        assert!(recent.check_and_insert(1, at(2999)));
        assert!(recent.check_and_insert(1, at(3000)));
        assert!(!recent.check_and_insert(2, at(6000)));
    }
}
