//! Finds the hash tables in an archive of any type.
//!
//! The root of a table is a relative pointer, the number of entries and the number of slots, each of 32 bits. It points to
//! one control byte for each slot: [`EMPTY`], or the upper seven bits of the key's hash. Behind them, the first control
//! bytes are repeated. rkyv's compatibility promise freezes this format.
use std::collections::BTreeSet;

const EMPTY: u8 = 0xff;
/// The number of hash table control bytes (one per slot) that rkyv probes at a time.
const PROBE_GROUP_SLOTS: usize = 16;

/// A hash table of at least two entries that was found in an rkyv archive. `controls` has one control byte per slot.
pub(super) struct ArchivedTable<'a> {
    len: usize,
    controls: &'a [u8],
}

/// Finds the hash tables with at least two entries in an rkyv archive.
pub(super) fn find(archive: &[u8]) -> Vec<ArchivedTable<'_>> {
    (0..archive.len()).filter_map(|root| ArchivedTable::parse_at(archive, root)).collect()
}

impl<'a> ArchivedTable<'a> {
    fn parse_at(archive: &'a [u8], root: usize) -> Option<Self> {
        let [pointer, len, slots, ..] = *archive[root..].as_chunks::<4>().0 else { return None };
        let len = usize::try_from(u32::from_le_bytes(len)).ok()?;
        let slots = usize::try_from(u32::from_le_bytes(slots)).ok()?;
        if !(2..root).contains(&len) || slots != len + (len / 7).max(1) {
            return None;
        }
        let start = root.checked_add_signed(isize::try_from(i32::from_le_bytes(pointer)).ok()?)?;
        let all = archive[..root]
            .get(start..)?
            .get(..slots.next_multiple_of(PROBE_GROUP_SLOTS) + PROBE_GROUP_SLOTS - 1)?;
        let (controls, repeated) = all.split_at(slots);
        let is_table = controls.iter().filter(|control| **control < 0x80).count() == len
            && controls.iter().all(|control| *control < 0x80 || *control == EMPTY)
            && repeated
                .iter()
                .enumerate()
                .all(|(slot, control)| *control == controls.get(slot).copied().unwrap_or(EMPTY));
        is_table.then_some(Self { len, controls })
    }

    /// Whether the hash table holds exactly the keys in `key_hashes`, each in its home slot (no collisions). Its layout is then independent
    /// of insertion order.
    pub(super) fn has_keys_in_home_slots(&self, key_hashes: &[u64]) -> bool {
        let mut taken = BTreeSet::new();
        key_hashes.len() == self.len
            && key_hashes.iter().all(|hash| {
                let slot = usize::try_from(hash % self.controls.len() as u64).unwrap_or_default();
                taken.insert(slot) && u64::from(self.controls[slot]) == hash >> 57
            })
    }
}
