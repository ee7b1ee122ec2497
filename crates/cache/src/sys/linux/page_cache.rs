//! Page cache helpers: direct I/O, cache-only reads, `fadvise` hints, and detection of other writers to a file.
use std::fs::{File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};
use rustix::fs::{Advice, OFlags, fadvise};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

/// Opens a file with `O_DIRECT`, if its file system allows that.
pub(crate) fn open_direct(path: &Path) -> io::Result<File> {
    let flags = i32::try_from(OFlags::DIRECT.bits()).map_err(io::Error::other)?;
    OpenOptions::new().read(true).write(true).custom_flags(flags).open(path)
}

/// Turns the kernel's read-ahead off for this descriptor.
pub(crate) fn stop_read_ahead(file: &File) {
    let _advice = fadvise(file, 0, None, Advice::Random);
}

/// Starts to read a range into the page cache.
pub(crate) fn will_need(file: &File, offset: u64, len: u64) {
    let _advice = fadvise(file, offset, NonZeroU64::new(len), Advice::WillNeed);
}

/// Reads only bytes that are in the page cache.
pub(crate) fn read_without_waiting(
    file: &File,
    buffer: &mut [u8],
    offset: u64,
) -> io::Result<usize> {
    let mut buffers = [io::IoSliceMut::new(buffer)];
    loop {
        match preadv2(file, &mut buffers, offset, ReadWriteFlags::NOWAIT) {
            Err(Errno::INTR) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => return Err(io::ErrorKind::Unsupported.into()),
            other => return other.map_err(io::Error::from),
        }
    }
}

/// Whether the file lies on tmpfs.
pub(crate) fn is_memory(file: &File) -> bool {
    // Compare with `TMPFS_MAGIC` from statfs(2). It is written as a literal because its type differs between architectures.
    rustix::fs::fstatfs(file).is_ok_and(|found| found.f_type == 0x0102_1994)
        // Exclude block devices, whose nodes in `/dev` are also on tmpfs.
        && file.metadata().is_ok_and(|found| found.is_file())
}

/// An inotify watch that reports when a writer closes the file.
#[derive(Debug)]
pub(crate) struct CloseEvents(OwnedFd);

impl CloseEvents {
    pub(crate) fn watch(file: &File) -> io::Result<Self> {
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let events = init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        add_watch(&events, path, WatchFlags::CLOSE_WRITE)?;
        Ok(Self(events))
    }

    /// Whether any writer has closed the file since the last call.
    pub(crate) fn take(&self) -> bool {
        rustix::io::read(&self.0, &mut [0; 1024]).is_ok()
    }
}
