//! The clock of the lease.
use rustix::time::clock_gettime;

use super::BootTime;
use crate::sys::BOOT_CLOCK;

/// The time since the machine was started, its sleep included. Reads a page that the kernel shares, no system call.
///
/// A virtual machine that is stopped from outside and continued does not see the time between, unless its host corrects the clock. This is
/// the only kind of pause that makes a lease unsafe.
pub fn boot_clock() -> BootTime {
    let now = clock_gettime(BOOT_CLOCK);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanoseconds = u64::try_from(now.tv_nsec).unwrap_or(0);
    BootTime(seconds.saturating_mul(1_000_000_000).saturating_add(nanoseconds))
}
