//! [`SliceSet`]: which slices of a striped body one member has, or several have together.
use http::header::{ETAG, LAST_MODIFIED};
use serde::{Deserialize, Serialize};
use straightway_caching::Stored;

use super::inspect::MAX_SLICES;
use super::responses::ResponseStore;
use super::stored_response::SlicedBody;
use crate::request::mirrored::{DIGEST_HEADER, parse_header};
use crate::request::stripe::StripeLayout;

/// A set of slices of one version of a body. Members send it to each other as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SliceSet {
    version: Option<String>,
    len: u64,
    slice_len: u64,
    /// A bitmap of the slices in the set. Slice `i` is bit `i % 64` of word `i / 64`.
    bits: Vec<u64>,
}

impl SliceSet {
    /// Creates an empty set for the body version that the response headers in `head` identify.
    pub(crate) fn empty(head: &Stored, stripes: StripeLayout) -> Self {
        let version = [DIGEST_HEADER, ETAG, LAST_MODIFIED]
            .iter()
            .find_map(|name| parse_header(head.headers(), name));
        Self { version, len: stripes.len, slice_len: stripes.slice_len, bits: Vec::new() }
    }

    /// Adds the slices of another set, if they belong to the same version.
    pub(crate) fn merge(&mut self, other: &Self) {
        if self.is_same_version(other) {
            self.bits.resize(self.bits.len().max(other.bits.len()), 0);
            self.bits.iter_mut().zip(&other.bits).for_each(|(bits, other)| *bits |= other);
        }
    }

    pub(crate) fn is_same_version(&self, other: &Self) -> bool {
        (&self.version, self.len, self.slice_len) == (&other.version, other.len, other.slice_len)
    }

    pub(crate) fn has(&self, index: u64) -> bool {
        let word =
            usize::try_from(index / 64).ok().and_then(|word_index| self.bits.get(word_index));
        word.is_some_and(|word| word & (1 << (index % 64)) != 0)
    }

    /// The number of slices in the set.
    pub(crate) fn count(&self) -> u64 {
        self.bits.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    /// The total size in bytes of the slices in the set.
    pub(crate) fn bytes(&self) -> u64 {
        let Some(last_slice) = self.len.checked_div(self.slice_len) else { return 0 };
        let shortfall_bytes =
            if self.has(last_slice) { self.slice_len - self.len % self.slice_len } else { 0 };
        self.count().saturating_mul(self.slice_len).saturating_sub(shortfall_bytes)
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.bytes() == self.len
    }
}

impl ResponseStore {
    /// Returns the slices of `body` that this node stores. Checks only the cache index, without reading the slices.
    pub(crate) fn stored_slice_set(&self, body: &SlicedBody) -> SliceSet {
        let slice_count = body.slice_count().min(MAX_SLICES);
        let word = |first_index: u64| {
            let stored_indices = (first_index..slice_count.min(first_index + 64))
                .filter(|index| self.has_slice(body, *index));
            stored_indices.fold(0_u64, |word, index| word | (1 << (index % 64)))
        };
        let bits = (0..slice_count).step_by(64).map(word).collect();
        SliceSet { bits, ..SliceSet::empty(&body.head, body.stripe_layout()) }
    }

    /// Whether this node stores every slice of `body`. Checks only the cache index, without reading the slices.
    pub(crate) fn has_all_slices(&self, body: &SlicedBody) -> bool {
        (0..body.slice_count()).all(|index| self.has_slice(body, index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(version: &str, len: u64, bits: &[u64]) -> SliceSet {
        SliceSet { version: Some(version.to_owned()), len, slice_len: 10, bits: bits.to_vec() }
    }

    #[test]
    fn only_slices_of_one_version_complete_each_other() {
        for len in [645, 650] {
            let mut all = held("a", len, &[u64::MAX - 1]);
            all.merge(&held("a", len, &[2, 1]));
            all.merge(&held("b", len, &[1]));
            assert_eq!((all.count(), all.bytes(), all.is_whole()), (64, len - 10, false));
            all.merge(&held("a", len, &[1]));
            assert!(all.is_whole());
        }
    }
}
