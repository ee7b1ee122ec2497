//! Fits the objects of a cache into an index with less memory than before.
use std::collections::BTreeMap;

use crate::format::location::{ExtentRole, Location};
use crate::segment::space::SpaceMap;
use crate::table::{self, IndexTable};

/// Copies `index` into a new index limited to `memory` bytes. If not all entries fit, entries in the oldest segments are dropped, which may
/// leave a large object incomplete.
pub(super) fn shrink(index: &IndexTable, space_map: &mut SpaceMap, memory: u64) -> IndexTable {
    let capacity = table::entries_in(memory);
    // If objects must be dropped, leave a sixteenth of the index free, so that eviction does not start again immediately.
    let max_entries = if index.len() > capacity { capacity / 16 * 15 } else { capacity };
    let mut age_of = |location: Location| {
        space_map.segment_of_mut(location).map(|segment| segment.eviction_order)
    };
    let mut entries_by_age: BTreeMap<u64, u64> = BTreeMap::new();
    let mut entries = Vec::new();
    for shard in 0..index.shard_count() {
        index.copy_shard(shard, &mut entries);
        for age in entries.drain(..).filter_map(|(_, location)| age_of(location)) {
            *entries_by_age.entry(age).or_default() += 1;
        }
    }
    let mut retained_entries = 0;
    let cutoff = entries_by_age.iter().rev().find(|(_, entries)| {
        retained_entries += **entries;
        retained_entries > max_entries
    });
    // Drops all objects of the segment that exceeds the limit, unless it is the youngest one.
    let youngest_age = entries_by_age.last_key_value().map_or(0, |(age, _)| *age);
    let cutoff = cutoff.map_or(0, |(age, _)| (age + 1).min(youngest_age));

    let new_index = IndexTable::new(memory);
    new_index.reserve(max_entries.min(index.len()));
    for shard in 0..index.shard_count() {
        index.copy_shard(shard, &mut entries);
        for (hash, location) in entries.drain(..) {
            // Always retain internal data such as the sorted key list. It needs few entries, and is slow to rebuild.
            let should_retain = location.role() == ExtentRole::Internal
                || age_of(location).is_some_and(|age| age >= cutoff)
                    && new_index.len() < max_entries;
            if should_retain && new_index.insert(hash, location).is_err() {
                tracing::debug!("an object had no room in the index");
            }
        }
    }
    let dropped = index.len() - new_index.len();
    if dropped > 0 {
        tracing::warn!(
            entries = dropped,
            "the index has less memory than before: the oldest objects are dropped"
        );
    }
    new_index
}
