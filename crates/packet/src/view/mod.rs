//! Views of packets. Each view borrows the bytes, checks its lengths once, and reads fields on demand.
//!
//! Parsing never checks checksums, because captured packets may not have them yet if the network card computes them. Verify
//! them with [`Ipv4::verify_checksum`], [`Frame::verify_checksums`] and the like.
mod arp;
mod ethernet;
mod frame;
mod icmp;
mod ipv4;
mod ipv6;
mod tcp;
mod udp;

pub use arp::Arp;
pub use ethernet::{EtherType, Ethernet, VlanTag};
pub use frame::{Frame, Network, Transport};
pub use icmp::{Echo, Icmp, IcmpVersion};
pub use ipv4::{Ipv4, Ipv4Option, Ipv4Options};
pub use ipv6::{ExtensionHeader, ExtensionHeaders, Ipv6, Ipv6Fragment};
pub use tcp::{Tcp, TcpFlags, TcpOption, TcpOptions};
pub use udp::Udp;

use std::net::{Ipv4Addr, Ipv6Addr};

use crate::checksum::Checksum;
use crate::error::PacketError;

/// IANA protocol numbers, as used in IPv4's "protocol" field and IPv6's "next header" field.
pub mod protocol {
    /// ICMP over IPv4.
    pub const ICMP: u8 = 1;
    /// TCP.
    pub const TCP: u8 = 6;
    /// UDP.
    pub const UDP: u8 = 17;
    /// ICMP over IPv6.
    pub const ICMPV6: u8 = 58;
}

/// Source and destination of a transport packet. Its checksum covers them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Addresses {
    /// IPv4.
    V4 {
        /// The source address.
        from: Ipv4Addr,
        /// The destination address.
        to: Ipv4Addr,
    },
    /// IPv6.
    V6 {
        /// The source address.
        from: Ipv6Addr,
        /// The destination address.
        to: Ipv6Addr,
    },
}

impl Addresses {
    /// Computes the checksum of a transport packet between these addresses; 0 if the packet contains its correct checksum.
    pub(crate) fn checksum(&self, protocol: u8, packet: &[u8]) -> u16 {
        let mut sum = Checksum::new();
        self.add_pseudo_header(&mut sum, protocol, packet.len());
        sum.add(packet);
        sum.finish()
    }

    #[inline]
    pub(crate) fn add_pseudo_header(&self, sum: &mut Checksum, protocol: u8, len: usize) {
        match *self {
            Self::V4 { from, to } => {
                sum.add_pseudo_v4(from, to, protocol, u16::try_from(len).unwrap_or(u16::MAX));
            }
            Self::V6 { from, to } => {
                sum.add_pseudo_v6(from, to, protocol, u32::try_from(len).unwrap_or(u32::MAX));
            }
        }
    }
}

/// A parser's error type: either a detailed [`PacketError`], or the zero-sized [`SilentFault`] for the fast path.
trait Fault {
    fn of(error: impl FnOnce() -> PacketError) -> Self;
}

impl Fault for PacketError {
    #[inline]
    fn of(error: impl FnOnce() -> PacketError) -> Self {
        error()
    }
}

/// A zero-sized parse error for the fast path. It adds no cost to parsing valid packets, and lets the compiler skip the packet fields that
/// the caller does not use.
struct SilentFault;

impl Fault for SilentFault {
    #[inline]
    fn of(_: impl FnOnce() -> PacketError) -> Self {
        Self
    }
}

#[cold]
fn truncated(layer: &'static str, needed: usize, have: usize) -> PacketError {
    PacketError::Truncated { layer, needed, have }
}

#[cold]
fn bad_field(
    layer: &'static str,
    field: &'static str,
    value: impl Into<u64>,
    rule: &'static str,
) -> PacketError {
    PacketError::BadField { layer, field, value: value.into(), rule }
}

/// Returns a checksum error unless `sum` is 0. `sum` is the checksum over the packet including its checksum field, and `found` is that
/// field's value.
fn require_valid_checksum(layer: &'static str, found: u16, sum: u16) -> Result<(), PacketError> {
    if sum == 0 {
        return Ok(());
    }
    // For the error message, compute the correct checksum by taking the checksum field's value out of `sum`.
    let expected = crate::checksum::update(sum, found, 0);
    Err(PacketError::Checksum { layer, found, expected })
}
