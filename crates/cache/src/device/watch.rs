//! [`DiskWatch`]: detects a stalled disk from the age of its oldest pending operation.
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};

use crate::error::CacheError;

/// The minimum time to wait for a disk operation, even if the disk already counts as stalled. This gives reads a chance to finish on a
/// frozen file system, which blocks only writes.
const MIN_DISK_WAIT: Duration = Duration::from_millis(100);
/// A caller gives up after `QUEUE_TIMEOUT_FACTOR * timeout` even if the disk is making progress, because the I/O queue is then too long.
const QUEUE_TIMEOUT_FACTOR: u32 = 5;
/// Maximum time by which a [`RunningClock`] advances between two readings. Longer gaps are treated as pauses of the process.
const MAX_CLOCK_STEP: Duration = Duration::from_millis(300);

/// A clock that advances only while it is read regularly. It skips most of the time during which the process is stopped, the virtual
/// machine is paused or the thread is busy.
#[derive(Debug, Default)]
struct RunningClock {
    last_read: Option<Instant>,
    elapsed: Duration,
}

impl RunningClock {
    fn read(&mut self) -> Duration {
        let now = Instant::now();
        let step = self.last_read.replace(now).map(|last| now.duration_since(last));
        self.elapsed += step.unwrap_or_default().min(MAX_CLOCK_STEP);
        self.elapsed
    }
}

/// Detects a stalled disk by tracking the pending reads, writes and flushes of a cache file. Clones share the state.
///
/// The disk is *stalled* if a pending operation is older than the caller's timeout. Callers that arrive during a stall therefore give up
/// early. Operations age only while a caller waits or calls [`Self::tick`], so a paused process is not mistaken for a stall.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct DiskWatch(Arc<Mutex<PendingOperations>>);

#[derive(Debug, Default)]
struct PendingOperations {
    /// The start time of each pending operation, by sequence number. Bounded by the number of I/O threads and the `io_uring` queue depth.
    start_times: BTreeMap<u64, Duration>,
    next_id: u64,
    clock: RunningClock,
    /// The per-disk watches that this watch aggregates. Empty for the watch of a single disk.
    disk_watches: Vec<DiskWatch>,
}

/// A guard that counts an operation of the disk as unfinished until it is dropped.
#[derive(Debug)]
pub(crate) struct WatchedOperation {
    watch: DiskWatch,
    id: u64,
}

impl Drop for WatchedOperation {
    fn drop(&mut self) {
        self.watch.0.lock().start_times.remove(&self.id);
    }
}

/// The timer state that a caller passes to [`DiskWatch::poll_stalled`]. The timer starts at the first poll.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct DiskWait(Option<(RunningClock, Pin<Box<Sleep>>)>);

impl DiskWatch {
    pub(crate) fn begin(&self) -> WatchedOperation {
        let mut state = self.0.lock();
        let id = state.next_id;
        state.next_id += 1;
        let now = state.clock.read();
        state.start_times.insert(id, now);
        WatchedOperation { watch: self.clone(), id }
    }

    /// The age of the oldest unfinished operation.
    pub(crate) fn oldest_age(&self) -> Option<Duration> {
        let mut state = self.0.lock();
        let Some((_, &start_time)) = state.start_times.first_key_value() else {
            return state.disk_watches.iter().filter_map(Self::oldest_age).max();
        };
        Some(state.clock.read().saturating_sub(start_time))
    }

    /// Makes this watch aggregate the `disk_watches`. This watch must not track operations itself.
    pub(crate) fn aggregate(&self, disk_watches: Vec<Self>) {
        self.0.lock().disk_watches = disk_watches;
    }

    /// Advances the clock that measures pending operations, so that a stall is detected even while no caller waits. Call it four times a
    /// second.
    pub fn tick(&self) {
        let mut state = self.0.lock();
        state.clock.read();
        state.disk_watches.iter().for_each(Self::tick);
    }

