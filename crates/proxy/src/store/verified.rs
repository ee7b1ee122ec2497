//! Records which slices of a body are verified. The head stores a timestamp, and all slices stored up to that time matched the digest.
//!
//! A slice that is evicted and fetched again is newer, and so unverified. Each cluster member tracks its own slices.
//!
//! Each slice also stores its checksum in its own headers, so a member can report the checksum without reading the slice's bytes. If a
//! copied slice matches a checksum that another member has verified, its headers mark it as verified, regardless of the timestamp.
use std::ops::Range;

use futures_util::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use straightway_cache::{CacheError, Object};
use straightway_caching::{Policy, Stored};
use straightway_mirrors::Digest;

use super::attributes::{self, DecodedAttributes};
use super::error::StoreError;
use super::inspect::MAX_SLICES;
use super::responses::ResponseStore;
use super::stored_response::SlicedBody;
use super::timed::TimedWriter;
use crate::checksums::VerifiedChecksums;
use crate::logged::LoggedResult as _;
use crate::request::mirrored::{COMPUTED_DIGEST_HEADER, VERIFIED_HEADER, parse_header};

/// The header that records a slice's checksum. Each slice is stored with its own copy of the response headers.
const CHECKSUM_HEADER: HeaderName = HeaderName::from_static("straightway-checksum");
/// The header that stores the checksum of a verified slice. It replaces [`CHECKSUM_HEADER`] if the slice has the same checksum as another
/// copy that is already verified.
const VERIFIED_CHECKSUM_HEADER: HeaderName = HeaderName::from_static("straightway-right-checksum");

/// The kind of object that a checksum covers, which determines the header that stores the checksum.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ChecksumScope {
    /// A whole body, which is stored only if it matches its digest.
    Whole,
    Slice,
    /// A slice whose checksum matched a verified copy.
    VerifiedSlice,
}

impl ChecksumScope {
    /// Stores the checksum `sum` in the response headers of a fully written object. If the headers would become too large, the checksum is
    /// omitted and other members must hash the body.
    pub(crate) fn store_checksum(
        self,
        writer: &mut TimedWriter,
        policy: &Policy,
        head: &Stored,
        sum: u32,
    ) {
        let len = writer.written();
        let header = match self {
            Self::Whole => VerifiedChecksums::format(&(0..len), len, &[sum])
                .map(|sums| (VERIFIED_HEADER, sums)),
            Self::Slice => Some((CHECKSUM_HEADER, sum.into())),
            Self::VerifiedSlice => Some((VERIFIED_CHECKSUM_HEADER, sum.into())),
        };
        drop(writer.set_attributes(attributes::encode_response(
            &rebuild_head(policy, head, header),
            None,
        )));
    }
}

/// Stores the SHA-256 with which a whole body has arrived in the headers of its fully written object, and returns those headers.
pub(crate) fn store_computed_digest(
    writer: &mut TimedWriter,
    policy: &Policy,
    head: &Stored,
    digest: &Digest,
) -> Stored {
    let head = with_computed_digest(policy, head, digest);
    drop(writer.set_attributes(attributes::encode_response(&head, None)));
    head
}

/// Whether `slice` is verified. That is the case if it was already stored when the whole body passed its digest check, or if its checksum
/// matched a verified copy.
pub(crate) fn is_slice_verified(body: &SlicedBody, slice: &Object) -> bool {
    Some(slice.meta().stored_ms) <= verified_until(&body.head)
        || checksum_from_headers(slice, &[VERIFIED_CHECKSUM_HEADER]).is_some()
}

/// Returns the checksum stored with `slice`. `None` if it has none, as with slices from earlier releases.
pub(crate) fn stored_checksum(slice: &Object) -> Option<u32> {
    checksum_from_headers(slice, &[CHECKSUM_HEADER, VERIFIED_CHECKSUM_HEADER])
}

impl ResponseStore {
    /// Records in the stored response headers that all slices of `body` stored up to `newest_ms` have passed the digest check. If
    /// the body has no verifiable digest, that check has `computed` its SHA-256.
    pub(crate) async fn note_verified(
        &self,
        policy: &Policy,
        body: &SlicedBody,
        newest_ms: u64,
        computed: Option<Digest>,
    ) {
        let Some(entry) = self
            .head_of(body)
            .await
            .ok_or_log("the head of a verified body cannot be read")
            .flatten()
        else {
            return;
        };
        let mut verified_head =
            rebuild_head(policy, &entry.head, Some((VERIFIED_HEADER, newest_ms.into())));
        if let Some(digest) = computed {
            verified_head = with_computed_digest(policy, &verified_head, &digest);
        }
        self.update_head(&entry, &verified_head).await;
    }

