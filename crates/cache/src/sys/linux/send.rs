//! `sendfile`: from the page cache to a socket without passing through user space.
//!
//! Linux queues pages by reference, so changing a page in the page cache also changes bytes still queued on a socket. The cache therefore
//! overwrites disk space only with `O_DIRECT`, and `io/probe.rs` checks at startup that this leaves queued bytes intact. One call sends at
//! most 0x7ffff000 bytes.
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;

use crate::zero_copy::FileRange;

pub(crate) fn sendfile(socket: BorrowedFd<'_>, file: &File, range: FileRange) -> io::Result<usize> {
    let mut offset = range.offset;
    let len = usize::try_from(range.len).unwrap_or(usize::MAX).min(0x7fff_f000);
    loop {
        match rustix::fs::sendfile(socket, file, Some(&mut offset), len) {
            Err(rustix::io::Errno::INTR) => {}
            other => return other.map_err(io::Error::from),
        }
    }
}
