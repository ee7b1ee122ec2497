//! Queries the page and RAM sizes, and reserves, commits and releases memory.
use std::io;
use std::sync::OnceLock;

use memmap2::{MmapOptions, MmapRaw, UncheckedAdvice};

/// Bytes in a page of memory.
pub(crate) fn page_bytes() -> usize {
    static PAGE: OnceLock<usize> = OnceLock::new();
    *PAGE.get_or_init(|| configured(libc::_SC_PAGESIZE).unwrap_or(4096))
}

/// Bytes of the machine's memory.
pub(crate) fn memory_bytes() -> usize {
    configured(libc::_SC_PHYS_PAGES).map_or(1 << 30, |pages| pages.saturating_mul(page_bytes()))
}

fn configured(name: libc::c_int) -> Option<usize> {
    // SAFETY: sysconf(3) takes any number; one that it does not know gives -1.
    let value = unsafe { libc::sysconf(name) };
    usize::try_from(value).ok().filter(|value| *value > 0)
}

/// A range of addresses, whose pages take memory only between [`commit`] and [`discard`].
pub(crate) type ReservedAddresses = MmapRaw;

pub(crate) fn reserve(len: usize) -> io::Result<ReservedAddresses> {
    MmapOptions::new().len(len).no_reserve_swap().map_anon().map(MmapRaw::from)
}

/// Commits memory for a reserved range. Always returns `true` on Unix, where pages are allocated on first use.
pub(crate) fn commit(_: &ReservedAddresses, _offset: usize, _len: usize) -> bool {
    true
}

/// Gives the pages of a range of an anonymous mapping back to the system.
///
/// # Safety
/// The range lies in the mapping, and nothing refers to it. It is committed again before its next use.
pub(crate) unsafe fn discard(map: &ReservedAddresses, offset: usize, len: usize) -> io::Result<()> {
    // SAFETY: madvise(2): the bytes of the range may become zeros, and the caller does not rely on them.
    unsafe { map.unchecked_advise_range(UncheckedAdvice::DontNeed, offset, len) }
}
