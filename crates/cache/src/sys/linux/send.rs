//! `sendfile`: from the page cache to a socket without passing through user space.
//!
//! Linux sends by reference: if a page of the page cache changes, bytes that are still in the socket's queue change
//! too. Space is therefore rewritten only with `O_DIRECT`, and `io/probe.rs` tests at the start that this keeps the
//! queued bytes. At most 0x7ffff000 bytes go in one call.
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
