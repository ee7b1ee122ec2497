//! The Internet checksum (RFC 1071), with updates in place (RFC 1624).
use std::net::{Ipv4Addr, Ipv6Addr};

use crate::sys::simd::sum_blocks;

/// A running checksum over any number of pieces of any length.
///
/// The input is summed as native-endian 32-bit words into a `u64`, with vector instructions (AVX2 if available). The words need no byte
/// swapping, because a one's complement sum works in either byte order.
///
/// ```
/// use straightway_packet::{Checksum, checksum};
///
/// let mut sum = Checksum::new();
/// sum.add(b"straight");
/// sum.add(b"way");
/// assert_eq!(sum.finish(), checksum(b"straightway"));
/// ```
#[derive(Debug, Clone, Copy, Default)]
pub struct Checksum {
    /// Sum of native-endian words. It could overflow only after 2^32 of them, which is 16 GiB.
    sum: u64,
    /// Whether the number of bytes so far is odd.
    odd: bool,
}

impl Checksum {
    /// Creates an empty running checksum.
    pub const fn new() -> Self {
        Self { sum: 0, odd: false }
    }

    /// Adds `bytes` to the running checksum.
    #[inline]
    pub fn add(&mut self, bytes: &[u8]) {
        let sum = sum(bytes);
        // After an odd number of bytes, this piece starts in the middle of a 16-bit word, so swap the bytes of its sum.
        self.sum += if self.odd { u64::from(fold(sum).swap_bytes()) } else { sum };
        self.odd ^= bytes.len() % 2 == 1;
    }

    /// Adds the pseudo header of TCP, UDP and the like over IPv4 (RFC 793).
    #[inline]
    pub fn add_pseudo_v4(&mut self, from: Ipv4Addr, to: Ipv4Addr, protocol: u8, len: u16) {
        self.add(&from.octets());
        self.add(&to.octets());
        let [high, low] = len.to_be_bytes();
        self.add(&[0, protocol, high, low]);
    }

    /// Adds the pseudo header over IPv6 (RFC 8200 §8.1).
    #[inline]
    pub fn add_pseudo_v6(&mut self, from: Ipv6Addr, to: Ipv6Addr, protocol: u8, len: u32) {
        self.add(&from.octets());
        self.add(&to.octets());
        self.add(&len.to_be_bytes());
        self.add(&[0, 0, 0, protocol]);
    }

    /// Returns the checksum in host byte order. The result is 0 if the input already included a correct checksum field.
    #[inline]
    pub fn finish(self) -> u16 {
        u16::from_be(!fold(self.sum))
    }
}

/// Computes the checksum of some bytes.
#[inline]
pub fn checksum(bytes: &[u8]) -> u16 {
    u16::from_be(!fold(sum(bytes)))
}

/// Updates `checksum` incrementally after a 16-bit word changed from `old` to `new` (RFC 1624, equation 3).
///
/// ```
/// use straightway_packet::checksum::{checksum, update};
///
/// let mut bytes = [1, 2, 3, 4];
/// let before = checksum(&bytes);
/// bytes[2..].copy_from_slice(&[9, 9]);
/// assert_eq!(update(before, 0x0304, 0x0909), checksum(&bytes));
/// ```
#[inline]
pub fn update(checksum: u16, old: u16, new: u16) -> u16 {
    !fold(u64::from(!checksum) + u64::from(!old) + u64::from(new))
}

#[inline]
fn sum(bytes: &[u8]) -> u64 {
    // Sum short inputs, such as headers, inline. `sum_blocks` selects wider vector instructions, but its overhead pays off only from four
    // blocks on.
    let (blocks, rest) = bytes.as_chunks::<64>();
    let mut sum: u64 =
        if blocks.len() < 4 { blocks.iter().map(add_words).sum() } else { sum_blocks(blocks) };
    let (words, rest) = rest.as_chunks::<4>();
    for word in words {
        sum += u64::from(u32::from_ne_bytes(*word));
    }
    let last = match *rest {
        [a, b, c] => [a, b, c, 0],
        [a, b] => [a, b, 0, 0],
        [a] => [a, 0, 0, 0],
        _ => [0; 4],
    };
    sum + u64::from(u32::from_ne_bytes(last))
}

#[inline]
fn add_words(block: &[u8; 64]) -> u64 {
    block.as_chunks::<4>().0.iter().map(|word| u64::from(u32::from_ne_bytes(*word))).sum()
}

/// Folds a 64-bit sum into a 16-bit one's complement sum. Each step adds the value to itself with its halves swapped, which leaves the sum
/// of both halves, including the end-around carry, in the upper half.
#[inline]
fn fold(sum: u64) -> u16 {
    let [a, b, c, d, ..] = sum.wrapping_add(sum.rotate_left(32)).to_be_bytes();
    let sum = u32::from_be_bytes([a, b, c, d]);
    let [high, low, ..] = sum.wrapping_add(sum.rotate_left(16)).to_be_bytes();
    u16::from_be_bytes([high, low])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// RFC 1071, word by word.
    fn plain(bytes: &[u8]) -> u16 {
        let mut sum = 0u32;
        for pair in bytes.chunks(2) {
            sum += u32::from(u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
            sum = (sum & 0xffff) + (sum >> 16);
        }
        !u16::try_from(sum).expect("folded")
    }

    proptest! {
        #[test]
        fn matches_the_reference_checksum_for_any_split(bytes in proptest::collection::vec(any::<u8>(), 0..3000), cuts in proptest::collection::vec(0..3000usize, 0..5)) {
            prop_assert_eq!(checksum(&bytes), plain(&bytes));
            let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(bytes.len())).collect();
            cuts.extend([0, bytes.len()]);
            cuts.sort_unstable();
            let mut pieces = Checksum::new();
            for pair in cuts.windows(2) {
                pieces.add(&bytes[pair[0]..pair[1]]);
            }
            prop_assert_eq!(pieces.finish(), plain(&bytes));
        }

        #[test]
        fn an_update_equals_a_recomputed_checksum(mut bytes in proptest::collection::vec(any::<u8>(), 4..100), at in 0..100usize, new: u16) {
            // A real header is never all zeros, where the two forms of zero differ.
            bytes[0] = 0x45;
            let at = 2 + at % (bytes.len() - 3) / 2 * 2;
            let before = checksum(&bytes);
            let old = u16::from_be_bytes([bytes[at], bytes[at + 1]]);
            bytes[at..at + 2].copy_from_slice(&new.to_be_bytes());
            prop_assert_eq!(update(before, old, new), checksum(&bytes));
        }
    }

    #[test]
    fn rfc_1071s_own_example() {
        assert_eq!(checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]), !0xddf2);
        assert_eq!(checksum(&[]), 0xffff);
    }
}
