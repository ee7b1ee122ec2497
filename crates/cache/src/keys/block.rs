//! The block format of the key index. A block holds sorted *names* (keys and tag entries), each stored without the prefix that it shares
//! with the previous name.
//!
//! ```text
//! block: CRC-32C of the rest (4) | place (8) | bytes used (2) | data blocks (1) | table blocks (1) | names | zeros
//! name:  shared bytes (varint) | further bytes (varint) | further bytes
//! ```
//! The header's place field holds the blob number and the block's position in that blob, so that a misdirected read is detected. The two
//! counts are the numbers of data blocks and lookup table blocks in the blob ([`super::run`]), and are the same in all its blocks.
use std::io;

use super::name::MAX_NAME_BYTES;
use crate::format::{BLOCK_BYTES, FieldReader, FieldWriter, FormatError, crc32c};

/// Size of a block in bytes.
pub(super) const BLOCK: usize = BLOCK_BYTES;
const CHECKSUM_BYTES: usize = 4;
const HEADER_BYTES: usize = CHECKSUM_BYTES + 8 + 2 + 1 + 1;
const USED_LEN_OFFSET: usize = CHECKSUM_BYTES + 8;
const ERROR_SUBJECT: &str = "a block of keys";
/// Values below this take one byte as a varint, all others two.
const MIN_TWO_BYTE_VARINT: usize = 0x80;

// Every name fits into a block of its own.
const _: () = assert!(HEADER_BYTES + 2 + 2 + MAX_NAME_BYTES <= BLOCK);

/// Encodes a block's address as `(blob << 8) | block`. Each block stores its address, so that a misdirected read is detected.
pub(super) fn block_address(blob: u64, block: usize) -> u64 {
    (blob << 8) | block as u64
}

/// A builder that packs sorted names (keys and tag entries) into blocks.
#[derive(Debug, Default)]
pub(super) struct NameBlockBuilder {
    /// The full blocks, followed by the current block, which is not zero-padded yet.
    bytes: Vec<u8>,
    last_name: Vec<u8>,
}

impl NameBlockBuilder {
    /// The number of blocks, including the partly filled last block.
    pub(super) fn count(&self) -> usize {
        self.bytes.len().div_ceil(BLOCK)
    }

    /// The most recently appended entry.
    pub(super) fn last(&self) -> &[u8] {
        &self.last_name
    }

    /// Whether the entry `name` fits into the current block.
    pub(super) fn has_room_for(&self, name: &[u8]) -> bool {
        let Some(used_bytes) = self.bytes.len().checked_sub(1).map(|last| last % BLOCK + 1) else {
            return false;
        };
        let prefix_len = common_prefix_len(&self.last_name, name);
        let suffix_len = name.len() - prefix_len;
        used_bytes + varint_len(prefix_len) + varint_len(suffix_len) + suffix_len <= BLOCK
    }

    /// Appends the entry `name`, which must sort after the previous entry. Starts a new block if the current block is full.
    pub(super) fn push(&mut self, name: &[u8]) {
        let prefix_len = if self.has_room_for(name) {
            common_prefix_len(&self.last_name, name)
        } else {
            self.end_block();
            self.bytes.resize(self.bytes.len() + HEADER_BYTES, 0);
            0
        };
        put_varint(&mut self.bytes, prefix_len);
        put_varint(&mut self.bytes, name.len() - prefix_len);
        self.bytes.extend_from_slice(&name[prefix_len..]);
        self.last_name.truncate(prefix_len);
        self.last_name.extend_from_slice(&name[prefix_len..]);
    }

    /// Records how much of the block is used, and fills the rest with zeros.
    fn end_block(&mut self) {
        let Some(start) = self.bytes.len().checked_sub(1).map(|last| last / BLOCK * BLOCK) else {
            return;
        };
        let used_bytes = u16::try_from(self.bytes.len() - start).unwrap_or(u16::MAX);
        self.bytes[start + USED_LEN_OFFSET..start + USED_LEN_OFFSET + 2]
            .copy_from_slice(&used_bytes.to_le_bytes());
        self.bytes.resize(start + BLOCK, 0);
    }

