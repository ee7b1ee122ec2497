//! Counts the bytes that are copied on data paths, to show how close they come to zero copy.
//!
//! Each thread adds to counters of its own, because a shared one would cost several times as much as a short copy.
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Why bytes were copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// A body was copied into the aligned buffer that is written to the disk.
    Ingest,
    /// A small object was read out of the cache file.
    SmallRead,
    /// Checksums were appended to a body.
    Checksums,
    /// An object was moved to another place on the disk.
    Relocate,
    /// An object was copied into a buffer so that it can be encrypted.
    Encrypt,
    /// Bytes were read from or written to a [`ZeroCopyBuffer`](crate::ZeroCopyBuffer), or were written to another buffer through
    /// `io::Write`.
    Cursor,
    /// Short messages were concatenated into one buffer that all their readers share.
    Gather,
}

const REASON_COUNT: usize = 7;
/// Maximum number of threads that have counters of their own at the same time.
const MAX_THREADS: usize = 256;

/// The counters of single threads. They are never reset, so the next thread continues where an ended one has stopped.
static OF_THREADS: [CopyCounters; MAX_THREADS] = [const { CopyCounters::new() }; MAX_THREADS];
/// The counters of the threads that have none of their own.
static SHARED: CopyCounters = CopyCounters::new();

thread_local! {
    /// This thread's counters. Has no destructor, which would add a check to every access.
    static OWN: Cell<Option<&'static CopyCounters>> = const { Cell::new(None) };
    static CLAIM: CounterClaim = CounterClaim::new();
}

/// Copied bytes by reason, in a cache line of their own.
#[repr(align(64))]
struct CopyCounters {
    bytes: [AtomicU64; REASON_COUNT],
    is_claimed: AtomicBool,
}

/// Reserves the counters in [`OWN`] until the thread ends.
struct CounterClaim;

/// Bytes copied in this process since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyStats {
    /// Bytes copied for [`Reason::Ingest`].
    pub ingest: u64,
    /// Bytes copied for [`Reason::SmallRead`].
    pub small_read: u64,
    /// Bytes copied for [`Reason::Checksums`].
    pub checksums: u64,
    /// Bytes copied for [`Reason::Relocate`].
    pub relocate: u64,
    /// Bytes copied for [`Reason::Encrypt`].
    pub encrypt: u64,
    /// Bytes copied for [`Reason::Cursor`].
    pub cursor: u64,
    /// Bytes copied for [`Reason::Gather`].
    pub gather: u64,
}

/// Copies as much of `src` as `dst` has room for, and counts the bytes. Returns their number.
///
/// ```
/// # use straightway_buffer::{Reason, copied, copy_counted};
/// let before = copied().ingest;
/// let mut room = [0; 4];
/// assert_eq!(copy_counted(&mut room, b"straight", Reason::Ingest), 4);
/// assert_eq!(copied().ingest - before, 4);
/// ```
#[inline]
pub fn copy_counted(dst: &mut [u8], src: &[u8], reason: Reason) -> usize {
    let len = dst.len().min(src.len());
    dst[..len].copy_from_slice(&src[..len]);
    count_copied(len, reason);
    len
}

/// Adds `len` bytes to the copy statistics under `reason`. Use it for copies made without `copy_counted`, for example by a system call.
#[inline]
pub fn count_copied(len: usize, reason: Reason) {
    match OWN.get() {
        Some(counters) => {
            // No other thread writes to this counter, so the addition need not be atomic.
            let bytes = &counters.bytes[reason as usize];
            bytes.store(bytes.load(Ordering::Relaxed).wrapping_add(len as u64), Ordering::Relaxed);
        }
        None => count_shared(len, reason),
    }
}

/// Counts a thread's first copy, and those of a thread that is ending or has found no free counters.
#[cold]
fn count_shared(len: usize, reason: Reason) {
    SHARED.bytes[reason as usize].fetch_add(len as u64, Ordering::Relaxed);
    CLAIM.try_with(|_| ()).unwrap_or_default();
}

/// Returns how many bytes this process has copied so far, by reason.
pub fn copied() -> CopyStats {
    let read = |reason: Reason| {
        let all = OF_THREADS.iter().chain([&SHARED]);
        all.map(|counters| counters.bytes[reason as usize].load(Ordering::Relaxed))
            .fold(0, u64::wrapping_add)
    };
    CopyStats {
        ingest: read(Reason::Ingest),
        small_read: read(Reason::SmallRead),
        checksums: read(Reason::Checksums),
        relocate: read(Reason::Relocate),
        encrypt: read(Reason::Encrypt),
        cursor: read(Reason::Cursor),
        gather: read(Reason::Gather),
    }
}

impl CopyCounters {
    const fn new() -> Self {
        Self {
            bytes: [const { AtomicU64::new(0) }; REASON_COUNT],
            is_claimed: AtomicBool::new(false),
        }
    }
}

impl CounterClaim {
    fn new() -> Self {
        // Acquire pairs with the Release in `drop`, so that this thread sees the last counts of the previous one.
        let try_claim = |counters: &&CopyCounters| {
            counters
                .is_claimed
                .compare_exchange(false, true, Ordering::Acquire, Ordering::Relaxed)
                .is_ok()
        };
        OWN.set(OF_THREADS.iter().find(try_claim));
        Self
    }
}

impl Drop for CounterClaim {
    fn drop(&mut self) {
        if let Some(counters) = OWN.take() {
            counters.is_claimed.store(false, Ordering::Release);
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::sync::Barrier;

    use super::*;

    /// No other test of this program uses this reason.
    const REASON: Reason = Reason::Relocate;

    struct CountsAtExit;

    impl Drop for CountsAtExit {
        fn drop(&mut self) {
            count_copied(1, REASON);
        }
    }

    thread_local! {
        static AT_EXIT: CountsAtExit = const { CountsAtExit };
    }

    #[test]
    #[cfg_attr(miri, ignore = "too many threads")]
    fn totals_include_running_ended_and_surplus_threads() {
        const THREADS: usize = MAX_THREADS + 8;
        let barrier = &Barrier::new(THREADS + 1);
        for _ in 0..2 {
            let before = copied().relocate;
            let count = || {
                AT_EXIT.with(|_| ());
                (0..1000).for_each(|_| count_copied(3, REASON));
                barrier.wait();
                barrier.wait();
                OWN.get().is_some()
            };
            let (while_running, owners) = std::thread::scope(|scope| {
                let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(count)).collect();
                barrier.wait();
                let while_running = copied().relocate - before;
                barrier.wait();
                let owners = threads.into_iter().map(|thread| thread.join().expect("ended"));
                (while_running, owners.filter(|is_owner| *is_owner).count())
            });
            assert_eq!(while_running, 3000 * THREADS as u64);
            assert_eq!(copied().relocate - before, 3001 * THREADS as u64);
            assert!((MAX_THREADS / 2..=MAX_THREADS).contains(&owners), "{owners}");
        }
    }
}
