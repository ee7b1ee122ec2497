//! The layout of the file.
//!
//! ```text
//! superblock A | superblock B | probe scratch 64 KiB | journal, copy 1 | journal, copy 2 | checkpoint A | checkpoint B | regions
//! ```
use crate::format::location::MAX_FILE_BYTES;
use crate::format::units::FOLIO_BYTES;
use crate::format::{BLOCK_BYTES, FormatError};

/// The offsets and sizes of the areas of a cache file, all in bytes unless they say otherwise; every offset is a
/// multiple of 4096.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileLayout {
    pub(crate) size: u64,
    pub(crate) block_size: u32,
    pub(crate) region_size: u64,
    pub(crate) regions: u32,
    pub(crate) probe_offset: u64,
    pub(crate) journal_offsets: [u64; 2],
    pub(crate) journal_blocks: u32,
    pub(crate) checkpoint_offsets: [u64; 2],
    pub(crate) checkpoint_blocks: u32,
    /// The number of blocks reserved for purge rules in each checkpoint.
    pub(crate) rule_blocks: u32,
    pub(crate) data_offset: u64,
}

/// The size of the scratch area that the I/O self-test overwrites at startup.
pub(crate) const PROBE_BYTES: u64 = 64 * 1024;
/// The minimum size of a cache file.
pub(crate) const MIN_FILE_BYTES: u64 = 1 << 20;

const BLOCK: u64 = BLOCK_BYTES as u64;
const MIN_REGIONS: u64 = 8;
/// Index entries in one block of a checkpoint.
pub(crate) const ENTRIES_PER_PAGE: u64 = 240;
/// Segments in one block of a checkpoint.
pub(crate) const SEGMENTS_PER_PAGE: u64 = 96;
/// The mean object size assumed if none is configured. A checkpoint then has room for `file size / SMALLEST_MEAN_BYTES` index entries, up
/// to [`SMALL_OBJECT_ENTRY_CAP`].
const SMALLEST_MEAN_BYTES: u64 = 660;
/// Caps the default number of index entries, `size / SMALLEST_MEAN_BYTES`, which assumes tiny objects. Regardless of this cap, a file gets
/// at least `1.25 * size / USUAL_MEAN_BYTES` entries.
const SMALL_OBJECT_ENTRY_CAP: u64 = 4 << 20;
const USUAL_MEAN_BYTES: u64 = 8 * 1024;

/// The target sizes for a new file layout, before they are clamped to their limits.
#[derive(Debug, Clone, Copy)]
struct LayoutTargets {
    region_bytes: u64,
    /// Bytes of each copy of the journal.
    journal_bytes: u64,
    /// The factor by which the file can grow later. Checkpoints reserve room for this many times the initial number of segments.
    growth_factor: u64,
}

impl LayoutTargets {
    fn for_file_size(size: u64) -> Self {
        // Aim for at least 512 regions, so that the few that are always free or half filled waste little space. Small files get only 256 or
        // 64, because small regions waste more on part headers and unused tails.
        let region_bytes =
            (size / 512).max((size / 256).min(8 << 20)).max((size / 64).min(2 << 20));
        // Scale the journal with the file. A checkpoint is written whenever a third of the journal fills, and a larger file has larger
        // checkpoints.
        let journal_bytes = (size / 256).max((size / 64).min(7 << 20));
        Self { region_bytes: 1 << region_bytes.max(1).ilog2(), journal_bytes, growth_factor: 16 }
    }
}

impl FileLayout {
    /// Computes the layout of a new file of `size` bytes. `average_object`, the expected mean object size, determines the index capacity;
    /// `None` uses a default.
    pub(crate) fn plan(
        size: u64,
        block_size: u32,
        average_object: Option<u64>,
    ) -> Result<Self, FormatError> {
        let entries = match average_object {
            Some(average) => index_slots_for(size, average)?,
            None => (size / SMALLEST_MEAN_BYTES)
                .min(SMALL_OBJECT_ENTRY_CAP)
                .max(index_slots_for(size, USUAL_MEAN_BYTES).unwrap_or(u64::from(u32::MAX))),
        };
        Self::with_targets(size, block_size, entries, LayoutTargets::for_file_size(size))
            .map(Self::aligned_to_folios)
    }

    /// Aligns the data area to [`FOLIO_BYTES`], so that no huge page of the page cache spans two regions (the file's allocation units).
    /// Does nothing if regions are smaller than a huge page, or if the last region would no longer fit.
    fn aligned_to_folios(self) -> Self {
        let data_offset = self.data_offset.next_multiple_of(FOLIO_BYTES);
        let fits = self.region_size >= FOLIO_BYTES && data_offset + self.capacity() <= self.size;
        if fits { Self { data_offset, ..self } } else { self }
    }

