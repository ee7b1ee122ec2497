//! Support for finding the MTU of a path.
use std::net::UdpSocket;

use crate::error::PacketError;

/// Lets a socket send datagrams of any length, but never as fragments, regardless of the path MTU that the system remembers.
/// A datagram that is too long is refused (`EMSGSIZE`) or lost. For probing (RFC 8899).
///
/// # Errors
/// [`PacketError::Unsupported`] where the system cannot do that, [`PacketError::Io`] when it refuses.
pub fn never_fragment(socket: &UdpSocket) -> Result<(), PacketError> {
    crate::sys::udp::never_fragment(socket)
}
