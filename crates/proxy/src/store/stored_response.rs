//! Stored responses as they are found in the cache.
use std::ops::Range;
use std::sync::Arc;

use http::header::CONTENT_LENGTH;
use straightway_cache::{Known, Object};
use straightway_caching::Stored;

use crate::store::variants::Variants;

/// Longest piece in bytes. Caches of which it would take too much have shorter ones.
const MAX_PIECE_BYTES: u64 = 8 << 20;

/// A stored response.
#[derive(Debug, Clone)]
pub struct StoredResponse {
    pub head: Arc<Stored>,
    /// The body, unless it lies in pieces.
    pub object: Object,
    /// Where the pieces of the body are, if a client asked for a part of it first.
    pub pieces: Option<Slices>,
}

/// The pieces of a large body, of which some may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slices {
    /// Part of their keys.
    pub(crate) number: u64,
    /// Length of each but the last.
    pub(crate) len: u64,
}

/// The length of pieces in a cache with this limit on objects.
pub(crate) fn piece_len(max_object: u64) -> u64 {
    let longest = MAX_PIECE_BYTES.min(max_object.max(1));
    1 << longest.ilog2()
}

impl Slices {
    /// The bytes of a piece, in a body of `total` bytes.
    pub(crate) fn range(self, index: u64, total: u64) -> Range<u64> {
        let at = |index: u64| index.saturating_mul(self.len).min(total);
        at(index)..at(index.saturating_add(1))
    }

    /// The key of a piece of this response.
    pub(crate) fn key(self, entry: &StoredResponse, index: u64) -> String {
        format!("{}#{:016x}.{index:x}", entry.object.meta().key, self.number)
    }
}

impl StoredResponse {
    /// Length of the body in bytes.
    pub fn len(&self) -> u64 {
        let announced = || self.head.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
        self.pieces.and_then(|_| announced()).unwrap_or_else(|| self.object.len())
    }
}

impl AsRef<Stored> for StoredResponse {
    fn as_ref(&self) -> &Stored {
        &self.head
    }
}

/// The result of a cache lookup for a request.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// The response whose selecting fields the request has.
    pub entry: Option<StoredResponse>,
    /// The list of variants, if responses with this key vary.
    pub variants: Option<Arc<Variants>>,
    /// The object that holds this list.
    pub(crate) list: Option<Known>,
    /// How many purges there were before.
    pub(crate) purges: u64,
}

impl Found {
    /// The same, but the response must be validated before it is used.
    pub(crate) fn invalidated(self) -> Self {
        let invalid = |entry: StoredResponse| StoredResponse {
            head: Arc::new(entry.head.invalidated()),
            ..entry
        };
        Self { entry: self.entry.map(invalid), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_fit_the_cache() {
        for (max_object, len) in [(u64::MAX, 8 << 20), (5 << 20, 4 << 20), (4096, 4096), (0, 1)] {
            assert_eq!(piece_len(max_object), len);
        }
        let pieces = Slices { number: 0, len: 10 };
        assert_eq!([0, 2, 3].map(|index| pieces.range(index, 25)), [0..10, 20..25, 25..25]);
    }
}
