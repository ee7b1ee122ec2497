//! Splits packets into fragments that fit a link.
use bytes::BytesMut;

use super::rules::{bad_field, check_extent, header_chain_len};
use crate::checksum::checksum;
use crate::error::PacketError;
use crate::view::{ExtensionHeader, ExtensionHeaders, Ipv4, Ipv6};

/// Splits an IPv4 packet (RFC 791) into fragments of at most `mtu` bytes, and passes on each in order. A packet that fits is
/// passed on unchanged. Options without the copy flag are only in the first fragment. Fragments are built in `scratch`, so
/// nothing is allocated once it has grown to `mtu`.
///
/// ```
/// use straightway_packet::build::UdpPacketBuilder;
/// use straightway_packet::fragment::fragment_v4;
///
/// let builder = UdpPacketBuilder::new("10.0.0.1:1".parse()?, "10.0.0.2:2".parse()?)?.dont_fragment(false);
/// let packet = builder.build(&[7; 2000])?;
/// let mut lengths = Vec::new();
/// fragment_v4(&packet, 1500, &mut Default::default(), |fragment| lengths.push(fragment.len()))?;
/// assert_eq!(lengths, [20 + 1480, 20 + 528]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// Those of [`Ipv4::parse`] and of its options; [`PacketError::TooLong`] if it does not fit and may not be fragmented, or if
/// `mtu` has no room for the header and eight bytes; [`PacketError::Checksum`] for a damaged header, because the fragments
/// would hide the damage; [`PacketError::BadField`] for an invalid fragment.
pub fn fragment_v4(
    packet: &[u8],
    mtu: usize,
    scratch: &mut BytesMut,
    mut send: impl FnMut(&[u8]),
) -> Result<(), PacketError> {
    let ip = Ipv4::parse(packet)?;
    if ip.total_len() <= mtu {
        send(&packet[..ip.total_len()]);
        return Ok(());
    }
    let too_long = PacketError::TooLong { layer: "ipv4", len: ip.total_len(), max: mtu };
    if ip.dont_fragment() {
        return Err(too_long);
    }
    ip.verify_checksum()?;
    let payload = ip.payload();
    if ip.is_fragment() {
        check_extent(ip.fragment_offset(), payload.len(), ip.more_fragments(), ip.header().len())?;
    }
    let copied = later_fragment_header(&ip)?;
    let mut at = 0;
    // Run at least once even if the payload is empty, so that a header that alone exceeds the MTU is reported as an error.
    while at == 0 || at < payload.len() {
        let header: &[u8] = if at == 0 { ip.header() } else { copied.get() };
        let room = mtu.saturating_sub(header.len()) / 8 * 8;
        if room == 0 {
            return Err(too_long);
        }
        let len = room.min(payload.len() - at);
        let more = at + len < payload.len() || ip.more_fragments();
        scratch.clear();
        scratch.extend_from_slice(header);
        scratch.extend_from_slice(&payload[at..at + len]);
        // Length and offset fit into their fields, because the packet was checked to have at most 65535 bytes.
        let total = u16::try_from(header.len() + len).unwrap_or(u16::MAX);
        let offset = u16::try_from((ip.fragment_offset() + at) / 8).unwrap_or(u16::MAX);
        let flags = if more { 0x2000 } else { 0 };
        scratch[2..4].copy_from_slice(&total.to_be_bytes());
        scratch[6..8].copy_from_slice(&(flags | offset).to_be_bytes());
        scratch[10..12].copy_from_slice(&[0, 0]);
        let sum = checksum(&scratch[..header.len()]);
        scratch[10..12].copy_from_slice(&sum.to_be_bytes());
        send(scratch);
        at += len;
    }
    Ok(())
}

/// An IPv4 header with its options, at most 60 bytes.
struct Header {
    bytes: [u8; 60],
    len: usize,
}

