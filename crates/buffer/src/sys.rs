//! The code that differs between systems: only Linux is asked for huge pages.
use memmap2::{MmapMut, MmapOptions};

const HUGE_PAGE_BITS: u8 = 21;

/// Maps at least `len` bytes of reserved huge pages, if there are that many.
pub(crate) fn map_huge_pages(len: usize) -> Option<MmapMut> {
    if cfg!(not(target_os = "linux")) {
        return None;
    }
    let rounded = len.checked_next_multiple_of(1 << HUGE_PAGE_BITS)?;
    MmapOptions::new().len(rounded).huge(Some(HUGE_PAGE_BITS)).map_anon().ok()
}

/// Asks for transparent huge pages. Returns whether the system accepts the advice.
#[cfg(target_os = "linux")]
pub(crate) fn advise_huge_pages(memory: &MmapMut) -> bool {
    memory.advise(memmap2::Advice::HugePage).is_ok()
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn advise_huge_pages(_: &MmapMut) -> bool {
    false
}
