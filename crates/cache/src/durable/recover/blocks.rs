//! Reads blocks of metadata, and tells a bad sector from a failed disk.
use std::io::{self, IoSliceMut};

use crate::device::Device;
use crate::format::units::BLOCK_BYTES;

pub(super) type Block = [u8; crate::format::BLOCK_BYTES];

pub(super) const ZERO_BLOCK: Block = [0; crate::format::BLOCK_BYTES];

/// The file has no read-ahead, so each read waits for the disk.
const BLOCKS_PER_READ: usize = 64;

/// Yields what [`read_block`] returns for each of `count` blocks from `offset` on, but with few reads.
pub(super) fn read_blocks(
    device: &dyn Device,
    offset: u64,
    count: u64,
) -> impl Iterator<Item = io::Result<Option<Block>>> {
    let mut chunk = Vec::new();
    let mut is_chunk_read = false;
    (0..count).zip((0..BLOCKS_PER_READ).cycle()).map(move |(number, position)| {
        let offset = offset + number * BLOCK_BYTES;
        if position == 0 {
            let remaining = usize::try_from(count - number).unwrap_or(usize::MAX);
            chunk.resize(remaining.min(BLOCKS_PER_READ), ZERO_BLOCK);
            is_chunk_read = device.read_at(chunk.as_flattened_mut(), offset).is_ok();
        }
        if is_chunk_read { Ok(Some(chunk[position])) } else { read_block(device, offset) }
    })
}

/// Reads a metadata block, with one retry. Returns `None` if the block is unreadable, so that the caller can use the second copy of the
/// metadata.
///
/// # Errors
/// Fails if the file is truncated or the whole disk is unreadable. A disk failure may be temporary, whereas treating the metadata as lost
/// would empty the cache permanently.
pub(super) fn read_block(device: &dyn Device, offset: u64) -> io::Result<Option<Block>> {
    let mut block = ZERO_BLOCK;
    for _ in 0..2 {
        match device.read_at(&mut block, offset) {
            Ok(()) => return Ok(Some(block)),
            // The file is shorter than when it was formatted.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(error),
            Err(error) if !can_read_superblock(device) => return Err(error),
            Err(error) => tracing::warn!(offset, %error, "metadata cannot be read"),
        }
    }
    Ok(None)
}

/// Whether either copy of the superblock can be read from the device. Uses direct I/O, because cached pages would hide a failed disk.
fn can_read_superblock(device: &dyn Device) -> bool {
    #[repr(align(4096))]
    struct AlignedBlock(Block);

    let mut block = AlignedBlock(ZERO_BLOCK);
    [0, BLOCK_BYTES]
        .into_iter()
        .any(|offset| device.read_direct(&mut [IoSliceMut::new(&mut block.0)], offset).is_ok())
}
