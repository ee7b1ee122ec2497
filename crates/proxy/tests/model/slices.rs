//! The slices that a cache has stored during a run. No list of the cache shows them.
use std::collections::BTreeMap;

use parking_lot::Mutex;
use straightway_cache::{ObjectMeta, Observer, Purge, RawDiskCache, Removal};

/// The index and the length of each, by its key.
#[derive(Debug, Default)]
pub(crate) struct StoredSlices(Mutex<BTreeMap<String, (u32, u64)>>);

impl StoredSlices {
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(crate) fn has_any(&self) -> bool {
        !self.0.lock().is_empty()
    }

    /// Removes the slices whose index has its bit set in `indices`. Returns whether there were any.
    pub(crate) async fn lose(&self, cache: &RawDiskCache, indices: u64) -> bool {
        let lost = |_: &String, (index, _): &mut (u32, u64)| indices.rotate_right(*index) & 1 == 1;
        let keys: Vec<_> = self.0.lock().extract_if(.., lost).map(|(key, _)| key).collect();
        cache.discard(&keys).await.expect("discarded slices");
        !keys.is_empty()
    }

    /// The bytes that the cache still has. Zero if the slices are of several bodies, because only one of these may have a head.
    pub(crate) async fn stored_bytes(&self, cache: &RawDiskCache) -> usize {
        let slices = self.0.lock().clone();
        let mut bodies = slices.keys().map(|key| key.rsplit_once('.').map(|(body, _)| body));
        let first = bodies.next();
        if bodies.any(|body| Some(body) != first) {
            return 0;
        }
        let mut bytes = 0;
        for (key, (_, len)) in &slices {
            bytes += len * u64::from(cache.contains_expired(key).await.expect("a lookup"));
        }
        usize::try_from(bytes).expect("a length")
    }
}

impl Observer for StoredSlices {
    fn stored(&self, key: &str, meta: &ObjectMeta) {
        // The key of a slice ends with `#`, the number of its body, a dot and its index.
        let end = key.rsplit_once('#').and_then(|(_, end)| end.split_once('.'));
        let end = end.filter(|(number, _)| u64::from_str_radix(number, 16).is_ok());
        if let Some(index) = end.and_then(|(_, index)| u32::from_str_radix(index, 16).ok()) {
            self.0.lock().insert(key.to_owned(), (index, meta.len));
        }
    }

    fn removed(&self, _key: &str, _why: Removal) {}

    fn purged(&self, _what: &Purge) {}
}
