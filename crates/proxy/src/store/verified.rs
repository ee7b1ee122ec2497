//! Records which slices of a body are verified. The head stores a timestamp, and all slices stored up to that time matched the digest.
//!
//! A slice that is evicted and fetched again is newer, and so unverified. Each cluster member tracks its own slices.
//!
//! Each slice also stores its checksum in its own head, so a member can report the checksum without reading the slice. A copy that matched
//! another member's verified checksum is marked as verified there, and needs no timestamp.
use std::ops::Range;

use futures_util::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use straightway_cache::{CacheError, Object};
use straightway_caching::{Policy, Stored};

use super::attributes::{self, DecodedAttributes};
use super::error::StoreError;
use super::inspect::MAX_SLICES;
use super::responses::ResponseStore;
use super::stored_response::SlicedBody;
use super::timed::TimedWriter;
use crate::checksums::RightSums;
use crate::request::mirrored::{VERIFIED, parsed};

/// The header that stores a slice's checksum in the slice's own head.
const CHECKSUM: HeaderName = HeaderName::from_static("straightway-checksum");
/// The header that stores a slice's checksum if it matched a verified copy. Other slices use [`CHECKSUM`].
const RIGHT_CHECKSUM: HeaderName = HeaderName::from_static("straightway-right-checksum");

/// The kind of object that a checksum covers, which determines the header that stores the checksum.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SummedObject {
    /// A whole body, which is stored only if it matches its digest.
    Whole,
    Slice,
    /// A slice whose checksum matched a verified copy.
    RightSlice,
}

impl SummedObject {
    /// Stores the checksum `sum` in the response headers of a fully written object. If the headers would become too large, the checksum is
    /// omitted and other members must hash the body.
    pub(crate) fn store_sum(
        self,
        writer: &mut TimedWriter,
        policy: &Policy,
        head: &Stored,
        sum: u32,
    ) {
        let len = writer.written();
        let field = match self {
            Self::Whole => RightSums::format(&(0..len), len, &[sum]).map(|sums| (VERIFIED, sums)),
            Self::Slice => Some((CHECKSUM, sum.into())),
            Self::RightSlice => Some((RIGHT_CHECKSUM, sum.into())),
        };
        drop(writer.set_attributes(attributes::of_response(&with(policy, head, field), None)));
    }
}

/// Whether `slice` is verified. That is the case if it was already stored when the whole body passed its digest check, or if its checksum
/// matched a verified copy.
pub(crate) fn covers(body: &SlicedBody, slice: &Object) -> bool {
    Some(slice.meta().stored_ms) <= verified_until(&body.head)
        || sum_in(slice, &[RIGHT_CHECKSUM]).is_some()
}

/// Returns the checksum stored with `slice`. `None` if it has none, as with slices from earlier releases.
pub(crate) fn stored_sum(slice: &Object) -> Option<u32> {
    sum_in(slice, &[CHECKSUM, RIGHT_CHECKSUM])
}

impl ResponseStore {
    /// Records in the stored response headers that all slices of `body` stored up to `newest_ms` have passed the digest check.
    pub(crate) async fn note_verified(&self, policy: &Policy, body: &SlicedBody, newest_ms: u64) {
        let Ok(Some(current)) = self.head_of(body).await else { return };
        let marked = with(policy, &current.head, Some((VERIFIED, newest_ms.into())));
        self.renew(&current, &marked).await;
    }

    /// The checksum of a slice, if it is stored and verified.
    pub(crate) async fn right_sum(&self, body: &SlicedBody, index: u64) -> Option<u32> {
        tokio::task::coop::consume_budget().await;
        if !self.has_slice(body, index) {
            return None;
        }
        stored_sum(&self.pin_slice(body, index).await.filter(|slice| covers(body, slice))?)
    }

    /// The index and the checksum of each verified slice.
    pub(crate) async fn right_sums(&self, body: &SlicedBody) -> Vec<(usize, u32)> {
        let mut sums = Vec::new();
        for (place, index) in (0..body.count().min(MAX_SLICES)).enumerate() {
            sums.extend(self.right_sum(body, index).await.map(|sum| (place, sum)));
        }
        sums
    }

    /// Returns the [`RightSums`] header that tells another member the checksums of `range`. `None` unless the range consists of whole,
    /// verified slices.
    pub(crate) fn vouch<'a>(
        &'a self,
        body: &'a SlicedBody,
        range: Range<u64>,
    ) -> BoxFuture<'a, Option<HeaderValue>> {
        Box::pin(async move {
            let indices = body.indices(&range);
            let mut sums = Vec::new();
            if range != (body.bytes(indices.start).start..body.bytes(indices.end).start) {
                return None;
            }
            for index in indices {
                sums.push(self.right_sum(body, index).await?);
            }
            RightSums::format(&range, body.slices.len, &sums)
        })
    }

    /// Returns `(time stored in Unix milliseconds, index)` for each stored slice that is not verified yet, oldest first.
    pub(crate) async fn unverified_slices(
        &self,
        body: &SlicedBody,
    ) -> Result<Vec<(u64, u64)>, StoreError> {
        if self.is_stalled() {
            return Err(CacheError::Stalled.into());
        }
        let store = self.clone();
        let body = body.clone();
        let listing = tokio::task::spawn_blocking(move || {
            let mut found = Vec::new();
            for index in (0..body.count().min(MAX_SLICES)).filter(|at| store.has_slice(&body, *at))
            {
                let key = body.key(index);
                let Some((entry, _)) = store.inspect(&key, 0) else {
                    return Err(StoreError::Unreadable(key));
                };
                let slice = entry.object;
                found.extend((!covers(&body, &slice)).then(|| (slice.meta().stored_ms, index)));
            }
            found.sort_unstable();
            Ok(found)
        });
        listing.await?
    }

    /// Removes a body that failed its digest check. If the body is kept (protected from eviction) and was partly verified before, removes
    /// only the unverified slices.
    pub(crate) async fn remove_wrong(&self, body: &SlicedBody) {
        if !self.is_kept(&body.head_key)
            || verified_until(&body.head).is_none() && self.right_sums(body).await.is_empty()
        {
            return self.remove_sliced(body).await;
        }
        let slices = self.unverified_slices(body).await.unwrap_or_default();
        let indices: Vec<_> = slices.into_iter().map(|(_, index)| index).collect();
        self.discard_slices(body, indices).await;
    }
}

/// Returns a copy of `head` with `field` set and the slice checksum headers removed.
pub(super) fn with(
    policy: &Policy,
    head: &Stored,
    field: Option<(HeaderName, HeaderValue)>,
) -> Stored {
    let mut fields = head.headers().clone();
    // A checksum holds only for the object that it was made for.
    fields.remove(CHECKSUM);
    fields.remove(RIGHT_CHECKSUM);
    if let Some((name, value)) = field {
        fields.insert(name, value);
    }
    Stored::restore(policy, head.status(), fields, &head.selecting(), head.times())
}

fn sum_in(slice: &Object, names: &[HeaderName]) -> Option<u32> {
    // Not `describe`, because the slices of one body would displace the heads that the thread remembers.
    let DecodedAttributes::Response(head, _) = attributes::decode(slice.attributes().clone())?
    else {
        return None;
    };
    names.iter().find_map(|name| parsed(head.headers(), name))
}

fn verified_until(head: &Stored) -> Option<u64> {
    parsed(head.headers(), &VERIFIED)
}
