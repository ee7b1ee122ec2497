//! The portable fallback, which makes one system call per datagram.
use std::io;
use std::net::{SocketAddr, UdpSocket};

use straightway_buffer::PooledBuffer;

use crate::sys::message::IncomingMessage;
use crate::sys::udp::receive_from;

/// Sends packets one by one, stopping at the first error. Returns `(packets sent, system calls made, result)`.
pub(super) fn send<'a, P: AsRef<[u8]> + 'a>(
    socket: &UdpSocket,
    packets: impl Iterator<Item = (&'a SocketAddr, &'a P)>,
) -> (usize, usize, io::Result<()>) {
    let mut sent = 0;
    let mut calls = 0;
    for (to, packet) in packets {
        calls += 1;
        match socket.send_to(packet.as_ref(), to) {
            Ok(_) => sent += 1,
            Err(error) => return (sent, calls, Err(error)),
        }
    }
    (sent, calls, Ok(()))
}

/// Receives pending datagrams, one per buffer, and appends their metadata to `into`. Returns the number of system calls made.
pub(super) fn receive(
    socket: &UdpSocket,
    buffers: &mut [PooledBuffer],
    into: &mut Vec<IncomingMessage>,
) -> io::Result<u64> {
    for (n, buffer) in buffers.iter_mut().enumerate() {
        match receive_from(socket, buffer.as_mut_capacity()) {
            Ok((len, from)) => {
                // This call does not report truncation. Each buffer is longer than the longest expected datagram, so treat a full buffer as
                // a truncated datagram.
                let truncated = len == buffer.capacity();
                into.push(IncomingMessage {
                    from,
                    len,
                    truncated,
                    segment: None,
                    control_truncated: false,
                    dropped: None,
                });
            }
            // Return the received datagrams first. If the error persists, the next call returns it.
            Err(_) if n > 0 => return Ok(n as u64 + 1),
            Err(error) => return Err(error),
        }
    }
    Ok(buffers.len() as u64)
}
