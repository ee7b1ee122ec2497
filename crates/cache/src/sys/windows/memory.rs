//! Queries the page and RAM sizes, and reserves, commits and releases memory.
use std::io;
use std::ptr::null;

use windows_sys::Win32::System::Memory::{
    MEM_COMMIT, MEM_DECOMMIT, MEM_RELEASE, MEM_RESERVE, PAGE_READWRITE, VirtualAlloc, VirtualFree,
};
use windows_sys::Win32::System::SystemInformation::{GlobalMemoryStatusEx, MEMORYSTATUSEX};

/// Returns the memory page size in bytes, which is the same on all processors that Windows supports.
pub(crate) fn page_bytes() -> usize {
    4096
}

pub(crate) fn memory_bytes() -> usize {
    let len = u32::try_from(size_of::<MEMORYSTATUSEX>()).unwrap_or(0);
    let mut status = MEMORYSTATUSEX { dwLength: len, ..MEMORYSTATUSEX::default() };
    // SAFETY: GlobalMemoryStatusEx fills the structure, which states its own length.
    let is_known = unsafe { GlobalMemoryStatusEx(&raw mut status) } != 0;
    usize::try_from(status.ullTotalPhys).ok().filter(|_| is_known).unwrap_or(1 << 30)
}

/// Address space that is reserved but not committed. memmap2 is not used, because it would commit all pages up front.
#[derive(Debug)]
pub(crate) struct ReservedAddresses {
    start: *mut u8,
    len: usize,
}

// SAFETY: the addresses belong to the process, and any thread may release them.
unsafe impl Send for ReservedAddresses {}
// SAFETY: a shared reference gives only raw pointers.
unsafe impl Sync for ReservedAddresses {}

impl ReservedAddresses {
    pub(crate) fn as_ptr(&self) -> *const u8 {
        self.start
    }

    pub(crate) fn as_mut_ptr(&self) -> *mut u8 {
        self.start
    }
}

impl Drop for ReservedAddresses {
    fn drop(&mut self) {
        // SAFETY: VirtualAlloc has returned this address. With a length of zero, MEM_RELEASE frees the whole reservation.
        unsafe { VirtualFree(self.start.cast(), 0, MEM_RELEASE) };
    }
}

pub(crate) fn reserve(len: usize) -> io::Result<ReservedAddresses> {
    // SAFETY: without an address, VirtualAlloc chooses an unused range.
    let start = unsafe { VirtualAlloc(null(), len, MEM_RESERVE, PAGE_READWRITE) };
    if start.is_null() {
        return Err(io::Error::last_os_error());
    }
    Ok(ReservedAddresses { start: start.cast(), len })
}

pub(crate) fn commit(map: &ReservedAddresses, offset: usize, len: usize) -> bool {
    if offset.saturating_add(len) > map.len {
        return false;
    }
    let start = map.as_ptr().wrapping_add(offset).cast();
    // SAFETY: the range lies in the reservation. Pages that are committed already keep their bytes.
    let committed = unsafe { VirtualAlloc(start, len, MEM_COMMIT, PAGE_READWRITE) };
    !committed.is_null()
}

/// Gives the pages of a reserved range back to the system. The addresses stay reserved.
///
/// # Safety
/// The range lies in the reservation, and nothing refers to it. It is committed again before its next use.
pub(crate) unsafe fn discard(map: &ReservedAddresses, offset: usize, len: usize) -> io::Result<()> {
    let start = map.as_mut_ptr().wrapping_add(offset).cast();
    // SAFETY: with MEM_DECOMMIT, the addresses stay reserved, and the caller does not use their pages.
    let result = unsafe { VirtualFree(start, len, MEM_DECOMMIT) };
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
