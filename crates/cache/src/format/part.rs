//! Parts: the body of a large object, divided over extents that may lie anywhere in the file.
//!
//! Each part is stored with its own header, under a key derived from the body ID and the part number. The cache therefore needs no list of
//! parts, and detects a missing part by a failed lookup. The last part may be up to a quarter longer than the others, so that no body ends
//! with a tiny part.
use std::ops::Range;

use crate::format::units::{CHUNK_BYTES, large_extent_len};

/// The usual number of 64 KiB chunks in one part of a large body. Chosen so that 18 parts with their headers fill 99.3 % of a 16 MiB
/// region.
const CHUNKS_PER_PART: u64 = 14;
const CHUNK: u64 = CHUNK_BYTES as u64;

/// Describes how a large body is divided into parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DividedBody {
    /// The body's ID, unique within the cache.
    pub(crate) body_id: u64,
    /// The length of every part except the last, in bytes. A multiple of the 64 KiB checksum chunk.
    pub(crate) part_bytes: u32,
}

impl DividedBody {
    /// The maximum length of the last part, in bytes. It may be up to a quarter longer than the other parts.
    pub(crate) fn max_last_part_bytes(self) -> u64 {
        let part_bytes = u64::from(self.part_bytes);
        part_bytes + part_bytes / 4 / CHUNK * CHUNK
    }

    /// How many parts a body of `len` bytes has.
    pub(crate) fn part_count(self, len: u64) -> u64 {
        let bytes_before_last = len.saturating_sub(self.max_last_part_bytes());
        1 + bytes_before_last.div_ceil(u64::from(self.part_bytes).max(1))
    }

    /// The disk space used by all parts of a `len`-byte body, including headers, checksums and padding.
    pub(crate) fn extents_len(self, len: u64) -> u64 {
        let last_part = self.part_count(len) - 1;
        let last_range = self.part_range(last_part, len);
        last_part * large_extent_len(self.part_bytes.into())
            + large_extent_len(len - last_range.start)
    }

    /// Returns the index of the part that contains the byte at `offset` of a `len`-byte body.
    pub(crate) fn part_at(self, offset: u64, len: u64) -> u64 {
        (offset / u64::from(self.part_bytes).max(1)).min(self.part_count(len) - 1)
    }

    /// Returns the byte range that part number `part` covers in a `len`-byte body.
    pub(crate) fn part_range(self, part: u64, len: u64) -> Range<u64> {
        let start = part * u64::from(self.part_bytes);
        let end =
            if part + 1 == self.part_count(len) { len } else { start + u64::from(self.part_bytes) };
        start..end
    }
}

/// The length in bytes of a body part's internal [`key`].
const KEY_BYTES: usize = 1 + 16 + 8;

/// Builds the internal key for part number `part` of the body with ID `body_id`. It begins with NUL, so it cannot collide with a client's
/// key.
pub(crate) fn key(body_id: u64, part: u64) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    let digit =
        |value: u64, position: usize| b"0123456789abcdef"[(value >> (4 * position) & 15) as usize];
    for position in 0..16 {
        key[16 - position] = digit(body_id, position);
    }
    for position in 0..8 {
        key[24 - position] = digit(part, position);
    }
    key
}

/// Whether `key` is the internal key of a body part.
pub(crate) fn is_key(key: &str) -> bool {
    key.len() == KEY_BYTES && key.starts_with('\0')
}

/// Parses the body ID from the internal key of a body part.
pub(crate) fn parse_body_id(key: &str) -> Option<u64> {
    u64::from_str_radix(key.get(1..17)?, 16).ok()
}

/// Chooses the part size for large bodies, in bytes, so that several parts fit into a region of `region_size` bytes.
pub(crate) fn choose_size(region_size: u64) -> u32 {
    let chunks = match (region_size / CHUNK / 4).saturating_sub(1) {
        // Allow one chunk more than usual for this region size. Only four parts fit either way, and the usual size would leave an eighth of
        // the region empty.
        longer if longer == CHUNKS_PER_PART + 1 => longer,
        chunks => chunks.clamp(1, CHUNKS_PER_PART),
    };
    u32::try_from(chunks * CHUNK).unwrap_or(u32::MAX)
}

/// Estimates how many body bytes fit into one region (allocation unit of the cache file). Bodies are stored in parts, and the parts'
/// headers and padding do not count. The estimate is at least 3/4 of `region_size`, even if a part is larger than a region, because several
/// regions are then combined.
pub(crate) fn bytes_in_region(region_size: u64) -> u64 {
    let part_bytes = u64::from(choose_size(region_size));
    (region_size / large_extent_len(part_bytes) * part_bytes).max(region_size / 4 * 3)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn parts_cover_a_body_without_gaps_or_a_tiny_last_part(len in 1..200_000_000u64, region in 16..27u32) {
            let divided = DividedBody { body_id: 1, part_bytes: choose_size(1 << region) };
            let mut at = 0;
            for part in 0..divided.part_count(len) {
                let range = divided.part_range(part, len);
                prop_assert_eq!(range.start, at);
                prop_assert!(range.end > at && range.end - at <= divided.max_last_part_bytes());
                prop_assert_eq!(divided.part_at(range.start, len), part);
                prop_assert_eq!(divided.part_at(range.end - 1, len), part);
                at = range.end;
            }
            prop_assert_eq!(at, len);
        }
    }

    #[test]
    fn a_part_has_a_key_of_its_own_and_fits_its_region() {
        let text = |body, part| String::from_utf8(key(body, part).to_vec()).expect("ASCII");
        assert_eq!(text(0xabc, 17), "\x000000000000000abc00000011");
        assert_eq!(parse_body_id(&text(0xabc, 17)), Some(0xabc));
        assert!(is_key(&text(u64::MAX, 5)) && !is_key("0000000000000000000000000"));
        for region in [1 << 20, 2 << 20, 4 << 20, 16 << 20, 64 << 20] {
            let divided = DividedBody { body_id: 1, part_bytes: choose_size(region) };
            assert!(large_extent_len(divided.max_last_part_bytes()) <= region);
            assert!(region == 2 << 20 || bytes_in_region(region) >= region / 16 * 15, "{region}");
        }
        let usual = DividedBody { body_id: 1, part_bytes: choose_size(16 << 20) };
        assert_eq!(usual.part_count(1 << 20), 1, "a mebibyte is not divided");
    }
}
