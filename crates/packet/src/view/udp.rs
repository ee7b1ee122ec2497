//! UDP (RFC 768).
use super::{Addresses, Fault, bad_field, protocol, require_valid_checksum, truncated};
use crate::checksum::Checksum;
use crate::error::PacketError;
use crate::field::be16;

/// A UDP datagram.
#[derive(Debug, Clone, Copy)]
pub struct Udp<'a> {
    header: &'a [u8; 8],
    payload: &'a [u8],
}

const LAYER: &str = "udp";

impl<'a> Udp<'a> {
    /// Length in bytes of the header.
    pub const HEADER_BYTES: usize = 8;

    /// Reads a datagram. Bytes beyond its length are ignored.
    ///
    /// # Errors
    /// [`PacketError::Truncated`]; [`PacketError::BadField`] for a length below the header's.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, PacketError> {
        Self::check(bytes)
    }

    #[inline]
    pub(super) fn check<E: Fault>(bytes: &'a [u8]) -> Result<Self, E> {
        let (header, behind) = bytes
            .split_first_chunk::<8>()
            .ok_or_else(|| E::of(|| truncated(LAYER, 8, bytes.len())))?;
        let len = usize::from(be16(header, 4));
        // If `len` is less than the header length, the subtraction wraps to a huge value. So one bounds check rejects lengths that are too
        // short or too long.
        let payload = behind.get(..len.wrapping_sub(Self::HEADER_BYTES));
        let payload = payload.ok_or_else(|| E::of(|| Self::length_error(len, bytes.len())))?;
        Ok(Self { header, payload })
    }

    #[cold]
    fn length_error(len: usize, have: usize) -> PacketError {
        if len < Self::HEADER_BYTES {
            bad_field(LAYER, "length", len as u64, "must be at least 8")
        } else {
            truncated(LAYER, len, have)
        }
    }

    /// The sender's port.
    #[inline]
    pub fn source_port(&self) -> u16 {
        be16(self.header, 0)
    }

    /// The receiver's port.
    #[inline]
    pub fn destination_port(&self) -> u16 {
        be16(self.header, 2)
    }

    /// The checksum field. Over IPv4, 0 means that there is none.
    pub fn checksum(&self) -> u16 {
        be16(self.header, 6)
    }

    /// The datagram's payload.
    #[inline]
    pub fn payload(&self) -> &'a [u8] {
        self.payload
    }

    /// Checks the checksum. A missing one passes over IPv4 and fails over IPv6 (RFC 8200 §8.1).
    ///
    /// # Errors
    /// [`PacketError::Checksum`].
    pub fn verify_checksum(&self, addresses: &Addresses) -> Result<(), PacketError> {
        if self.checksum() == 0 && matches!(addresses, Addresses::V4 { .. }) {
            return Ok(());
        }
        let mut sum = Checksum::new();
        addresses.add_pseudo_header(
            &mut sum,
            protocol::UDP,
            Self::HEADER_BYTES + self.payload.len(),
        );
        sum.add(self.header);
        sum.add(self.payload);
        let sum = sum.finish();
        require_valid_checksum(
            LAYER,
            self.checksum(),
            if self.checksum() == 0 { sum.max(1) } else { sum },
        )
    }
}
