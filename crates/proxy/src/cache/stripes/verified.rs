//! [`VerifiedRead`]: reads a whole striped body without hashing it, because each slice is verified on some member.
//!
//! The checksums are collected from the members before the first byte is read. They therefore also cover a slice that is lost during the
//! read and fetched from elsewhere.
use std::ops::Range;

use bytes::{Buf as _, Bytes};

use super::source::StripeSource;
use crate::body::delivery::stream::Delivery;
use crate::body::fallback::OriginFallback;
use crate::checksums::{RightSums, SumCheck};
use crate::request::stripe::StripeRole;
use crate::store::held::HeldSlices;

/// Checks a body against the checksums of its already verified slices, which is cheaper than computing the digest.
pub(super) struct VerifiedRead {
    check: SumCheck,
    /// For each slice, whether it is verified on this member and has not been tried yet.
    is_here: Vec<bool>,
    /// Whether the current slice is being read from a verified local copy. If so, `check` is skipped, because the local cache detects
    /// corruption with its own checksums.
    reads_own: bool,
    /// The number of bytes that the client already has, but that are read again to complete their slice's checksum.
    repeated: u64,
}

impl VerifiedRead {
    /// Collects the checksums of the verified slices from all members. Returns `None` if no member reports a checksum for some slice (older
    /// releases report none), or if two members disagree.
    pub(super) async fn begin(source: &StripeSource) -> Option<Self> {
        let OriginFallback { request, head, .. } = &source.fallback;
        let stripes = source.stripes;
        let mut answers =
            source.cache.call_members(request, head, StripeRole::RightSums, |_| true).await;
        let version = HeldSlices::empty(head, stripes);
        answers.retain(|answer| answer.held.is_same_version(&version));
        // Check the slice count against the reported checksums before allocating, because the origin could state a huge length.
        let named: usize = answers.iter().map(|answer| answer.right_sums.len()).sum();
        let count = usize::try_from(stripes.len.div_ceil(stripes.slice_len))
            .ok()
            .filter(|count| *count <= named)?;
        let mut sums = vec![None; count];
        let mut is_here = vec![false; count];
        for answer in answers {
            for (index, sum) in answer.right_sums {
                if *sums.get_mut(index)?.get_or_insert(sum) != sum {
                    return None;
                }
                *is_here.get_mut(index)? |= answer.member.is_none();
            }
        }
        let sums = sums.into_iter().collect::<Option<_>>()?;
        let check = RightSums::new(0..stripes.len, stripes.slice_len, sums).into_check();
        Some(Self { check, is_here, reads_own: false, repeated: 0 })
    }

    /// Opens this member's verified copy of the next slice, if it has one. `rest` is the unread byte range. If the previous local read
    /// failed partway through a slice, `rest` is rewound to that slice's start. The slice must then come from another copy, whose checksum
    /// can only be checked over the whole slice.
    pub(super) async fn open_local(
        &mut self,
        source: &StripeSource,
        rest: &mut Range<u64>,
    ) -> Option<Delivery> {
        let slice_len = source.stripes.slice_len;
        if std::mem::take(&mut self.reads_own) {
            self.repeated = rest.start % slice_len;
            rest.start -= self.repeated;
            self.check.seek(rest.start);
        }
        let is_here = self.is_here.get_mut(usize::try_from(rest.start / slice_len).ok()?)?;
        if !std::mem::take(is_here) || !rest.start.is_multiple_of(slice_len) {
            return None;
        }
        let slice = source.open_verified(&(rest.start..rest.end.min(rest.start + slice_len))).await;
        self.reads_own = slice.is_some();
        slice
    }

    /// Feeds `bytes` into the current slice's checksum, and returns them without any prefix that the client has already received. Returns
    /// `None` if a slice ends in `bytes` and its checksum is wrong.
    pub(super) fn accept(&mut self, mut bytes: Bytes) -> Option<Bytes> {
        if !self.reads_own && !self.check.accepts(&bytes) {
            return None;
        }
        let known = bytes.len().min(usize::try_from(self.repeated).unwrap_or(usize::MAX));
        bytes.advance(known);
        self.repeated -= known as u64;
        Some(bytes)
    }
}
