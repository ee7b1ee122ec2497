//! IPv4 (RFC 791).
use std::net::Ipv4Addr;

use super::{Addresses, Fault, bad_field, require_valid_checksum, truncated};
use crate::checksum::checksum;
use crate::error::PacketError;
use crate::field::{be16, field};

/// An IPv4 packet.
#[derive(Debug, Clone, Copy)]
pub struct Ipv4<'a> {
    fixed: &'a [u8; 20],
    header: &'a [u8],
    payload: &'a [u8],
}

const LAYER: &str = "ipv4";

impl<'a> Ipv4<'a> {
    /// Length in bytes of the header without options.
    pub const HEADER_BYTES: usize = 20;

    /// Reads a packet. Bytes beyond its total length are padding of the link, and are ignored.
    ///
    /// # Errors
    /// [`PacketError::Truncated`] if there are fewer bytes than the total length; [`PacketError::BadField`] for another
    /// version, and for an impossible header length or total length.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, PacketError> {
        Self::check(bytes)
    }

    #[inline]
    pub(super) fn check<E: Fault>(bytes: &'a [u8]) -> Result<Self, E> {
        let fixed =
            bytes.first_chunk::<20>().ok_or_else(|| E::of(|| truncated(LAYER, 20, bytes.len())))?;
        // Version and header length are in one byte, and are checked together.
        if !(0x45..=0x4f).contains(&fixed[0]) {
            return Err(E::of(|| Self::first_byte_error(fixed[0])));
        }
        let header_len = usize::from(fixed[0] & 0x0f) * 4;
        let total = usize::from(be16(fixed, 2));
        if total < header_len {
            return Err(E::of(|| {
                bad_field(LAYER, "total length", total as u64, "is less than the header's")
            }));
        }
        let packet =
            bytes.get(..total).ok_or_else(|| E::of(|| truncated(LAYER, total, bytes.len())))?;
        let (header, payload) = packet
            .split_at_checked(header_len)
            .ok_or_else(|| E::of(|| truncated(LAYER, header_len, total)))?;
        Ok(Self { fixed, header, payload })
    }

    #[cold]
    fn first_byte_error(first: u8) -> PacketError {
        if first >> 4 == 4 {
            let len = u64::from(first & 0x0f) * 4;
            bad_field(LAYER, "header length", len, "must be at least 20")
        } else {
            bad_field(LAYER, "version", first >> 4, "must be 4")
        }
    }

    /// Differentiated services code point (RFC 2474), 0 to 63.
    pub fn dscp(&self) -> u8 {
        self.fixed[1] >> 2
    }

    /// Congestion notification (RFC 3168), 0 to 3.
    pub fn ecn(&self) -> u8 {
        self.fixed[1] & 3
    }

    /// The length of header and payload in bytes.
    pub fn total_len(&self) -> usize {
        self.header.len() + self.payload.len()
    }

    /// The identification, which is equal in all fragments of a packet.
    pub fn identification(&self) -> u16 {
        be16(self.fixed, 4)
    }

    /// Whether routers must not fragment the packet.
    pub fn dont_fragment(&self) -> bool {
        self.fixed[6] & 0x40 != 0
    }

    /// Whether more fragments follow this one.
    pub fn more_fragments(&self) -> bool {
        self.fixed[6] & 0x20 != 0
    }

    /// Offset of this fragment's data within the original packet's payload, in bytes.
    #[inline]
    pub fn fragment_offset(&self) -> usize {
        usize::from(be16(self.fixed, 6) & 0x1fff) * 8
    }

    /// Whether the packet is a fragment.
    #[inline]
    pub fn is_fragment(&self) -> bool {
        be16(self.fixed, 6) & 0x3fff != 0
    }

    /// The number of routers that the packet may still pass.
    pub fn ttl(&self) -> u8 {
        self.fixed[8]
    }

    /// The protocol of the payload; see [`super::protocol`].
    #[inline]
    pub fn protocol(&self) -> u8 {
        self.fixed[9]
    }

    /// The checksum field.
    pub fn checksum(&self) -> u16 {
        be16(self.fixed, 10)
    }

    /// The source address.
    #[inline]
    pub fn source(&self) -> Ipv4Addr {
        Ipv4Addr::from(field::<4>(self.fixed, 12))
    }

    /// The destination address.
    #[inline]
    pub fn destination(&self) -> Ipv4Addr {
        Ipv4Addr::from(field::<4>(self.fixed, 16))
    }

    /// The source and destination addresses, which the transport checksum covers.
    pub fn addresses(&self) -> Addresses {
        Addresses::V4 { from: self.source(), to: self.destination() }
    }

    /// The header's options in order.
    pub fn options(&self) -> Ipv4Options<'a> {
        Ipv4Options(self.header.get(Self::HEADER_BYTES..).unwrap_or_default())
    }

    /// The whole header, options included.
    pub fn header(&self) -> &'a [u8] {
        self.header
    }

    /// The bytes after the header.
    #[inline]
    pub fn payload(&self) -> &'a [u8] {
        self.payload
    }

    /// Checks the header's checksum.
    ///
    /// # Errors
    /// [`PacketError::Checksum`].
    pub fn verify_checksum(&self) -> Result<(), PacketError> {
        require_valid_checksum(LAYER, self.checksum(), checksum(self.header))
    }
}

/// An option in an IPv4 header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ipv4Option<'a> {
    /// Number of the option, copy flag and class included.
    pub kind: u8,
    /// The option's data.
    pub data: &'a [u8],
}

/// An iterator over the options of an IPv4 header. Skips padding, and ends after yielding the first error.
#[derive(Debug, Clone)]
pub struct Ipv4Options<'a>(&'a [u8]);

impl<'a> Iterator for Ipv4Options<'a> {
    type Item = Result<Ipv4Option<'a>, PacketError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = next_option("ipv4 option", &mut self.0)?;
        Some(next.map(|(kind, data)| Ipv4Option { kind, data }))
    }
}

/// Parses the next option into its kind and data, skipping padding. An option's length field includes the kind and length bytes. Parsing
/// ends after an invalid option.
pub(super) fn next_option<'a>(
    layer: &'static str,
    options: &mut &'a [u8],
) -> Option<Result<(u8, &'a [u8]), PacketError>> {
    const NO_OPERATION: u8 = 1;
    const END: u8 = 0;
    loop {
        let (kind, rest) = options.split_first()?;
        match *kind {
            END => return None,
            NO_OPERATION => *options = rest,
            kind => {
                let bytes = std::mem::take(options);
                return Some(split_option(layer, bytes).map(|(data, rest)| {
                    *options = rest;
                    (kind, data)
                }));
            }
        }
    }
}

fn split_option<'a>(
    layer: &'static str,
    bytes: &'a [u8],
) -> Result<(&'a [u8], &'a [u8]), PacketError> {
    let len = *bytes.get(1).ok_or_else(|| truncated(layer, 2, bytes.len()))?;
    if len < 2 {
        return Err(bad_field(layer, "length", len, "must be at least 2"));
    }
    let (option, rest) = bytes
        .split_at_checked(usize::from(len))
        .ok_or_else(|| truncated(layer, usize::from(len), bytes.len()))?;
    Ok((option.get(2..).unwrap_or_default(), rest))
}
