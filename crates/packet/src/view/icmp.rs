//! ICMP (RFC 792) and ICMPv6 (RFC 4443).
use super::{Addresses, Fault, protocol, require_valid_checksum, truncated};
use crate::checksum::checksum;
use crate::error::PacketError;
use crate::field::be16;

/// The IP version of an ICMP message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IcmpVersion {
    /// ICMP over IPv4.
    V4,
    /// ICMPv6.
    V6,
}

/// An ICMP or ICMPv6 message.
#[derive(Debug, Clone, Copy)]
pub struct Icmp<'a> {
    version: IcmpVersion,
    header: &'a [u8; 8],
    message: &'a [u8],
}

/// An echo request or reply, as used by `ping`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Echo {
    /// `true` for a reply, `false` for a request.
    pub reply: bool,
    /// The id of the `ping` process.
    pub identifier: u16,
    /// The number of the request.
    pub sequence: u16,
}

impl<'a> Icmp<'a> {
    /// Length of the header, including the four bytes whose meaning depends on the type.
    pub const HEADER_BYTES: usize = 8;

    /// Reads a message that extends to the end of `bytes`.
    ///
    /// # Errors
    /// [`PacketError::Truncated`].
    #[inline]
    pub fn parse(version: IcmpVersion, bytes: &'a [u8]) -> Result<Self, PacketError> {
        Self::check(version, bytes)
    }

    #[inline]
    pub(super) fn check<E: Fault>(version: IcmpVersion, bytes: &'a [u8]) -> Result<Self, E> {
        let short = || E::of(|| truncated("icmp", 8, bytes.len()));
        let header = bytes.first_chunk::<8>().ok_or_else(short)?;
        Ok(Self { version, header, message: bytes })
    }

    /// Type of the message.
    pub fn kind(&self) -> u8 {
        self.header[0]
    }

    /// The ICMP code, which refines the message type.
    pub fn code(&self) -> u8 {
        self.header[1]
    }

    /// The checksum field.
    pub fn checksum(&self) -> u16 {
        be16(self.header, 2)
    }

    /// The four bytes of the header whose meaning depends on the type.
    pub fn rest_of_header(&self) -> [u8; 4] {
        crate::field::field(self.header, 4)
    }

    /// The message as an echo request or reply; `None` for other types.
    pub fn echo(&self) -> Option<Echo> {
        let reply = match (self.version, self.kind()) {
            (IcmpVersion::V4, 8) | (IcmpVersion::V6, 128) => false,
            (IcmpVersion::V4, 0) | (IcmpVersion::V6, 129) => true,
            _ => return None,
        };
        Some(Echo { reply, identifier: be16(self.header, 4), sequence: be16(self.header, 6) })
    }

    /// The bytes after the header: the data of an echo, or the packet that caused an error.
    pub fn payload(&self) -> &'a [u8] {
        self.message.get(Self::HEADER_BYTES..).unwrap_or_default()
    }

    /// Verifies the checksum. `addresses` is used only for ICMPv6, whose checksum covers the IP addresses.
    ///
    /// # Errors
    /// [`PacketError::Checksum`].
    pub fn verify_checksum(&self, addresses: &Addresses) -> Result<(), PacketError> {
        let sum = match self.version {
            IcmpVersion::V4 => checksum(self.message),
            IcmpVersion::V6 => addresses.checksum(protocol::ICMPV6, self.message),
        };
        require_valid_checksum("icmp", self.checksum(), sum)
    }
}
