//! Rules for single fragments, both sent and received.
use crate::error::PacketError;
use crate::view::{ExtensionHeader, ExtensionHeaders, protocol};

/// Largest value of a packet's length field. It counts header and payload in IPv4, and everything after the header in IPv6.
pub(super) const MAX_LEN: usize = 65_535;

/// Checks offset and length of a fragment. `counted` is the number of header bytes that the packet's length field includes.
pub(super) fn check_extent(
    offset: usize,
    len: usize,
    more: bool,
    counted: usize,
) -> Result<(), PacketError> {
    if len == 0 {
        return Err(bad_field("length", len, "must be at least one byte"));
    }
    if more && !len.is_multiple_of(8) {
        return Err(bad_field(
            "length",
            len,
            "must be a multiple of eight in all fragments but the last",
        ));
    }
    if counted + offset + len > MAX_LEN {
        return Err(bad_field("end", offset + len, "is beyond the longest packet"));
    }
    Ok(())
}

/// Returns the total length of the IPv6 extension headers left in `headers`, plus the TCP, UDP or ICMPv6 header after them. `headers` must
/// start at the fragmentable part of the packet. Counting stops at any other header that [`ExtensionHeaders`] does not parse.
///
/// The first fragment must contain all these headers (RFC 7112, RFC 8200 §4.5), because firewalls that do not reassemble packets need them
/// for filtering.
///
/// # Errors
/// [`PacketError::BadField`] when the bytes end before the chain does, and for a fragment within a fragment.
pub(super) fn header_chain_len(mut headers: ExtensionHeaders<'_>) -> Result<usize, PacketError> {
    let all = headers.rest().len();
    let cut = || bad_field("header chain", all, "ends before the upper layer's header does");
    for header in headers.by_ref() {
        match header {
            Ok(ExtensionHeader::Fragment(_)) => {
                return Err(bad_field("next header", 44, "must not be a fragment header again"));
            }
            Ok(_) => {}
            Err(PacketError::Truncated { .. }) => return Err(cut()),
            Err(error) => return Err(error),
        }
    }
    let rest = headers.rest();
    let upper = match headers.next_header() {
        // TCP's data offset gives the header length including options. Assume the minimum of 20 bytes if that field is cut off.
        protocol::TCP => rest.get(12).map_or(20, |offset| usize::from(offset >> 4) * 4).max(20),
        protocol::UDP | protocol::ICMPV6 => 8,
        _ => 0,
    };
    if upper > rest.len() { Err(cut()) } else { Ok(all - rest.len() + upper) }
}

#[cold]
pub(super) fn bad_field(field: &'static str, value: usize, rule: &'static str) -> PacketError {
    PacketError::BadField { layer: "fragment", field, value: value as u64, rule }
}
