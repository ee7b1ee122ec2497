//! Copies of small objects in memory that the system cannot drop.
//!
//! When more of the cache file is in use than fits in memory, the OS evicts pages of hot objects too. The next read of such an object would
//! queue behind all disk reads of cold objects. So under memory pressure, small objects are copied when they are read, and later readers
//! get the copy.
//!
//! TLS and HTTP/2 need a copy anyway. For them, hot objects are cached even without memory pressure, which saves a read and a checksum on
//! each hit.
use std::sync::OnceLock;

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::meta::Version;

/// Maximum length of a body in the [`SmallBodyCache`].
pub(crate) const MAX_CACHED_BODY_BYTES: u64 = 16 * 1024;
/// Memory limit of the [`SmallBodyCache`], in bytes.
const CAPACITY_BYTES: u64 = 16 << 20;
/// Estimated memory overhead per cached body: the map entry and the allocator's bookkeeping.
const OVERHEAD_BYTES: u64 = 96;

/// A heap cache of small bodies, which evicts the least used. Allocates nothing until the first insertion.
#[derive(Debug, Default)]
pub(crate) struct SmallBodyCache(OnceLock<Cache<Version, Bytes, LengthWeighter>>);

#[derive(Debug, Clone)]
struct LengthWeighter;

impl Weighter<Version, Bytes> for LengthWeighter {
    fn weight(&self, _version: &Version, body: &Bytes) -> u64 {
        body.len() as u64 + OVERHEAD_BYTES
    }
}

impl SmallBodyCache {
    pub(crate) fn find(&self, version: Version) -> Option<Bytes> {
        self.0.get()?.get(&version)
    }

    pub(crate) fn insert(&self, version: Version, body: Bytes) {
        let estimated_items = usize::try_from(CAPACITY_BYTES / 1024).unwrap_or(usize::MAX);
        let new_cache = || Cache::with_weighter(estimated_items, CAPACITY_BYTES, LengthWeighter);
        self.0.get_or_init(new_cache).insert(version, body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_stay_within_their_limit() {
        let kept = SmallBodyCache::default();
        let len = usize::try_from(MAX_CACHED_BODY_BYTES).expect("small");
        let body = Bytes::from(vec![7; len]);
        for unit in 0..3 * CAPACITY_BYTES / MAX_CACHED_BODY_BYTES {
            kept.insert(Version { unit, seq: 1 }, body.clone());
        }
        let bodies = kept.0.get().expect("copies");
        assert!(bodies.weight() <= CAPACITY_BYTES, "{}", bodies.weight());
        assert!(bodies.len() > 100, "{}", bodies.len());
    }
}
