//! [`WithdrawalMemory`]: saves later scans the reading of unchanged pages.
use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use straightway_mirrors::record::PageListing;

const MAX_LISTING_BYTES: u64 = 32 << 20;

/// What earlier scans have found.
#[derive(Debug)]
pub(crate) struct WithdrawalMemory {
    /// By the key and the version of a page.
    pub(super) listings: Cache<(String, String), Arc<PageListing>, ListingWeighter>,
    pub(super) logged_names: Cache<String, ()>,
}

#[derive(Clone)]
pub(super) struct ListingWeighter;

impl Weighter<(String, String), Arc<PageListing>> for ListingWeighter {
    fn weight(&self, (key, version): &(String, String), listing: &Arc<PageListing>) -> u64 {
        (key.len() + version.len() + listing.memory_bytes()) as u64
    }
}

impl Default for WithdrawalMemory {
    fn default() -> Self {
        Self {
            listings: Cache::with_weighter(256, MAX_LISTING_BYTES, ListingWeighter),
            logged_names: Cache::new(1024),
        }
    }
}
