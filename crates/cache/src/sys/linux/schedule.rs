//! How the system shares the processors among threads (`sched_setattr`).
use std::io;
use std::time::Duration;

/// Sets the calling thread's time slice, and raises its nice value by `nicer` (0 to 39). The slice takes effect on Linux 6.12 and later. A
/// thread with a non-default scheduling policy, such as real time, is left unchanged.
pub(crate) fn set_share(slice: Duration, nicer: i32) -> io::Result<()> {
    let mut share = share()?;
    if i32::try_from(share.sched_policy) != Ok(libc::SCHED_OTHER) {
        return Ok(());
    }
    share.sched_nice = share.sched_nice.saturating_add(nicer).min(19);
    share.sched_runtime = u64::try_from(slice.as_nanos()).unwrap_or(u64::MAX);
    // SAFETY: sched_setattr(2): thread 0 is the calling one; the structure holds its own size, and is only read.
    let result = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const share, 0) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The scheduling attributes of the calling thread.
fn share() -> io::Result<libc::sched_attr> {
    let size = u32::try_from(size_of::<libc::sched_attr>()).map_err(io::Error::other)?;
    let mut share = libc::sched_attr {
        size,
        sched_policy: 0,
        sched_flags: 0,
        sched_nice: 0,
        sched_priority: 0,
        sched_runtime: 0,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: sched_getattr(2): thread 0 is the calling one, and the system writes at most `size` bytes.
    let result = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut share, size, 0) };
    if result == 0 { Ok(share) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
#[cfg(not(miri))]
mod tests {
    use super::*;

    #[test]
    fn a_thread_gets_a_shorter_slice_and_becomes_nicer() {
        let slice = Duration::from_micros(300);
        let thread = std::thread::spawn(move || {
            let before = share().expect("read").sched_nice;
            set_share(slice, 0).expect("set");
            assert_eq!(share().expect("read").sched_nice, before);
            set_share(slice, 5).expect("set");
            let after = share().expect("read");
            assert_eq!(after.sched_nice, (before + 5).min(19));
            // Older kernels report a time slice of 0.
            assert!([0, 300_000].contains(&after.sched_runtime), "{}", after.sched_runtime);
        });
        thread.join().expect("the thread ends well");
    }
}
