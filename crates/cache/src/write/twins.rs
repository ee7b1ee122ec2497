//! Twins: two records of keeps, `NAME/a` and `NAME/b`, which are copies of each other. They lie apart, so that one damaged stretch of the
//! file does not take both.
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use crate::format::location::Location;
use crate::format::units::UNIT_BYTES;
use crate::format::{keep, part};
use crate::segment::space::overlaps_any;
use crate::state::catalog::Catalog;
use crate::state::keeps::{KeepEntry, KeepTable};
use crate::write::blobs::blob_hash;

/// Returns the numbers of the blobs in which a keep's record lies.
pub(crate) fn piece_numbers(catalog: &Catalog, entry: &KeepEntry) -> Range<u64> {
    let count = entry.record_bytes.div_ceil(part::choose_size(catalog.layout.region_size).into());
    keep::blob_number(entry.slot, 0)..keep::blob_number(entry.slot, count)
}

/// Maps the hash of each piece of a twin to the other twin.
pub(crate) fn twins_by_piece(catalog: &Catalog) -> HashMap<u64, Arc<KeepEntry>> {
    let mut twins = HashMap::new();
    for (entry, twin) in pairs(catalog) {
        twins.extend(piece_hashes(catalog, &entry).map(|hash| (hash, twin.clone())));
    }
    twins
}

/// Returns the ranges of the file that are too near to `entry` for its twin. `moved` has locations that the index does not know yet.
pub(crate) fn surroundings(
    catalog: &Catalog,
    entry: &KeepEntry,
    moved: &HashMap<u64, Location>,
) -> Vec<Range<u64>> {
    let distance = keep::twin_distance(&catalog.layout);
    let locate = |hash| moved.get(&hash).copied().or_else(|| catalog.index.find(hash));
    let extents = piece_hashes(catalog, entry).filter_map(locate).map(range_of);
    extents.map(|extent| extent.start.saturating_sub(distance)..extent.end + distance).collect()
}

/// Returns one name of each pair of twins that lie too near to each other.
pub(super) fn crowded_names(catalog: &Catalog) -> Vec<String> {
    let mut pairs = pairs(catalog);
    pairs.retain(|(entry, twin)| entry.name > twin.name && are_crowded(catalog, entry, twin));
    pairs.into_iter().map(|(entry, _)| entry.name.clone()).collect()
}

pub(super) fn twin_of(table: &KeepTable, name: &str) -> Option<Arc<KeepEntry>> {
    match name.rsplit_once('/')? {
        (record, "a") => table.find(&format!("{record}/b")),
        (record, "b") => table.find(&format!("{record}/a")),
        _ => None,
    }
}

fn are_crowded(catalog: &Catalog, entry: &KeepEntry, twin: &KeepEntry) -> bool {
    let avoided = surroundings(catalog, twin, &HashMap::new());
    let locations = piece_hashes(catalog, entry).filter_map(|hash| catalog.index.find(hash));
    locations.map(range_of).any(|extent| overlaps_any(&extent, &avoided))
}

/// Lists each pair of twins in both orders.
fn pairs(catalog: &Catalog) -> Vec<(Arc<KeepEntry>, Arc<KeepEntry>)> {
    let table = catalog.keep_table().unwrap_or_default();
    let mut pairs = Vec::new();
    table.for_each(|entry| {
        pairs.extend(twin_of(&table, &entry.name).map(|twin| (entry.clone(), twin)));
    });
    pairs
}

fn piece_hashes(catalog: &Catalog, entry: &KeepEntry) -> impl Iterator<Item = u64> {
    piece_numbers(catalog, entry).map(|number| blob_hash(&catalog.secret, number))
}

fn range_of(location: Location) -> Range<u64> {
    let start = location.offset_units() * UNIT_BYTES;
    start..start + location.size_units() * UNIT_BYTES
}
