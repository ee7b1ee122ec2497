//! Sending to a socket, and waiting for room in it.
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::fs::OFlags;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{SendAncillaryBuffer, SendFlags};

/// Sends `slices` with one `sendmsg`. Set `more` if further data follows immediately, so that the kernel does not send a short packet.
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
/// Empty on Apple systems, where std and tokio suppress `SIGPIPE` with the socket option `SO_NOSIGPIPE` instead of a send flag.
#[cfg(target_vendor = "apple")]
const FLAG_NO_SIGNAL: SendFlags = SendFlags::empty();

/// Returns the number of bytes in a TCP socket's send queue that the peer has not acknowledged, or 0 if the OS does not report it. A FIN
/// counts as one byte, and a connection reset does not lower the count.
#[doc(hidden)]
#[must_use]
pub fn unacknowledged_bytes(socket: BorrowedFd<'_>) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: tcp(7): SIOCOUTQ, a synonym of TIOCOUTQ, writes one int, which outlives the call. So does TIOCOUTQ for a terminal.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if result == 0 { usize::try_from(bytes).unwrap_or(0) } else { 0 }
}

/// Duplicates the raw socket descriptor `raw`. The caller must keep `raw` open during the call.
pub(crate) fn duplicate_raw(raw: RawFd) -> io::Result<OwnedFd> {
    if raw < 0 {
        return Err(rustix::io::Errno::BADF.into());
    }
    // SAFETY: the number is not -1, and the borrow ends with this call. That the descriptor is open and the caller's cannot be checked: it
    // is the documented contract of `compat::RawDiskCache::sendfile_to_socket`. A breach cannot corrupt memory. getsockopt(2) fails with
    // EBADF for a closed descriptor and with ENOTSOCK for a file, mapped or not, and the original is never closed.
    let socket = unsafe { BorrowedFd::borrow_raw(raw) };
    // Check that this is a socket before duplicating it. If it were a file, closing the duplicate would release the process's record locks
    // on that file.
    sockopt::socket_type(socket)?;
    socket.try_clone_to_owned()
}

/// Whether a send on `socket` may block. True if the socket is in blocking mode and `MSG_DONTWAIT` cannot be relied on, which is the case
/// for `sendfile` and on systems other than Linux.
pub(crate) fn may_wait(socket: BorrowedFd<'_>, by_sendfile: bool) -> io::Result<bool> {
    let lacks_flag = by_sendfile || cfg!(any(not(target_os = "linux"), straightway_fallback));
    Ok(lacks_flag && !rustix::fs::fcntl_getfl(socket)?.contains(OFlags::NONBLOCK))
}

/// Calls `send` with the socket's send timeout temporarily set to 1 microsecond, so that it returns promptly even on a blocking socket.
/// Linux rounds the timeout up to a timer tick.
pub(crate) fn with_least_timeout(
    socket: BorrowedFd<'_>,
    send: impl FnOnce() -> io::Result<usize>,
) -> io::Result<usize> {
    let timeout = sockopt::socket_timeout(socket, Timeout::Send)?;
    sockopt::set_socket_timeout(socket, Timeout::Send, Some(Duration::from_micros(1)))?;
    let sent = send();
    sockopt::set_socket_timeout(socket, Timeout::Send, timeout)?;
    sent
}

/// A guard that keeps a socket registered with a [`mio::Poll`] for writability events.
pub(crate) struct Registration<'a> {
    registry: &'a Registry,
    socket: BorrowedFd<'a>,
    /// A duplicate of `socket` to register in its place. Several transfers may share a socket, but each descriptor can be registered only
    /// once. On Linux, this is `None` unless another transfer has already registered the socket.
    duplicate: Option<OwnedFd>,
}

impl<'a> Registration<'a> {
    pub(crate) fn new(
        registry: &'a Registry,
        socket: BorrowedFd<'a>,
        token: Token,
    ) -> io::Result<Self> {
        let register = |raw| registry.register(&mut SourceFd(&raw), token, Interest::WRITABLE);
        // Try the original descriptor only on Linux. If another transfer has already registered it, kqueue would silently replace that
        // registration.
        let is_registered = cfg!(target_os = "linux")
            && match register(socket.as_raw_fd()) {
                Ok(()) => true,
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
                Err(error) => return Err(error),
            };
        if is_registered {
            return Ok(Self { registry, socket, duplicate: None });
        }
        let duplicate = socket.try_clone_to_owned()?;
        register(duplicate.as_raw_fd())?;
        Ok(Self { registry, socket, duplicate: Some(duplicate) })
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let raw = self.duplicate.as_ref().map_or(self.socket.as_raw_fd(), AsRawFd::as_raw_fd);
        if let Err(error) = self.registry.deregister(&mut SourceFd(&raw)) {
            tracing::debug!(%error, "a socket could not be deregistered");
        }
    }
}
