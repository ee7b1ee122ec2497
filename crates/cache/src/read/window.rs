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
struct Piece {
    version: Version,
    hash: u64,
    part_len: usize,
    /// The wanted byte range in the part. It begins at a chunk boundary.
    wanted: Range<usize>,
}

impl Piece {
    /// The length of the body part that this piece belongs to, rounded down to whole disk blocks. The part's remaining bytes are stored in
    /// the block where its checksums begin.
    fn aligned_len(&self) -> usize {
        self.part_len / BLOCK * BLOCK
    }

    /// The file offset of a byte of the part's body.
    fn offset(&self, at: usize) -> u64 {
        self.version.unit * UNIT_BYTES + BLOCK_BYTES + at as u64
    }
}

impl Object {
    /// Reads `range` into the aligned buffer `memory`, and verifies it. The range must start at a chunk boundary, and end at a chunk
    /// boundary or the end of the body. Blocks.
    pub(super) fn read_window(
        &self,
        divided: DividedBody,
        range: &Range<u64>,
        memory: &mut [u8],
    ) -> Result<(), CacheError> {
        let disk = &self.reads().disk;
        let pieces = self.window_pieces(divided, range)?;
        let mut around = disk.short_buffer(pieces.len() * PART_SCRATCH_BYTES)?;
        around.set_len(pieces.len() * PART_SCRATCH_BYTES)?;
        let mut segments = Vec::with_capacity(3 * pieces.len());
        for (piece, bytes, around) in split_buffers(&pieces, memory, &mut around) {
            let (header, end) = around.split_at_mut(BLOCK);
            let whole_blocks = piece.wanted.end.min(piece.aligned_len()) - piece.wanted.start;
            let extent_end =
                piece.offset(0) - BLOCK_BYTES + large_extent_len(piece.part_len as u64);
            let end_at = piece.offset(piece.aligned_len());
            let end_len = saturate_usize(extent_end.min(disk.layout.size).saturating_sub(end_at));
            segments.push((piece.offset(0) - BLOCK_BYTES, header));
            segments.push((piece.offset(piece.wanted.start), &mut bytes[..whole_blocks]));
            segments.push((end_at, &mut end[..end_len.min(2 * BLOCK)]));
        }
        self.reads().zero_copy.count_cold();
        let read = || read_segments(&*disk.device, &mut segments);
        self.reads()
            .read_with_retry("reading an object", read)
            .map_err(|error| self.handle_part_error(error))?;
        let is_sound = split_buffers(&pieces, memory, &mut around)
            .all(|(piece, bytes, around)| self.complete_and_check(piece, bytes, around));
        if is_sound { Ok(()) } else { Err(self.handle_part_error(self.corrupt_error())) }
    }

    fn window_pieces(
        &self,
        divided: DividedBody,
        range: &Range<u64>,
    ) -> Result<Vec<Piece>, CacheError> {
        let piece = |(part, wanted): (u64, Range<u64>)| {
            let whole = divided.part_range(part, self.len());
            Ok(Piece {
                version: self.part_location(part)?.1,
                hash: self.reads().catalog.part_hash(divided.body, part),
                part_len: saturate_usize(whole.end - whole.start),
                wanted: saturate_usize(wanted.start)..saturate_usize(wanted.end),
            })
        };
        self.pieces(divided, range).map(piece).collect()
    }

    /// Completes and verifies the read of `piece`, a range within one body part. Whole disk blocks are already in `bytes`. The scratch
    /// buffer `around` holds the part's header, its unaligned tail and its checksums. If the range includes the tail, this copies the tail
    /// into `bytes`. Returns `false` if the part is damaged.
    fn complete_and_check(&self, piece: &Piece, bytes: &mut [u8], around: &[u8]) -> bool {
        let (header, end) = around.split_at(BLOCK);
        let (last, trailer) = end.split_at(piece.part_len - piece.aligned_len());
        if let Some(rest) = bytes.get_mut(piece.aligned_len() - piece.wanted.start..) {
            copy_counted(rest, last, Reason::Checksums);
        }
        let Some(part) = self.reads().parse_header(header, piece.version) else { return false };
        let is_expected_part = part.hash == piece.hash
            && part.meta.len == piece.part_len as u64
            && part.body == piece.offset(0);
        let Some(sums) = part.parse_sums(trailer).filter(|_| is_expected_part) else {
            return false;
        };
        let mut expected = sums.iter().skip(piece.wanted.start / CHUNK_BYTES);
        let is_right = |chunk| expected.next() == Some(&crc32c(chunk).to_le_bytes());
        bytes.chunks(CHUNK_BYTES).all(is_right)
    }
}

/// Pairs each piece with its slice of the output buffer `memory` and its slice of the scratch buffer `around`.
fn split_buffers<'a>(
    pieces: &'a [Piece],
    mut memory: &'a mut [u8],
    around: &'a mut [u8],
) -> impl Iterator<Item = (&'a Piece, &'a mut [u8], &'a mut [u8])> {
    pieces.iter().zip(around.chunks_mut(PART_SCRATCH_BYTES)).map(move |(piece, around)| {
        let bytes;
        (bytes, memory) = std::mem::take(&mut memory).split_at_mut(piece.wanted.len());
        (piece, bytes, around)
    })
}

/// Fills each `(file offset, buffer)` pair. Adjacent file ranges are combined into one vectored read.
fn read_segments(device: &dyn Device, segments: &mut [(u64, &mut [u8])]) -> io::Result<()> {
    let mut run = Vec::with_capacity(segments.len());
    let mut place = 0..0;
    for (offset, buffer) in segments.iter_mut().filter(|(_, buffer)| !buffer.is_empty()) {
        if *offset != place.end {
            device.read_direct(&mut run, place.start)?;
            run.clear();
            place = *offset..*offset;
        }
        place.end += buffer.len() as u64;
        run.push(IoSliceMut::new(buffer));
    }
    device.read_direct(&mut run, place.start)
}

/// Converts an offset to `usize`, saturating on overflow.
pub(super) fn saturate_usize(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}
