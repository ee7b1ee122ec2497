//! The superblock: the identity and layout of a cache file. There are two equal copies, and the first undamaged one
//! counts.
use crate::format::layout::FileLayout;
use crate::format::{BLOCK_BYTES, FieldWriter, FormatError, seal, unseal};

/// The version of the file format that this program writes.
///
/// Version 2 added purge data to extents and checkpoints. Version 3 added header attributes and multi-part bodies, and stores the file
/// layout in the superblock.
pub(crate) const VERSION: u32 = 3;
/// The oldest format that this program reads.
const MIN_READABLE_VERSION: u32 = 2;
/// The bit mask of the supported feature flags; none are defined yet. A file with any other flag set is rejected.
const KNOWN_FEATURES: u64 = 0;

const MAGIC: [u8; 8] = *b"STRTWAY\x01";
const ERROR_SUBJECT: &str = "the superblock";

/// A cache file's identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Superblock {
    /// A number that changes whenever the index is reset to empty. Journal blocks and checkpoints from an earlier epoch are ignored.
    pub(crate) epoch: u64,
    pub(crate) secret: [u8; 16],
    pub(crate) created_ms: u64,
    /// The expected mean object size in bytes, or zero if it was not configured.
    pub(crate) average_object: u64,
    pub(crate) layout: FileLayout,
    /// The format version found on disk. Encoding ignores this field, and always writes [`VERSION`].
    pub(crate) version: u32,
    /// The encoded list of the disks that form a multi-disk cache with this disk. Empty if this disk has always been used alone.
    pub(crate) roster: Vec<u8>,
}

impl Superblock {
    pub(crate) fn encode(&self) -> [u8; BLOCK_BYTES] {
        let mut block = [0; BLOCK_BYTES];
        let mut w = FieldWriter::new(&mut block);
        w.put(&MAGIC);
        w.u32(VERSION);
        w.u32(self.layout.block_size);
        w.u64(KNOWN_FEATURES);
        w.u64(self.epoch);
        w.put(&self.secret);
        w.u64(self.created_ms);
        w.u64(self.layout.size);
        w.u64(self.average_object);
        w.u64(self.layout.region_size);
        w.u64(self.layout.data_offset);
        for field in [
            self.layout.regions,
            self.layout.journal_blocks,
            self.layout.checkpoint_blocks,
            self.layout.rule_blocks,
        ] {
            w.u32(field);
        }
        w.u64(self.layout.probe_offset);
        for offset in self.layout.journal_offsets.into_iter().chain(self.layout.checkpoint_offsets)
        {
            w.u64(offset);
        }
        w.u16(u16::try_from(self.roster.len()).unwrap_or(u16::MAX));
        w.put(&self.roster);
        seal(&mut block);
        block
    }

    pub(crate) fn decode(block: &[u8; BLOCK_BYTES]) -> Result<Self, FormatError> {
        let mut r = unseal(block, MAGIC, ERROR_SUBJECT)?;
        let version = r.u32()?;
        if !(MIN_READABLE_VERSION..=VERSION).contains(&version) {
            return Err(FormatError::NewerVersion { found: version, supported: VERSION });
        }
        let block_size = r.u32()?;
        let unknown_features = r.u64()? & !KNOWN_FEATURES;
        if unknown_features != 0 {
            return Err(FormatError::UnknownFeature { bits: unknown_features });
        }
        let epoch = r.u64()?;
        let secret = r.array()?;
        let created_ms = r.u64()?;
        let size = r.u64()?;
        let average_object = r.u64()?;
        let region_size = r.u64()?;
        let data_offset = r.u64()?;
        let layout = if version == 2 {
            let v2_layout = FileLayout::plan_v2(size, block_size, average_object)?;
            if (v2_layout.region_size, v2_layout.data_offset) != (region_size, data_offset) {
                let reason = "does not follow from the file's size";
                return Err(FormatError::Field { what: "data offset", value: data_offset, reason });
            }
            v2_layout
        } else {
            FileLayout {
                size,
                block_size,
                region_size,
                data_offset,
                regions: r.u32()?,
                journal_blocks: r.u32()?,
                checkpoint_blocks: r.u32()?,
                rule_blocks: r.u32()?,
                probe_offset: r.u64()?,
                journal_offsets: [r.u64()?, r.u64()?],
                checkpoint_offsets: [r.u64()?, r.u64()?],
            }
        };
        if !layout.is_valid() {
            let reason = "does not hold the areas that the superblock names";
            return Err(FormatError::Field { what: "cache size", value: size, reason });
        }
        let roster_len = if version == 2 { 0 } else { r.u16()? };
        let roster = r.take(roster_len.into())?.to_vec();
        Ok(Self { epoch, secret, created_ms, average_object, layout, version, roster })
    }

    /// Whether `block` begins with the superblock's magic number, even if the rest is damaged.
    pub(crate) fn has_magic(block: &[u8; BLOCK_BYTES]) -> bool {
        block.starts_with(&MAGIC)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::checks;
    use proptest::prelude::*;

    fn sample() -> Superblock {
        let layout = FileLayout::plan(64 << 20, 4096, None).expect("plans");
        let layout = layout.grown_to(96 << 20).expect("grows");
        Superblock {
            epoch: 3,
            secret: [7; 16],
            created_ms: 99,
            average_object: 0,
            layout,
            version: VERSION,
            roster: vec![1, 2, 3],
        }
    }

    #[test]
    fn round_trips_and_reports_unknown_formats() {
        assert_eq!(Superblock::decode(&sample().encode()), Ok(sample()));
        let mut newer = sample().encode();
        newer[8] = 4;
        seal(&mut newer);
        assert_eq!(
            Superblock::decode(&newer),
            Err(FormatError::NewerVersion { found: 4, supported: 3 })
        );
        let mut feature = sample().encode();
        feature[16] = 4;
        seal(&mut feature);
        assert_eq!(Superblock::decode(&feature), Err(FormatError::UnknownFeature { bits: 4 }));
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        checks::every_flipped_bit_is_noticed(&sample().encode(), |b| Superblock::decode(b).is_ok());
    }

    proptest! {
        #[test]
        fn invented_superblocks_never_panic(content in proptest::collection::vec(any::<u8>(), 0..120), version in 0..5u32) {
            let mut block = checks::sealed(MAGIC, &content);
            block[8..12].copy_from_slice(&version.to_le_bytes());
            seal(&mut block);
            drop(Superblock::decode(&block));
        }

        #[test]
        fn geometry_that_makes_no_sense_is_refused(at in 12..144usize, byte: u8, version in 2..4u32) {
            let mut block = sample().encode();
            block[8..12].copy_from_slice(&version.to_le_bytes());
            block[at] = byte;
            seal(&mut block);
            if let Ok(read) = Superblock::decode(&block) {
                prop_assert!(read.layout.is_valid());
            }
        }
    }
}
