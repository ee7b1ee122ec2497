//! Looks at stored responses without counting them as used. Some of these methods block, so no network thread may call them.
use bytes::Bytes;

use super::responses::ResponseStore;
use super::stored_response::{SlicedBody, StoredResponse};

/// An upper bound on the stored size of a sliced response's head. A larger object must contain a body.
const MAX_HEAD_BYTES: u64 = 4096;
/// Maximum number of slices to look up per body (8 TiB at the usual slice size). Bounded because an origin can claim any length.
pub(super) const MAX_SLICES: u64 = 1 << 20;

impl ResponseStore {
    /// Calls `visit` for each key that starts with one of `prefixes`. Returns `false` if the disk fails. Blocks.
    pub fn for_each_key(&self, prefixes: &[String], visit: impl FnMut(&str)) -> bool {
        self.cache.untimed().for_each_key(prefixes, visit)
    }

    /// Starts the disk read-ahead for a later [`Self::inspect`] of `key`. Blocks.
    pub(crate) fn prefetch_for_inspect(&self, key: &str) {
        self.cache.untimed().disk_of(key).prefetch_header(key);
    }

    /// Reads the response under `key`. Also returns the body if it is unsliced and 1 to `max_len` bytes long. Blocks.
    pub(crate) fn inspect(
        &self,
        key: &str,
        max_len: u64,
    ) -> Option<(StoredResponse, Option<Bytes>)> {
        let (object, body) = self.cache.untimed().disk_of(key).inspect(key, max_len)?;
        Some((StoredResponse::from_object(object)?, body))
    }

    /// Whether the object under `key` is large enough to hold a whole body of `len` bytes, judging by the cache index alone. Returns
    /// `false` below `MAX_HEAD_BYTES`, because so small an object might hold only response headers.
    pub(crate) fn has_whole_body(&self, key: &str, len: u64) -> bool {
        self.cache.untimed().disk_of(key).body_len_upper_bound(key) >= Some(len.max(MAX_HEAD_BYTES))
    }

    /// Whether the cache index lists slice `index` of `body`.
    pub(crate) fn has_slice(&self, body: &SlicedBody, index: u64) -> bool {
        let key = body.slice_key(index);
        self.cache.untimed().disk_of(&key).body_len_upper_bound(&key).is_some()
    }

    /// Returns how many bytes of the body are stored, and whether any of its slices was recently evicted.
    pub(crate) fn stored_bytes(&self, entry: &StoredResponse) -> (u64, bool) {
        let Some(body) = entry.sliced_body() else { return (entry.len(), false) };
        (0..body.slice_count().min(MAX_SLICES)).fold(
            (0, false),
            |(stored_bytes, was_evicted), index| {
                let key = body.slice_key(index);
                let range = body.slice_range(index);
                match self.cache.untimed().disk_of(&key).body_len_upper_bound(&key) {
                    Some(_) => (stored_bytes + range.end - range.start, was_evicted),
                    None => (stored_bytes, was_evicted || self.was_evicted(&key)),
                }
            },
        )
    }

    /// Whether the object under `key` was recently evicted. Evictions before the last restart are not remembered.
    pub(crate) fn was_evicted(&self, key: &str) -> bool {
        self.cache.untimed().active_caches().any(|disk| disk.was_evicted(key))
    }

    /// Whether the cache may ever have evicted objects. True if the eviction counter is non-zero. That counter resets on restart, so this
    /// is also true if the cache is more than half full.
    pub(crate) fn has_been_full(&self) -> bool {
        let stats = self.cache.untimed().stats();
        stats.evictions > 0 || stats.bytes > self.capacity() / 2
    }
}
