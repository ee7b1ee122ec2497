//! Waits for conditions that have no event of their own, such as the state of another process.
use std::time::{Duration, Instant};

/// How long a test waits before it fails: much longer than anything takes, even on a busy machine.
pub const PATIENCE: Duration = Duration::from_mins(1);
/// How long a test waits for one event, such as a response. It is below a node's default `send_timeout` and `idle_timeout`, so that
/// neither passes for the event.
pub const EVENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two checks grows with the wait, because a check may cost several requests or a process.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// Blocks until `holds` returns `true`. Panics after [`PATIENCE`] with `what` it waited for.
pub fn wait_until(what: &str, holds: impl FnMut() -> bool) {
    assert!(holds_within(PATIENCE, holds), "waited {PATIENCE:?} for: {what}");
}

/// Blocks until `holds` returns `true`. Returns whether it did so in time.
pub fn holds_within(timeout: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !holds() {
        let waited = began.elapsed();
        if waited > timeout {
            return false;
        }
        // Pause: the condition belongs to another thread or process, which gets the processor meanwhile.
        std::thread::sleep((waited / 10).clamp(FIRST_PAUSE, LONGEST_PAUSE));
    }
    true
}

/// Waits for an event. Panics after [`EVENT_TIMEOUT`].
#[cfg(feature = "tokio")]
pub async fn within<F: Future>(event: F) -> F::Output {
    tokio::time::timeout(EVENT_TIMEOUT, event).await.expect("the event did not come")
}

/// As [`wait_until`], in a task.
#[cfg(feature = "tokio")]
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "waited {PATIENCE:?} for: {what}");
        // Pause: the condition belongs to another task.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