    /// Finishes these data blocks, appends the lookup blocks in `tables`, and writes each block's header and checksum. Returns the bytes to
    /// store as `blob`.
    pub(super) fn seal(&mut self, tables: &mut Self, blob: u64) -> &[u8] {
        let counts = [self.count(), tables.count()].map(|n| u8::try_from(n).unwrap_or(u8::MAX));
        self.end_block();
        tables.end_block();
        self.bytes.extend_from_slice(&tables.bytes);
        for (index, block) in self.bytes.as_chunks_mut::<BLOCK>().0.iter_mut().enumerate() {
            let used_len = [block[USED_LEN_OFFSET], block[USED_LEN_OFFSET + 1]];
            let mut header = FieldWriter::new(&mut block[CHECKSUM_BYTES..HEADER_BYTES]);
            header.u64(block_address(blob, index));
            header.put(&used_len);
            header.put(&counts);
            let checksum = crc32c(&block[CHECKSUM_BYTES..]);
            block[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
        }
        &self.bytes
    }

    /// Removes all entries, but keeps the allocated memory.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.last_name.clear();
    }
}

/// The numbers of data blocks and lookup table blocks in one blob of the on-disk key index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BlockCounts {
    pub(super) data: usize,
    pub(super) tables: usize,
}

/// Verifies a block's checksum, and that its stored address equals `address`. Returns the block counts from its header and a reader for its
/// entries.
pub(super) fn open(block: &[u8], address: u64) -> io::Result<(BlockCounts, NameReader)> {
    let (counts, used_bytes) = parse_header(block, address).map_err(damaged)?;
    Ok((counts, NameReader { offset: HEADER_BYTES, end: used_bytes }))
}

fn parse_header(block: &[u8], address: u64) -> Result<(BlockCounts, usize), FormatError> {
    let mut header = FieldReader::new(block, ERROR_SUBJECT);
    let checksum = header.u32()?;
    if crc32c(&block[CHECKSUM_BYTES..]) != checksum {
        return Err(FormatError::Checksum { what: ERROR_SUBJECT });
    }
    let stored_address = header.u64()?;
    if stored_address != address {
        let reason = "is that of another block";
        return Err(FormatError::Field {
            what: "the place of a block of keys",
            value: stored_address,
            reason,
        });
    }
    let used_bytes = usize::from(header.u16()?);
    let counts = BlockCounts { data: usize::from(header.u8()?), tables: usize::from(header.u8()?) };
    if used_bytes > block.len() || used_bytes < HEADER_BYTES || counts.data == 0 {
        let reason = "contradicts the block's size";
        return Err(FormatError::Field {
            what: "the length of a block of keys",
            value: used_bytes as u64,
            reason,
        });
    }
    Ok((counts, used_bytes))
}

/// Decodes the prefix-compressed entries of one key index block.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NameReader {
    offset: usize,
    end: usize,
}

impl NameReader {
    /// Decodes the block's next entry into `name`, or returns `false` at the end. `name` must hold the previous entry, because entries are
    /// prefix-compressed.
    pub(super) fn next(&mut self, block: &[u8], name: &mut Vec<u8>) -> io::Result<bool> {
        if self.offset >= self.end {
            return Ok(false);
        }
        // A block's first entry has no shared prefix, so the initial content of `name` does not matter.
        let mut rest = &block[self.offset..self.end];
        let prefix_len = take_varint(&mut rest)?;
        let suffix = take_varint(&mut rest)?;
        let suffix =
            rest.get(..suffix).filter(|_| prefix_len <= name.len()).ok_or_else(malformed)?;
        name.truncate(prefix_len);
        name.extend_from_slice(suffix);
        self.offset = self.end - rest.len() + suffix.len();
        Ok(true)
    }
}

