//! The warning for a response that the cache is too small for.
use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

use parking_lot::Mutex;

/// Maximum number of distinct URLs to warn about.
const MAX_WARNINGS: usize = 1024;

/// Returns the cache `--size` to recommend for storing `bytes`: twice that amount, rounded up to GiB, to leave room for other objects.
pub fn recommended_cache_size(bytes: u64) -> String {
    format!("{}GiB", bytes.saturating_mul(2).div_ceil(1 << 30))
}

/// Warns once for each response that is too large for the cache.
#[derive(Debug, Default)]
pub(crate) struct TooLargeWarnings {
    hasher: RandomState,
    warned_urls: Mutex<HashSet<u64>>,
}

impl TooLargeWarnings {
    /// Warns, once per URL, that a response of `len` bytes exceeds the object size `limit`. `capacity` is used to suggest a cache size.
    pub(crate) fn warn_once(&self, url: &str, len: u64, limit: u64, capacity: u64) {
        let mut warned_urls = self.warned_urls.lock();
        if warned_urls.len() < MAX_WARNINGS && warned_urls.insert(self.hasher.hash_one(url)) {
            drop(warned_urls);
            tracing::warn!(
                url,
                "a file of {} MiB or more is delivered but not stored, because the cache takes objects of up to {} MiB; --size {} would hold it, unless --max-object is set",
                len.div_ceil(1 << 20),
                limit >> 20,
                // Double the suggestion if the lower limit applied, because a body of unknown length may fill only a quarter of the cache.
                recommended_cache_size(len.saturating_mul(if limit > capacity / 2 {
                    1
                } else {
                    2
                })),
            );
        }
    }
}
