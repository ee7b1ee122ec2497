//! Which threads run first when the processors are busy.
use std::io;
use std::time::Duration;

/// The minimum scheduler time slice on Linux. A thread that requests it is scheduled sooner after waking.
const MIN_TIME_SLICE: Duration = Duration::from_micros(100);

/// The time slice for background threads. It exceeds [`MIN_TIME_SLICE`] because Linux lets a waking thread preempt immediately only if its
/// slice is shorter than the running thread's. Otherwise the waking thread may wait up to 10 ms for a timer tick.
const BACKGROUND_TIME_SLICE: Duration = Duration::from_millis(1);

const _: () = assert!(BACKGROUND_TIME_SLICE.as_nanos() > MIN_TIME_SLICE.as_nanos());

/// How much the nice value of disk threads is raised. They still get a quarter of a CPU next to a busy thread. With much less, a
/// CPU-starved node would mistake its disk for stalled.
const NICE_INCREMENT: i32 = 5;

/// Requests a short time slice for the calling thread, so that the thread is scheduled soon after it wakes. Use this for request handlers,
/// so that they preempt the disk threads.
///
/// This takes effect only on Linux 6.12 and later.
///
/// # Errors
/// Nothing has changed if the system refuses.
pub fn run_promptly() -> io::Result<()> {
    crate::sys::schedule::set_share(MIN_TIME_SLICE, 0)
}

/// Gives the calling thread a longer scheduler time slice, so that request handlers can preempt it. Undoes a [`run_promptly`] inherited
/// from the parent thread.
#[doc(hidden)]
pub fn use_long_time_slice() {
    if let Err(error) = crate::sys::schedule::set_share(BACKGROUND_TIME_SLICE, 0) {
        tracing::debug!(%error, "a thread keeps its short time slice");
    }
}

/// Lowers the priority of the calling disk thread, so that its page mapping and copying does not delay responses served from memory.
pub(crate) fn lower_thread_priority() {
    if let Err(error) = crate::sys::schedule::set_share(BACKGROUND_TIME_SLICE, NICE_INCREMENT) {
        tracing::debug!(%error, "the priority of a disk thread could not be lowered");
    }
}
