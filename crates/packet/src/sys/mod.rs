//! System calls and vector instructions: the only place in this crate with unsafe code. Each function is safe to call with any arguments.
#[cfg(target_os = "linux")]
pub(crate) mod address;
#[cfg(all(target_os = "linux", feature = "xdp"))]
mod bpf;
pub(crate) mod message;
#[cfg(target_os = "linux")]
pub(crate) mod mmsg;
#[cfg(not(target_os = "linux"))]
pub(crate) mod no_mmsg;
#[cfg(target_os = "linux")]
pub(crate) mod ring;
pub(crate) mod simd;
#[cfg(unix)]
pub(crate) mod sockopt;
#[cfg(target_os = "linux")]
pub(crate) mod tun;
pub(crate) mod udp;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;
#[cfg(all(target_os = "linux", feature = "xdp"))]
pub(crate) mod xsk;

use std::ffi::c_int;
use std::io;
use std::time::Duration;

#[cfg(not(target_os = "linux"))]
pub(crate) use no_mmsg as mmsg;

/// Converts a system call's return value to a count, or to the OS error if it is -1.
fn check(answer: c_int) -> io::Result<usize> {
    usize::try_from(answer).map_err(|_| io::Error::last_os_error())
}

/// Converts a timeout to milliseconds for `poll`, with -1 (no timeout) for `None`. Rounds up, because a timeout rounded down to 0 would
/// make the caller spin.
fn timeout_ms(at_most: Option<Duration>) -> c_int {
    at_most
        .map_or(-1, |left| c_int::try_from(left.as_micros().div_ceil(1000)).unwrap_or(c_int::MAX))
}
