//! [`VerifiedRead`]: reads a whole striped body without hashing it, because each slice is verified on some member.
//!
//! The checksums are collected from the members before the first byte is read. They therefore also cover a slice that is lost during the
//! read and fetched from elsewhere.
use std::ops::Range;

use bytes::{Buf as _, Bytes};

use super::source::StripeSource;
use crate::body::delivery::stream::Delivery;
use crate::body::fallback::OriginFallback;
use crate::checksums::{ChecksumVerifier, VerifiedChecksums};
use crate::request::stripe::StripeRole;
use crate::store::held::SliceSet;

/// Checks a body against the checksums of its already verified slices, which is cheaper than computing the digest.
pub(super) struct VerifiedRead {
    check: ChecksumVerifier,
    /// For each slice, whether it is verified on this member and has not been tried yet.
    has_local_copy: Vec<bool>,
    /// Whether the current slice is being read from a verified local copy. If so, `check` is skipped, because the local cache detects
    /// corruption with its own checksums.
    is_reading_local: bool,
    /// The number of bytes that the client already has, but that are read again to complete their slice's checksum.
    reread_bytes: u64,
}

impl VerifiedRead {
    /// Collects the checksums of the verified slices from all members. Returns `None` if no member reports a checksum for some slice (older
    /// releases report none), or if two members disagree.
    pub(super) async fn begin(source: &StripeSource) -> Option<Self> {
        let OriginFallback { request, head, .. } = &source.fallback;
        let stripes = source.stripes;
        let mut replies =
            source.cache.call_members(request, head, StripeRole::VerifiedChecksums, |_| true).await;
        let version = SliceSet::empty(head, stripes);
        replies.retain(|reply| reply.held.is_same_version(&version));
        // Check the slice count against the reported checksums before allocating, because the origin could state a huge length.
        let reported_count: usize = replies.iter().map(|reply| reply.right_sums.len()).sum();
        let slice_count = usize::try_from(stripes.len.div_ceil(stripes.slice_len))
            .ok()
            .filter(|slice_count| *slice_count <= reported_count)?;
        let mut sums = vec![None; slice_count];
        let mut has_local_copy = vec![false; slice_count];
        for reply in replies {
            for (index, sum) in reply.right_sums {
                if *sums.get_mut(index)?.get_or_insert(sum) != sum {
                    return None;
                }
                *has_local_copy.get_mut(index)? |= reply.member.is_none();
            }
        }
        let sums = sums.into_iter().collect::<Option<_>>()?;
        let check = VerifiedChecksums::new(0..stripes.len, stripes.slice_len, sums).into_verifier();
        Some(Self { check, has_local_copy, is_reading_local: false, reread_bytes: 0 })
    }

    /// Opens this member's verified copy of the next slice, if it has one. `remaining` is the unread byte range. If the previous local read
    /// failed partway through a slice, `remaining` is rewound to that slice's start. The slice must then come from another copy, whose
    /// checksum can only be checked over the whole slice.
    pub(super) async fn open_local(
        &mut self,
        source: &StripeSource,
        remaining: &mut Range<u64>,
    ) -> Option<Delivery> {
        let slice_len = source.stripes.slice_len;
        if std::mem::take(&mut self.is_reading_local) {
            self.reread_bytes = remaining.start % slice_len;
            remaining.start -= self.reread_bytes;
            self.check.seek(remaining.start);
        }
        let has_local_copy =
            self.has_local_copy.get_mut(usize::try_from(remaining.start / slice_len).ok()?)?;
        if !std::mem::take(has_local_copy) || !remaining.start.is_multiple_of(slice_len) {
            return None;
        }
        let slice = source
            .open_verified(&(remaining.start..remaining.end.min(remaining.start + slice_len)))
            .await;
        self.is_reading_local = slice.is_some();
        slice
    }

    /// Feeds `bytes` into the current slice's checksum, and returns them without any prefix that the client has already received. Returns
    /// `None` if a slice ends in `bytes` and its checksum is wrong.
    pub(super) fn accept(&mut self, mut bytes: Bytes) -> Option<Bytes> {
        if !self.is_reading_local && !self.check.verify_next(&bytes) {
            return None;
        }
        let skip_len = bytes.len().min(usize::try_from(self.reread_bytes).unwrap_or(usize::MAX));
        bytes.advance(skip_len);
        self.reread_bytes -= skip_len as u64;
        Some(bytes)
    }
}
