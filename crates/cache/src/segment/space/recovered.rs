//! Assigns the entries of a recovered index to their segments.
use super::SpaceMap;
use crate::format::location::Location;
use crate::format::units::UNIT_BYTES;
use crate::table::IndexTable;

#[derive(Clone, Copy, Default)]
struct SegmentTally {
    seq: u64,
    live_bytes: u64,
    entries: usize,
}

impl SpaceMap {
    /// Has the effect of [`Self::add_live`] for all entries, and removes those of freed segments from `index`. No entry may be counted yet.
    ///
    /// The entries come in random order, so a search for each one's segment would take most of a start. They are collected in arrays by
    /// region instead, in two passes, so that each list of hashes is allocated once.
    pub(crate) fn count_recovered(&mut self, index: &IndexTable) {
        let mut tallies = vec![SegmentTally::default(); self.region_owners.len()];
        for segment in self.segments.values() {
            tallies[segment.first_region as usize].seq = segment.seq;
        }
        let owner_of =
            |location: Location| self.first_region_at(location.offset_units() * UNIT_BYTES);
        index.entries().for_each(|(hash, location)| {
            match owner_of(location).map(|first_region| &mut tallies[first_region as usize]) {
                Some(tally) if Location::seq_low(tally.seq) == location.seq_bits() => {
                    tally.live_bytes += location.size_units() * UNIT_BYTES;
                    tally.entries += 1;
                }
                _ => drop(index.remove(hash)),
            }
        });
        let mut hashes: Vec<_> =
            tallies.iter().map(|tally| Vec::with_capacity(tally.entries)).collect();
        index.entries().for_each(|(hash, location)| {
            if let Some(first_region) = owner_of(location) {
                hashes[first_region as usize].push(hash);
            }
        });
        for (&first_region, segment) in &mut self.segments {
            segment.live_bytes = tallies[first_region as usize].live_bytes;
            self.live_bytes += segment.live_bytes;
            self.contents.set(first_region, std::mem::take(&mut hashes[first_region as usize]));
        }
    }
}
