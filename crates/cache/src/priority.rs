//! Which threads run first when the processors are busy.
use std::io;
use std::time::Duration;

/// The shortest time slice that Linux has. A thread that asks for it is served sooner when it wakes.
const SHORT: Duration = Duration::from_micros(100);

/// A time slice that is longer than [`SHORT`]: Linux takes the processor from a running thread at once only for one that asked for
/// a shorter slice than it did. Otherwise the waking thread may wait for the next timer tick, up to 10 ms.
const LONGER: Duration = Duration::from_millis(1);

const _: () = assert!(LONGER.as_nanos() > SHORT.as_nanos());

/// Nice levels by which disk threads yield. Beside a busy thread they keep a quarter of a processor. With much less, a node that is
/// short of processor time would take its disk for stalled.
const NICER: i32 = 5;

/// Asks the system to let the calling thread run soon after it wakes, and for a short time then. For threads that answer
/// requests: those that read the disk for others wait until they are done.
///
/// Linux 6.12 and later heed it; elsewhere it does nothing.
///
/// # Errors
/// Nothing has changed if the system refuses.
pub fn run_promptly() -> io::Result<()> {
    crate::sys::schedule::set_share(SHORT, 0)
}

/// Undoes [`run_promptly`] for a thread that has inherited it, so that threads that answer requests can take the processor from it.
#[doc(hidden)]
pub fn run_in_long_slices() {
    if let Err(error) = crate::sys::schedule::set_share(LONGER, 0) {
        tracing::debug!(%error, "a thread keeps its short time slice");
    }
}

/// Lets other threads run before the calling one, which reads and writes the disk: mapping and copying pages takes processor time
/// that answers from memory would wait for.
pub(crate) fn run_after_others() {
    if let Err(error) = crate::sys::schedule::set_share(LONGER, NICER) {
        tracing::debug!(%error, "the priority of a disk thread could not be lowered");
    }
}
