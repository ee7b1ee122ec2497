//! [`WithdrawalMemory`]: saves later scans the reading of unchanged pages.
use std::hash::RandomState;
use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use straightway_mirrors::ReleaseTable;

const MAX_LISTING_BYTES: u64 = 8 << 20;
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
        (key.len() + version.len() + listing.memory_bytes()) as u64
    }
}

impl Default for WithdrawalMemory {
    fn default() -> Self {
        Self {
            listings: Cache::with_weighter(256, MAX_LISTING_BYTES, ListingWeighter),
            listed: Cache::new(MAX_LISTED_VERSIONS),
            hasher: RandomState::new(),
            logged_names: Cache::new(1024),
        }
    }
}
