//! The fragments of one datagram. They may not overlap.
use bytes::{Bytes, BytesMut};

use super::rules::MAX_LEN;
use crate::checksum::update;
use crate::field::be16;
use crate::view::Ipv6;

/// An incomplete datagram.
#[derive(Debug, Default)]
pub(super) struct PartialDatagram {
    /// The received fragments, ordered by offset. They never overlap.
    list: Vec<StoredFragment>,
    /// The total payload length. `None` until the final fragment has arrived.
    end: Option<usize>,
    /// The first fragment's header, adapted for the reassembled packet.
    header: Bytes,
    bytes: usize,
}

#[derive(Debug)]
struct StoredFragment {
    offset: usize,
    bytes: Bytes,
}

/// A received fragment of either IP version.
pub(super) struct Fragment<'a> {
    /// The IP header to use for the reassembled packet. Its length field is corrected during reassembly.
    pub(super) header: &'a [u8],
    pub(super) offset: usize,
    pub(super) more: bool,
    pub(super) payload: &'a [u8],
}

/// The result of adding a fragment.
pub(super) enum AddOutcome {
    Stored,
    Duplicate,
    Overlap,
    /// The datagram has too many fragments, or would exceed the maximum IP packet size.
    Oversized,
}

impl PartialDatagram {
    /// Number of payload bytes received so far.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Stores an already validated fragment, unless it is a duplicate, overlaps another fragment, or exceeds `max_fragments` or the maximum
    /// packet size.
    pub(super) fn add(&mut self, fragment: &Fragment<'_>, max_fragments: usize) -> AddOutcome {
        let start = fragment.offset;
        let end = fragment.offset + fragment.payload.len();
        let at = self.list.partition_point(|piece| piece.offset < start);
        if let Some(same) = self.list.get(at)
            && same.offset == start
            && same.bytes == fragment.payload
            && fragment.more == (self.end != Some(end))
        {
            return AddOutcome::Duplicate;
        }
        let before = at.checked_sub(1).and_then(|before| self.list.get(before));
        let last = self.list.last().map_or(0, StoredFragment::end);
        let overlaps = before.is_some_and(|piece| piece.end() > start)
            || self.list.get(at).is_some_and(|piece| piece.offset < end)
            // A conflict about the datagram's end also counts as an overlap: data past the known end, a second final fragment, or a final
            // fragment with data after it.
            || self.end.is_some_and(|known| end > known || !fragment.more)
            || !fragment.more && last > end;
        if overlaps {
            return AddOutcome::Overlap;
        }
        // Check the size with the first fragment's header, because the reassembled packet uses it, and it may be longer than the other
        // fragments' headers.
        let header = if start == 0 { fragment.header } else { &self.header };
        if self.list.len() >= max_fragments || counted_header_len(header) + last.max(end) > MAX_LEN
        {
            return AddOutcome::Oversized;
        }
        if !fragment.more {
            self.end = Some(end);
        }
        if start == 0 {
            self.header = Bytes::copy_from_slice(fragment.header);
        }
        self.bytes += fragment.payload.len();
        self.list.insert(
            at,
            StoredFragment { offset: start, bytes: Bytes::copy_from_slice(fragment.payload) },
        );
        AddOutcome::Stored
    }

    /// Returns the whole packet, if it is complete.
    pub(super) fn try_assemble(&self) -> Option<Bytes> {
        // The fragments do not overlap, so the packet is complete if the number of bytes is right.
        let payloads = self.list.iter().map(|piece| &piece.bytes[..]);
        (self.end == Some(self.bytes)).then(|| assemble_packet(&self.header, payloads))
    }
}

impl StoredFragment {
    fn end(&self) -> usize {
        self.offset + self.bytes.len()
    }
}

/// Returns how many bytes of `header` count towards the IP length field: all for IPv4, but only the extension headers for IPv6.
pub(super) fn counted_header_len(header: &[u8]) -> usize {
    match header.first() {
        Some(first) if first >> 4 == 6 => header.len() - Ipv6::HEADER_BYTES,
        _ => header.len(),
    }
}

/// Makes a packet from the header of a fragment and the whole payload, and corrects lengths and checksum.
pub(super) fn assemble_packet<'a>(
    header: &[u8],
    payloads: impl Iterator<Item = &'a [u8]> + Clone,
) -> Bytes {
    let payload: usize = payloads.clone().map(<[u8]>::len).sum();
    let mut whole = BytesMut::with_capacity(header.len() + payload);
    whole.extend_from_slice(header);
    payloads.for_each(|payload| whole.extend_from_slice(payload));
    // The length fits into 16 bits, because it was checked when the fragments were added.
    let len = u16::try_from(counted_header_len(header) + payload).unwrap_or(u16::MAX);
    if header[0] >> 4 == 6 {
        whole[4..6].copy_from_slice(&len.to_be_bytes());
        return whole.freeze();
    }
    let mut sum = be16(header, 10);
    // The packet is no longer a fragment, so keep only the flag "don't fragment".
    for (at, new) in [(2, len), (6, be16(header, 6) & 0x4000)] {
        sum = update(sum, be16(header, at), new);
        whole[at..at + 2].copy_from_slice(&new.to_be_bytes());
    }
    whole[10..12].copy_from_slice(&sum.to_be_bytes());
    whole.freeze()
}
