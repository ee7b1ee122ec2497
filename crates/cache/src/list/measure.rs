//! Measures the disk space that objects use. Reads an object's header only if the key index and the hash index are not sufficient.
use std::sync::Arc;

use crate::format::location::{ExtentRole, Location};
use crate::format::units::UNIT_BYTES;
use crate::list::ListContext;
use crate::list::names::KeyIndexBackend;
use crate::list::walk::{VisitedHeader, WalkError, walk, walk_entries};

/// Maximum number of headers read in one pass over the file. The index entries for one pass take 8 MiB.
const MAX_HEADERS_PER_PASS: usize = 512 * 1024;

/// Calls `visit` with the key, disk usage and attributes of each object under `prefixes`. The attributes may be empty unless
/// `needs_attributes(key)` is true. Returns `false` if the scan was incomplete.
pub(crate) fn measure(
    listing: &Arc<ListContext>,
    prefixes: &[String],
    needs_attributes: impl Fn(&str) -> bool,
    visit: impl FnMut(&str, u64, &[u8]),
) -> bool {
    scan(
        listing,
        prefixes,
        |key, location| location.role() == ExtentRole::Divided || needs_attributes(key),
        visit,
    )
}

/// Calls `visit` with each key that starts with one of `prefixes`. Returns `false` if the scan was incomplete.
pub(crate) fn for_each_key(
    listing: &Arc<ListContext>,
    prefixes: &[String],
    mut visit: impl FnMut(&str),
) -> bool {
    scan(listing, prefixes, |_, _| false, |key, _, _| visit(key))
}

fn scan(
    listing: &Arc<ListContext>,
    prefixes: &[String],
    needs_header: impl Fn(&str, Location) -> bool,
    mut visit: impl FnMut(&str, u64, &[u8]),
) -> bool {
    let backend = KeyIndexBackend(listing);
    let catalog = &listing.catalog;
    let mut pending_entries = Vec::new();
    for (index, prefix) in prefixes.iter().enumerate() {
        let Some(keys) = listing.key_index.scan_prefix(&backend, prefix, None) else {
            let is_unvisited =
                |key: &str| prefixes[index..].iter().any(|prefix| key.starts_with(prefix));
            return visit_headers(listing, &mut pending_entries, &mut visit)
                && walk(&listing.reads, |header| {
                    if is_unvisited(header.key) {
                        visit(header.key, disk_usage_of(header), header.attributes);
                    }
                    true
                })
                .inspect_err(WalkError::log)
                .is_ok();
        };
        for key in keys {
            let Ok(key) = key else { return false };
            let hash = catalog.hash(&key);
            let Some(location) = catalog.index.find(hash) else { continue };
            if needs_header(&key, location) {
                pending_entries.push((hash, location));
            } else {
                visit(&key, location.size_units() * UNIT_BYTES, &[]);
            }
            if pending_entries.len() == MAX_HEADERS_PER_PASS
                && !visit_headers(listing, &mut pending_entries, &mut visit)
            {
                return false;
            }
        }
    }
    visit_headers(listing, &mut pending_entries, &mut visit)
}

/// Reads the header of each entry, passes its key, size and attributes to `visit`, and clears `entries`. Returns `false` if some headers
/// could not be read.
fn visit_headers(
    listing: &ListContext,
    entries: &mut Vec<(u64, Location)>,
    visit: &mut impl FnMut(&str, u64, &[u8]),
) -> bool {
    let is_complete = entries.is_empty()
        || walk_entries(&listing.reads, entries, &mut |header| {
            visit(header.key, disk_usage_of(header), header.attributes);
            true
        })
        .inspect_err(WalkError::log)
        .is_ok();
    entries.clear();
    is_complete
}

fn disk_usage_of(header: &VisitedHeader<'_>) -> u64 {
    let part_bytes = header.divided.map_or(0, |divided| divided.extents_len(header.body_len));
    header.location.size_units() * UNIT_BYTES + part_bytes
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use straightway_testing::wait_until;

    use crate::{RawDiskCache, StoreOptions};

    fn measured(cache: &RawDiskCache) -> BTreeMap<String, (u64, Vec<u8>)> {
        let mut found = BTreeMap::new();
        let prefixes = ["a/".to_owned(), "c".to_owned()];
        let visit = |key: &str, bytes, attributes: &[u8]| {
            assert!(found.insert(key.to_owned(), (bytes, attributes.to_vec())).is_none(), "{key}");
        };
        assert!(cache.measure(&prefixes, |key| key == "c", visit));
        found
    }

    #[tokio::test]
    async fn sizes_are_the_same_with_and_without_the_sorted_keys() {
        let dir = tempfile::tempdir().expect("a folder");
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(64 << 20);
        let cache = builder.open().await.expect("opened");
        let lens = [("a/small", 10_000), ("a/large", 3_000_000), ("a/gone", 1), ("b", 1)];
        for (key, len) in lens {
            cache.store(key, vec![7; len].into()).await.expect("stored");
        }
        let mut writer = cache.writer("c", Some(0), StoreOptions::default()).await.expect("begun");
        writer.set_attributes("wanted".into()).expect("short");
        writer.finish(None).await.expect("stored");
        assert!(cache.remove("a/gone").await.expect("removed"));
        let listing = &cache.engine().listing;
        let is_sorted = || crate::list::names::sorted_keys(listing, "", None, 1).is_some();
        wait_until("the sorted keys", is_sorted);
        let found = measured(&cache);
        assert_eq!(found.keys().collect::<Vec<_>>(), ["a/large", "a/small", "c"]);
        // Each of the 15 parts takes a block for its header, and one for its checksums.
        assert!((3_120_000..3_135_000).contains(&found["a/large"].0), "{found:?}");
        assert!((10_000..11_500).contains(&found["a/small"].0), "{found:?}");
        assert_eq!(found["c"].1, b"wanted");
        listing.key_index.lose_for_good();
        assert!(!is_sorted());
        assert_eq!(measured(&cache), found);
    }
}
