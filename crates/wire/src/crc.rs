//! CRC-32C (Castagnoli, RFC 3720 appendix B.4). Long inputs use the processor's CRC instructions if it has them. Short inputs, such as
//! headers, use lookup tables, because calling the accelerated implementation costs more than computing their checksum.
use crc_fast::CrcAlgorithm::Crc32Iscsi;

/// Longest input, in bytes, for which lookup tables are faster than the processor's instructions.
const MAX_TABLE_INPUT_BYTES: usize = 24;
/// CRC lookup tables: `TABLES[n][b]` is the contribution of byte `b` when `n` more bytes follow it.
static TABLES: [[u32; 256]; 16] = build_tables();

/// Computes the checksum of contiguous bytes.
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    if bytes.len() <= MAX_TABLE_INPUT_BYTES {
        !update_with_tables(u32::MAX, bytes)
    } else {
        narrow(crc_fast::checksum(Crc32Iscsi, bytes))
    }
}

/// Computes the CRC-32C of a 16-byte frame header: `first`, four zero bytes in place of the checksum field, then `last`. The table lookups
/// are independent, so the CPU can run them in parallel.
#[inline]
pub(crate) fn crc32c_of_fixed(first: [u8; 8], last: [u8; 4]) -> u32 {
    // Skip the four zero bytes of the checksum field, because their table entries are zero.
    let mut sum = 0;
    let word = u64::from_le_bytes(first) ^ u64::from(u32::MAX);
    for (table, byte) in TABLES[8..].iter().rev().zip(word.to_le_bytes()) {
        sum ^= table[usize::from(byte)];
    }
    for (table, byte) in TABLES[..4].iter().rev().zip(last) {
        sum ^= table[usize::from(byte)];
    }
    !sum
}

/// Adds a short input to `sum` with lookup tables, eight bytes at a time, then four.
fn update_with_tables(mut sum: u32, bytes: &[u8]) -> u32 {
    let (eights, rest) = bytes.as_chunks::<8>();
    for eight in eights {
        let word = u64::from_le_bytes(*eight) ^ u64::from(sum);
        sum = 0;
        for (table, byte) in TABLES[..8].iter().rev().zip(word.to_le_bytes()) {
            sum ^= table[usize::from(byte)];
        }
    }
    let rest = match rest.split_first_chunk::<4>() {
        None => rest,
        Some((four, rest)) => {
            let word = u32::from_le_bytes(*four) ^ sum;
            sum = 0;
            for (table, byte) in TABLES[..4].iter().rev().zip(word.to_le_bytes()) {
                sum ^= table[usize::from(byte)];
            }
            rest
        }
    };
    for byte in rest {
        let [low, ..] = sum.to_le_bytes();
        sum = (sum >> 8) ^ TABLES[0][usize::from(low ^ byte)];
    }
    sum
}

const fn build_tables() -> [[u32; 256]; 16] {
    let mut tables = [[0; 256]; 16];
    let mut byte = 0_u32;
    while byte < 256 {
        let mut sum = byte;
        let mut bit = 0;
        while bit < 8 {
            sum = (sum >> 1) ^ if sum & 1 == 1 { 0x82f6_3b78 } else { 0 };
            bit += 1;
        }
        tables[0][byte as usize] = sum;
        byte += 1;
    }
    let mut table = 1;
    while table < 16 {
        let mut byte = 0;
        while byte < 256 {
            let before: u32 = tables[table - 1][byte];
            tables[table][byte] = (before >> 8) ^ tables[0][(before & 0xff) as usize];
            byte += 1;
        }
        table += 1;
    }
    tables
}

/// A running checksum of bytes that arrive in parts.
#[derive(Debug)]
pub struct Crc32c(u32);

impl Default for Crc32c {
    fn default() -> Self {
        Self(u32::MAX)
    }
}

impl Crc32c {
    /// Adds `bytes` to the checksum.
    #[inline]
    pub fn update(&mut self, bytes: &[u8]) {
        if bytes.len() <= MAX_TABLE_INPUT_BYTES {
            self.0 = update_with_tables(self.0, bytes);
        } else {
            let mut long = crc_fast::Digest::new_with_init_state(Crc32Iscsi, self.0.into());
            long.update(bytes);
            self.0 = narrow(long.get_state());
        }
    }

    /// Returns the checksum of all bytes added so far.
    pub fn sum(&self) -> u32 {
        !self.0
    }
}

/// Narrows a checksum to `u32`. The `crc_fast` crate returns `u64` even for 32-bit algorithms.
fn narrow(sum: u64) -> u32 {
    u32::try_from(sum).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_and_whole_agree_with_the_standard() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283, "the check value of RFC 3720");
        let mut parts = Crc32c::default();
        parts.update(b"1234");
        parts.update(b"");
        parts.update(b"56789");
        assert_eq!(parts.sum(), 0xe306_9283);
        let long: Vec<u8> = (0..=255).cycle().take(3000).collect();
        for cut in [0, 1, 16, MAX_TABLE_INPUT_BYTES, MAX_TABLE_INPUT_BYTES + 1, 1500, 2999] {
            let mut parts = Crc32c::default();
            parts.update(&long[..cut]);
            parts.update(&long[cut..]);
            assert_eq!(u64::from(parts.sum()), crc_fast::checksum(Crc32Iscsi, &long), "{cut}");
        }
    }

    #[test]
    fn a_header_is_summed_at_once() {
        let bytes = *b"\x53\x10\x03\x08\x01\x02\x03\xff\0\0\0\0\x07\xd5\0\x01";
        let first = bytes[..8].try_into();
        let last = bytes[12..].try_into();
        let sum = crc32c_of_fixed(first.expect("eight"), last.expect("four"));
        assert_eq!(sum, crc32c(&bytes));
    }

    #[test]
    fn short_and_long_agree() {
        let bytes: Vec<u8> = (0..=255).cycle().take(2 * MAX_TABLE_INPUT_BYTES).collect();
        for from in 0..8 {
            for len in 0..=bytes.len() - from {
                let bytes = &bytes[from..from + len];
                let expected = crc_fast::checksum(Crc32Iscsi, bytes);
                assert_eq!(u64::from(!update_with_tables(u32::MAX, bytes)), expected, "{len}");
            }
        }
    }
}
