//! Maps a key's 64-bit hash to its two candidate buckets in the cache's index, also while the index grows.
//!
//! The index is a cuckoo hash table: an entry is in one of two buckets, and can move to the other to make room. Each hash yields two
//! *positions* in `0..2^32`, which do not depend on the table's size. The buckets divide that range evenly, so each position selects one.
//!
//! A *shard* is the set of hashes with the same top bits. The range of positions is divided into equal *sections*, one per shard. A hash's
//! first position is its upper half, so it lies in the section of its own shard. The second lies in one of four other sections. Four is few
//! enough to list a shard's entries without scanning the whole table, and enough that no section fills up while others have room.
//!
//! A resize adds an eighth to the number of buckets. It *migrates* the old buckets from last to first, moving their entries to the buckets
//! that their positions select at the new size. An entry's new bucket index is never lower than its old one. So the resize works in place,
//! and the next bucket to migrate never holds an already migrated entry.
use std::ops::RangeInclusive;

/// Number of bits in a hash position. Each hash yields two positions in `0..2^32`, which are scaled to the table size to select its two
/// candidate buckets.
const POSITION_BITS: u32 = 32;
/// The number of shards, which divide all hashes into equal ranges.
pub(super) const SHARDS: u32 = if cfg!(loom) { 4 } else { 256 };
const SHARD_BITS: u32 = SHARDS.ilog2();
/// Number of low bits in a 32-bit hash position that give the offset within a shard. The remaining high bits select the shard.
const SHARD_OFFSET_BITS: u32 = POSITION_BITS - SHARD_BITS;
/// The possible distances between a hash's two candidate buckets, measured in shards (equal sections of the table). A distance above 1
/// guarantees that the two buckets differ. The distances grow by a factor of four, so that a few cuckoo displacements can reach any shard.
/// Loom tests use smaller distances, so the two buckets may coincide there, which only wastes space.
const ALT_BUCKET_DISTANCES: [u64; 4] = if cfg!(loom) { [1, 2, 3, 1] } else { [3, 12, 48, 192] };
/// Minimum number of buckets in the table: four per shard (range of hashes), or one per shard in loom tests. One bucket per shard would be
/// enough to give each hash two distinct candidate buckets. Four are used because smaller shards fill up too easily.
const MIN_BUCKETS: u64 = SHARDS as u64 * if cfg!(loom) { 1 } else { 4 };

/// The size of the table and the progress of its growth, which together map hashes to buckets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TableShape {
    /// The number of buckets. During a resize, this is the old, smaller number.
    buckets: u64,
    /// During a resize, the buckets from this index on have been migrated. Equals `buckets` when no resize is running.
    migrated_from: u64,
}

/// One step of an incremental resize, which migrates one bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GrowthStep {
    /// The bucket whose entries this resize step migrates.
    pub(super) bucket: u64,
    /// The table's shape after this resize step.
    pub(super) next_shape: TableShape,
}

impl TableShape {
    fn new(buckets: u64) -> Self {
        Self { buckets, migrated_from: buckets }
    }

    /// Returns the initial shape and the final bucket count for a table of at most `limit` buckets. The initial size is chosen so that
    /// repeated growth by an eighth ends as close to `limit` as possible. A `limit` below [`MIN_BUCKETS`] is exceeded.
    pub(super) fn growing_to(limit: u64) -> (Self, u64) {
        let final_size = |initial_size: u64| {
            let sizes =
                std::iter::successors(Some(initial_size), |size| Some(next_bucket_count(*size)));
            sizes.take_while(|size| *size <= limit).last().unwrap_or(initial_size)
        };
        let initial_sizes = MIN_BUCKETS..=next_bucket_count(MIN_BUCKETS);
        let initial_size = initial_sizes
            .rev()
            .max_by_key(|initial_size| final_size(*initial_size))
            .unwrap_or(MIN_BUCKETS);
        (Self::new(initial_size), final_size(initial_size))
    }

    /// Decodes a shape that [`Self::to_word`] packed.
    pub(super) fn from_word(word: u64) -> Self {
        Self { buckets: word >> 32, migrated_from: word & 0xffff_ffff }
    }

    /// Packs the shape into 64 bits, so that readers get the size and the progress of a resize with one atomic load.
    pub(super) fn to_word(self) -> u64 {
        self.buckets << 32 | self.migrated_from
    }

    pub(super) fn is_growing(self) -> bool {
        self.migrated_from < self.buckets
    }

    /// The number of buckets. During a resize, this is the new, larger number.
    pub(super) fn bucket_count(self) -> u64 {
        if self.is_growing() { next_bucket_count(self.buckets) } else { self.buckets }
    }

