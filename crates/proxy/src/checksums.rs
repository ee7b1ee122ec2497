//! Per-slice CRC-32C checksums, which replace the digest check once a body has been verified.
//!
//! They detect corruption but not forgery, so the body is hashed again whenever a slice is refetched from the origin.
use std::fmt::Write as _;
use std::ops::Range;
use std::sync::Arc;

use crc_fast::{CrcAlgorithm, Digest};
use http::HeaderValue;

/// Maximum number of checksums in one header (36 KiB). Members accept 64 KiB of headers.
const MAX_CHECKSUMS_PER_HEADER: usize = 4096;

/// The running CRC-32C of a slice.
pub struct SliceChecksum(Box<Digest>);

/// The checksums of a range of a body whose digest has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VerifiedChecksums {
    pub(crate) range: Range<u64>,
    /// The length of a slice in bytes. Never 0.
    slice_len: u64,
    /// The number of bytes that one checksum covers. This is one slice, or several slices whose checksums are [combined](fold). Never 0.
    group_len: u64,
    sums: Arc<[u32]>,
}

/// Checks a stream of bytes against the slice checksums of a verified body ([`VerifiedChecksums`]).
pub(crate) struct ChecksumVerifier {
    expected: VerifiedChecksums,
    /// The offset of the next byte, from the start of the range.
    offset: u64,
    slice_sum: SliceChecksum,
    group_sum: u32,
}

impl Default for SliceChecksum {
    fn default() -> Self {
        Self::new()
    }
}

impl SliceChecksum {
    pub(crate) fn new() -> Self {
        Self(Box::new(Digest::new(CrcAlgorithm::Crc32Iscsi)))
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the checksum and resets the state.
    pub fn take(&mut self) -> u32 {
        u32::try_from(self.0.finalize_reset()).unwrap_or(u32::MAX)
    }
}

impl VerifiedChecksums {
    /// Creates the list from the checksum of each slice in `range`.
    pub(crate) fn new(range: Range<u64>, slice_len: u64, sums: Arc<[u32]>) -> Self {
        Self { range, slice_len: slice_len.max(1), group_len: slice_len.max(1), sums }
    }

    /// Encodes the slice checksums of `range` as a header value: `crc32c START END SLICE GROUP SUM...`, with hexadecimal numbers.
    /// `SLICE` is the slice length, and `GROUP` is the number of slices combined in each `SUM`.
    pub(crate) fn format(range: &Range<u64>, slice_len: u64, sums: &[u32]) -> Option<HeaderValue> {
        let slices_per_group = sums.len().div_ceil(MAX_CHECKSUMS_PER_HEADER).max(1);
        let mut text =
            format!("crc32c {:x} {:x} {slice_len:x} {slices_per_group:x}", range.start, range.end);
        for sums in sums.chunks(slices_per_group) {
            write!(text, " {:x}", sums.iter().copied().fold(0, fold)).ok()?;
        }
        text.try_into().ok()
    }

    pub(crate) fn parse(value: &HeaderValue) -> Option<Self> {
        let mut words = value.to_str().ok()?.strip_prefix("crc32c ")?.split(' ');
        let mut next_number = || u64::from_str_radix(words.next()?, 16).ok();
        let range = next_number()?..next_number()?;
        let slice_len = next_number()?;
        let group_len = slice_len.checked_mul(next_number()?).filter(|len| *len > 0)?;
        let sums: Arc<[u32]> =
            words.map(|word| u32::from_str_radix(word, 16).ok()).collect::<Option<_>>()?;
        (range.end.checked_sub(range.start)?.div_ceil(group_len) == sums.len() as u64)
            .then_some(Self { range, slice_len, group_len, sums })
    }

    /// Creates a verifier that checks bytes against these checksums, starting at the first byte of the range.
    pub(crate) fn into_verifier(self) -> ChecksumVerifier {
        ChecksumVerifier {
            expected: self,
            offset: 0,
            slice_sum: SliceChecksum::new(),
            group_sum: 0,
        }
    }
}

impl ChecksumVerifier {
    /// Feeds the next bytes. Returns `false` on a checksum mismatch or if they exceed the range. The caller must then not forward them.
    #[must_use]
    pub(crate) fn verify_next(&mut self, mut bytes: &[u8]) -> bool {
        let VerifiedChecksums { slice_len, group_len, .. } = self.expected;
        if bytes.len() as u64 > self.remaining() {
            return false;
        }
        while !bytes.is_empty() {
            let slice_remaining =
                usize::try_from(slice_len - self.offset % slice_len).unwrap_or(usize::MAX);
            let index = usize::try_from(self.offset / group_len).unwrap_or(usize::MAX);
            let (in_slice, rest) = bytes.split_at(bytes.len().min(slice_remaining));
            self.slice_sum.update(in_slice);
            self.offset += in_slice.len() as u64;
            bytes = rest;
            if in_slice.len() == slice_remaining || self.remaining() == 0 {
                self.group_sum = fold(self.group_sum, self.slice_sum.take());
            }
            if self.is_at_boundary()
                && self.expected.sums.get(index) != Some(&std::mem::take(&mut self.group_sum))
            {
                return false;
            }
        }
        true
    }

    /// Whether the position is at a checksum boundary, so that all bytes fed so far have been checked.
    pub(crate) fn is_at_boundary(&self) -> bool {
        self.offset.is_multiple_of(self.expected.group_len) || self.remaining() == 0
    }

    /// Moves to `offset` in the body. The check stays valid only if `offset` is a checksum boundary (see [`Self::is_at_boundary`]).
    pub(crate) fn seek(&mut self, offset: u64) {
        self.offset = offset.saturating_sub(self.expected.range.start);
        self.group_sum = 0;
        self.slice_sum.take();
    }

    fn remaining(&self) -> u64 {
        (self.expected.range.end - self.expected.range.start).saturating_sub(self.offset)
    }
}

/// Mixes the checksum `slice_sum` into `group_sum`, the combined checksum of several slices. The multiplier is odd, so changing any one
/// checksum changes the result.
fn fold(group_sum: u32, slice_sum: u32) -> u32 {
    group_sum.wrapping_mul(0x9e37_79b1) ^ slice_sum
}

#[cfg(test)]
mod tests {
    use straightway_testing::random_bytes;

    use super::*;

    #[test]
    fn a_changed_byte_is_found_however_the_body_is_cut() {
        // The last length needs groups.
        for (len, step) in [(1, 1), (30, 7), (35, 35), (100_005, 999)] {
            let body = random_bytes(1, len);
            let sums: Vec<_> = body.chunks(10).map(crc_fast::crc32_iscsi).collect();
            let value = VerifiedChecksums::format(&(20..20 + len as u64), 10, &sums).unwrap();
            assert!(value.len() < 40_000);
            let passes = |body: &[u8]| {
                let mut check = VerifiedChecksums::parse(&value).unwrap().into_verifier();
                body.chunks(step).all(|chunk| check.verify_next(chunk))
            };
            assert!(passes(&body) && !passes(&[&body[..], &[0]].concat()));
            for at in [0, len / 2, len - 1] {
                let mut damaged = body.clone();
                damaged[at] ^= 1;
                assert!(!passes(&damaged), "byte {at} of {len}");
            }
        }
    }

    #[test]
    fn only_a_complete_list_is_read() {
        for text in ["1700000000000", "crc32c 0 9 0 1", "crc32c 0 9 5 1 a", "crc32c 9 0 5 1"] {
            assert_eq!(VerifiedChecksums::parse(&HeaderValue::from_static(text)), None, "{text}");
        }
    }
}
