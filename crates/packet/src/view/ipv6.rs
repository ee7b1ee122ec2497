//! IPv6 and its extension headers (RFC 8200).
use std::net::Ipv6Addr;

use super::{Addresses, Fault, bad_field, truncated};
use crate::error::PacketError;
use crate::field::{be16, be32, field};

/// An IPv6 packet.
#[derive(Debug, Clone, Copy)]
pub struct Ipv6<'a> {
    fixed: &'a [u8; 40],
    payload: &'a [u8],
}

const LAYER: &str = "ipv6";
const HOP_BY_HOP: u8 = 0;
const ROUTING: u8 = 43;
const FRAGMENT: u8 = 44;
const DESTINATION_OPTIONS: u8 = 60;
// The types of routing headers that list whole addresses.
const SOURCE_ROUTE: u8 = 0;
const HOME_ADDRESS_ROUTE: u8 = 2;
const SEGMENT_ROUTE: u8 = 4;
/// Maximum number of extension headers to parse. No legitimate packet has more.
const MAX_EXTENSIONS: usize = 8;

#[inline]
fn is_extension(header: u8) -> bool {
    matches!(header, HOP_BY_HOP | ROUTING | FRAGMENT | DESTINATION_OPTIONS)
}

impl<'a> Ipv6<'a> {
    /// Length in bytes of the header without extensions.
    pub const HEADER_BYTES: usize = 40;

    /// Reads a packet. Bytes beyond its payload length are ignored.
    ///
    /// # Errors
    /// [`PacketError::Truncated`]; [`PacketError::BadField`] for another version.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, PacketError> {
        Self::check(bytes)
    }

    #[inline]
    pub(super) fn check<E: Fault>(bytes: &'a [u8]) -> Result<Self, E> {
        let (fixed, rest) = bytes
            .split_first_chunk::<40>()
            .ok_or_else(|| E::of(|| truncated(LAYER, 40, bytes.len())))?;
        if fixed[0] >> 4 != 6 {
            return Err(E::of(|| bad_field(LAYER, "version", fixed[0] >> 4, "must be 6")));
        }
        let len = usize::from(be16(fixed, 4));
        let payload =
            rest.get(..len).ok_or_else(|| E::of(|| truncated(LAYER, 40 + len, bytes.len())))?;
        Ok(Self { fixed, payload })
    }

    /// Traffic class: code point and congestion notification.
    pub fn traffic_class(&self) -> u8 {
        self.fixed[0] << 4 | self.fixed[1] >> 4
    }

    /// Flow label, 20 bits.
    pub fn flow_label(&self) -> u32 {
        be32(self.fixed, 0) & 0x000f_ffff
    }

    /// The type of the next header: a [`super::protocol`], or an extension header.
    #[inline]
    pub fn next_header(&self) -> u8 {
        self.fixed[6]
    }

    /// The number of routers that the packet may still pass.
    pub fn hop_limit(&self) -> u8 {
        self.fixed[7]
    }

    /// The source address.
    #[inline]
    pub fn source(&self) -> Ipv6Addr {
        Ipv6Addr::from(field::<16>(self.fixed, 8))
    }

    /// The destination address.
    #[inline]
    pub fn destination(&self) -> Ipv6Addr {
        Ipv6Addr::from(field::<16>(self.fixed, 24))
    }

    /// The source and destination addresses. The transport checksum covers them, unless a routing header has segments left.
    pub fn addresses(&self) -> Addresses {
        Addresses::V6 { from: self.source(), to: self.destination() }
    }

    /// The destination that the transport checksum covers (RFC 8200 §8.1). Routing headers of unknown types are ignored.
    pub(super) fn final_destination(&self) -> Ipv6Addr {
        let routed = self.extensions().find_map(|header| {
            let Ok(ExtensionHeader::Routing(kind, 1.., data)) = header else { return None };
            let addresses = data.get(4..)?;
            match kind {
                SOURCE_ROUTE | HOME_ADDRESS_ROUTE => addresses.last_chunk::<16>(),
                // The segments are listed in reverse order.
                SEGMENT_ROUTE => addresses.first_chunk::<16>(),
                _ => None,
            }
        });
        routed.map_or_else(|| self.destination(), |octets| Ipv6Addr::from(*octets))
    }

    /// Everything after the header, extension headers included.
    #[inline]
    pub fn payload(&self) -> &'a [u8] {
        self.payload
    }

    /// The extension headers in order.
    pub fn extensions(&self) -> ExtensionHeaders<'a> {
        ExtensionHeaders { next: self.next_header(), rest: self.payload, seen: 0, failed: false }
    }

    /// Skips the extension headers and returns `(fragment header, upper-layer protocol, payload)`. If there are several fragment headers,
    /// prefers the first with a non-zero offset or the "more fragments" flag.
    ///
    /// # Errors
    /// Fails if an extension header is truncated, or there are more than eight.
    #[inline]
    pub fn upper(&self) -> Result<(Option<Ipv6Fragment>, u8, &'a [u8]), PacketError> {
        self.check_upper()
    }

    #[inline]
    pub(super) fn check_upper<E: Fault>(&self) -> Result<(Option<Ipv6Fragment>, u8, &'a [u8]), E> {
        if is_extension(self.next_header()) {
            self.skip_extensions()
        } else {
            Ok((None, self.next_header(), self.payload))
        }
    }

    /// Skips the extension headers. Few packets have any, so this function is kept out of line to keep the fast path short.
    #[inline(never)]
    fn skip_extensions<E: Fault>(&self) -> Result<(Option<Ipv6Fragment>, u8, &'a [u8]), E> {
        let mut headers = self.extensions();
        let mut fragment: Option<Ipv6Fragment> = None;
        for header in headers.by_ref() {
            if let ExtensionHeader::Fragment(found) = header.map_err(|error| E::of(|| error))? {
                // Keep the first fragment header that has `more` set. A later atomic fragment header could otherwise make this fragment
                // look like a whole packet.
                if fragment.is_none_or(|fragment| !fragment.more) {
                    fragment = Some(found);
                }
                if found.offset > 0 {
                    // Stop parsing headers, because a fragment with a non-zero offset continues with data from the middle of the original
                    // packet.
                    break;
                }
            }
        }
        Ok((fragment, headers.next, headers.rest))
    }
}

