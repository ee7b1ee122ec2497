//! UDP sockets on Windows. `unix.rs` has the same functions.
use std::io;
use std::mem::MaybeUninit;
use std::net::{SocketAddr, UdpSocket};
use std::os::windows::io::AsRawSocket;
use std::ptr;
use std::time::Duration;

use socket2::{MaybeUninitSlice, SockRef};
use windows_sys::Win32::Networking::WinSock::{
    POLLRDNORM, POLLWRNORM, WSAEBADF, WSAECONNREFUSED, WSAECONNRESET, WSAENETDOWN, WSAENETRESET,
    WSAENOTSOCK, WSAPOLLFD, WSAPoll,
};

use super::message::SendRefusal;
use super::{check, timeout_ms};

/// Waits until `socket` is writable (if `write` is true) or readable, or until the timeout `at_most` passes. `None` means no timeout.
pub(crate) fn wait_for(
    socket: &UdpSocket,
    write: bool,
    at_most: Option<Duration>,
) -> io::Result<()> {
    let fd = usize::try_from(socket.as_raw_socket()).map_err(io::Error::other)?;
    let events = if write { POLLWRNORM } else { POLLRDNORM };
    let mut entry = WSAPOLLFD { fd, events, revents: 0 };
    // SAFETY: WSAPoll reads and writes one entry at the pointer. Winsock is initialised, because a socket exists.
    let answer = unsafe { WSAPoll(&raw mut entry, 1, timeout_ms(at_most)) };
    check(answer).map(drop)
}

/// Enlarges the receive buffer of a socket, as far as the system allows.
pub(crate) fn enlarge(socket: &UdpSocket, bytes: usize) {
    let _limited = SockRef::from(socket).set_recv_buffer_size(bytes.min(i32::MAX as usize));
}

/// Receives one datagram. It is truncated if it is longer than the buffer.
///
/// This uses `socket2`, because Winsock reports a truncated datagram as the error `WSAEMSGSIZE`, for which the standard library returns
/// neither the bytes nor the sender.
pub(crate) fn receive_from(
    socket: &UdpSocket,
    buffer: &mut [u8],
) -> io::Result<(usize, Option<SocketAddr>)> {
    let capacity = buffer.len();
    // SAFETY: both element types have the same layout, and `recv_from_vectored` promises to write no uninitialised bytes.
    let room = unsafe { &mut *(ptr::from_mut(buffer) as *mut [MaybeUninit<u8>]) };
    let (len, flags, from) =
        SockRef::from(socket).recv_from_vectored(&mut [MaybeUninitSlice::new(room)])?;
    // Use the buffer's length for a truncated datagram. Winsock reports truncation as an error, and then does not guarantee a valid byte
    // count.
    let len = if flags.is_truncated() { capacity } else { len };
    Ok((len, from.as_socket()))
}

/// Whether a receive error only reports an ICMP message about a datagram that the socket sent earlier. Windows reports ICMP messages even
/// on unconnected sockets. `WSAENETRESET` means that the datagram's TTL expired.
pub(crate) fn is_icmp_report(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(WSAECONNREFUSED | WSAECONNRESET | WSAENETRESET))
}

/// Classifies a send error. Segmentation offload is not used on Windows, so `_joined` is ignored.
pub(crate) fn refusal(error: &io::Error, _joined: bool) -> SendRefusal {
    match error.raw_os_error() {
        Some(WSAEBADF | WSAENOTSOCK | WSAENETDOWN) => SendRefusal::Socket,
        _ => SendRefusal::Packet,
    }
}
