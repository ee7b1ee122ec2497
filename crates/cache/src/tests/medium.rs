//! [`Medium`], the blocks of a simulated disk, and what a crash leaves of them.
use std::io;
use std::sync::Arc;

use straightway_testing::Random;

use crate::device::Device;
use crate::format::BLOCK_BYTES;

/// A block. Copies of a medium share the blocks that they have in common.
pub(super) type Block = Arc<[u8; BLOCK_BYTES]>;

/// The unit that a write changes as a whole or not at all.
const SECTOR_BYTES: usize = 512;

/// A change of the medium.
#[derive(Clone)]
pub(super) enum MediumEvent {
    /// One call wrote these blocks, from this block on.
    Write(usize, Vec<Block>),
    Flush,
    /// A flush failed. No later flush saves the writes before it, as with `fsync` on Linux.
    FailedFlush,
    /// This bit of this block flipped.
    Flip(usize, usize),
}

/// The kind of crash that ends a run of the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Crash {
    /// The process dies. Its writes stay, and are still not flushed.
    Kill,
    /// The power fails. Each unflushed write may be lost or torn, whatever happens to the others.
    Power,
}

/// The content of a disk with a volatile write cache.
#[derive(Clone)]
pub(super) struct Medium {
    /// The blocks as reads find them.
    current: Vec<Block>,
    /// The blocks that are certain to survive a power failure.
    durable: Vec<Block>,
    /// The writes since the last flush, in order.
    unflushed: Vec<(usize, Vec<Block>)>,
}

impl Medium {
    pub(super) fn zeroed(bytes: u64) -> Self {
        let zero = Arc::new([0; BLOCK_BYTES]);
        let blocks = vec![zero; block_at(bytes)];
        Self { current: blocks.clone(), durable: blocks, unflushed: Vec::new() }
    }

    pub(super) fn blocks(&self) -> &[Block] {
        &self.current
    }

    pub(super) fn apply(&mut self, event: &MediumEvent) {
        match event {
            MediumEvent::Write(first, blocks) => {
                self.current[*first..][..blocks.len()].clone_from_slice(blocks);
                self.unflushed.push((*first, blocks.clone()));
            }
            MediumEvent::Flush => {
                for (first, blocks) in self.unflushed.drain(..) {
                    self.durable[first..][..blocks.len()].clone_from_slice(&blocks);
                }
            }
            MediumEvent::FailedFlush => self.unflushed.clear(),
            MediumEvent::Flip(block, bit) => {
                for copy in [&mut self.current, &mut self.durable] {
                    Arc::make_mut(&mut copy[*block])[bit / 8] ^= 1 << (bit % 8);
                }
            }
        }
    }

    /// The medium after a crash at this moment.
    pub(super) fn after(&self, crash: Crash, random: &mut Random) -> Self {
        if crash == Crash::Kill {
            return self.clone();
        }
        let CrashImage(blocks) = self.image(crash, random);
        Self { current: blocks.clone(), durable: blocks, unflushed: Vec::new() }
    }

    /// The medium after a power failure that loses exactly the unflushed writes of these blocks.
    pub(super) fn losing(&self, is_lost: impl Fn(usize) -> bool) -> Self {
        let of = |block: usize| if is_lost(block) { &self.durable } else { &self.current };
        let blocks: Vec<Block> = (0..self.current.len()).map(|at| of(at)[at].clone()).collect();
        Self { current: blocks.clone(), durable: blocks, unflushed: Vec::new() }
    }

    /// The blocks that reads find after a crash at this moment.
    pub(super) fn image(&self, crash: Crash, random: &mut Random) -> CrashImage {
        if crash == Crash::Kill {
            return CrashImage(self.current.clone());
        }
        let mut image = self.durable.clone();
        let lost_of_8 = random.one_of(&[1, 1, 2, 4, 4, 8]);
        for (first, blocks) in &self.unflushed {
            let place = &mut image[*first..][..blocks.len()];
            if random.below(8) >= lost_of_8 {
                place.clone_from_slice(blocks);
            } else if lost_of_8 < 8 && random.one_in(2) {
                tear(place, blocks, random);
            }
        }
        CrashImage(image)
    }
}

/// Writes only some of the sectors: the first block, a run from the start, or any.
pub(super) fn tear(place: &mut [Block], blocks: &[Block], random: &mut Random) {
    let per_block = BLOCK_BYTES / SECTOR_BYTES;
    let end = match random.below(3) {
        0 => Some(per_block),
        1 => Some(below(random, blocks.len() * per_block)),
        _ => None,
    };
    for (number, (old, new)) in place.iter_mut().zip(blocks).enumerate() {
        let written = match end {
            Some(end) => (1 << end.saturating_sub(number * per_block).min(per_block)) - 1,
            None => random.below(256),
        };
        for sector in (0..per_block).filter(|sector| written >> sector & 1 == 1) {
            let bytes = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
            Arc::make_mut(old)[bytes.clone()].copy_from_slice(&new[bytes]);
        }
    }
}

/// A disk after a crash, for reading only.
pub(super) struct CrashImage(Vec<Block>);

impl Device for CrashImage {
    fn len(&self) -> u64 {
        (self.0.len() * BLOCK_BYTES) as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let read = read_blocks(buffer, offset, |block| self.0.get(block).cloned());
        if read == buffer.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Fills the buffer up to the first block that `block` does not have. Returns the number of bytes.
pub(super) fn read_blocks(
    buffer: &mut [u8],
    offset: u64,
    mut block: impl FnMut(usize) -> Option<Block>,
) -> usize {
    let offset = usize::try_from(offset).expect("a small disk");
    let mut done = 0;
    while done < buffer.len()
        && let Some(bytes) = block((offset + done) / BLOCK_BYTES)
    {
        let rest = &bytes[(offset + done) % BLOCK_BYTES..];
        let len = rest.len().min(buffer.len() - done);
        buffer[done..done + len].copy_from_slice(&rest[..len]);
        done += len;
    }
    done
}

/// The number of the block with this byte.
pub(super) fn block_at(offset: u64) -> usize {
    usize::try_from(offset).expect("a small disk") / BLOCK_BYTES
}

/// A number from 0 to `bound - 1`.
pub(super) fn below(random: &mut Random, bound: usize) -> usize {
    usize::try_from(random.below(bound as u64)).expect("below a usize")
}
