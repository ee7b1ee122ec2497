//! [`Attempts`]: shares the result of a background request among all that would send it.
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OnceCell;

use crate::bounded_table::BoundedTable;

/// Maximum number of remembered prefetch results. If a result is dropped, its request is sent again.
pub(crate) const MAX_RESULTS: usize = 16 * 1024;

/// The shared result of a background request: whether it succeeded, and how long the result stays valid.
type PrefetchAttempt = Arc<OnceCell<(bool, Duration)>>;

/// The background requests that are running or have recently ended, by any key.
#[derive(Debug, Default)]
pub(crate) struct Attempts(BoundedTable<PrefetchAttempt, MAX_RESULTS>);

impl Attempts {
    /// Runs `attempt`, unless an attempt with the same `key` is running or its result is still valid. `attempt` yields whether it
    /// succeeded, and how long that result stays valid. Returns whether the new or shared attempt succeeded.
    pub(crate) async fn run_once(
        &self,
        key: impl Hash,
        attempt: impl Future<Output = (bool, Duration)>,
    ) -> bool {
        let shared_attempt = self.0.get_or_renew(key, |attempt, age| {
            attempt.get().is_none_or(|(_, lifetime)| age < *lifetime)
        });
        shared_attempt.get_or_init(|| attempt).await.0
    }

    /// Records that the attempt with `key` has failed. The failure is remembered for `lifetime`.
    pub(crate) fn record_failure(&self, key: impl Hash, lifetime: Duration) {
        self.0.insert(key, Arc::new(OnceCell::new_with(Some((false, lifetime)))));
    }

    pub(crate) fn has_failed(&self, key: impl Hash) -> bool {
        let entry = self.0.get(key);
        entry.is_some_and(|(attempt, age)| {
            attempt.get().is_some_and(|(succeeded, lifetime)| !succeeded && age < *lifetime)
        })
    }
}
