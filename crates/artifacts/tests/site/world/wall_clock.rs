//! The time of day in this process: the real one, plus the simulated time that has passed, plus the error of a machine's clock.
//!
//! The product reads it with `SystemTime::now`, so this program replaces the C library's `clock_gettime`.
use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The number of clocks that can be wrong independently. The first one is always right.
const CLOCKS: usize = 16;

static SIMULATED_MS: AtomicI64 = AtomicI64::new(0);
static ERRORS_MS: [AtomicI64; CLOCKS] = [const { AtomicI64::new(0) }; CLOCKS];

thread_local! {
    static CLOCK_OF_THREAD: Cell<usize> = const { Cell::new(0) };
}

/// The clock of one machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WallClock(usize);

impl WallClock {
    /// The clock of the machine with this number, set right.
    pub(crate) fn of_machine(number: usize) -> Self {
        let clock = Self(1 + number % (CLOCKS - 1));
        clock.set_error(0);
        clock
    }

    pub(crate) fn set_error(self, error_ms: i64) {
        ERRORS_MS[self.0].store(error_ms, Ordering::Relaxed);
    }

    /// Has the calling thread read this clock from now on.
    pub(crate) fn use_on_this_thread(self) {
        CLOCK_OF_THREAD.set(self.0);
    }
}

/// For the threads of a cache, which belong to no runtime.
impl straightway_cache::Clock for WallClock {
    fn now_ms(&self) -> u64 {
        let before = CLOCK_OF_THREAD.replace(self.0);
        let now_ms = now_ms();
        CLOCK_OF_THREAD.set(before);
        now_ms
    }
}

/// Milliseconds since the Unix epoch, by the clock of this thread.
pub(crate) fn now_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).expect("a date after 1970");
    since_epoch.as_millis().try_into().expect("a date before the end of time")
}

/// The simulated time that has passed in this process.
pub(crate) fn simulated() -> Duration {
    Duration::from_millis(SIMULATED_MS.load(Ordering::Relaxed).unsigned_abs())
}

pub(super) fn advance(by: Duration) {
    SIMULATED_MS.fetch_add(by.as_millis().try_into().expect("a short time"), Ordering::Relaxed);
}

/// Takes the place of the function in the C library.
///
/// # Safety
/// `time` must be valid for writes, as clock_gettime(2) demands.
// SAFETY: it has the signature and the contract of the function that it replaces.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(
    clock: libc::clockid_t,
    time: *mut libc::timespec,
) -> libc::c_int {
    // SAFETY: the system call has the same contract.
    if unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } != 0 {
        return -1;
    }
    if clock == libc::CLOCK_REALTIME {
        // SAFETY: the caller vouches for the pointer, and the kernel has initialised the value.
        let time = unsafe { &mut *time };
        let error_ms = ERRORS_MS[CLOCK_OF_THREAD.get()].load(Ordering::Relaxed);
        let shift_ms = SIMULATED_MS.load(Ordering::Relaxed) + error_ms;
        let nanoseconds = time.tv_nsec + shift_ms.rem_euclid(1000) * 1_000_000;
        time.tv_sec += shift_ms.div_euclid(1000) + nanoseconds / 1_000_000_000;
        time.tv_nsec = nanoseconds % 1_000_000_000;
    }
    0
}
