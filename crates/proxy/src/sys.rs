//! The code that differs between systems.
use std::fs::File;
use std::io;
use std::path::Path;

/// Opens `relative_path` relative to `folder`, without following symbolic links or leaving `folder`. Returns `None` if the OS cannot
/// enforce that.
#[cfg(target_os = "linux")]
pub(crate) fn open_beneath(folder: &Path, relative_path: &Path) -> io::Result<Option<File>> {
    use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
    use rustix::io::Errno;

    // `NONBLOCK` keeps the open from waiting for a writer if the path is a FIFO.
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    match openat2(File::open(folder)?, relative_path, flags, Mode::empty(), resolve) {
        Ok(file) => Ok(Some(file.into())),
        // `openat2` is unavailable, because the kernel is old or a sandbox blocks the call.
        Err(Errno::NOSYS | Errno::PERM) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(not(target_os = "linux"))]
#[expect(clippy::unnecessary_wraps, reason = "the signature is that for Linux")]
pub(crate) fn open_beneath(_folder: &Path, _inside: &Path) -> io::Result<Option<File>> {
    Ok(None)
}
