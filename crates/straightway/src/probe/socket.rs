//! The socket that probes go through, and the errors of both sides.
use std::net::{SocketAddr, UdpSocket};

use straightway_packet::PacketError;
use thiserror::Error;

/// The minimum probe size in bytes, which equals the size of a reply.
pub const MIN_PROBE: usize = 52;

/// Why a path could not be measured.
#[derive(Debug, Error)]
pub enum ProbeError {
    /// The address is in use, or not this machine's.
    #[error("cannot use {address} for probes; is it this machine's address, and is the port free?")]
    Bind {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The target is not a valid `HOST:PORT`, or its host name cannot be resolved.
    #[error("{target} is not an address to probe; give HOST:PORT")]
    Resolve {
        /// The target as it was given.
        target: String,
        /// The resolver's error.
        source: std::io::Error,
    },
    /// The target replied to none of the probes.
    #[error(
        "no answer from {target} to {sent} probes; does `straightway probe --listen` run there, and do firewalls let UDP through?"
    )]
    Silent {
        /// The destination of the probes.
        target: SocketAddr,
        /// The number of probes sent.
        sent: u64,
    },
    /// Sending or receiving failed.
    #[error(transparent)]
    Packet(#[from] PacketError),
}

impl From<straightway_buffer::BufferError> for ProbeError {
    fn from(error: straightway_buffer::BufferError) -> Self {
        Self::Packet(error.into())
    }
}

pub(super) fn bind(address: SocketAddr) -> Result<UdpSocket, ProbeError> {
    UdpSocket::bind(address).map_err(|source| ProbeError::Bind { address, source })
}
