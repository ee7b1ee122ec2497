//! Looks at stored responses without counting them as used. Some of these methods block, so no network thread may call them.
use bytes::Bytes;

use super::responses::ResponseStore;
use super::stored_response::{SlicedBody, StoredResponse};

/// The head of a sliced body takes less space than this, so an object that is larger has a body of its own.
const MAX_HEAD_BYTES: u64 = 4096;
/// Maximum number of slices that are looked for: 8 TiB at their usual length. An origin may state any length.
pub(super) const MAX_SLICES: u64 = 1 << 20;

impl ResponseStore {
    /// Visits the keys with these beginnings. `false`: the disk has failed. Blocks.
    pub fn each_key(&self, prefixes: &[String], visit: impl FnMut(&str)) -> bool {
        self.cache.untimed().each_key(prefixes, visit)
    }

    /// Has the disk begin to read what [`Self::inspect`] will need. Blocks.
    pub(crate) fn expect_inspection(&self, key: &str) {
        self.cache.untimed().disk_of(key).expect_inspection(key);
    }

    /// The response with a key, and its body if that has 1 to `max_len` bytes in one object. Blocks.
    pub(crate) fn inspect(
        &self,
        key: &str,
        max_len: u64,
    ) -> Option<(StoredResponse, Option<Bytes>)> {
        let (object, body) = self.cache.untimed().disk_of(key).inspect(key, max_len)?;
        Some((StoredResponse::of(object)?, body))
    }

    /// Whether the index alone shows that a body of `len` bytes is stored whole.
    pub(crate) fn has_whole_body(&self, key: &str, len: u64) -> bool {
        self.cache.untimed().disk_of(key).longest_body(key) >= Some(len.max(MAX_HEAD_BYTES))
    }

    /// Whether the index has a slice.
    pub(crate) fn has_slice(&self, body: &SlicedBody, index: u64) -> bool {
        let key = body.key(index);
        self.cache.untimed().disk_of(&key).longest_body(&key).is_some()
    }

    /// The stored bytes of a body, and whether one of its slices was evicted lately.
    pub(crate) fn stored_bytes(&self, entry: &StoredResponse) -> (u64, bool) {
        let Some(body) = entry.sliced() else { return (entry.len(), false) };
        (0..body.count().min(MAX_SLICES)).fold((0, false), |(stored, was_evicted), index| {
            let key = body.key(index);
            let bytes = body.bytes(index);
            match self.cache.untimed().disk_of(&key).longest_body(&key) {
                Some(_) => (stored + bytes.end - bytes.start, was_evicted),
                None => (stored, was_evicted || self.was_evicted(&key)),
            }
        })
    }

    /// Whether the object of a key was evicted lately. A restart forgets that.
    pub(crate) fn was_evicted(&self, key: &str) -> bool {
        self.cache.untimed().each().any(|disk| disk.was_evicted(key))
    }

    /// Whether the cache has evicted objects, or is so full that it may have before its start.
    pub(crate) fn has_been_full(&self) -> bool {
        let stats = self.cache.untimed().stats();
        stats.evictions > 0 || stats.bytes > self.capacity() / 2
    }
}
