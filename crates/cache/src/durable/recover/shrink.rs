//! Fits the objects of a cache into an index with less memory than before.
use std::collections::BTreeMap;

use crate::format::location::{ExtentRole, Location};
use crate::segment::space::SpaceMap;
use crate::table::{self, IndexTable};

/// Copies `index` into a new index limited to `memory` bytes. If not all entries fit, entries in the oldest segments are dropped, which may
/// leave a large object incomplete.
pub(super) fn shrink(index: &IndexTable, map: &mut SpaceMap, memory: u64) -> IndexTable {
    let room = table::entries_in(memory);
    // If objects must be dropped, leave a sixteenth of the index free, so that eviction does not start again immediately.
    let max_entries = if index.len() > room { room / 16 * 15 } else { room };
    let mut age_of = |location: Location| map.segment_of_mut(location).map(|segment| segment.age);
    let mut entries_by_age: BTreeMap<u64, u64> = BTreeMap::new();
    let mut entries = Vec::new();
    for shard in 0..index.shards() {
        index.copy_shard(shard, &mut entries);
        for age in entries.drain(..).filter_map(|(_, location)| age_of(location)) {
            *entries_by_age.entry(age).or_default() += 1;
        }
    }
    let mut kept = 0;
    let oldest = entries_by_age.iter().rev().find(|(_, entries)| {
        kept += **entries;
        kept > max_entries
    });
    // Drops all objects of the segment that exceeds the limit, unless it is the youngest one.
    let youngest = entries_by_age.last_key_value().map_or(0, |(age, _)| *age);
    let oldest = oldest.map_or(0, |(age, _)| (age + 1).min(youngest));

    let smaller = IndexTable::new(memory);
    smaller.reserve(max_entries.min(index.len()));
    for shard in 0..index.shards() {
        index.copy_shard(shard, &mut entries);
        for (hash, location) in entries.drain(..) {
            // Always retain internal data such as the sorted key list. It needs few entries, and is slow to rebuild.
            let stays = location.role() == ExtentRole::Internal
                || age_of(location).is_some_and(|age| age >= oldest) && smaller.len() < max_entries;
            if stays && smaller.insert(hash, location).is_err() {
                tracing::debug!("an object had no room in the index");
            }
        }
    }
    let dropped = index.len() - smaller.len();
    if dropped > 0 {
        tracing::warn!(
            entries = dropped,
            "the index has less memory than before: the oldest objects are dropped"
        );
    }
    smaller
}
