//! Spreads the slices of a large imported file over the members, so that it may be larger than any of them.
use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use straightway_mirrors::Digest;
use straightway_mirrors::bundle::BundleError;

use super::error::{TransferError, TransferStream};
use super::hashing::BodyHasher;
use super::holder::{HolderCall, ResponseHolders};
use crate::request::ProxyRequest;
use crate::request::stripe::StripeRole;

/// A file is striped if it would take more than this part of a cache.
const CACHE_PART: u64 = 4;
/// Most slices by which the shares of the members are estimated. A bundle may state any length.
const MAX_SAMPLES: u64 = 4096;

/// What one member gets of a file.
#[derive(Debug)]
pub struct FileShare {
    /// Calls with it go to that member.
    pub request: ProxyRequest,
    /// Those of its slices, or of the whole file.
    pub bytes: u64,
    /// The length that has to be within its limit on objects.
    pub object_len: u64,
}

impl ResponseHolders {
    /// Where [`Self::store`] would put a file, by the names of the members.
    pub fn shares(&self, request: &ProxyRequest, len: u64) -> BTreeMap<Option<String>, FileShare> {
        let (bodies, is_striped) = (&self.mirrors.cache.bodies, self.is_striped(len));
        let object_len =
            if is_striped && bodies.own_limit(&request.route).is_none_or(|limit| len <= limit) {
                0
            } else {
                len
            };
        let head = FileShare {
            request: part(request, None),
            bytes: if is_striped { 0 } else { len },
            object_len,
        };
        let mut shares = BTreeMap::from([(self.owner_of(request), head)]);
        let count =
            if is_striped { len.div_ceil(bodies.store.slice_len()).min(MAX_SAMPLES) } else { 0 };
        for request in (0..count).map(|index| part(request, Some(index))) {
            shares
                .entry(self.owner_of(&request))
                .or_insert(FileShare { request, bytes: 0, object_len })
                .bytes += len / count;
        }
        shares
    }

    pub(super) fn is_striped(&self, len: u64) -> bool {
        let bodies = &self.mirrors.cache.bodies;
        bodies.origins.members.is_some()
            && len
                > (bodies.store.largest_possible() / CACHE_PART).max(4 * bodies.store.slice_len())
    }

    /// The heads go last, so no client finds a slice before the whole body has passed its digests.
    pub(super) async fn store_striped(
        &self,
        request: &ProxyRequest,
        (fields, digests): (Vec<(String, String)>, &[Digest]),
        (len, mut body): (u64, TransferStream<'_>),
    ) -> Result<(), TransferError> {
        let slices =
            self.mirrors.cache.bodies.store.new_slices(true).ok_or(TransferError::Interrupted)?;
        let call = |index| HolderCall::StoreStriped {
            fields: fields.clone(),
            len,
            slices: (slices.number, slices.len),
            index,
        };
        let (mut hasher, mut held) = (BodyHasher::new(digests, len), Bytes::new());
        let mut owners = BTreeMap::from([(self.owner_of(request), part(request, None))]);
        for index in 0..len.div_ceil(slices.len) {
            let (mut rest, mut pieces) = (slices.range(index, len), Vec::new());
            while !rest.is_empty() {
                if held.is_empty() {
                    held = body.try_next().await?.ok_or(BundleError::Cut)?;
                }
                let piece = held.split_to(
                    held.len().min((rest.end - rest.start).try_into().unwrap_or(usize::MAX)),
                );
                rest.start += piece.len() as u64;
                hasher.update(piece.clone()).await?;
                pieces.push(Ok(piece));
            }
            let slice = part(request, Some(index));
            self.send(&slice, &call(Some(index)), Some(stream::iter(pieces).boxed())).await?;
            owners.insert(self.owner_of(&slice), slice);
        }
        hasher.verify(request.original.path_and_query.path()).await?;
        for owner in owners.into_values() {
            self.send(&owner, &call(None), None).await?;
        }
        Ok(())
    }
}

/// The request that goes to the owner of a slice, or of the head.
fn part(request: &ProxyRequest, index: Option<u64>) -> ProxyRequest {
    let mut own = request.derived(Method::GET, request.headers.clone());
    own.stripe = index.map_or(StripeRole::None, |index| StripeRole::Slice { index, is_use: false });
    own
}
