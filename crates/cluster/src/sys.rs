//! The code that differs between systems.
use std::fs::File;
use std::io;
use std::path::Path;

use rustix::time::ClockId;

/// The clock for leases. It keeps running during system suspend, because a lease must expire even while its holder is suspended.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// The clock for leases outside Linux and Android. A lease must expire even during system suspend. This clock includes suspended time on
/// macOS, and servers on other systems are assumed never to suspend.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Fills a file with zeros using direct I/O, so that log writes never wait for the zeros to be flushed from the page cache. Returns `false`
/// if the file system does not support direct I/O.
#[cfg(target_os = "linux")]
pub(crate) fn zero_past_cache(path: &Path, len: u64) -> io::Result<bool> {
    use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

    use rustix::io::Errno;

    const STEP: usize = 1 << 20;
    /// A page-aligned buffer, as direct I/O requires.
    #[repr(align(4096))]
    struct Block([u8; STEP]);
    static BLOCK: Block = Block([0; STEP]);

    let is_unsupported = |error: &io::Error| {
        let unsupported_codes = [Errno::INVAL, Errno::OPNOTSUPP, Errno::NOSYS];
        error
            .raw_os_error()
            .is_some_and(|code| unsupported_codes.map(Errno::raw_os_error).contains(&code))
    };
    let direct_flag = i32::try_from(rustix::fs::OFlags::DIRECT.bits()).unwrap_or(0);
    let file = match File::options().write(true).custom_flags(direct_flag).open(path) {
        Ok(file) => file,
        Err(error) if is_unsupported(&error) => return Ok(false),
        Err(error) => return Err(error),
    };
    let mut offset = 0;
    while offset < len {
        let chunk_len = usize::try_from(len - offset).unwrap_or(STEP).min(STEP);
        match file.write_at(&BLOCK.0[..chunk_len], offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => offset += written as u64,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if is_unsupported(&error) => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

#[cfg(not(target_os = "linux"))]
#[expect(clippy::unnecessary_wraps, reason = "the signature is that for Linux")]
pub(crate) fn zero_past_cache(_path: &Path, _len: u64) -> io::Result<bool> {
    Ok(false)
}

/// Drops a file from the page cache. This is advice to the system, so a failure does no harm.
#[cfg(target_os = "linux")]
pub(crate) fn drop_cached_pages(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn drop_cached_pages(_: &File) {}
