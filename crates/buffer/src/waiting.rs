//! Threads that wait until a buffer returns.
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::sync::{AtomicUsize, Ordering};

#[derive(Debug, Default)]
pub(crate) struct WaitQueue {
    threads: AtomicUsize,
    lock: Mutex<()>,
    came_back: Condvar,
}

impl WaitQueue {
    /// Calls `attempt` until it succeeds or the timeout expires. Between attempts, waits for a buffer to return to the pool. A returning
    /// buffer wakes all waiting threads, because the threads need different sizes, and one large buffer may free enough memory for several
    /// threads.
    pub(crate) fn wait_until<T>(
        &self,
        at_most: Duration,
        mut attempt: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let deadline = Instant::now().checked_add(at_most);
        // To avoid a lost wakeup, register as a waiter before the first attempt, and hold the lock until the wait. A thread that returns a
        // buffer after the attempt then sees the waiter, and cannot notify before this thread is waiting.
        self.threads.fetch_add(1, Ordering::SeqCst);
        let mut guard = self.lock.lock();
        let result = loop {
            if let Some(result) = attempt() {
                break Some(result);
            }
            match deadline {
                Some(deadline) => {
                    if self.came_back.wait_until(&mut guard, deadline).timed_out() {
                        break attempt();
                    }
                }
                None => self.came_back.wait(&mut guard),
            }
        };
        drop(guard);
        self.threads.fetch_sub(1, Ordering::SeqCst);
        result
    }

    /// Wakes the waiting threads after a buffer returned.
    pub(crate) fn wake(&self) {
        if self.threads.load(Ordering::SeqCst) > 0 {
            drop(self.lock.lock());
            self.came_back.notify_all();
        }
    }
}