fn common_prefix_len(previous: &[u8], name: &[u8]) -> usize {
    previous.iter().zip(name).take_while(|(a, b)| a == b).count()
}

fn varint_len(value: usize) -> usize {
    if value < MIN_TWO_BYTE_VARINT { 1 } else { 2 }
}

/// Appends `value` as a varint of one or two bytes. `value` must be at most 16,383, which is far above the length of any key index entry.
fn put_varint(bytes: &mut Vec<u8>, value: usize) {
    let low = u8::try_from(value % MIN_TWO_BYTE_VARINT).unwrap_or(0);
    if value < MIN_TWO_BYTE_VARINT {
        bytes.push(low);
    } else {
        bytes.push(low | 0x80);
        bytes.push(u8::try_from(value / MIN_TWO_BYTE_VARINT).unwrap_or(u8::MAX));
    }
}

fn take_varint(bytes: &mut &[u8]) -> io::Result<usize> {
    let (first, rest) = bytes.split_first().ok_or_else(malformed)?;
    *bytes = rest;
    if first & 0x80 == 0 {
        return Ok(usize::from(*first));
    }
    let (second, rest) = bytes.split_first().ok_or_else(malformed)?;
    *bytes = rest;
    Ok(usize::from(first & 0x7f) + usize::from(*second) * MIN_TWO_BYTE_VARINT)
}

fn malformed() -> io::Error {
    let reason = "exceeds its block";
    damaged(FormatError::Field { what: "the length of a key in a run", value: 0, reason })
}

pub(super) fn damaged(error: FormatError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use proptest::prelude::*;
    use straightway_testing::rounds;

    fn read(bytes: &[u8], blob: u64) -> io::Result<Vec<Vec<u8>>> {
        let mut names = Vec::new();
        let mut name = Vec::new();
        for (number, block) in bytes.chunks(BLOCK).enumerate() {
            let (_, mut position) = open(block, block_address(blob, number))?;
            while position.next(block, &mut name)? {
                names.push(name.clone());
            }
        }
        Ok(names)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(rounds(32, 256)))]

        #[test]
        fn names_come_back(names in proptest::collection::btree_set("[ab]{0,3}[a-z]{0,4}|a{0,99}", 1..300), blob in 0..1u64 << 56) {
            let mut blocks = NameBlockBuilder::default();
            for name in &names {
                blocks.push(name.as_bytes());
            }
            let count = blocks.count();
            let bytes = blocks.seal(&mut NameBlockBuilder::default(), blob);
            prop_assert_eq!(bytes.len(), count * BLOCK);
            let back: BTreeSet<_> = read(bytes, blob).expect("sound").into_iter().map(|name| String::from_utf8(name).expect("text")).collect();
            prop_assert_eq!(back, names);
            prop_assert!(read(bytes, blob + 1).is_err(), "another blob's");
        }

        #[test]
        fn nothing_panics_on_arbitrary_names_under_a_right_checksum(mut block in proptest::collection::vec(any::<u8>(), BLOCK)) {
            block[CHECKSUM_BYTES..USED_LEN_OFFSET].copy_from_slice(&block_address(3, 0).to_le_bytes());
            block[USED_LEN_OFFSET + 1] &= 0x0f;
            let sum = crc32c(&block[CHECKSUM_BYTES..]);
            block[..CHECKSUM_BYTES].copy_from_slice(&sum.to_le_bytes());
            let _any = read(&block, 3);
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let mut blocks = NameBlockBuilder::default();
        (0..100).for_each(|n| blocks.push(format!("key/{n:04}").as_bytes()));
        let sealed = blocks.seal(&mut NameBlockBuilder::default(), 5);
        let block: &[u8; BLOCK] = sealed.first_chunk().expect("one block");
        crate::format::checks::every_flipped_bit_is_noticed(block, |block| read(block, 5).is_ok());
    }
}
