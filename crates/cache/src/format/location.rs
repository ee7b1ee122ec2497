//! The location of an extent, in eight bytes that the index can swap atomically.
//!
//! ```text
//! | unit offset 38 | sequence number, low bits 14 | size class 8 | use 2 | role 2 |
//! ```
//! The offset counts 64-byte units from the start of the file, up to 16 TiB. The superblocks occupy offset 0, so a packed location is never
//! zero.
use std::num::NonZeroU64;

/// How many low bits of the segment's sequence number a [`Location`] stores.
pub(crate) const SEQ_LOW_BITS: u32 = 14;

/// The position and approximate size of an extent (a stored header and body) in the cache file, packed into 8 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Location(NonZeroU64);

const UNIT_BITS: u32 = 38;
const UNIT_SHIFT: u32 = 64 - UNIT_BITS;
const SEQ_SHIFT: u32 = UNIT_SHIFT - SEQ_LOW_BITS;
const SIZE_CLASS_SHIFT: u32 = 4;
const USE_COUNT_SHIFT: u32 = 2;
const ROLE_MASK: u64 = 0b11;
const EXTENT_MASK: u64 = !(0b1111);

/// The kind of data that an extent (a contiguous record in the cache file) holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) enum ExtentRole {
    /// An object with its body.
    #[default]
    Object,
    /// The header of a large object whose body is stored separately, in [`Self::Part`] extents.
    Divided,
    /// One part of a large body that is stored in several parts.
    Part,
    /// The cache's internal data, which is never evicted.
    Internal,
}

/// Maximum size of a cache file (16 TiB), limited by the width of the offset in a [`Location`].
pub(crate) const MAX_FILE_BYTES: u64 = 64 << UNIT_BITS;

impl Location {
    /// Creates the location of an extent in the segment with sequence number `seq`. `unit` is the file offset and `units` is the length,
    /// both in 64-byte units. An offset of 0 is raised to 1.
    pub(crate) fn new(unit: u64, seq: u64, units: u64) -> Self {
        let unit = unit.clamp(1, (1 << UNIT_BITS) - 1);
        let raw = unit << UNIT_SHIFT
            | Self::seq_low(seq) << SEQ_SHIFT
            | size_class(units) << SIZE_CLASS_SHIFT;
        Self(NonZeroU64::MIN.saturating_add(raw - 1))
    }

    /// Converts the packed representation back to a location. Returns `None` for 0.
    pub(crate) fn from_raw(raw: u64) -> Option<Self> {
        NonZeroU64::new(raw).map(Self)
    }

    pub(crate) fn get(self) -> u64 {
        self.0.get()
    }

    pub(crate) fn offset_units(self) -> u64 {
        self.get() >> UNIT_SHIFT
    }

    /// The low bits of the sequence number of the extent's segment.
    pub(crate) fn seq_bits(self) -> u64 {
        self.get() >> SEQ_SHIFT & ((1 << SEQ_LOW_BITS) - 1)
    }

    /// Truncates the segment sequence number `seq` to the low bits that a location stores.
    pub(crate) fn seq_low(seq: u64) -> u64 {
        seq & ((1 << SEQ_LOW_BITS) - 1)
    }

    /// The extent's length in units of 64 bytes, rounded up by at most an eighth.
    pub(crate) fn size_units(self) -> u64 {
        class_units(self.get() >> SIZE_CLASS_SHIFT & 0xff)
    }

    /// The extent's use count, from 0 to 3. Reads raise it and eviction lowers it.
    pub(crate) fn use_count(self) -> u64 {
        self.get() >> USE_COUNT_SHIFT & 3
    }

    pub(crate) fn with_use_count(self, freq: u64) -> Self {
        let raw = self.get() & !(3 << USE_COUNT_SHIFT) | (freq.min(3) << USE_COUNT_SHIFT);
        Self(NonZeroU64::MIN.saturating_add(raw - 1))
    }

    /// The kind of data stored at this location.
    pub(crate) fn role(self) -> ExtentRole {
        match self.get() & ROLE_MASK {
            0 => ExtentRole::Object,
            1 => ExtentRole::Divided,
            2 => ExtentRole::Part,
            _ => ExtentRole::Internal,
        }
    }

    pub(crate) fn with_role(self, role: ExtentRole) -> Self {
        let raw = self.get() & !ROLE_MASK | role as u64;
        Self(NonZeroU64::MIN.saturating_add(raw - 1))
    }

    /// Whether the extent holds a body part or internal data. Such extents are not counted or listed as objects.
    pub(crate) fn is_part_or_internal(self) -> bool {
        matches!(self.role(), ExtentRole::Part | ExtentRole::Internal)
    }

    /// Whether two locations refer to the same extent, ignoring their use counts and roles.
    pub(crate) fn is_same_extent(self, other: Self) -> bool {
        self.get() & EXTENT_MASK == other.get() & EXTENT_MASK
    }
}

/// Encodes a length in 64-byte units as an 8-bit size class. Lengths below 16 units are exact. Above that, each power of two has eight
/// classes, so a length is rounded up by at most an eighth. Lengths of about 1 TiB and more share the last class.
fn size_class(units: u64) -> u64 {
    if units < 16 {
        return units;
    }
    let step = u64::from(units.ilog2()) - 3;
    // The quotient is 8 to 16. A value of 16 needs no special case, because it yields the first class of the next power of two.
    (8 * step + units.div_ceil(1 << step)).min(255)
}

fn class_units(class: u64) -> u64 {
    if class < 16 {
        return class;
    }
    let step = (class - 8) / 8;
    (class - 8 * step) << step
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn parts_come_back(unit in 1..(1u64 << UNIT_BITS), seq in 0..1u64 << 40, units in 0..2_000_000u64, freq in 0..4u64) {
            let location = Location::new(unit, seq, units).with_use_count(freq);
            prop_assert_eq!(location.offset_units(), unit);
            prop_assert_eq!(location.seq_bits(), Location::seq_low(seq));
            prop_assert_eq!(location.use_count(), freq);
            prop_assert_eq!(Location::from_raw(location.get()), Some(location));
            prop_assert!(location.is_same_extent(Location::new(unit, seq, units)));
            prop_assert!(!location.is_same_extent(Location::new(unit, seq + 1, units)));
            for role in [ExtentRole::Object, ExtentRole::Divided, ExtentRole::Part, ExtentRole::Internal] {
                let marked = location.with_role(role);
                prop_assert_eq!((marked.role(), marked.use_count()), (role, freq));
                prop_assert!(marked.is_same_extent(location));
                prop_assert_eq!(marked.with_role(ExtentRole::Object), location);
            }
        }

        #[test]
        fn a_size_is_rounded_up_by_at_most_an_eighth(units in 1..1u64 << 33) {
            let rounded = Location::new(1, 1, units).size_units();
            prop_assert!(rounded >= units, "{} {}", units, rounded);
            prop_assert!(rounded <= units + units / 8 + 1, "{} {}", units, rounded);
        }
    }

    #[test]
    fn classes_grow_with_sizes() {
        let classes: Vec<u64> = (0..600_000).map(size_class).collect();
        assert!(classes.is_sorted());
    }
}