    /// The shape after the current resize, or after the next resize if none is running.
    pub(super) fn larger(self) -> Self {
        Self::new(next_bucket_count(self.buckets))
    }

    /// Returns the next step of the current resize, or the first step of a new resize.
    pub(super) fn next_step(self) -> GrowthStep {
        let bucket = self.migrated_from - 1;
        let next_shape =
            if bucket == 0 { self.larger() } else { Self { migrated_from: bucket, ..self } };
        GrowthStep { bucket, next_shape }
    }

    /// Returns the two candidate buckets in which the entry for `hash` may be stored.
    pub(super) fn buckets_of(self, hash: u64) -> [u64; 2] {
        positions(hash).map(|position| self.bucket_at(position))
    }

    /// Returns the alternative bucket for `hash`, or `None` if `bucket` is not one of its two candidate buckets.
    pub(super) fn other_bucket(self, hash: u64, bucket: u64) -> Option<u64> {
        let [first, second] = self.buckets_of(hash);
        match bucket {
            _ if bucket == first => Some(second),
            _ if bucket == second => Some(first),
            _ => None,
        }
    }

    /// Returns the five sections of the table that can hold entries of `shard`: one for their first candidate buckets, and four for their
    /// second (see [`ALT_BUCKET_DISTANCES`]).
    pub(super) fn sections_of(self, shard: u32) -> impl Iterator<Item = ShardSection> {
        std::iter::once(0).chain(ALT_BUCKET_DISTANCES).map(move |distance| {
            let section = (u64::from(shard) + distance) % u64::from(SHARDS);
            ShardSection { shape: self, shard, section }
        })
    }

    /// Scales a hash position in `0..2^32` to a bucket index. Uses the table's new size if a running resize has already migrated the
    /// position's old bucket.
    fn bucket_at(self, position: u64) -> u64 {
        let bucket = (position * self.buckets) >> POSITION_BITS;
        if bucket < self.migrated_from {
            bucket
        } else {
            (position * next_bucket_count(self.buckets)) >> POSITION_BITS
        }
    }
}

/// One of the table sections that must be scanned to list the entries of a shard (a range of hashes).
#[derive(Debug, Clone, Copy)]
pub(super) struct ShardSection {
    shape: TableShape,
    /// The range of hashes whose entries are being listed.
    shard: u32,
    /// Which of the [`SHARDS`] equal sections of the table to scan.
    section: u64,
}

impl ShardSection {
    /// Returns the indices of the buckets that overlap this section. The first and the last may also overlap an adjacent section.
    pub(super) fn buckets(self) -> RangeInclusive<u64> {
        let [start, end] =
            [self.section, self.section + 1].map(|section| section << SHARD_OFFSET_BITS);
        self.shape.bucket_at(start)..=self.shape.bucket_at(end - 1)
    }

    /// Whether a scan of this section should list the entry `hash`, which it found in `bucket`. True if the entry belongs to the shard
    /// being listed, and hashes to `bucket` through this section. Adjacent sections can share a bucket, and would otherwise both list the
    /// entry.
    pub(super) fn owns_entry(self, hash: u64, bucket: u64) -> bool {
        shard_of(hash) == self.shard
            && positions(hash).into_iter().any(|position| {
                position >> SHARD_OFFSET_BITS == self.section
                    && self.shape.bucket_at(position) == bucket
            })
    }
}

/// Returns the shard (range of hashes) that contains `hash`.
pub(super) fn shard_of(hash: u64) -> u32 {
    u32::try_from(hash >> (u64::BITS - SHARD_BITS)).unwrap_or(0)
}

/// Derives two 32-bit positions from `hash`, one for each of its candidate buckets. The first position is the upper half of `hash`. The
/// second position lies in a different shard (section of the table). The lower half of `hash` selects that shard and the offset within it.
fn positions(hash: u64) -> [u64; 2] {
    let first = hash >> POSITION_BITS;
    let lower_half = hash & ((1 << POSITION_BITS) - 1);
    let distance =
        ALT_BUCKET_DISTANCES[usize::try_from(lower_half >> (POSITION_BITS - 2)).unwrap_or(0)];
    let section = ((first >> SHARD_OFFSET_BITS) + distance) % u64::from(SHARDS);
    [first, section << SHARD_OFFSET_BITS | lower_half & ((1 << SHARD_OFFSET_BITS) - 1)]
}

/// Returns the bucket count after one resize, which grows the table by an eighth.
fn next_bucket_count(buckets: u64) -> u64 {
    buckets + (buckets / 8).max(1)
}
