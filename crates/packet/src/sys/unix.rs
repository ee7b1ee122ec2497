//! UDP sockets on Unix. `windows.rs` has the same functions.
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::Duration;

use super::message::SendRefusal;
use super::sockopt::{poll, set_int};

/// Waits until `socket` is readable (writable, if `write` is set), or until the optional timeout `at_most` expires.
pub(crate) fn wait_for(
    socket: &UdpSocket,
    write: bool,
    at_most: Option<Duration>,
) -> io::Result<()> {
    poll(socket.as_fd(), write, at_most).map(drop)
}

/// Tries to set the socket's receive buffer size to `bytes`. The system may cap the size, and errors are ignored.
pub(crate) fn enlarge(socket: &UdpSocket, bytes: usize) {
    let fd = socket.as_fd();
    let bytes = i32::try_from(bytes).unwrap_or(i32::MAX);
    // Try `SO_RCVBUFFORCE` first, which lets a privileged process exceed the system's limit. Fall back to `SO_RCVBUF`, which is capped at
    // that limit.
    #[cfg(target_os = "linux")]
    if set_int(fd, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, bytes).is_ok() {
        return;
    }
    let _limited = set_int(fd, libc::SOL_SOCKET, libc::SO_RCVBUF, bytes);
}

/// Receives one datagram. It is truncated if it is longer than the buffer.
pub(crate) fn receive_from(
    socket: &UdpSocket,
    buffer: &mut [u8],
) -> io::Result<(usize, Option<SocketAddr>)> {
    socket.recv_from(buffer).map(|(len, from)| (len, Some(from)))
}

/// Whether a receive error only reports an ICMP message about a datagram that the socket sent earlier.
pub(crate) fn is_icmp_report(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
}

/// Classifies a send error. `joined` is `true` if the message held several packets for segmentation offload.
pub(crate) fn refusal(error: &io::Error, joined: bool) -> SendRefusal {
    match error.raw_os_error() {
        Some(libc::EINVAL | libc::EMSGSIZE) if joined => SendRefusal::Joining { by_length: true },
        Some(libc::EIO | libc::EOPNOTSUPP | libc::ENOPROTOOPT) if joined => {
            SendRefusal::Joining { by_length: false }
        }
        Some(libc::EBADF | libc::ENOTSOCK | libc::ENOMEM) => SendRefusal::Socket,
        _ => SendRefusal::Packet,
    }
}
