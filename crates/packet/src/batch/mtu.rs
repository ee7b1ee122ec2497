//! Support for finding the MTU of a path.
use std::net::UdpSocket;

use crate::error::PacketError;

/// Configures `socket` for path MTU probing (RFC 8899): datagrams are never fragmented, and the kernel's cached path MTU is ignored. An
/// oversized datagram fails with `EMSGSIZE` or is lost.
///
/// # Errors
/// [`PacketError::Unsupported`] where the system cannot do that, [`PacketError::Io`] when it refuses.
pub fn never_fragment(socket: &UdpSocket) -> Result<(), PacketError> {
    crate::sys::udp::never_fragment(socket)
}
