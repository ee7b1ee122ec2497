//! The on-disk format of the key index's manifest, which lists its sorted runs. The manifest is one block, stored twice.
//!
//! ```text
//! magic | first object whose names may be missing (0: any) | next run | number of runs | number of retired runs |
//! runs: number, parts, keys, tags | retired runs: number, parts | zeros | CRC-32C
//! ```
use std::io;

use super::blobs::BlobStore;
use super::block::damaged;
use super::fresh::MissingSince;
use super::plan::MAX_RUNS;
use super::run::{RunSize, blob_of};
use crate::format::{BLOCK_BYTES, FieldWriter, FormatError, seal, unseal};

const MAGIC: [u8; 8] = *b"SwKeyRun";
const HEADER_BYTES: usize = 8 + 8 + 4 + 4 + 4;
const RUN_BYTES: usize = 4 + 4 + 8 + 8;
const RETIRED_BYTES: usize = 4 + 4;
/// Maximum number of retired (obsolete but not yet deleted) runs in the stored list.
pub(super) const MAX_RETIRED: usize = 2 * MAX_RUNS;

const _: () =
    assert!(HEADER_BYTES + MAX_RUNS * RUN_BYTES + MAX_RETIRED * RETIRED_BYTES + 4 <= BLOCK_BYTES);

/// The manifest entry for one sorted run (an on-disk table of the key index).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RunManifestEntry {
    pub(super) id: u32,
    pub(super) part_count: u32,
    pub(super) size: RunSize,
}

/// The key index's manifest: the stored list of its sorted runs (on-disk tables), which is loaded at startup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RunManifest {
    /// The sequence number of the first object whose key may be missing from the on-disk key index.
    pub(super) missing_since: MissingSince,
    /// The ID for the next sorted run. All runs in this list have lower IDs.
    pub(super) next_run_id: u32,
    pub(super) runs: Vec<RunManifestEntry>,
    /// The obsolete sorted runs that have yet to be deleted, as `(run ID, number of blobs)`.
    pub(super) retired_runs: Vec<(u32, u32)>,
}

impl RunManifest {
    /// Writes the list twice, so that one damaged copy can be tolerated.
    pub(super) fn write(&self, blobs: &dyn BlobStore) -> io::Result<()> {
        let block = self.encode();
        (0..2).try_for_each(|copy| blobs.write(blob_of(0, copy), &block))
    }

    /// Reads the list from the first undamaged of its two copies. Returns `None` if neither copy exists.
    pub(super) fn read(blobs: &dyn BlobStore) -> io::Result<Option<Self>> {
        let mut result = Ok(None);
        for copy in 0..2 {
            let mut block = [0; BLOCK_BYTES];
            match blobs.read(blob_of(0, copy), 0, &mut block) {
                Ok(()) => match Self::decode(&block) {
                    Ok(list) => return Ok(Some(list)),
                    Err(error) => result = Err(damaged(error)),
                },
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }

    fn encode(&self) -> [u8; BLOCK_BYTES] {
        let to_u32 = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
        let mut block = [0; BLOCK_BYTES];
        let mut w = FieldWriter::new(&mut block);
        w.put(&MAGIC);
        w.u64(match self.missing_since {
            MissingSince::Beginning => 0,
            MissingSince::Stored(objects) => objects.saturating_add(1),
        });
        w.u32(self.next_run_id);
        w.u32(to_u32(self.runs.len()));
        w.u32(to_u32(self.retired_runs.len()));
        for run in &self.runs {
            w.u32(run.id);
            w.u32(run.part_count);
            w.u64(run.size.keys);
            w.u64(run.size.tags);
        }
        for (id, part_count) in &self.retired_runs {
            w.u32(*id);
            w.u32(*part_count);
        }
        seal(&mut block);
        block
    }

    fn decode(block: &[u8; BLOCK_BYTES]) -> Result<Self, FormatError> {
        let mut r = unseal(block, MAGIC, "the list of key runs")?;
        let missing_since =
            r.u64()?.checked_sub(1).map_or(MissingSince::Beginning, MissingSince::Stored);
        let next_run_id = r.u32()?;
        let runs = r.u32()?;
        let retired = r.u32()?;
        let runs = (0..runs).map(|_| {
            let id = r.u32()?;
            let part_count = r.u32()?;
            Ok(RunManifestEntry {
                id,
                part_count,
                size: RunSize { keys: r.u64()?, tags: r.u64()? },
            })
        });
        let runs = runs.collect::<Result<_, FormatError>>()?;
        let retired = (0..retired).map(|_| Ok((r.u32()?, r.u32()?)));
        Ok(Self {
            missing_since,
            next_run_id,
            runs,
            retired_runs: retired.collect::<Result<_, FormatError>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::checks;
    use crate::keys::blobs::memory::MemoryBlobs;

    fn full() -> RunManifest {
        let size = RunSize { keys: 5, tags: u64::MAX };
        let runs = (0..)
            .take(MAX_RUNS)
            .map(|number| RunManifestEntry { id: number, part_count: 3, size })
            .collect();
        let retired = (0..).take(MAX_RETIRED).map(|number| (number, 7)).collect();
        RunManifest {
            missing_since: MissingSince::Stored(0),
            next_run_id: 9,
            runs,
            retired_runs: retired,
        }
    }

    #[test]
    fn the_longest_list_comes_back_and_every_flipped_bit_is_noticed() {
        assert_eq!(RunManifest::decode(&full().encode()), Ok(full()));
        checks::every_flipped_bit_is_noticed(&full().encode(), |block| {
            RunManifest::decode(block).is_ok()
        });
        let ever = RunManifest { missing_since: MissingSince::Beginning, ..full() };
        assert_eq!(RunManifest::decode(&ever.encode()), Ok(ever));
    }

    #[test]
    fn one_sound_copy_is_enough() {
        let blobs = MemoryBlobs::default();
        assert_eq!(RunManifest::read(&blobs).expect("none is no error"), None);
        full().write(&blobs).expect("written");
        for damaged in [0, 1] {
            blobs.blobs.lock().get_mut(&damaged).expect("written")[99] ^= 1;
            assert_eq!(RunManifest::read(&blobs).ok(), (damaged == 0).then(|| Some(full())));
        }
    }
}
