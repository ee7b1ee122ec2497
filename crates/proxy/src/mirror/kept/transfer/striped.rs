//! Spreads the slices of a large imported file across the cluster, so that the file may exceed any single member's capacity.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use straightway_mirrors::Digest;
use straightway_mirrors::bundle::BundleError;

use super::call::HolderCall;
use super::error::{TransferError, TransferStream};
use super::hashing::BodyHasher;
use super::holder::HolderClient;
use super::placement::Holder;
use crate::checksums::SliceChecksum;
use crate::request::ProxyRequest;
use crate::request::stripe::StripeRole;

/// In a cluster, an imported file is spread across members if it exceeds both `largest storable object / STRIPE_THRESHOLD_DIVISOR` and four
/// slices.
const STRIPE_THRESHOLD_DIVISOR: u64 = 4;
/// Maximum number of slices sampled to estimate how much of a file each member would store. This bounds the work, because a bundle may
/// claim any file length.
const MAX_SAMPLES: u64 = 4096;

/// The share of one or more imported files that one member would store.
#[derive(Debug, Clone, Copy, Default)]
pub struct FileShare {
    /// The total length of the slices and whole files that the member would store, in bytes.
    pub bytes: u64,
    /// The length to check against the member's maximum object size. 0 if no check is needed.
    pub object_len: u64,
}

impl HolderClient {
    /// Estimates how much of a file of `len` bytes [`Self::store`] would put on each member.
    pub fn shares(&self, request: &ProxyRequest, len: u64) -> BTreeMap<Holder, FileShare> {
        let head_holder = self.head_holder(request, len);
        if !self.is_striped(request, len) {
            return [(head_holder, FileShare { bytes: len, object_len: len })].into();
        }
        let bodies = &self.entries.bodies;
        let is_allowed = bodies.configured_limit(&request.route).is_none_or(|limit| len <= limit);
        let empty_share = FileShare { bytes: 0, object_len: if is_allowed { 0 } else { len } };
        let mut shares = BTreeMap::from([(head_holder, empty_share)]);
        let slice_len = bodies.store.slice_len();
        let stride = len.div_ceil(slice_len).div_ceil(MAX_SAMPLES);
        for sample in 0..len.div_ceil(stride * slice_len) {
            let index = sample * stride;
            let holder = self.slice_holder(request, index, slice_len);
            let bytes = (stride * slice_len).min(len - index * slice_len);
            shares.entry(holder).or_insert(empty_share).bytes += bytes;
        }
        shares
    }

    /// Returns the node on which [`Self::store`] puts the response head of a file of `len` bytes. Checks and reads of the file must go to
    /// that node.
    pub fn head_holder(&self, request: &ProxyRequest, len: u64) -> Holder {
        if self.is_striped(request, len) {
            self.owner_of(request)
        } else {
            self.holder_of(request, 0..len)
        }
    }

    /// Whether [`Self::store`] checks the digests of a file of `len` bytes on this node, and not at the member that receives it.
    pub fn checks_digests_locally(&self, request: &ProxyRequest, len: u64) -> bool {
        self.is_striped(request, len) || self.holder_of(request, 0..len) == Holder::Local
    }

    fn slice_holder(&self, request: &ProxyRequest, index: u64, slice_len: u64) -> Holder {
        let mut slice_request = request.subrequest(Method::GET, request.headers.clone());
        slice_request.stripe_role = StripeRole::Slice { index, is_use: false };
        let start = index * slice_len;
        self.holder_of(&slice_request, start..start + 1)
    }

    pub(super) fn is_striped(&self, request: &ProxyRequest, len: u64) -> bool {
        let bodies = &self.entries.bodies;
        let is_spread =
            || self.placement_holders(request, 0..len).is_some_and(|holders| holders.is_empty());
        bodies.members().is_some()
            && len > 4 * bodies.store.slice_len()
            && (len > bodies.store.max_storable_bytes() / STRIPE_THRESHOLD_DIVISOR || is_spread())
    }

    /// Stores a file in slices across the members. The response heads are stored last, so that clients cannot read any slice before the
    /// digests of the whole body are verified.
    pub(super) async fn store_striped(
        &self,
        request: &ProxyRequest,
        (headers, digests): (Vec<(String, String)>, &[Digest]),
        (len, mut body): (u64, TransferStream<'_>),
    ) -> Result<(), TransferError> {
        let layout =
            self.entries.store.new_slice_layout(true).map_err(|_| TransferError::Interrupted)?;
        let call = |index, checksum| HolderCall::StoreStriped {
            fields: headers.clone(),
            len,
            slices: (layout.body_id, layout.len),
            index,
            checksum,
        };
        let mut hasher = BodyHasher::new(digests, len);
        let mut buffered = Bytes::new();
        let mut holders = BTreeSet::from([self.owner_of(request)]);
        for index in 0..len.div_ceil(layout.len) {
            let mut remaining = layout.range(index, len);
            let mut chunks = Vec::new();
            let mut checksum = SliceChecksum::new();
            while !remaining.is_empty() {
                if buffered.is_empty() {
                    buffered = body.try_next().await?.ok_or(BundleError::Truncated)?;
                }
                let chunk = buffered.split_to(
                    buffered
                        .len()
                        .min((remaining.end - remaining.start).try_into().unwrap_or(usize::MAX)),
                );
                remaining.start += chunk.len() as u64;
                hasher.update(chunk.clone()).await?;
                checksum.update(&chunk);
                chunks.push(Ok(chunk));
            }
            let holder = self.slice_holder(request, index, layout.len);
            let call = call(Some(index), (holder != Holder::Local).then(|| checksum.take()));
            self.send(holder, request, &call, Some(stream::iter(chunks).boxed())).await?;
            holders.insert(holder);
        }
        hasher.verify(request.original.path_and_query.path()).await?;
        for holder in holders {
            self.send(holder, request, &call(None, None), None).await?;
        }
        Ok(())
    }
}
