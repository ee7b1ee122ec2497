//! Memory for responses that are being stored.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The memory budget for all responses that are being stored: 384 MiB, expressed in units of [`UNIT_BYTES`].
const TOTAL_UNITS: usize = 128 * MAX_UNITS_PER_RESPONSE as usize;
/// The unit in which memory is reserved. One semaphore permit stands for this many bytes.
pub(crate) const UNIT_BYTES: u64 = 64 * 1024;
/// Maximum number of memory units per response. Covers the last MiB received plus the bytes being written to disk.
const MAX_UNITS_PER_RESPONSE: u32 = 48;

/// The memory budget for prefetched slices: 64 MiB, expressed in units of [`UNIT_BYTES`]. It is separate from the main budget, so that
/// stalled clients cannot prevent other responses from being stored.
const PREFETCH_UNITS: usize = 1024;

/// Maximum bytes queued for the disk before new large responses must wait. Clients do not wait for disk writes, so without this
/// backpressure the queue would keep allocating memory instead of reusing buffers.
const MAX_BACKLOG_BYTES: u64 = 8 << 20;
/// Maximum number of bodies queued for the disk before new responses must wait. This many bodies fill two of the cache's write batches. A
/// byte limit alone would admit thousands of small bodies, whose requests and headers would overflow the CPU caches.
const MAX_BACKLOG_BODIES: u64 = 512;

/// Timeout for reserving memory for a response. If the disk is the bottleneck, pending writes free some memory within this time.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// For this period after a memory reservation times out, further reservations fail at once instead of waiting. A timeout means that
/// downloads from slow origins hold the memory, so it will not be freed soon.
const FAIL_FAST_PERIOD: Duration = Duration::from_secs(10);
/// How long shutdown waits for responses that are not yet queued for the disk, and whose last bytes may still be arriving.
const LAST_BYTES_WAIT: Duration = Duration::from_secs(2);

/// Limits the memory of the responses that are being stored.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    units: Arc<Semaphore>,
    prefetch_units: Arc<Semaphore>,
    backlog_bytes: BacklogGauge,
    backlog_bodies: BacklogGauge,
    max_wait: Duration,
    timed_out_at: Mutex<Option<Instant>>,
}

/// A guard that counts one body in the disk write backlog until dropped.
pub(crate) struct WriteBacklogGuard<'a> {
    budget: &'a MemoryBudget,
    bytes: u64,
}

impl Drop for WriteBacklogGuard<'_> {
    fn drop(&mut self) {
        self.budget.backlog_bytes.subtract(self.bytes);
        self.budget.backlog_bodies.subtract(1);
    }
}

/// A counter of pending disk writes, in bytes or bodies. New responses wait while it exceeds `limit`.
#[derive(Debug)]
struct BacklogGauge {
    amount: AtomicU64,
    limit: u64,
    below_limit: Notify,
}

impl BacklogGauge {
    fn new(limit: u64) -> Self {
        Self { amount: AtomicU64::new(0), limit, below_limit: Notify::new() }
    }

    fn add(&self, amount: u64) {
        self.amount.fetch_add(amount, Ordering::SeqCst);
    }

    fn subtract(&self, amount: u64) {
        let remaining = self.amount.fetch_sub(amount, Ordering::SeqCst) - amount;
        // Near the limit, wake one waiter per finished write, so that it reuses the freed buffers. Waking all waiters would make each
        // allocate new memory.
        if remaining <= self.limit / 2 {
            self.below_limit.notify_waiters();
        } else if remaining <= self.limit {
            self.below_limit.notify_one();
        }
    }

    fn is_over_limit(&self) -> bool {
        self.amount.load(Ordering::SeqCst) > self.limit
    }

    async fn wait_if_over_limit(&self) {
        let below_limit = self.below_limit.notified();
        if self.is_over_limit() {
            below_limit.await;
        }
    }
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self {
            units: Arc::new(Semaphore::new(TOTAL_UNITS)),
            prefetch_units: Arc::new(Semaphore::new(PREFETCH_UNITS)),
            backlog_bytes: BacklogGauge::new(MAX_BACKLOG_BYTES),
            backlog_bodies: BacklogGauge::new(MAX_BACKLOG_BODIES),
            max_wait: RESERVE_TIMEOUT,
            timed_out_at: Mutex::default(),
        }
    }
}

