//! Stored responses as they are found in the cache.
use std::ops::Range;
use std::sync::Arc;

use http::header::CONTENT_LENGTH;
use straightway_cache::Object;
use straightway_caching::{Stored, Timestamp};

use crate::extent::is_partial;
use crate::request::stripe::StripeLayout;
use crate::store::attributes::{DecodedAttributes, SliceLayout};
use crate::store::decode_cache::decode_cached;
use crate::store::tags::tags;

/// Maximum slice size in bytes. Small caches use smaller slices.
const MAX_SLICE_BYTES: u64 = 8 << 20;

/// An origin's response in the disk cache: its status and headers, and the location of its body.
#[derive(Debug, Clone)]
pub(crate) struct StoredResponse {
    pub(crate) head: Arc<Stored>,
    /// The cache object. It contains the body, unless the body is stored in separate slices.
    pub(crate) object: Object,
    /// The slice layout, or `None` if the body is stored in one piece. A body is sliced if it is large or was first requested by range.
    pub(crate) slices: Option<SliceLayout>,
}

/// Returns the slice size for a cache whose maximum object size is `max_object`.
pub(crate) fn slice_len(max_object: u64) -> u64 {
    let max_len = MAX_SLICE_BYTES.min(max_object.max(1));
    1 << max_len.ilog2()
}

/// Whether `head` belongs to a partial response that an earlier release wrongly stored as a complete one.
pub(super) fn is_mislabelled_partial(head: &Stored) -> bool {
    is_partial(head.status(), head.headers())
}

impl StoredResponse {
    /// Decodes `object` as a response. Returns `None` for other kinds of objects, and for a partial response that was wrongly stored as
    /// complete.
    pub(crate) fn from_object(object: Object) -> Option<Self> {
        let DecodedAttributes::Response(head, slices) = decode_cached(&object)? else {
            return None;
        };
        (!is_mislabelled_partial(&head)).then_some(Self { head, object, slices })
    }

    /// Whether the stored object has exactly the tags of `head`.
    pub(crate) fn has_tags_of(&self, head: &Stored) -> bool {
        tags(head).eq(self.object.meta().tags.iter().map(String::as_str))
    }

    /// Whether the response's slices are spread over the members of a cluster.
    pub(crate) fn is_striped(&self) -> bool {
        self.slices.is_some_and(|slices| slices.is_striped)
    }

    /// Whether the body could be spread over several cluster members. The body must be stored in slices, and the response must not need
    /// revalidation on every use.
    pub(crate) fn can_be_striped(&self) -> bool {
        self.slices.is_some() && !self.head.is_never_fresh()
    }

    /// Whether `body` belongs to this response. Compares only the body ID, because the layout's `is_striped` flag may have changed since
    /// `body` was read.
    pub(super) fn is_head_of(&self, body: &SlicedBody) -> bool {
        self.slices.is_some_and(|slices| slices.body_id == body.slices.body_id)
    }

    /// Whether this is a non-error response (status below 400) that has replaced the one the caller saw earlier. `seen_received_at` is the
    /// time at which that earlier response was received, if there was one.
    pub(crate) fn supersedes(&self, seen_received_at: Option<Timestamp>) -> bool {
        self.head.status().as_u16() < 400 && seen_received_at != Some(self.head.times().received)
    }

    /// Returns a description of the body's slices, or `None` if the body is stored in one piece.
    pub(crate) fn sliced_body(&self) -> Option<SlicedBody> {
        let slices = self.slices?;
        let head = self.head.clone();
        Some(SlicedBody {
            head_key: self.object.meta().key.as_str().into(),
            head,
            slices,
            len: self.len(),
        })
    }

    /// Length of the body in bytes.
    pub(crate) fn len(&self) -> u64 {
        let content_length =
            || self.head.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
        self.slices.and_then(|_| content_length()).unwrap_or_else(|| self.object.len())
    }
}

/// Describes a body that is stored in slices. Unlike a [`StoredResponse`], it does not pin any object in the cache.
#[derive(Debug, Clone)]
pub(crate) struct SlicedBody {
    pub(crate) head_key: Arc<str>,
    pub(crate) head: Arc<Stored>,
    pub(crate) slices: SliceLayout,
    /// Length of the whole body in bytes.
    pub(crate) len: u64,
}

impl SlicedBody {
    /// The random ID that tells this body's slices from those of other versions.
    pub(crate) fn id(&self) -> u64 {
        self.slices.body_id
    }

    /// The length of every slice but the last, in bytes.
    pub(crate) fn slice_len(&self) -> u64 {
        self.slices.len
    }

    /// The number of slices.
    pub(crate) fn slice_count(&self) -> u64 {
        self.len.div_ceil(self.slices.len)
    }

    pub(crate) fn slice_key(&self, index: u64) -> String {
        format!("{}#{:016x}.{index:x}", self.head_key, self.slices.body_id)
    }

    /// The lengths of the body and of its slices.
    pub(crate) fn stripe_layout(&self) -> StripeLayout {
        StripeLayout { len: self.len, slice_len: self.slices.len, is_new: false }
    }

    /// Returns the byte range of slice `index`.
    pub(crate) fn slice_range(&self, index: u64) -> Range<u64> {
        self.slices.range(index, self.len)
    }

    /// Returns the indices of the slices that overlap `range`.
    pub(crate) fn slice_indices(&self, range: &Range<u64>) -> Range<u64> {
        range.start / self.slices.len..range.end.min(self.len).div_ceil(self.slices.len)
    }
}

impl AsRef<Stored> for StoredResponse {
    fn as_ref(&self) -> &Stored {
        &self.head
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_fit_the_cache() {
        for (max_object, len) in [(u64::MAX, 8 << 20), (5 << 20, 4 << 20), (4096, 4096), (0, 1)] {
            assert_eq!(slice_len(max_object), len);
        }
        let slices = SliceLayout { body_id: 0, len: 10, is_striped: false };
        assert_eq!([0, 2, 3].map(|index| slices.range(index, 25)), [0..10, 20..25, 25..25]);
    }
}
