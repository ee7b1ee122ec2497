//! The 64-byte header of a log segment, with the log's ID, the segment's sequence number (generation) and the salt for record checksums.
use std::path::Path;

use straightway_wire::crc32c;

use crate::error::ClusterError;
use crate::ids::StorageId;

/// The segment format version. Segments with any other version are rejected.
pub(super) const VERSION: u32 = 1;
/// Bytes of a segment before its first record.
pub(super) const HEADER_BYTES: usize = 64;
/// Minimum segment size in bytes. In a smaller segment, metadata would leave little room for entries.
pub(super) const MIN_SEGMENT_BYTES: u64 = 4096;
/// Maximum segment size in bytes, chosen so that any record's length fits its 32-bit field.
pub(super) const MAX_SEGMENT_BYTES: u64 = 1 << 31;
const MAGIC: &[u8; 8] = b"SwRaftLg";
const FLAG_RECYCLED: u32 = 1;

/// The header of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    /// The segment's sequence number. A reused file gets a new number.
    pub(super) generation: u64,
    pub(super) storage_id: StorageId,
    /// A random value that is mixed into the segment's record checksums and never exposed outside the file.
    pub(super) salt: u64,
    /// Length of the file.
    pub(super) len: u64,
    /// Whether the file was reused from an older segment, so that its unused space may contain stale records instead of zeros.
    pub(super) is_recycled: bool,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[..8].copy_from_slice(MAGIC);
        out[8..12].copy_from_slice(&VERSION.to_le_bytes());
        out[12..16]
            .copy_from_slice(&(if self.is_recycled { FLAG_RECYCLED } else { 0 }).to_le_bytes());
        out[16..24].copy_from_slice(&self.generation.to_le_bytes());
        out[24..40].copy_from_slice(&self.storage_id.0);
        out[40..48].copy_from_slice(&self.salt.to_le_bytes());
        out[48..56].copy_from_slice(&self.len.to_le_bytes());
        // 56..60 is reserved, and zero.
        let checksum = crc32c(&out[..60]);
        out[60..].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    /// Parses and validates the header of `segment`. `storage_id` is the expected log ID, and `generation` is the expected sequence number,
    /// taken from the file name. `path` is used in errors.
    pub(super) fn read(
        segment: &[u8],
        path: &Path,
        generation: u64,
        storage_id: StorageId,
    ) -> Result<Self, ClusterError> {
        let corrupt_error = |reason: &str| ClusterError::Corrupt {
            path: path.to_owned(),
            offset: 0,
            reason: reason.to_owned(),
        };
        let invalid_error = |reason: String| ClusterError::Invalid { what: "the log", reason };
        let Some(bytes) = segment.first_chunk::<HEADER_BYTES>() else {
            return Err(corrupt_error("it is shorter than a header"));
        };
        if !bytes.starts_with(MAGIC) {
            return Err(corrupt_error("it does not begin as a segment of the log"));
        }
        let version = u32::from_le_bytes([bytes[8], bytes[9], bytes[10], bytes[11]]);
        if version != VERSION {
            let reason = format!(
                "{} is of format {version}, and this release reads format {VERSION}; start the release that wrote it",
                path.display(),
            );
            return Err(invalid_error(reason));
        }
        let (checked_bytes, checksum) = bytes.split_at(60);
        if crc32c(checked_bytes).to_le_bytes() != checksum {
            return Err(corrupt_error("the header's sum does not fit"));
        }
        let mut id = [0; 16];
        id.copy_from_slice(&bytes[24..40]);
        let header = Self {
            generation: u64_at(bytes, 16),
            storage_id: StorageId(id),
            salt: u64_at(bytes, 40),
            len: u64_at(bytes, 48),
            is_recycled: bytes[12] & 1 != 0,
        };
        if header.storage_id != storage_id {
            let reason = format!(
                "{} belongs to storage {}, and this node's is {storage_id}; start the node with its own data folder",
                path.display(),
                header.storage_id,
            );
            return Err(invalid_error(reason));
        }
        if header.generation != generation {
            return Err(corrupt_error("the name is another segment's"));
        }
        if header.len != segment.len() as u64 {
            return Err(corrupt_error("its length differs from the one in its header"));
        }
        Ok(header)
    }
}

fn u64_at(header: &[u8; HEADER_BYTES], offset: usize) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&header[offset..offset + 8]);
    u64::from_le_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: StorageId = StorageId([7; 16]);

    fn header() -> SegmentHeader {
        SegmentHeader {
            generation: 9,
            storage_id: OURS,
            salt: 0x1234_5678_9abc_def0,
            len: 64,
            is_recycled: true,
        }
    }

    fn read(bytes: &[u8]) -> Result<SegmentHeader, ClusterError> {
        SegmentHeader::read(bytes, Path::new("0009.log"), 9, OURS)
    }

    #[test]
    fn a_header_round_trips_and_any_flipped_bit_is_refused() {
        let bytes = header().encode();
        assert_eq!(read(&bytes).unwrap(), header());
        for bit in 0..HEADER_BYTES * 8 {
            let mut damaged = bytes;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&damaged).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn says_why_it_is_refused() {
        let mut other = header();
        other.storage_id = StorageId([8; 16]);
        let text = read(&other.encode()).unwrap_err().to_string();
        assert!(text.contains("belongs to storage 0808"), "{text}");
        let mut later = header().encode();
        later[8] = 2;
        let text = read(&later).unwrap_err().to_string();
        assert!(text.contains("is of format 2"), "{text}");
        other = header();
        other.generation = 8;
        assert!(matches!(read(&other.encode()), Err(ClusterError::Corrupt { .. })));
        assert!(matches!(read(&header().encode()[..63]), Err(ClusterError::Corrupt { .. })));
        assert!(matches!(
            read(&[header().encode(), [0; 64]].concat()),
            Err(ClusterError::Corrupt { .. })
        ));
    }
}