    /// Whether any stored slice of `body` has yet to pass the digest check.
    pub(crate) async fn has_unverified_slice(&self, body: &SlicedBody) -> bool {
        for index in 0..body.slice_count().min(MAX_SLICES) {
            tokio::task::coop::consume_budget().await;
            if self
                .pin_slice(body, index)
                .await
                .is_some_and(|slice| !is_slice_verified(body, &slice))
            {
                return true;
            }
        }
        false
    }

    /// The checksum of a slice, if it is stored and verified.
    pub(crate) async fn verified_checksum(&self, body: &SlicedBody, index: u64) -> Option<u32> {
        tokio::task::coop::consume_budget().await;
        if !self.has_slice(body, index) {
            return None;
        }
        stored_checksum(
            &self.pin_slice(body, index).await.filter(|slice| is_slice_verified(body, slice))?,
        )
    }

    /// The index and the checksum of each verified slice.
    pub(crate) async fn verified_checksums(&self, body: &SlicedBody) -> Vec<(usize, u32)> {
        let mut sums = Vec::new();
        for (position, index) in (0..body.slice_count().min(MAX_SLICES)).enumerate() {
            sums.extend(self.verified_checksum(body, index).await.map(|sum| (position, sum)));
        }
        sums
    }

    /// Returns the [`VerifiedChecksums`] header that tells another member the checksums of `range`. `None` unless the range consists of whole,
    /// verified slices.
    pub(crate) fn verified_checksums_header<'a>(
        &'a self,
        body: &'a SlicedBody,
        range: Range<u64>,
    ) -> BoxFuture<'a, Option<HeaderValue>> {
        Box::pin(async move {
            let indices = body.slice_indices(&range);
            let mut sums = Vec::new();
            if range != (body.slice_range(indices.start).start..body.slice_range(indices.end).start)
            {
                return None;
            }
            for index in indices {
                sums.push(self.verified_checksum(body, index).await?);
            }
            VerifiedChecksums::format(&range, body.slices.len, &sums)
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
            let mut slices = Vec::new();
            for index in (0..body.slice_count().min(MAX_SLICES))
                .filter(|candidate| store.has_slice(&body, *candidate))
            {
                let key = body.slice_key(index);
                let Some((entry, _)) = store.inspect(&key, 0) else {
                    return Err(StoreError::Unreadable(key));
                };
                let slice = entry.object;
                slices.extend(
                    (!is_slice_verified(&body, &slice)).then(|| (slice.meta().stored_ms, index)),
                );
            }
            slices.sort_unstable();
            Ok(slices)
        });
        listing.await?
    }

    /// Removes a body that failed its digest check. If the body is kept (protected from eviction) and was partly verified before, removes
    /// only the unverified slices.
    pub(crate) async fn remove_corrupt(&self, body: &SlicedBody) {
        if !self.is_kept(&body.head_key)
            || verified_until(&body.head).is_none()
                && self.verified_checksums(body).await.is_empty()
        {
            return self.remove_sliced(body).await;
        }
        let slices = self
            .unverified_slices(body)
            .await
            .ok_or_log("the unverified slices cannot be listed")
            .unwrap_or_default();
        let indices: Vec<_> = slices.into_iter().map(|(_, index)| index).collect();
        self.discard_slices(body, indices).await;
    }
}

/// Returns a copy of `head` with `header` set and the slice checksum headers removed.
pub(super) fn rebuild_head(
    policy: &Policy,
    head: &Stored,
    header: Option<(HeaderName, HeaderValue)>,
) -> Stored {
    let mut headers = head.headers().clone();
    // Remove the checksums, because the new headers may be stored with a different object than the one they cover.
    headers.remove(CHECKSUM_HEADER);
    headers.remove(VERIFIED_CHECKSUM_HEADER);
    if let Some((name, value)) = header {
        headers.insert(name, value);
    }
    Stored::restore(policy, head.status(), headers, &head.selecting(), head.times())
}

fn with_computed_digest(policy: &Policy, head: &Stored, digest: &Digest) -> Stored {
    let value = digest.to_string().try_into().ok();
    rebuild_head(policy, head, value.map(|value| (COMPUTED_DIGEST_HEADER, value)))
}

fn checksum_from_headers(slice: &Object, names: &[HeaderName]) -> Option<u32> {
    // Bypass the per-thread cache of `decode_cached`, because the many slices of one body would evict its other entries.
    let decoded = attributes::decode(slice.attributes().clone())
        .ok_or_log("the checksum of a slice cannot be read")?;
    let Some(DecodedAttributes::Response(head, _)) = decoded else {
        return None;
    };
    names.iter().find_map(|name| parse_header(head.headers(), name))
}

fn verified_until(head: &Stored) -> Option<u64> {
    parse_header(head.headers(), &VERIFIED_HEADER)
}
