//! Detects calls that waited for the disk although they should not.
use std::cell::Cell;

use crate::sys::residency::{thread_reads, tick_ms};

/// A sample of a thread's disk read counter, with the timer tick in which the sample was taken.
#[derive(Debug, Clone, Copy)]
struct DiskReadSample {
    tick_ms: u64,
    reads: u64,
}

thread_local! {
    static SEEN: Cell<DiskReadSample> = const { Cell::new(DiskReadSample { tick_ms: 0, reads: 0 }) };
}

impl DiskReadSample {
    fn now(tick_ms: u64) -> Self {
        let sample = Self { tick_ms, reads: thread_reads() };
        SEEN.set(sample);
        sample
    }
}

/// Runs `call`, and returns `(result, waited_for_disk)`. The flag is true if, during the call, the system timer ticked and the thread's
/// disk read counter rose.
///
/// To keep this cheap, the counter is read at most twice per tick (1 to 10 ms). A wait that starts and ends within one tick therefore goes
/// undetected.
pub(crate) fn detect_disk_wait<T>(call: impl FnOnce() -> T) -> (T, bool) {
    let started_ms = tick_ms();
    let mut baseline = SEEN.get();
    if baseline.tick_ms != started_ms {
        baseline = DiskReadSample::now(started_ms);
    }
    let result = call();
    let ended_ms = tick_ms();
    let waited_for_disk =
        ended_ms != started_ms && DiskReadSample::now(ended_ms).reads != baseline.reads;
    (result, waited_for_disk)
}

/// Resamples this thread's disk read counter, so that the intentional reads made so far are not reported as a stall.
pub(crate) fn reset_baseline() {
    DiskReadSample::now(tick_ms());
}

#[cfg(all(test, target_os = "linux", not(straightway_fallback)))]
mod tests {
    use straightway_testing::wait_until;

    use super::*;

    #[test]
    fn a_long_call_without_a_read_did_not_wait_for_the_disk() {
        let past_a_tick = || {
            let started_ms = tick_ms();
            while tick_ms() == started_ms {
                std::hint::spin_loop();
            }
        };
        // Retry, because paging in the test binary during the call would count as a disk read.
        wait_until("a call without a read", || !detect_disk_wait(past_a_tick).1);
    }
}
