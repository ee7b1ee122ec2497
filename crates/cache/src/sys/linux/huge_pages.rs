//! Which memory of this process may lie in transparent huge pages (`PR_SET_THP_DISABLE`).
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use memmap2::{Advice, MmapMut, MmapRaw};

use super::page_map::table_span;

/// `PR_THP_DISABLE_EXCEPT_ADVISED` of `linux/prctl.h`, since Linux 6.18.
const EXCEPT_ADVISED: libc::c_ulong = 1 << 1;

/// Whether [`only_where_advised`] has had to forbid all huge pages.
static IS_BANNED: AtomicBool = AtomicBool::new(false);

/// Restricts transparent huge pages to memory that requests them with `madvise`. If the kernel cannot do that, disables them for the whole
/// process. Does nothing if the process already has such a restriction.
pub(crate) fn only_where_advised() -> io::Result<()> {
    let unused: libc::c_ulong = 0;
    // SAFETY: PR_GET_THP_DISABLE(2const): all arguments are numbers, and the call changes no byte of memory.
    if unsafe { libc::prctl(libc::PR_GET_THP_DISABLE, unused, unused, unused, unused) } > 0 {
        return Ok(());
    }
    if disable(true, EXCEPT_ADVISED).is_err() && !is_the_default() {
        disable(true, 0)?;
        IS_BANNED.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Chooses the huge page advice for memory that is accounted in units of `piece_bytes`. Advises against huge pages larger than a unit,
/// because touching one unit would allocate a whole page (512 MiB on arm64 with 64 KiB base pages).
pub(super) fn advice_for(piece_bytes: usize) -> Advice {
    if table_span() <= piece_bytes { Advice::HugePage } else { Advice::NoHugePage }
}

/// Requests huge pages for the RAM cache's mapping, unless they are larger than `frame_bytes`, and excludes the mapping from core dumps.
pub(crate) fn advise_frames(map: &MmapRaw, frame_bytes: usize) {
    if cfg!(miri) {
        return;
    }
    for advice in [advice_for(frame_bytes), Advice::DontDump] {
        if let Err(error) = map.advise(advice) {
            tracing::debug!(%error, ?advice, "the system refuses an advice for frames");
        }
    }
}

/// Disables transparent huge pages for `map`. Errors are ignored, because kernels without huge pages reject the call.
pub(crate) fn avoid(map: &MmapMut) {
    let _refused = map.advise(Advice::NoHugePage);
}

/// Re-enables huge pages if [`only_where_advised`] had to disable them for the whole process. Without them, each 2 MiB frame of the RAM
/// cache costs 512 page faults. Re-enabling them lets the heap get huge pages too. Does nothing if a huge page is larger than the
/// allocation unit `piece_bytes`.
pub(crate) fn allow_advised(piece_bytes: usize) {
    if advice_for(piece_bytes) == Advice::HugePage
        && IS_BANNED.swap(false, Ordering::Relaxed)
        && let Err(error) = disable(false, 0)
    {
        tracing::debug!(%error, "frames get no huge pages");
    }
}

/// Whether the system's settings give huge pages, of any size, only to memory that asks for them.
fn is_the_default() -> bool {
    let says = |folder: &Path, mode| {
        fs::read_to_string(folder.join("enabled")).is_ok_and(|all| all.contains(mode))
    };
    let root = Path::new("/sys/kernel/mm/transparent_hugepage");
    let mut sizes = fs::read_dir(root).into_iter().flatten().flatten();
    says(root, "[madvise]") && !sizes.any(|size| says(&size.path(), "[always]"))
}

fn disable(is_disabled: bool, flags: libc::c_ulong) -> io::Result<()> {
    let value: libc::c_ulong = is_disabled.into();
    let unused: libc::c_ulong = 0;
    // SAFETY: PR_SET_THP_DISABLE(2const): all arguments are numbers, and the call changes no byte of memory.
    let result = unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, value, flags, unused, unused) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
#[cfg(not(miri))]
mod tests {
    use straightway_buffer::{HugePages, MappedBuffer};

    /// Whether `memory` is eligible for transparent huge pages, or `None` if `/proc/self/smaps` does not say.
    fn is_eligible(memory: &[u8]) -> Option<bool> {
        let all = std::fs::read_to_string("/proc/self/smaps").ok()?;
        let holds_it = |line: &str| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            let range =
                usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
            range.contains(&memory.as_ptr().addr()).then_some(())
        };
        let mut of_it = all.lines().skip_while(|line| holds_it(line).is_none());
        Some(of_it.find_map(|line| line.strip_prefix("THPeligible:"))?.trim() == "1")
    }

    #[test]
    fn pieces_that_are_smaller_than_a_huge_page_get_none() {
        let size_text =
            std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size");
        let huge =
            size_text.map_or(super::table_span(), |text| text.trim().parse().expect("bytes"));
        assert_eq!(super::advice_for(huge), super::Advice::HugePage);
        assert_eq!(super::advice_for(huge / 2), super::Advice::NoHugePage);
    }

    #[test]
    fn memory_gets_no_huge_pages_unless_it_asks() {
        let plain = MappedBuffer::new(8 << 20, HugePages::No).expect("memory");
        let advised = MappedBuffer::new(8 << 20, HugePages::Transparent).expect("memory");
        let before = is_eligible(&advised);
        super::only_where_advised().expect("set");
        assert_ne!(is_eligible(&plain), Some(true));
        if super::disable(true, super::EXCEPT_ADVISED).is_ok() {
            assert_eq!(is_eligible(&advised), before);
        }
    }
}