    /// Computes the layout of a file in format version 2, whose superblock does not store the full layout.
    pub(crate) fn plan_v2(
        size: u64,
        block_size: u32,
        average_object: u64,
    ) -> Result<Self, FormatError> {
        let entries = index_slots_for(size, average_object)?.next_multiple_of(4);
        let sizes = LayoutTargets {
            region_bytes: (size / 64).next_power_of_two(),
            journal_bytes: size / 64,
            growth_factor: 1,
        };
        Self::with_targets(size, block_size, entries, sizes)
    }

    fn with_targets(
        size: u64,
        block_size: u32,
        entries: u64,
        sizes: LayoutTargets,
    ) -> Result<Self, FormatError> {
        let refuse = |what, value, reason| Err(FormatError::Field { what, value, reason });
        if !block_size.is_power_of_two() || !(512..=1 << 20).contains(&block_size) {
            return refuse(
                "block size",
                u64::from(block_size),
                "must be a power of two from 512 B to 1 MiB",
            );
        }
        if size < MIN_FILE_BYTES {
            return refuse("cache size", size, "must be at least 1 MiB");
        }
        if size > MAX_FILE_BYTES {
            return refuse("cache size", size, "must be at most 16 TiB");
        }
        if !size.is_multiple_of(u64::from(block_size)) {
            return refuse("cache size", size, "must be a multiple of the block size");
        }
        let align = BLOCK.max(u64::from(block_size));
        let region_size = sizes.region_bytes.clamp(64 * 1024, 64 << 20).max(align);
        let journal_blocks = sizes.journal_bytes.clamp(64 * 1024, 128 << 20) / BLOCK;
        let rule_blocks = (size >> 22).clamp(2, 16);
        let checkpoint_pages = entries.div_ceil(ENTRIES_PER_PAGE)
            + (size / region_size * sizes.growth_factor).div_ceil(SEGMENTS_PER_PAGE)
            + rule_blocks
            + 2;
        let probe_offset = 2 * BLOCK;
        let journal_offset = probe_offset + PROBE_BYTES;
        let checkpoint_offset = journal_offset + 2 * journal_blocks * BLOCK;
        let data_offset =
            (checkpoint_offset + 2 * checkpoint_pages * BLOCK).next_multiple_of(align);
        let regions = size.saturating_sub(data_offset) / region_size;
        if regions < MIN_REGIONS {
            return refuse(
                "cache size",
                size,
                "leaves no room for eight regions beside the index: enlarge it or the average object size, or use a smaller block size",
            );
        }
        Ok(Self {
            size,
            block_size,
            region_size,
            regions: saturate_to_u32(regions),
            probe_offset,
            journal_offsets: [journal_offset, journal_offset + journal_blocks * BLOCK],
            journal_blocks: saturate_to_u32(journal_blocks),
            checkpoint_offsets: [checkpoint_offset, checkpoint_offset + checkpoint_pages * BLOCK],
            checkpoint_blocks: saturate_to_u32(checkpoint_pages),
            rule_blocks: saturate_to_u32(rule_blocks),
            data_offset,
        })
    }

    /// Returns the layout after growing the file to `size` bytes. Regions are appended, and no existing area moves.
    pub(crate) fn grown_to(&self, size: u64) -> Result<Self, FormatError> {
        let refuse = |reason| Err(FormatError::Field { what: "cache size", value: size, reason });
        if size > MAX_FILE_BYTES {
            return refuse("must be at most 16 TiB");
        }
        if !size.is_multiple_of(u64::from(self.block_size)) {
            return refuse("must be a multiple of the block size");
        }
        let regions = size.saturating_sub(self.data_offset) / self.region_size;
        let grown = Self { size, regions: saturate_to_u32(regions), ..*self };
        if size > self.max_size() {
            return refuse(
                "is too far above the size that the file was made with: make a new one of that size",
            );
        }
        Ok(grown)
    }

    /// The maximum size to which the file can grow. The limit comes from checkpoints, which have a fixed size but must list all of the
    /// file's segments. The segment list may use at most a quarter of a checkpoint, and must leave a page for index entries.
    pub(crate) fn max_size(&self) -> u64 {
        let blocks = u64::from(self.checkpoint_blocks);
        let segment_pages =
            (blocks / 4).min(blocks.saturating_sub(u64::from(self.rule_blocks) + 2));
        let data_bytes = (segment_pages * SEGMENTS_PER_PAGE + 1).saturating_mul(self.region_size);
        self.data_offset.saturating_add(data_bytes).saturating_sub(1).min(MAX_FILE_BYTES)
    }

