//! Sending to a socket, and waiting for room in it.
use std::io::{self, IoSlice};
use std::os::windows::io::BorrowedSocket;
use std::sync::{Arc, Weak};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// The time after which a wait notices that it was cancelled. `WSAPoll` takes no pipe that could wake it.
const POLL_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };

/// Waits if the socket is blocking, because Windows has no flag against that.
pub(crate) fn send_slices(
    socket: BorrowedSocket<'_>,
    slices: &[IoSlice<'_>],
    _more: bool,
) -> io::Result<usize> {
    socket2::SockRef::from(&socket).send_vectored(slices)
}

/// Windows does not tell, so any socket may be blocking.
pub(crate) fn is_blocking(_: BorrowedSocket<'_>) -> io::Result<bool> {
    Ok(true)
}

pub(crate) type Canceller = Arc<()>;

pub(crate) struct Waiter(Weak<()>);

impl Waiter {
    pub(crate) fn new() -> io::Result<(Self, Canceller)> {
        let canceller = Arc::new(());
        Ok((Self(Arc::downgrade(&canceller)), canceller))
    }

    pub(crate) fn wait_for_room(&self, socket: BorrowedSocket<'_>) -> io::Result<bool> {
        loop {
            let ready = poll(&mut [PollFd::new(&socket, PollFlags::OUT)], Some(&POLL_TIMEOUT))?;
            let is_wanted = self.0.strong_count() > 0;
            if ready > 0 || !is_wanted {
                return Ok(is_wanted);
            }
        }
    }
}
