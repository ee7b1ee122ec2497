//! Reads a range of a multi-part body into the RAM cache with direct I/O, and verifies it there.
//!
//! Each part's header and checksums are read along with its data, in the same system call if they are adjacent. So no per-part state needs
//! to be cached.
use std::io::{self, IoSliceMut};
use std::ops::Range;

use straightway_buffer::{Reason, copy_counted};

use super::object::Object;
use crate::device::Device;
use crate::error::CacheError;
use crate::format::crc32c;
use crate::format::part::DividedBody;
use crate::format::units::{BLOCK, BLOCK_BYTES, CHUNK_BYTES, UNIT_BYTES, large_extent_len};
use crate::meta::Version;

/// Scratch memory needed per body part: one block for the header, and two for the unaligned tail and the checksums.
const PART_SCRATCH_BYTES: usize = 3 * BLOCK;

/// The portion of a read that falls within one body part.
struct WindowPiece {
    version: Version,
    hash: u64,
    part_len: usize,
    /// The wanted byte range in the part. It begins at a chunk boundary.
    range_in_part: Range<usize>,
}

impl WindowPiece {
    /// The length of the whole body part, rounded down to a multiple of the disk block size. The remaining bytes share a block with the
    /// part's checksums.
    fn aligned_len(&self) -> usize {
        self.part_len / BLOCK * BLOCK
    }

    /// Converts an offset in this body part to an offset in the cache file.
    fn offset(&self, offset_in_part: usize) -> u64 {
        self.version.unit * UNIT_BYTES + BLOCK_BYTES + offset_in_part as u64
    }
}

impl Object {
    /// Reads `range` into the aligned `buffer`, and verifies it. The range must start at a chunk boundary, and end at a chunk boundary or
    /// the end of the body. Blocks.
    pub(super) fn read_window(
        &self,
        layout: DividedBody,
        range: &Range<u64>,
        buffer: &mut [u8],
    ) -> Result<(), CacheError> {
        let disk = &self.reads().disk;
        let pieces = self.window_pieces(layout, range)?;
        let mut scratch = disk.short_buffer(pieces.len() * PART_SCRATCH_BYTES)?;
        scratch.set_len(pieces.len() * PART_SCRATCH_BYTES)?;
        let mut segments = Vec::with_capacity(3 * pieces.len());
        for (piece, bytes, scratch) in split_buffers(&pieces, buffer, &mut scratch) {
            let (header, tail) = scratch.split_at_mut(BLOCK);
            let aligned_len =
                piece.range_in_part.end.min(piece.aligned_len()) - piece.range_in_part.start;
            let extent_end =
                piece.offset(0) - BLOCK_BYTES + large_extent_len(piece.part_len as u64);
            let tail_offset = piece.offset(piece.aligned_len());
            let tail_len =
                saturate_usize(extent_end.min(disk.layout.size).saturating_sub(tail_offset));
            segments.push((piece.offset(0) - BLOCK_BYTES, header));
            segments.push((piece.offset(piece.range_in_part.start), &mut bytes[..aligned_len]));
            segments.push((tail_offset, &mut tail[..tail_len.min(2 * BLOCK)]));
        }
        self.reads().zero_copy.count_cold();
        let read = || read_coalesced(&*disk.device, &mut segments);
        self.reads()
            .read_with_retry("reading an object", read)
            .map_err(|error| self.handle_part_error(error))?;
        let is_intact = split_buffers(&pieces, buffer, &mut scratch)
            .all(|(piece, bytes, scratch)| self.complete_and_check(piece, bytes, scratch));
        if is_intact { Ok(()) } else { Err(self.handle_part_error(self.corrupt_error())) }
    }

    fn window_pieces(
        &self,
        layout: DividedBody,
        range: &Range<u64>,
    ) -> Result<Vec<WindowPiece>, CacheError> {
        let to_piece = |(part, range_in_part): (u64, Range<u64>)| {
            let part_range = layout.part_range(part, self.len());
            Ok(WindowPiece {
                version: self.part_location(part)?.1,
                hash: self.reads().catalog.part_hash(layout.body_id, part),
                part_len: saturate_usize(part_range.end - part_range.start),
                range_in_part: saturate_usize(range_in_part.start)
                    ..saturate_usize(range_in_part.end),
            })
        };
        self.part_ranges(layout, range).map(to_piece).collect()
    }

    /// Completes and verifies the read of `piece`, a range within one body part. Whole disk blocks are already in `bytes`. The `scratch`
    /// buffer holds the part's header, its unaligned tail and its checksums. If the range includes the tail, this copies the tail into
    /// `bytes`. Returns `false` if the part is damaged.
    fn complete_and_check(&self, piece: &WindowPiece, bytes: &mut [u8], scratch: &[u8]) -> bool {
        let (header, tail_and_trailer) = scratch.split_at(BLOCK);
        let (tail, trailer) = tail_and_trailer.split_at(piece.part_len - piece.aligned_len());
        if let Some(rest) = bytes.get_mut(piece.aligned_len() - piece.range_in_part.start..) {
            copy_counted(rest, tail, Reason::Checksums);
        }
        let Some(part) = self.reads().parse_header(header, piece.version) else { return false };
        let is_expected_part = part.hash == piece.hash
            && part.meta.len == piece.part_len as u64
            && part.body_offset == piece.offset(0);
        let Some(checksums) = part.parse_checksums(trailer).filter(|_| is_expected_part) else {
            return false;
        };
        let mut expected = checksums.iter().skip(piece.range_in_part.start / CHUNK_BYTES);
        let matches_checksum = |chunk| expected.next() == Some(&crc32c(chunk).to_le_bytes());
        bytes.chunks(CHUNK_BYTES).all(matches_checksum)
    }
}

/// Pairs each piece with its slice of the output `buffer` and its slice of `scratch`.
fn split_buffers<'a>(
    pieces: &'a [WindowPiece],
    mut buffer: &'a mut [u8],
    scratch: &'a mut [u8],
) -> impl Iterator<Item = (&'a WindowPiece, &'a mut [u8], &'a mut [u8])> {
    pieces.iter().zip(scratch.chunks_mut(PART_SCRATCH_BYTES)).map(move |(piece, scratch)| {
        let bytes;
        (bytes, buffer) = std::mem::take(&mut buffer).split_at_mut(piece.range_in_part.len());
        (piece, bytes, scratch)
    })
}

/// Fills each `(file offset, buffer)` pair. Adjacent file ranges are combined into one vectored read.
fn read_coalesced(device: &dyn Device, segments: &mut [(u64, &mut [u8])]) -> io::Result<()> {
    let mut io_slices = Vec::with_capacity(segments.len());
    let mut file_range = 0..0;
    for (offset, buffer) in segments.iter_mut().filter(|(_, buffer)| !buffer.is_empty()) {
        if *offset != file_range.end {
            device.read_direct(&mut io_slices, file_range.start)?;
            io_slices.clear();
            file_range = *offset..*offset;
        }
        file_range.end += buffer.len() as u64;
        io_slices.push(IoSliceMut::new(buffer));
    }
    device.read_direct(&mut io_slices, file_range.start)
}

/// Converts an offset to `usize`, saturating on overflow.
pub(super) fn saturate_usize(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}
