//! The clock against which leases expire.
use rustix::time::clock_gettime;

use super::BootTime;
use crate::sys::BOOT_CLOCK;

/// Returns the time since boot, including time spent suspended. Reads the clock through the vDSO, without a system call.
///
/// The clock stops while a hypervisor pauses the virtual machine, unless the host corrects it. This is the only kind of pause after which a
/// node can mistake an expired lease for a valid one.
pub fn boot_clock() -> BootTime {
    let now = clock_gettime(BOOT_CLOCK);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanoseconds = u64::try_from(now.tv_nsec).unwrap_or(0);
    BootTime(seconds.saturating_mul(1_000_000_000).saturating_add(nanoseconds))
}
