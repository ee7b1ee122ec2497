//! The steps that arm faults and damage the medium.
use straightway_testing::Random;

use super::disk::{Fault, FaultEffect};
use super::medium::below;
use super::world::World;
use crate::format::units::{BLOCK_BYTES, UNIT_BYTES};

impl World {
    /// A fault with one of these effects, anywhere or in one area of the file.
    pub(super) fn any_fault(&self, effects: &[FaultEffect], random: &mut Random) -> Fault {
        let layout = &self.layout;
        let area = match random.below(5) {
            0 => layout.journal_offsets[0]..layout.checkpoint_offsets[0],
            1 => layout.checkpoint_offsets[0]..layout.data_offset,
            2 => layout.data_offset..layout.size,
            _ => 0..layout.size,
        };
        let after = random.below(8);
        let times = random.one_of(&[1, 1, 2, 6]);
        Fault { effect: random.one_of(effects), area, after, times }
    }

    pub(super) fn arm(&mut self, fault: Fault) {
        self.note(format!("arm {fault:?}"));
        self.disk.arm(fault);
    }

    /// Has a checkpoint written if one is due, or else the journal flushed. With `stalls`, the checkpoint stops
    /// at one of its writes while later steps go on.
    pub(super) fn checkpoint(&mut self, stalls: bool, random: &mut Random) {
        if stalls {
            let area = self.layout.checkpoint_offsets[0]..self.layout.data_offset;
            self.arm(Fault {
                effect: FaultEffect::WriteStall,
                area,
                after: random.below(3),
                times: 1,
            });
        }
        self.note("checkpoint".to_owned());
        self.cache().engine().committer.journal.request_checkpoint();
    }

    /// Flips a bit of a key's extent, or of any extent. The page cache mostly notices.
    pub(super) fn flip_data(&mut self, key: &str, random: &mut Random) {
        let catalog = &self.cache().engine().catalog;
        let mut entries = Vec::new();
        (0..catalog.index.shard_count())
            .for_each(|shard| catalog.index.copy_shard(shard, &mut entries));
        entries.sort_unstable_by_key(|(_, location)| location.offset_units());
        let any = entries.get(below(random, entries.len().max(1))).map(|(_, location)| *location);
        let key_location = catalog.index.find(catalog.hash(key)).filter(|_| random.one_in(2));
        let Some(location) = key_location.or(any) else { return };
        let offset =
            location.offset_units() * UNIT_BYTES + random.below(location.size_units() * UNIT_BYTES);
        self.flip(offset.min(self.layout.size - 1), random);
    }

    /// Flips a bit in the first part of a body that has a follower.
    pub(super) fn flip_followed(&mut self, random: &mut Random) {
        let mut large = self.followers.iter().filter(|(version, _)| version.len >= 65_536);
        let start = large.find_map(|(version, _)| self.find_block(&version.body()[..64]));
        if let Some(start) = start {
            self.flip(start + random.below(65_536), random);
        }
    }

    /// Flips a bit in one of the two copies of the metadata: `side` is the same for a whole run.
    pub(super) fn flip_metadata(&mut self, side: usize, random: &mut Random) {
        let layout = &self.layout;
        let newest =
            self.cache().engine().committer.journal.head().saturating_sub(1 + random.below(2));
        let block = match random.below(5) {
            0 => side as u64 * BLOCK_BYTES,
            1..=2 => {
                layout.journal_offsets[side]
                    + newest % u64::from(layout.journal_blocks) * BLOCK_BYTES
            }
            _ => layout.checkpoint_offsets[side] + random.below(4) * BLOCK_BYTES,
        };
        self.flip(block + random.below(BLOCK_BYTES), random);
    }

    fn flip(&mut self, offset: u64, random: &mut Random) {
        self.is_damaged = true;
        self.disk.flip(offset, below(random, 8));
        if !random.one_in(4) {
            self.disk.drop_pages();
        }
    }
}
