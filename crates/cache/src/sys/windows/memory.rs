//! The size of the memory, and giving pages back.
use std::io;

use memmap2::MmapRaw;
use windows_sys::Win32::System::Memory::{MEM_RESET, PAGE_READWRITE, VirtualAlloc};
use windows_sys::Win32::System::SystemInformation::{GlobalMemoryStatusEx, MEMORYSTATUSEX};

/// The same on all processors that Windows supports.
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

/// # Safety
/// The range lies in the mapping, and nothing refers to it. Each of its pages is written before it is read again.
pub(crate) unsafe fn discard(map: &MmapRaw, offset: usize, len: usize) -> io::Result<()> {
    let start = map.as_ptr().wrapping_add(offset).cast();
    // SAFETY: with MEM_RESET, the pages stay mapped, and each may lose its bytes until it is written again.
    let reset = unsafe { VirtualAlloc(start, len, MEM_RESET, PAGE_READWRITE) };
    if reset.is_null() { Err(io::Error::last_os_error()) } else { Ok(()) }
}
