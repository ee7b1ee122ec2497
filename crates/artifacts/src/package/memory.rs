//! [`WithdrawalMemory`]: saves later scans the reading of unchanged pages.
use std::hash::RandomState;
use std::sync::Arc;

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use straightway_mirrors::ReleaseTable;

const MAX_LISTING_BYTES: u64 = 32 << 20;
const MAX_LISTED_VERSIONS: usize = 500_000;

/// What earlier scans have found.
#[derive(Debug)]
pub(crate) struct WithdrawalMemory {
    /// By the key and the version of a page.
    pub(crate) listings: Cache<(String, String), Arc<ReleaseTable>, ListingWeighter>,
    /// The hashes of the versions that a page lists, with that page. They take far less memory than the listings of a large cache.
    pub(crate) listed: Cache<u64, ()>,
    pub(crate) hasher: RandomState,
    pub(crate) logged_names: Cache<String, ()>,
}

#[derive(Clone)]
pub(crate) struct ListingWeighter;

impl Weighter<(String, String), Arc<ReleaseTable>> for ListingWeighter {
    fn weight(&self, (key, version): &(String, String), listing: &Arc<ReleaseTable>) -> u64 {
        // The cache holds one table of any size, because the longest page is the worst one to read again for each version.
        ((key.len() + version.len() + listing.memory_bytes()) as u64).min(MAX_LISTING_BYTES / 4 * 3)
    }
}

impl Default for WithdrawalMemory {
    fn default() -> Self {
        Self {
            listings: one_shard(),
            listed: Cache::new(MAX_LISTED_VERSIONS),
            hasher: RandomState::new(),
            logged_names: Cache::new(1024),
        }
    }
}

/// A table must fit into its shard.
fn one_shard() -> Cache<(String, String), Arc<ReleaseTable>, ListingWeighter> {
    let options = OptionsBuilder::new()
        .shards(1)
        .estimated_items_capacity(256)
        .weight_capacity(MAX_LISTING_BYTES)
        .build();
    match options {
        Ok(options) => Cache::with_options(
            options,
            ListingWeighter,
            DefaultHashBuilder::default(),
            DefaultLifecycle::default(),
        ),
        Err(_) => Cache::with_weighter(256, MAX_LISTING_BYTES, ListingWeighter),
    }
}

#[cfg(test)]
mod tests {
    use straightway_mirrors::find_preset;

    use super::*;

    #[test]
    fn the_table_of_a_long_page_is_remembered() {
        let page: String = (0..60_000)
            .map(|number| ["<a href='/a-", &number.to_string(), ".zip'>"].concat())
            .collect();
        let reader = find_preset("pypi").unwrap().family().index_reader("simple/a/").unwrap();
        let memory = WithdrawalMemory::default();
        let id = (String::new(), String::new());
        memory.listings.insert(id.clone(), Arc::new(reader.read(page.as_bytes()).unwrap()));
        assert!(memory.listings.get(&id).is_some());
    }
}
