//! Sending to a socket, and waiting for room in it.
use std::io::{self, IoSlice};
use std::os::windows::io::{BorrowedSocket, OwnedSocket, RawSocket};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

/// Sends `slices` with one vectored write. May block on a blocking socket, because Windows has no `MSG_DONTWAIT`.
pub(crate) fn send_slices(
    socket: BorrowedSocket<'_>,
    slices: &[IoSlice<'_>],
    _more: bool,
) -> io::Result<usize> {
    socket2::SockRef::from(&socket).send_vectored(slices)
}

pub(crate) fn duplicate_raw(raw: RawSocket) -> io::Result<OwnedSocket> {
    if raw >= usize::MAX as RawSocket {
        return Err(rustix::io::Errno::NOTSOCK.into());
    }
    // SAFETY: the number is not `INVALID_SOCKET`, and the borrow ends with this call. That the socket is open and the caller's is the
    // documented contract of `compat::RawDiskCache::sendfile_to_socket`. `WSADuplicateSocketW` fails for any other kind of handle.
    unsafe { BorrowedSocket::borrow_raw(raw) }.try_clone_to_owned()
}

/// Whether a send may block. Always true, because Windows cannot report whether a socket is non-blocking.
pub(crate) fn may_wait(_: BorrowedSocket<'_>, _by_sendfile: bool) -> io::Result<bool> {
    Ok(true)
}

/// Calls `send` directly. Unlike on Unix, no send timeout is set, because a timed-out send leaves a Windows socket unusable.
pub(crate) fn with_least_timeout(
    _: BorrowedSocket<'_>,
    send: impl FnOnce() -> io::Result<usize>,
) -> io::Result<usize> {
    send()
}

pub(crate) struct Registration<'a> {
    registry: &'a Registry,
    /// A duplicate of the socket, because mio registers only sockets that it owns.
    duplicate: TcpStream,
}

impl<'a> Registration<'a> {
    pub(crate) fn new(
        registry: &'a Registry,
        socket: BorrowedSocket<'a>,
        token: Token,
    ) -> io::Result<Self> {
        let mut duplicate = TcpStream::from_std(socket.try_clone_to_owned()?.into());
        registry.register(&mut duplicate, token, Interest::WRITABLE)?;
        Ok(Self { registry, duplicate })
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.registry.deregister(&mut self.duplicate) {
            tracing::debug!(%error, "a socket could not be deregistered");
        }
    }
}