impl Header {
    fn get(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Builds the IPv4 header for fragments after the first. It keeps only the options whose copy flag is set.
fn later_fragment_header(ip: &Ipv4<'_>) -> Result<Header, PacketError> {
    const COPIED: u8 = 0x80;
    let mut header = Header { bytes: [0; 60], len: 20 };
    header.bytes[..20].copy_from_slice(&ip.header()[..20]);
    for option in ip.options() {
        let option = option?;
        if option.kind & COPIED == 0 {
            continue;
        }
        let len = 2 + option.data.len();
        // The copied options always fit, because they are a subset of the original header's options.
        if let Some(room) = header.bytes.get_mut(header.len..header.len + len) {
            room[0] = option.kind;
            room[1] = u8::try_from(len).unwrap_or(u8::MAX);
            room[2..].copy_from_slice(option.data);
            header.len += len;
        }
    }
    header.len = header.len.next_multiple_of(4);
    let words = u8::try_from(header.len / 4).unwrap_or(15);
    header.bytes[0] = 0x40 | words;
    Ok(header)
}

/// Splits an IPv6 packet (RFC 8200 §4.5) into fragments of at most `mtu` bytes with this `identification`, and passes on
/// each in order. A packet that fits is passed on unchanged. Each fragment repeats the headers up to the last hop-by-hop or
/// routing header.
///
/// # Errors
/// Those of [`Ipv6::parse`]; [`PacketError::TooLong`] if `mtu` has no room for the headers and eight bytes;
/// [`PacketError::BadField`] for a packet that is a fragment already, and when the first fragment could not hold all headers
/// (RFC 7112).
pub fn fragment_v6(
    packet: &[u8],
    mtu: usize,
    identification: u32,
    scratch: &mut BytesMut,
    mut send: impl FnMut(&[u8]),
) -> Result<(), PacketError> {
    const FRAGMENT: u8 = 44;
    let ip = Ipv6::parse(packet)?;
    let total = Ipv6::HEADER_BYTES + ip.payload().len();
    let packet = &packet[..total];
    if total <= mtu {
        send(packet);
        return Ok(());
    }
    let RepeatedHeaders { len, last, behind } = find_repeated_headers(&ip)?;
    let (repeated, payload) = packet.split_at(len);
    let room = mtu.saturating_sub(len + 8) / 8 * 8;
    if room == 0 {
        return Err(PacketError::TooLong { layer: "ipv6", len: total, max: mtu });
    }
    let next = behind.next_header();
    let chain = header_chain_len(behind)?;
    if chain > room {
        return Err(bad_field("header chain", chain, "must fit the first fragment (RFC 7112)"));
    }
    let mut at = 0;
    while at < payload.len() {
        let piece = &payload[at..payload.len().min(at + room)];
        let more = at + piece.len() < payload.len();
        scratch.clear();
        scratch.extend_from_slice(repeated);
        // Offset and length fit into 16 bits, because an IPv6 payload has at most 65535 bytes.
        let offset = u16::try_from(at).unwrap_or(u16::MAX) & 0xfff8 | u16::from(more);
        scratch.extend_from_slice(&[next, 0]);
        scratch.extend_from_slice(&offset.to_be_bytes());
        scratch.extend_from_slice(&identification.to_be_bytes());
        scratch.extend_from_slice(piece);
        let behind = scratch.len() - Ipv6::HEADER_BYTES;
        scratch[4..6].copy_from_slice(&u16::try_from(behind).unwrap_or(u16::MAX).to_be_bytes());
        scratch[last] = FRAGMENT;
        send(scratch);
        at += piece.len();
    }
    Ok(())
}

/// The part of a packet that every fragment repeats.
struct RepeatedHeaders<'a> {
    len: usize,
    /// Offset of the "next header" field in the last of the IPv6 headers that are copied into every fragment.
    last: usize,
    /// The headers that follow the repeated part.
    behind: ExtensionHeaders<'a>,
}

fn find_repeated_headers<'a>(ip: &Ipv6<'a>) -> Result<RepeatedHeaders<'a>, PacketError> {
    let mut headers = ip.extensions();
    let mut len = Ipv6::HEADER_BYTES;
    let mut found = RepeatedHeaders { len, last: 6, behind: headers.clone() };
    while let Some(header) = headers.next() {
        let header = header?;
        let last = len;
        len += header.len();
        match header {
            ExtensionHeader::HopByHop(_) | ExtensionHeader::Routing(..) => {
                found = RepeatedHeaders { len, last, behind: headers.clone() };
            }
            ExtensionHeader::Fragment(_) => {
                return Err(PacketError::BadField {
                    layer: "ipv6",
                    field: "next header",
                    value: 44,
                    rule: "says that the packet is a fragment already",
                });
            }
            // Destination options are repeated in each fragment only if a routing header follows, because the listed routers then read
            // them. The `Routing` arm covers that case.
            ExtensionHeader::DestinationOptions(_) => {}
        }
    }
    Ok(found)
}