    /// Whether a layout from disk is valid: all areas are in order and inside the file, and none overlap.
    pub(crate) fn is_valid(&self) -> bool {
        let journal_bytes = u64::from(self.journal_blocks) * BLOCK;
        let checkpoint_bytes = u64::from(self.checkpoint_blocks) * BLOCK;
        let areas = [
            (0, 2 * BLOCK),
            (self.probe_offset, PROBE_BYTES),
            (self.journal_offsets[0], journal_bytes),
            (self.journal_offsets[1], journal_bytes),
            (self.checkpoint_offsets[0], checkpoint_bytes),
            (self.checkpoint_offsets[1], checkpoint_bytes),
            (self.data_offset, self.capacity()),
            // The file may end inside a block, because `block_size` can be smaller than `BLOCK`.
            (self.size / BLOCK * BLOCK, 0),
        ];
        let is_ordered = areas.windows(2).all(|pair| {
            pair[0].0.checked_add(pair[0].1).is_some_and(|end| end <= pair[1].0)
                && pair[1].0.is_multiple_of(BLOCK)
        });
        is_ordered
            && self.size <= MAX_FILE_BYTES
            && self.region_size.is_power_of_two()
            && self.region_size >= 64 * 1024
            && self.block_size.is_power_of_two()
            && self.region_size.is_multiple_of(self.alignment())
            && self.regions > 0
            && self.journal_blocks >= 16
            && self.max_entries() > 0
    }

    /// Maximum number of index entries that fit into a checkpoint.
    pub(crate) fn max_entries(&self) -> u64 {
        let segment_pages = u64::from(self.regions).div_ceil(SEGMENTS_PER_PAGE);
        let reserved_blocks = segment_pages + u64::from(self.rule_blocks) + 1;
        u64::from(self.checkpoint_blocks).saturating_sub(reserved_blocks) * ENTRIES_PER_PAGE
    }

    /// The total size of encoded purge rules that is guaranteed to fit into a checkpoint, however the rules are split across blocks.
    pub(crate) fn max_rule_bytes(&self) -> usize {
        self.rule_blocks as usize * 2000
    }

    /// The alignment of large objects and body parts in the cache file, in bytes.
    pub(crate) fn alignment(&self) -> u64 {
        BLOCK.max(u64::from(self.block_size))
    }

    /// The size in bytes of the file's data area, where objects are stored.
    pub(crate) fn capacity(&self) -> u64 {
        u64::from(self.regions).saturating_mul(self.region_size)
    }
}

/// The number of index slots for a file that is full of objects of `average_object` bytes, with a quarter to spare.
fn index_slots_for(size: u64, average_object: u64) -> Result<u64, FormatError> {
    let refuse = |reason| {
        Err(FormatError::Field { what: "average object size", value: average_object, reason })
    };
    if !(64..=1 << 40).contains(&average_object) {
        return refuse("must be from 64 B to 1 TiB");
    }
    let slots = (size / average_object).max(64) * 5 / 4;
    if slots.next_multiple_of(4) > u64::from(u32::MAX) {
        return refuse("makes an index of more than 4294967295 slots: enlarge it");
    }
    Ok(slots)
}