    /// Whether an operation has been unfinished for `timeout`.
    pub fn is_stalled(&self, timeout: Duration) -> bool {
        self.oldest_age().is_some_and(|age| age >= timeout)
    }

    /// Awaits the future returned by `work`, and cancels it if the disk stalls for `timeout`. A change that is already queued may still
    /// take effect.
    ///
    /// # Errors
    /// [`CacheError::Stalled`], and those of the future.
    pub async fn limit<T, F: Future<Output = Result<T, CacheError>>>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> F,
    ) -> Result<T, CacheError> {
        // Create the future here, from a closure. A future passed as an argument would be stored twice in this function's state.
        let mut work = pin!(work());
        let mut wait = DiskWait::default();
        poll_fn(|cx| match work.as_mut().poll(cx) {
            Poll::Pending => {
                self.poll_stalled(&mut wait, timeout, cx).map(|()| Err(CacheError::Stalled))
            }
            done @ Poll::Ready(_) => done,
        })
        .await
    }

    /// Returns `Ready` once the disk counts as stalled, so that the caller should give up its wait.
    pub fn poll_stalled(
        &self,
        wait: &mut DiskWait,
        timeout: Duration,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let (wait_clock, timer) = wait.0.get_or_insert_with(|| {
            let clock = RunningClock { last_read: Some(Instant::now()), elapsed: Duration::ZERO };
            (clock, Box::pin(sleep(MIN_DISK_WAIT)))
        });
        loop {
            ready!(timer.as_mut().poll(cx));
            // Use the timer only for wakeups, and measure the wait in real time. Tests may advance the runtime's clock, but the disk's
            // threads do not follow that clock.
            let remaining =
                time_left(wait_clock.read(), self.oldest_age().unwrap_or_default(), timeout);
            if remaining.is_zero() {
                return Poll::Ready(());
            }
            timer.set(sleep(remaining.min(MIN_DISK_WAIT)));
        }
    }
}

/// Computes how much longer a caller should wait for the disk. `waited` is its wait so far, and `oldest_age` is the age of the oldest
/// pending operation. Zero means give up.
fn time_left(waited: Duration, oldest_age: Duration, timeout: Duration) -> Duration {
    let until_stalled =
        timeout.saturating_sub(oldest_age).max(MIN_DISK_WAIT.saturating_sub(waited));
    until_stalled.min((timeout * QUEUE_TIMEOUT_FACTOR).saturating_sub(waited))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn only_the_first_wait_for_a_stalled_disk_lasts_for_the_timeout() {
        let ms = Duration::from_millis;
        for (waited, oldest, left) in
            [(0, 0, 2000), (100, 1500, 500), (2000, 2000, 0), (0, 9000, 100), (9500, 0, 500)]
        {
            assert_eq!(time_left(ms(waited), ms(oldest), ms(2000)), ms(left), "{waited} {oldest}");
        }
    }

    #[test]
    fn a_pause_of_the_process_is_no_stall() {
        let watch = DiskWatch::default();
        let pause = Duration::from_secs(3);
        let _unfinished = watch.begin();
        watch.0.lock().clock.last_read = Instant::now().checked_sub(pause);
        assert_eq!(watch.oldest_age(), Some(MAX_CLOCK_STEP));
        assert!(!watch.is_stalled(Duration::from_secs(2)));
    }

    #[tokio::test]
    async fn an_unfinished_operation_ends_the_waits_until_it_is_finished() {
        let watch = DiskWatch::default();
        let timeout = MIN_DISK_WAIT;
        let stuck = watch.begin();
        let waited = watch.limit(timeout, pending::<Result<(), _>>).await;
        assert!(matches!(waited, Err(CacheError::Stalled)));
        drop(watch.begin());
        assert!(watch.is_stalled(timeout), "other operations that end change nothing");
        assert!(watch.limit(timeout, || ready(Ok(()))).await.is_ok());
        drop(stuck);
        assert!(!watch.is_stalled(timeout));
    }
}
