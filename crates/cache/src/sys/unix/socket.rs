//! Sending to a socket, and waiting for room in it.
use std::io::{self, IoSlice, PipeReader, PipeWriter};
use std::os::fd::BorrowedFd;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::OFlags;
use rustix::net::{SendAncillaryBuffer, SendFlags};

/// Sends slices as one message. `more`: others follow at once, so that the system does not send a short packet.
pub(crate) fn send_slices(
    socket: BorrowedFd<'_>,
    slices: &[IoSlice<'_>],
    more: bool,
) -> io::Result<usize> {
    let flags = FLAG_NO_SIGNAL | SendFlags::DONTWAIT;
    let flags = if more { flags | FLAG_MORE } else { flags };
    Ok(rustix::net::sendmsg(socket, slices, &mut SendAncillaryBuffer::default(), flags)?)
}

#[cfg(target_os = "linux")]
const FLAG_MORE: SendFlags = SendFlags::MORE;
#[cfg(not(target_os = "linux"))]
const FLAG_MORE: SendFlags = SendFlags::empty();

#[cfg(not(target_vendor = "apple"))]
const FLAG_NO_SIGNAL: SendFlags = SendFlags::NOSIGNAL;
/// std and tokio set `SO_NOSIGPIPE` on their sockets instead.
#[cfg(target_vendor = "apple")]
const FLAG_NO_SIGNAL: SendFlags = SendFlags::empty();

/// Whether calls on the socket may wait.
pub(crate) fn is_blocking(socket: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(!rustix::fs::fcntl_getfl(socket)?.contains(OFlags::NONBLOCK))
}

/// Dropping it ends the waits of its [`Waiter`].
pub(crate) type Canceller = PipeWriter;

/// Waits for sockets until it is cancelled.
pub(crate) struct Waiter(PipeReader);

impl Waiter {
    pub(crate) fn new() -> io::Result<(Self, Canceller)> {
        io::pipe().map(|(reader, writer)| (Self(reader), writer))
    }

    /// Waits until the socket takes bytes; `false`: the wait was cancelled.
    pub(crate) fn wait_for_room(&self, socket: BorrowedFd<'_>) -> io::Result<bool> {
        // Nothing is written to the pipe, but macOS reports a hang-up only if some event is asked for.
        let mut ends = [PollFd::new(&socket, PollFlags::OUT), PollFd::new(&self.0, PollFlags::IN)];
        match poll(&mut ends, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(ends[1].revents().is_empty()),
            Err(error) => Err(error.into()),
        }
    }
}
