//! The coarse clock of a network thread, and the pauses between the sweeps that advance it. A thread without connections sweeps rarely.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use straightway_cluster::timer::next_check;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

/// A network thread counts as idle after this long without a connection. The delay lets the sampler of the hottest-URL statistics notice
/// the quiet period, and return to counting every request.
const IDLE_AFTER_MS: u64 = 3000;
/// The interval between the sweeps (periodic timeout checks) of an idle thread. Without connections, a sweep only advances the sliding
/// window of the hottest-URL statistics.
const IDLE_SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The clock of one network thread.
#[derive(Debug)]
pub(super) struct ThreadClock {
    started: Instant,
    /// Milliseconds since the start, as of the last update. It starts at 1, because a stored timestamp of 0 means "never".
    pub(super) now_ms: Arc<AtomicU64>,
    resumed: Notify,
}

/// The result of a sweep, the periodic timeout check of a network thread's connections.
pub(super) struct SweepOutcome {
    pub(super) has_connections: bool,
    /// The delay until the next timeout check, derived from the shortest connection timeout.
    pub(super) interval: Duration,
}

impl ThreadClock {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            now_ms: Arc::new(AtomicU64::new(1)),
            resumed: Notify::new(),
        }
    }

    /// Updates the clock and returns its time. Only its own thread may call this, because the watchdog takes it as a sign of life.
    pub(super) fn advance(&self) -> u64 {
        let elapsed_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let now_ms = elapsed_ms.saturating_add(1);
        self.now_ms.store(now_ms, Ordering::Relaxed);
        now_ms
    }

    /// Ends an idle thread's long pause, so that it checks timeouts and advances its clock within the normal interval.
    pub(super) fn resume(&self) {
        self.resumed.notify_waiters();
    }

    /// Periodically advances the clock and calls `sweep` with its time. Never returns.
    pub(super) async fn run(&self, mut sweep: impl FnMut(u64) -> SweepOutcome) {
        let mut last_busy_ms = 0;
        loop {
            // Before the clock advances, so that a call from a thread that has read the new time is not missed.
            let resumed = self.resumed.notified();
            let now_ms = self.advance();
            let SweepOutcome { has_connections, interval } = sweep(now_ms);
            if has_connections {
                last_busy_ms = now_ms;
            }
            let is_idle = now_ms.saturating_sub(last_busy_ms) >= IDLE_AFTER_MS;
            if !is_idle || timeout_at(next_check(IDLE_SWEEP_INTERVAL), resumed).await.is_ok() {
                sleep_until(next_check(interval)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_thread_without_connections_sweeps_rarely_until_it_is_resumed() {
        let period = Duration::from_millis(250);
        let clock = ThreadClock::new();
        let sweeps = Cell::new(0_u32);
        let has_connections = Cell::new(false);
        let mut running = pin!(clock.run(|_| {
            sweeps.set(sweeps.get() + 1);
            SweepOutcome { has_connections: has_connections.get(), interval: period }
        }));
        assert!(timeout(period * 400, &mut running).await.is_err());
        assert!((30..40).contains(&sweeps.take()));

        has_connections.set(true);
        clock.resume();
        assert!(timeout(period * 40, &mut running).await.is_err());
        assert!(sweeps.take() >= 39);
    }
}
