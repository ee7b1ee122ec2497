//! The format of the cache file. Does no I/O. `docs/internals/cache-format.md` mirrors these files.
use thiserror::Error;

pub(crate) mod checkpoint;
pub(crate) mod extent;
pub(crate) mod hash;
pub(crate) mod journal;
pub(crate) mod keep;
pub(crate) mod layout;
pub(crate) mod location;
pub(crate) mod part;
pub(crate) mod rule;
pub(crate) mod superblock;
pub(crate) mod units;

/// Metadata is read and written in blocks of this many bytes, each with its own checksum.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// An error in decoding or validating an on-disk structure.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum FormatError {
    #[error("{what} does not start with its magic number")]
    Magic { what: &'static str },
    #[error("{what} fails its checksum")]
    Checksum { what: &'static str },
    #[error("{what} ends after {found} bytes where {needed} are needed")]
    Truncated { what: &'static str, needed: usize, found: usize },
    #[error("format version {found} (this program knows {supported})")]
    NewerVersion { found: u32, supported: u32 },
    #[error("unknown feature bits {bits:#x}")]
    UnknownFeature { bits: u64 },
    #[error("{what} is {value}: {reason}")]
    Field { what: &'static str, value: u64, reason: &'static str },
}

/// CRC-32C (Castagnoli, RFC 3720 appendix B.4), by the processor's own instruction where it has one.
pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if let Some(checksum) = crate::sys::crc::of_chunk(bytes) {
        return checksum;
    }
    let checksum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes);
    // The conversion cannot fail: `crc_fast` returns a `u64` for every algorithm, but CRC-32C fits in 32 bits.
    u32::try_from(checksum).unwrap_or(u32::MAX)
}

/// Writes consecutive little-endian fields into a byte slice.
pub(crate) struct FieldWriter<'a> {
    bytes: &'a mut [u8],
    offset: usize,
}

impl<'a> FieldWriter<'a> {
    pub(crate) fn new(bytes: &'a mut [u8]) -> Self {
        Self { bytes, offset: 0 }
    }

    pub(crate) fn position(&self) -> usize {
        self.offset
    }

    /// Appends `field`, truncating it if the buffer is full. Callers must check sizes beforehand.
    pub(crate) fn put(&mut self, field: &[u8]) {
        let unfilled = self.bytes.get_mut(self.offset..).unwrap_or_default();
        let len = field.len().min(unfilled.len());
        unfilled[..len].copy_from_slice(&field[..len]);
        self.offset += len;
    }

    pub(crate) fn u8(&mut self, value: u8) {
        self.put(&[value]);
    }

    pub(crate) fn u16(&mut self, value: u16) {
        self.put(&value.to_le_bytes());
    }

    pub(crate) fn u32(&mut self, value: u32) {
        self.put(&value.to_le_bytes());
    }

    pub(crate) fn u64(&mut self, value: u64) {
        self.put(&value.to_le_bytes());
    }
}

/// Reads consecutive little-endian fields from a byte slice.
#[derive(Debug, Clone)]
pub(crate) struct FieldReader<'a> {
    bytes: &'a [u8],
    error_subject: &'static str,
}

impl<'a> FieldReader<'a> {
    pub(crate) fn new(bytes: &'a [u8], error_subject: &'static str) -> Self {
        Self { bytes, error_subject }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], FormatError> {
        let truncated = FormatError::Truncated {
            what: self.error_subject,
            needed: len,
            found: self.bytes.len(),
        };
        let (field, rest) = self.bytes.split_at_checked(len).ok_or(truncated)?;
        self.bytes = rest;
        Ok(field)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, FormatError> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, FormatError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, FormatError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, FormatError> {
        self.array().map(u64::from_le_bytes)
    }
}

/// Seals a block: its last four bytes become the checksum of the rest.
pub(crate) fn seal(block: &mut [u8; BLOCK_BYTES]) {
    let (body, checksum) = block.split_at_mut(BLOCK_BYTES - 4);
    checksum.copy_from_slice(&crc32c(body).to_le_bytes());
}

/// Checks a sealed block's magic number and checksum. Returns the bytes between them.
pub(crate) fn unseal<'a>(
    block: &'a [u8; BLOCK_BYTES],
    magic: [u8; 8],
    error_subject: &'static str,
) -> Result<FieldReader<'a>, FormatError> {
    let (body, checksum) = block.split_at(BLOCK_BYTES - 4);
    if !body.starts_with(&magic) {
        return Err(FormatError::Magic { what: error_subject });
    }
    if crc32c(body).to_le_bytes() != checksum {
        return Err(FormatError::Checksum { what: error_subject });
    }
    Ok(FieldReader::new(&body[magic.len()..], error_subject))
}

#[cfg(test)]
pub(crate) mod checks {
    //! Tests that every kind of sealed block must pass.
    use super::{BLOCK_BYTES, seal};

    /// Asserts that no single flipped bit of a block goes unnoticed.
    pub(crate) fn every_flipped_bit_is_noticed(
        block: &[u8; BLOCK_BYTES],
        is_sound: impl Fn(&[u8; BLOCK_BYTES]) -> bool,
    ) {
        assert!(is_sound(block), "sound to begin with");
        let mut block = *block;
        for bit in 0..BLOCK_BYTES * 8 {
            block[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_sound(&block), "bit {bit} flipped unnoticed");
            block[bit / 8] ^= 1 << (bit % 8);
        }
    }

    /// Builds a block with a valid magic number and checksum around arbitrary `content`, to simulate a faulty writer.
    pub(crate) fn sealed(magic: [u8; 8], content: &[u8]) -> [u8; BLOCK_BYTES] {
        let mut block = [0; BLOCK_BYTES];
        block[..8].copy_from_slice(&magic);
        let len = content.len().min(BLOCK_BYTES - 12);
        block[8..8 + len].copy_from_slice(&content[..len]);
        seal(&mut block);
        block
    }
}
