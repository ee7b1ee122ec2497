//! The units in which the cache file is addressed, written and verified.

/// Stored objects and body parts are addressed in units of this many bytes.
pub(crate) const UNIT_BYTES: u64 = 64;
/// The alignment required for `O_DIRECT`, as a `u64` for file offsets.
pub(crate) const BLOCK_BYTES: u64 = BLOCK as u64;
/// [`BLOCK_BYTES`] as a `usize`, for lengths in memory.
pub(crate) const BLOCK: usize = super::BLOCK_BYTES;
/// The size of the aligned pieces in which large bodies are read into the page cache. Equals one huge page on systems with 4 KiB pages.
pub(crate) const FOLIO_BYTES: u64 = 2 << 20;
/// A checksum covers this many bytes of body.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;
/// The size in bytes of each I/O buffer used for a large body.
pub(crate) const LONG_BUFFER_BYTES: usize = 4 * CHUNK_BYTES;

/// The length of the trailer after a body: a 4-byte checksum per 64 KiB, plus 4 bytes that tie the checksums to the header if `is_stamped`.
/// Zero for an empty body.
pub(crate) fn trailer_len(body_len: u64, is_stamped: bool) -> u64 {
    4 * (body_len.div_ceil(CHUNK_BYTES as u64) + u64::from(is_stamped && body_len > 0))
}

/// Returns the disk space needed for a large body of `body_len` bytes, including its header block, checksums and padding.
pub(crate) fn large_extent_len(body_len: u64) -> u64 {
    BLOCK_BYTES
        .saturating_add(body_len)
        .saturating_add(trailer_len(body_len, true))
        .checked_next_multiple_of(BLOCK_BYTES)
        .unwrap_or(u64::MAX)
}
