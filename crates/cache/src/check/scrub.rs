//! The scrubber: verifies stored bytes in the background at a limited rate, to find damage before a reader does.
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::list::iter::ObjectIter;
use crate::read::ReadContext;

/// A stop signal for the scrubber thread, which also interrupts the thread's sleep.
#[derive(Debug, Default)]
pub(crate) struct ScrubControl {
    is_stopped: Mutex<bool>,
    changed: Condvar,
}

/// How long the scrubber sleeps before each scan of all objects.
const SCAN_DELAY: Duration = Duration::from_mins(1);

impl ScrubControl {
    pub(crate) fn stop(&self) {
        *self.is_stopped.lock() = true;
        self.changed.notify_all();
    }

    /// Sleeps for `duration` or until stopped. Returns `false` if the scrubber must stop.
    fn sleep(&self, duration: Duration) -> bool {
        let mut is_stopped = self.is_stopped.lock();
        if !*is_stopped && !duration.is_zero() {
            self.changed.wait_for(&mut is_stopped, duration);
        }
        !*is_stopped
    }
}

/// Repeatedly verifies the checksums of all objects, at `rate` bytes per second. Returns after [`ScrubControl::stop`], or immediately if
/// `rate` is zero.
pub(crate) fn run(reads: &Arc<ReadContext>, control: &ScrubControl, rate: u64) {
    if rate == 0 {
        return;
    }
    while control.sleep(SCAN_DELAY) {
        let mut objects = ObjectIter::new(reads.clone(), 0);
        let started = Instant::now();
        let mut verified_bytes = 0u64;
        while let Some(object) = objects.next_pinned_blocking() {
            // This callback runs for each verified piece of the body, so the rate limit and a stop request take effect within a large
            // object. `verify_blocking` itself counts, logs and drops damaged objects.
            let mut should_continue = true;
            let mut on_progress = |bytes: u64| {
                verified_bytes += bytes;
                reads.catalog.counters.scrubbed_bytes.add(bytes);
                let target_elapsed = Duration::from_secs_f64(verified_bytes as f64 / rate as f64);
                should_continue = control.sleep(target_elapsed.saturating_sub(started.elapsed()));
                // Stop verifying this object if a writer needs its disk space, which cannot be reused while the scrubber reads it.
                should_continue && !object.is_revoked() && !reads.catalog.is_short_of_space()
            };
            drop(object.verify_blocking(&mut on_progress));
            if !should_continue {
                return;
            }
        }
    }
}