impl MemoryBudget {
    /// Reserves memory for storing a response of `len` bytes, or the per-response maximum if `len` is `None`. Hold the permit until the
    /// response is stored. Returns `None` if the budget is exhausted, in which case the response must not be stored.
    pub(crate) async fn reserve(&self, len: Option<u64>) -> Option<OwnedSemaphorePermit> {
        // The byte limit applies only to long responses. Short ones take little disk time, and should not wait behind long ones.
        let is_long = len.is_none_or(|len| len >= UNIT_BYTES);
        let backlog = if is_long && self.backlog_bytes.is_over_limit() {
            &self.backlog_bytes
        } else {
            &self.backlog_bodies
        };
        if backlog.is_over_limit() && self.may_wait() {
            // Wait less for the backlog than for memory. After this timeout the response can still be stored, and merely uses more memory.
            drop(
                Box::pin(tokio::time::timeout(self.max_wait / 4, backlog.wait_if_over_limit()))
                    .await,
            );
        }
        let units = units_for(len);
        match self.try_reserve(units) {
            None if self.may_wait() => self.wait_for_units(units).await,
            permit => permit,
        }
    }

    /// Reserves the initial memory for storing a response, or returns `None` if the budget is exhausted. If `len` is unknown, covers only
    /// the first [`UNIT_BYTES`], because many streams never send more.
    pub(crate) async fn reserve_initial(&self, len: Option<u64>) -> Option<OwnedSemaphorePermit> {
        self.reserve(len.or(Some(UNIT_BYTES - 1))).await
    }

    /// Reserves memory to buffer a prefetched slice of `len` bytes. Returns `None` if the prefetch budget is exhausted, and the slice is
    /// then read back from disk.
    pub(crate) fn reserve_prefetch(&self, len: u64) -> Option<OwnedSemaphorePermit> {
        let units = len.div_ceil(UNIT_BYTES).try_into().ok()?;
        self.prefetch_units.clone().try_acquire_many_owned(units).ok()
    }

    /// Adds a received body of `len` bytes to the disk write backlog until the guard is dropped. Shutdown waits for the backlog to drain.
    pub(crate) fn add_to_backlog(&self, len: u64) -> WriteBacklogGuard<'_> {
        // Count at most 1 MiB, because the earlier parts of a long body are already on disk.
        let bytes = len.min(1 << 20);
        self.backlog_bytes.add(bytes);
        self.backlog_bodies.add(1);
        WriteBacklogGuard { budget: self, bytes }
    }

    /// Waits until the disk write backlog is empty. Also waits up to [`LAST_BYTES_WAIT`] for bodies that are still arriving.
    pub(crate) async fn wait_for_pending_writes(&self) {
        let started_at = tokio::time::Instant::now();
        while self.backlog_bodies.amount.load(Ordering::SeqCst) > 0
            || self.units.available_permits() < TOTAL_UNITS
                && started_at.elapsed() < LAST_BYTES_WAIT
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn try_reserve(&self, units: u32) -> Option<OwnedSemaphorePermit> {
        self.units.clone().try_acquire_many_owned(units).ok()
    }

    fn may_wait(&self) -> bool {
        self.timed_out_at
            .lock()
            .is_none_or(|timed_out_at| timed_out_at.elapsed() >= FAIL_FAST_PERIOD)
    }

    /// Polls until `units` of memory are free, or returns `None` on timeout. Avoids the semaphore's FIFO queue, where one large reservation
    /// would block smaller ones that fit.
    async fn wait_for_units(&self, units: u32) -> Option<OwnedSemaphorePermit> {
        let started_at = Instant::now();
        while started_at.elapsed() < self.max_wait {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(permit) = self.try_reserve(units) {
                return Some(permit);
            }
        }
        *self.timed_out_at.lock() = Some(Instant::now());
        None
    }
}

