//! [`BodyProgress`]: how far a reader has come in a body.
use std::ops::Range;

use crc_fast::{CrcAlgorithm, Digest};

/// Creates a CRC-64 for checking that two reads of a body returned the same bytes.
pub(crate) fn new_checksum() -> Digest {
    Digest::new(CrcAlgorithm::Crc64Nvme)
}

/// Creates a CRC-32C for a body that has a digest. The digest fixes the body's content, so the checksum only has to detect corruption, not
/// tell versions apart. The CRC-64 of [`new_checksum`] would take more than twice as long.
pub(crate) fn new_integrity_checksum() -> Digest {
    Digest::new(CrcAlgorithm::Crc32Iscsi)
}

/// A reader's position in a range of a body. All offsets count from the start of the whole body.
#[derive(Clone)]
pub(crate) struct BodyProgress {
    /// The offset of the reader's first byte.
    pub(crate) start: u64,
    /// The bytes that are still to be read. Ends with [`u64::MAX`] if the length is unknown.
    pub(crate) remaining: Range<u64>,
    /// The running checksum of the bytes read. It is set if the bytes are not verified yet. It is also set if the response has no safe
    /// validator, because a resumed read must then compare checksums to detect a changed body.
    pub(crate) checksum: Option<Box<Digest>>,
}

impl BodyProgress {
    pub(crate) fn new(range: Range<u64>) -> Self {
        Self { start: range.start, remaining: range, checksum: None }
    }

    /// Starts a checksum of the bytes read. Call it before the first byte.
    pub(crate) fn start_checksum(&mut self, make_checksum: fn() -> Digest) {
        self.checksum = Some(Box::new(make_checksum()));
    }

    /// Advances the position past `bytes` and adds them to the checksum.
    pub(crate) fn advance(&mut self, bytes: &[u8]) {
        self.remaining.start += bytes.len() as u64;
        if let Some(checksum) = &mut self.checksum {
            checksum.update(bytes);
        }
    }

    /// The maximum number of bytes remaining.
    pub(crate) fn remaining(&self) -> u64 {
        self.remaining.end.saturating_sub(self.remaining.start)
    }

    pub(crate) fn has_known_end(&self) -> bool {
        self.remaining.end != u64::MAX
    }
}