fn saturate_to_u32(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn areas_follow_each_other_and_fit(blocks in 0..1u64 << 22, shift in 9..21u32, average in proptest::option::of(64..1u64 << 24)) {
            let block_size = 1u32 << shift;
            let size = (MIN_FILE_BYTES + blocks * 4096).next_multiple_of(u64::from(block_size));
            if let Ok(layout) = FileLayout::plan(size, block_size, average) {
                let ring = u64::from(layout.journal_blocks) * BLOCK;
                let dump = u64::from(layout.checkpoint_blocks) * BLOCK;
                prop_assert_eq!(layout.probe_offset, 2 * BLOCK);
                prop_assert_eq!(layout.journal_offsets, [layout.probe_offset + PROBE_BYTES, layout.probe_offset + PROBE_BYTES + ring]);
                prop_assert_eq!(layout.checkpoint_offsets, [layout.journal_offsets[1] + ring, layout.journal_offsets[1] + ring + dump]);
                prop_assert!(layout.data_offset >= layout.checkpoint_offsets[1] + dump);
                prop_assert!(layout.data_offset + layout.capacity() <= size);
                prop_assert!(layout.data_offset.is_multiple_of(layout.alignment()));
                prop_assert!(layout.region_size.is_multiple_of(layout.alignment()));
                prop_assert!(layout.regions >= 8 && layout.journal_blocks >= 16);
                // A full index and one segment for every region fit after the header.
                prop_assert!(layout.max_entries() >= size / average.unwrap_or(8192));
                let pages = layout.max_entries().div_ceil(ENTRIES_PER_PAGE) + u64::from(layout.regions).div_ceil(SEGMENTS_PER_PAGE);
                prop_assert!(pages + u64::from(layout.rule_blocks) < u64::from(layout.checkpoint_blocks));
                prop_assert!(layout.is_valid());
                if let Ok(grown) = layout.grown_to(2 * size) {
                    prop_assert!(grown.is_valid() && grown.regions >= 2 * layout.regions);
                    prop_assert_eq!(FileLayout { size: layout.size, regions: layout.regions, ..grown }, layout);
                }
            }
        }
    }

    #[test]
    fn the_default_cache_gives_nearly_all_of_itself_to_data() {
        let layout = FileLayout::plan(1 << 30, 4096, None).expect("plans");
        assert_eq!(layout.region_size, 4 << 20);
        assert!(layout.data_offset.is_multiple_of(FOLIO_BYTES), "{layout:?}");
        assert!(layout.capacity() >= (1 << 30) * 93 / 100, "{layout:?}");
        assert!(layout.max_entries() >= 1_600_000, "{layout:?}");
        FileLayout::plan(1 << 20, 4096, None).expect("the smallest");
        FileLayout::plan(1 << 44, 4096, None).expect("the largest");
        let large = FileLayout::plan(1 << 40, 4096, None).expect("plans");
        assert!(large.capacity() >= (1 << 40) / 100 * 99, "{large:?}");
    }

    #[test]
    fn a_larger_file_holds_more_and_can_grow() {
        let plan = |mib: u64| FileLayout::plan(mib << 20, 4096, None).expect("plans");
        assert_eq!(plan(1100).region_size, plan(1024).region_size);
        assert!(plan(1100).capacity() >= plan(1024).capacity() + (68 << 20));
        assert!(plan(8192).capacity() >= (8 << 30) / 100 * 97);
        assert!(plan(1024).grown_to(1 << 38).expect("grows").is_valid());
    }

    /// This plan must never change, because files of version 2 derive everything from their size.
    #[test]
    fn version_2_is_laid_out_as_it_was() {
        let layout = FileLayout::plan_v2(1 << 30, 4096, 8192).expect("plans");
        assert_eq!(
            (layout.region_size, layout.regions, layout.data_offset),
            (16 << 20, 61, 39_378_944)
        );
        assert_eq!((layout.journal_blocks, layout.checkpoint_blocks), (4096, 702));
    }

    #[test]
    fn a_refusal_names_the_value_at_fault() {
        for (size, block_size, average, expected) in [
            (64 << 20, 0, 8192, ("block size", 0)),
            (64 << 20, 256, 8192, ("block size", 256)),
            (64 << 20, 3 << 12, 8192, ("block size", 3 << 12)),
            (64 << 20, 2 << 20, 8192, ("block size", 2 << 20)),
            (0, 4096, 8192, ("cache size", 0)),
            ((1 << 20) - 4096, 4096, 8192, ("cache size", (1 << 20) - 4096)),
            ((1 << 20) + 512, 4096, 8192, ("cache size", (1 << 20) + 512)),
            ((1 << 44) + 4096, 4096, 8192, ("cache size", (1 << 44) + 4096)),
            (1 << 20, 1 << 20, 8192, ("cache size", 1 << 20)),
            (1 << 30, 4096, 63, ("average object size", 63)),
            (1 << 44, 4096, 4096, ("average object size", 4096)),
        ] {
            match FileLayout::plan(size, block_size, Some(average)) {
                Err(FormatError::Field { what, value, .. }) => assert_eq!((what, value), expected),
                other => panic!("{size} {block_size} {average}: {other:?}"),
            }
        }
    }

    #[test]
    fn a_file_of_small_blocks_may_end_at_any_of_them() {
        let layout = FileLayout::plan((64 << 20) + 512, 512, None).expect("plans");
        assert!(layout.is_valid());
        assert!(layout.grown_to((96 << 20) + 512).expect("grows").is_valid());
        let size = layout.data_offset + layout.capacity() - 512;
        assert!(!FileLayout { size, ..layout }.is_valid());
    }
}