/// Returns the memory units needed for a response of `len` bytes. The length is doubled, because hyper may buffer the same bytes.
fn units_for(len: Option<u64>) -> u32 {
    let units = len.map(|len| (2 * len.div_ceil(UNIT_BYTES)).max(1));
    units
        .and_then(|units| u32::try_from(units).ok())
        .unwrap_or(MAX_UNITS_PER_RESPONSE)
        .min(MAX_UNITS_PER_RESPONSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn filled(budget: &MemoryBudget) -> Vec<OwnedSemaphorePermit> {
        let mut taken = Vec::new();
        for _ in 0..TOTAL_UNITS / MAX_UNITS_PER_RESPONSE as usize {
            taken.push(budget.reserve(None).await.expect("memory"));
        }
        taken
    }

    #[tokio::test]
    async fn a_response_waits_until_another_one_is_stored() {
        let budget = MemoryBudget { max_wait: Duration::from_hours(1), ..MemoryBudget::default() };
        let mut taken = filled(&budget).await;
        let next = budget.reserve(Some(1 << 30));
        let mut next = std::pin::pin!(next);
        assert!(futures_util::poll!(&mut next).is_pending());
        taken.pop();
        assert!(next.await.is_some());
    }

    #[tokio::test]
    async fn after_a_timeout_the_next_response_does_not_wait() {
        let mut budget = MemoryBudget { max_wait: Duration::ZERO, ..MemoryBudget::default() };
        let taken = filled(&budget).await;
        assert!(budget.reserve(None).await.is_none());
        budget.max_wait = Duration::from_hours(1);
        let next = budget.reserve(Some(1));
        let mut next = std::pin::pin!(next);
        assert!(matches!(futures_util::poll!(&mut next), std::task::Poll::Ready(None)));
        drop(taken);
    }

    #[tokio::test]
    async fn a_stop_waits_for_the_backlog_and_for_responses_before_it() {
        let budget = MemoryBudget::default();
        let is_finished =
            || futures_util::FutureExt::now_or_never(budget.wait_for_pending_writes()).is_some();
        let memory = budget.reserve(Some(1)).await;
        assert!(!is_finished());
        let backlog = budget.add_to_backlog(1);
        drop(memory);
        assert!(!is_finished());
        drop(backlog);
        assert!(is_finished());
    }

    #[test]
    fn slices_that_wait_for_their_readers_have_a_limit_of_their_own() {
        let budget = MemoryBudget::default();
        let kept: Vec<_> = std::iter::from_fn(|| budget.reserve_prefetch(8 << 20)).collect();
        assert_eq!((kept.len(), budget.units.available_permits()), (8, TOTAL_UNITS));
    }

    #[tokio::test]
    async fn only_long_responses_wait_for_a_device_that_is_behind() {
        let budget = MemoryBudget { max_wait: Duration::from_hours(1), ..MemoryBudget::default() };
        let mut backlog: Vec<_> = (0..9).map(|_| budget.add_to_backlog(1 << 30)).collect();
        let mut long = std::pin::pin!(budget.reserve(Some(1 << 20)));
        assert!(futures_util::poll!(&mut long).is_pending());
        assert!(budget.reserve(Some(1000)).await.is_some());
        backlog.pop();
        assert!(long.await.is_some());
    }

    #[tokio::test]
    async fn each_stored_response_admits_one_until_the_device_has_caught_up() {
        let budget = MemoryBudget { max_wait: Duration::from_hours(1), ..MemoryBudget::default() };
        let max_mib = MAX_BACKLOG_BYTES >> 20;
        let mut backlog: Vec<_> = (0..=max_mib).map(|_| budget.add_to_backlog(1 << 20)).collect();
        let mut waiting: Vec<_> =
            (0..32).map(|_| Box::pin(budget.reserve(Some(1 << 20)))).collect();
        let mut still_waiting = || {
            waiting.retain_mut(|take| futures_util::FutureExt::now_or_never(take).is_none());
            waiting.len()
        };
        assert_eq!(still_waiting(), 32);
        backlog.pop();
        assert_eq!(still_waiting(), 31);
        backlog.truncate(backlog.len() / 2);
        assert_eq!(still_waiting(), 0);
    }

    #[tokio::test]
    async fn short_responses_wait_while_too_many_are_not_stored_yet() {
        let budget = MemoryBudget { max_wait: Duration::from_hours(1), ..MemoryBudget::default() };
        let mut backlog: Vec<_> =
            (0..=MAX_BACKLOG_BODIES).map(|_| budget.add_to_backlog(1)).collect();
        let mut short = std::pin::pin!(budget.reserve(Some(1)));
        assert!(futures_util::poll!(&mut short).is_pending());
        backlog.pop();
        assert!(short.await.is_some());
    }

    #[tokio::test]
    async fn a_device_that_stays_behind_keeps_no_response_from_being_stored() {
        let budget = MemoryBudget { max_wait: Duration::ZERO, ..MemoryBudget::default() };
        let _backlog: Vec<_> = (0..17).map(|_| budget.add_to_backlog(1 << 20)).collect();
        assert!(budget.reserve(None).await.is_some());
    }
}