/// A fragment header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ipv6Fragment {
    /// Offset of this fragment's data within the original packet's payload, in bytes.
    pub offset: usize,
    /// Whether more fragments follow.
    pub more: bool,
    /// The identification, which is equal in all fragments of a packet.
    pub identification: u32,
    /// The type of the first header in the fragmentable part of the packet.
    pub next_header: u8,
}

/// An extension header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExtensionHeader<'a> {
    /// Options for every router on the path, not decoded.
    HopByHop(&'a [u8]),
    /// A routing header: `(routing type, segments left, type-specific data)`.
    Routing(u8, u8, &'a [u8]),
    /// A fragment header.
    Fragment(Ipv6Fragment),
    /// Options for the destination, not decoded.
    DestinationOptions(&'a [u8]),
}

/// An iterator over the extension headers of a packet. Ends after the first error, or at the first header type that [`ExtensionHeader`]
/// does not cover, such as an authentication or encryption header.
#[derive(Debug, Clone)]
pub struct ExtensionHeaders<'a> {
    next: u8,
    rest: &'a [u8],
    seen: usize,
    failed: bool,
}

impl ExtensionHeader<'_> {
    /// The encoded length of the header in bytes.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::HopByHop(options) | Self::DestinationOptions(options) => 2 + options.len(),
            Self::Routing(_, _, data) => 4 + data.len(),
            Self::Fragment(_) => 8,
        }
    }
}

impl<'a> ExtensionHeaders<'a> {
    /// The type of the next unread header.
    pub fn next_header(&self) -> u8 {
        self.next
    }

    /// The bytes after the extension headers read so far.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    fn read(&mut self) -> Result<ExtensionHeader<'a>, PacketError> {
        const LAYER: &str = "ipv6 extension header";
        if self.seen == MAX_EXTENSIONS {
            return Err(bad_field(
                LAYER,
                "count",
                self.seen as u64 + 1,
                "is more than any honest packet has",
            ));
        }
        let have = self.rest.len();
        let first = self.rest.first_chunk::<8>().ok_or_else(|| truncated(LAYER, 8, have))?;
        let kind = self.next;
        // The second byte gives the header's length, except in a fragment header, which always has 8 bytes.
        let len = if kind == FRAGMENT { 8 } else { 8 + usize::from(first[1]) * 8 };
        let (header, rest) =
            self.rest.split_at_checked(len).ok_or_else(|| truncated(LAYER, len, have))?;
        self.next = first[0];
        self.rest = rest;
        self.seen += 1;
        let data = header.get(2..).unwrap_or_default();
        Ok(match kind {
            HOP_BY_HOP => ExtensionHeader::HopByHop(data),
            ROUTING => {
                ExtensionHeader::Routing(first[2], first[3], data.get(2..).unwrap_or_default())
            }
            FRAGMENT => ExtensionHeader::Fragment(Ipv6Fragment {
                offset: usize::from(be16(first, 2) & 0xfff8),
                more: first[3] & 1 == 1,
                identification: be32(first, 4),
                next_header: first[0],
            }),
            _ => ExtensionHeader::DestinationOptions(data),
        })
    }
}

impl<'a> Iterator for ExtensionHeaders<'a> {
    type Item = Result<ExtensionHeader<'a>, PacketError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if !is_extension(self.next) || self.failed {
            return None;
        }
        let read = self.read();
        self.failed = read.is_err();
        Some(read)
    }
}
