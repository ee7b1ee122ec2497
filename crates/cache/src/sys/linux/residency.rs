//! System calls that tell whether a send will wait for the disk (`mincore`), and whether it did (`getrusage`), and that keep pages
//! in memory (`mlock`).
use std::io;
use std::ops::Range;

use crate::sys::memory::page_bytes;

/// Maximum number of pages checked per `mincore` call. The check stops after the first batch with a missing page.
const PAGES_AT_ONCE: usize = 128;

/// Whether every page that a slice of a mapping touches is in memory; `None` if the call fails. Does not read the slice.
///
/// Uses `mincore`, because the faster `cachestat` also counts pages that are still being read. The process needs write permission on the
/// file, or `mincore` reports every page as resident.
pub(crate) fn is_resident(mapped: &[u8]) -> Option<bool> {
    let page = page_bytes();
    let before = mapped.as_ptr() as usize % page;
    let mut at = mapped.as_ptr().wrapping_sub(before).cast_mut().cast::<libc::c_void>();
    let mut left = before + mapped.len();
    let mut pages = [0u8; PAGES_AT_ONCE];
    while left > 0 {
        let len = left.min(PAGES_AT_ONCE * page);
        // SAFETY: mincore(2): "addr" is a multiple of the page size; "vec" holds a byte for each page of "length"; what
        // is not mapped gives ENOMEM. The memory itself is not touched.
        let result = unsafe { libc::mincore(at, len, pages.as_mut_ptr()) };
        if result != 0 {
            return None;
        }
        // "The least significant bit of each byte will be set if the corresponding page is currently resident."
        if pages.iter().take(len.div_ceil(page)).any(|state| state & 1 == 0) {
            return Some(false);
        }
        at = at.wrapping_byte_add(len);
        left -= len;
    }
    Some(true)
}

/// Marks the pages of `mapped` as cold (`MADV_COLD`), so that the kernel reclaims them sooner. Does nothing before Linux 5.4.
pub(crate) fn forget_use(mapped: &[u8]) {
    let before = mapped.as_ptr() as usize % page_bytes();
    let at = mapped.as_ptr().wrapping_sub(before).cast_mut().cast::<libc::c_void>();
    // SAFETY: madvise(2): MADV_COLD makes the pages "a more probable reclaim target" and is "nondestructive"; what is not
    // mapped gives ENOMEM. "addr" is a multiple of the page size.
    unsafe { libc::madvise(at, before + mapped.len(), libc::MADV_COLD) };
}

/// Locks an address range in memory with `mlock`. The range must start at a page boundary.
pub(crate) fn lock(addresses: &Range<usize>) -> io::Result<()> {
    let start = std::ptr::without_provenance::<libc::c_void>(addresses.start);
    // SAFETY: mlock(2): pages in the "address range" "are guaranteed to be resident in RAM"; what is not mapped gives ENOMEM.
    // Neither the mappings nor the bytes of any address change.
    let result = unsafe { libc::mlock(start, addresses.len()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Reverts [`lock`].
pub(crate) fn unlock(addresses: &Range<usize>) {
    let start = std::ptr::without_provenance::<libc::c_void>(addresses.start);
    // SAFETY: munlock(2): afterwards the pages "can be moved to external swap space again"; as for mlock otherwise.
    unsafe { libc::munlock(start, addresses.len()) };
}

/// Returns a counter of the calling thread's disk reads: sectors read plus major page faults. Useful only for detecting an increase.
pub(crate) fn thread_reads() -> u64 {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: getrusage(2) fills the structure that "usage" points to.
    unsafe { libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr()) };
    // SAFETY: the structure consists of integers, for which all zeros are valid too, should the call have failed.
    let usage = unsafe { usage.assume_init() };
    u64::try_from(usage.ru_inblock.saturating_add(usage.ru_majflt)).unwrap_or(0)
}

/// Monotonic time of the last timer tick, in milliseconds: up to 10 ms old, but cheaper than the exact time.
pub(crate) fn tick_ms() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: clock_gettime(2) fills the structure that "tp" points to.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, &raw mut now) };
    let seconds = u64::try_from(now.tv_sec);
    let nanos = u64::try_from(now.tv_nsec);
    seconds.unwrap_or(0) * 1000 + nanos.unwrap_or(0) / 1_000_000
}
