//! The requests that cluster members send each other about a striped body (one whose slices are spread across members), and their handlers.
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use http::header::{CACHE_CONTROL, RANGE};
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde::{Deserialize, Serialize};
use straightway_cache::CacheError;
use straightway_caching::Stored;
use tokio::time::timeout;

use super::source::{ONLY_IF_CACHED_ANY_AGE, slice_request_headers};
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::checksums::SliceChecksum;
use crate::logged::LoggedResult as _;
use crate::origin::error::MemberError;
use crate::origin::peers::{MemberLookup, fetch_cached_from_member};
use crate::ranges::range_header;
use crate::redact::redacted;
use crate::request::ProxyRequest;
use crate::request::mirrored::{COMPUTED_DIGEST_HEADER, parse_header};
use crate::request::stripe::{STRIPE_ROLE_HEADER, StripeLayout, StripeRole};
use crate::shared::collapse::hints::UrlHint;
use crate::shared::transfer::stripe_checks::{CheckProgress, CheckStage};
use crate::store::error::StoreError;
use crate::store::held::SliceSet;
use crate::store::stored_response::{SlicedBody, StoredResponse};
use crate::store::verified::stored_checksum;
use crate::upstream::OriginError;

/// Timeout for a member's reply to a control request about a body's slices, unless [`WARM_TIMEOUT`] applies.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a member's reply to a `warm` or checksum request. It is long because the member has to wait for its disk.
const WARM_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a member waits for slices that are being stored.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a member that is copying slices from their owners waits for them before it reports its checksums. It is short because a
/// client's last range waits only briefly for the digest check.
const COPY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a member's reply. Large enough to describe a body with the maximum number of slices.
const MAX_REPLY_BYTES: usize = 1 << 20;
/// Maximum number of slice checksums per reply, since each may need a disk read. Slices that were stored in the same millisecond are always
/// reported together, so a reply can exceed this limit.
pub(super) const CHECKSUMS_PER_REPLY: usize = 64;

/// A member's JSON reply about the slices that it stores of a striped body.
#[derive(Serialize, Deserialize)]
pub(super) struct StripeCallReply {
    #[serde(flatten)]
    pub(super) held: SliceSet,
    /// The member's unverified slices. Only for [`StripeRole::Checksums`], and only if there are any.
    pub(super) unverified: Option<UnverifiedSlices>,
    /// The index and checksum of each verified slice. Empty unless the request was [`StripeRole::VerifiedChecksums`].
    #[serde(default)]
    pub(super) right_sums: Vec<(usize, u32)>,
    /// The member's priority in choosing which member hashes the body. Set only in reply to [`StripeRole::Checksums`], and only if the
    /// member is running a digest check of that body.
    pub(super) rank: Option<CheckRank>,
    /// The ID of the member that answered. `None` for this member.
    #[serde(skip)]
    pub(super) member: Option<u64>,
}

/// Decides which member hashes a body when several members want to verify it at the same time. The highest rank wins, and the fields are
/// compared in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct CheckRank {
    has_begun: bool,
    /// The number of slices that the member stores. The member with the most slices is preferred, because it need not transfer them for
    /// hashing.
    slices: u64,
    /// The random ID that the member uses in the cache keys of this body's slices. It breaks ties.
    number: u64,
}

/// The checksums of a member's unverified slices that were stored up to `until_ms`.
#[derive(Serialize, Deserialize)]
pub(super) struct UnverifiedSlices {
    /// The random ID that the member uses in the cache keys of this body's slices.
    pub(super) number: u64,
    pub(super) until_ms: u64,
    /// The index and the checksum of each slice.
    pub(super) sums: Vec<(usize, u32)>,
    /// Whether the member has no newer unverified slices.
    pub(super) is_last: bool,
}

impl HttpCache {
    /// The body of a response, if it is striped over the members of a cluster.
    pub(crate) fn striped_body(&self, entry: &StoredResponse) -> Option<SlicedBody> {
        entry
            .is_striped()
            .then(|| entry.sliced_body().filter(|_| self.origins.members.is_some()))?
    }

    /// Asks all members which slices of the body they store, and returns the union. If `request` comes from the `warm` command, the members
    /// also flush those slices to disk and evict them last.
    pub(crate) async fn query_held_slices(
        &self,
        request: &ProxyRequest,
        head: &Stored,
        stripes: StripeLayout,
    ) -> SliceSet {
        let mut held_slices = SliceSet::empty(head, stripes);
        for reply in self.call_members(request, head, StripeRole::ListSlices, |_| true).await {
            held_slices.merge(&reply.held);
        }
        held_slices
    }

    /// Sends the control request `role` to the members whose ID `is_chosen` accepts, and returns the answers that arrive in time.
    /// `is_chosen` gets `None` for this member.
    pub(super) async fn call_members(
        &self,
        request: &ProxyRequest,
        head: &Stored,
        role: StripeRole,
        is_chosen: impl Fn(Option<u64>) -> bool,
    ) -> Vec<StripeCallReply> {
        let mut headers = slice_request_headers(request, head);
        headers.insert(CACHE_CONTROL, ONLY_IF_CACHED_ANY_AGE);
        // Ask for only one byte, because a member on an older release treats an unknown call as a request for the body.
        headers.insert(RANGE, range_header(&(0..1)));
        let mut call = request.subrequest(Method::GET, headers);
        call.stripe_role = role;
        let call = &call;
        let origins = &self.origins;
        let Some(members) = &origins.members else { return Vec::new() };
        // Use a separate connection pool. A connection is tied to the event loop that opened it, and this code may run outside the network
        // threads.
        let client = &origins.client_for(call).for_another_thread();
        let is_slow = call.is_warming() || role == StripeRole::Checksums;
        let call_timeout = if is_slow { WARM_TIMEOUT } else { CALL_TIMEOUT };
        let mut others = members.other_members(&call.route.settings);
        others.retain(|(id, _)| is_chosen(Some(*id)));
        let peer_calls = others.into_iter().map(|member| async move {
            let reply = async {
                let outgoing = call.to_member(&call.as_outgoing());
                let response = match fetch_cached_from_member(members, client, &member, outgoing)
                    .await?
                {
                    MemberLookup::Found(it) if it.headers().contains_key(STRIPE_ROLE_HEADER) => it,
                    _ => return Ok(None),
                };
                let body = Limited::new(response.into_body(), MAX_REPLY_BYTES);
                let bytes = body.collect().await.map_err(OriginError::Broken)?.to_bytes();
                Ok(Some(StripeCallReply {
                    member: Some(member.0),
                    ..serde_json::from_slice(&bytes)?
                }))
            };
            let reply = timeout(call_timeout, reply).await.unwrap_or(Err(MemberError::Unanswered));
            reply.ok_or_log("a member does not report on a striped body")?
        });
        let peer_calls = join_all(peer_calls);
        let local = is_chosen(None).then_some(call);
        let local_call = async {
            self.execute_stripe_call(local?)
                .await
                .ok_or_log("the held slices cannot be reported")?
        };
        let (local, others) = tokio::join!(local_call, peer_calls);
        others.into_iter().chain([local]).flatten().collect()
    }

    /// Handles another member's control request about a striped body, such as listing or removing the local slices.
    pub(in crate::cache) fn handle_stripe_call<'a>(
        &'a self,
        request: &'a ProxyRequest,
    ) -> BoxFuture<'a, ProxyResponse> {
        Box::pin(async move {
            let reply = self
                .execute_stripe_call(request)
                .await
                .ok_or_log("the held slices cannot be reported")
                .flatten();
            let mut response = ProxyResponse::no_content(request);
            if let Some(json) = reply.and_then(|reply| serde_json::to_vec(&reply).ok()) {
                *response.head.status_mut() = StatusCode::OK;
                response
                    .head
                    .headers_mut()
                    .extend(request.stripe_role.to_value().map(|role| (STRIPE_ROLE_HEADER, role)));
                response.body = ProxyBody::Stream(Delivery::from_bytes(Bytes::from(json)));
            }
            response
        })
    }

    async fn execute_stripe_call(
        &self,
        call: &ProxyRequest,
    ) -> Result<Option<StripeCallReply>, StoreError> {
        let bodies = &self.bodies;
        let store = self.store.uncounted();
        match call.stripe_role {
            StripeRole::WrongDigest | StripeRole::Damaged => {
                bodies.corrupt_deliveries.record(call.body_identifiers()).await;
            }
            StripeRole::Outdated => bodies.hints.insert(call.key(), UrlHint::NoStripes),
            _ => {}
        }
        if call.stripe_role == StripeRole::WrongDigest
            && call.client.is_member
            && let Some(check) = self.stripe_checks.latest(call.key())
        {
            check.send_modify(|progress| progress.failed_checks += 1);
        }
        let response = self.look_up_in(&store, call, true).await.response;
        let Some(body) = response.and_then(|response| response.entry()?.sliced_body()) else {
            return Ok(None);
        };

        match call.stripe_role {
            StripeRole::ListSlices | StripeRole::Checksums => {
                return self.report_held_slices(call, body).await.map(Some);
            }
            StripeRole::VerifiedChecksums => {
                let held_slices = store.stored_slice_set(&body);
                let verified_sums = store.verified_checksums(&body).await;
                return Ok(Some(StripeCallReply {
                    held: held_slices,
                    unverified: None,
                    right_sums: verified_sums,
                    rank: None,
                    member: None,
                }));
            }
            StripeRole::Verified { number, until_ms } if number == body.slices.body_id => {
                let computed = parse_header(&call.headers, &COMPUTED_DIGEST_HEADER);
                store.note_verified(call.policy(), &body, until_ms, computed).await;
            }
            _ if !body.slices.is_striped => {}
            StripeRole::WrongDigest => store.remove_corrupt(&body).await,
            // Do not remove a kept body, because its missing slices may be on a member that comes back.
            StripeRole::Outdated if !store.is_kept(call.key()) => store.remove_sliced(&body).await,
            _ => {}
        }
        Ok(None)
    }

    /// Lists the slices of `body` that this member stores. If `call` comes from the `warm` command, also flushes the slices to disk, and
    /// fails if the flush fails.
    async fn report_held_slices(
        &self,
        call: &ProxyRequest,
        body: SlicedBody,
    ) -> Result<StripeCallReply, StoreError> {
        let store = &self.store;
        // A delegate's copy ends just after the owner's slice. If the digest check missed it, the body would be read and hashed again.
        if call.stripe_role == StripeRole::Checksums && self.is_recent_delegate(call) {
            drop(timeout(COPY_TIMEOUT, self.wait_for_slice_requests(&body)).await);
        }
        drop(timeout(STORE_TIMEOUT, self.wait_for_slices(&body, call.is_warming())).await);
        let held_slices = store.stored_slice_set(&body);
        if call.is_warming() {
            store.favor_slices(&body, &held_slices);
            store.flush().await?;
        }
        let mut unverified = None;
        if call.stripe_role == StripeRole::Checksums {
            let slices = store.unverified_slices(&body).await?;
            if let Some(&(until_ms, _)) = slices.get(CHECKSUMS_PER_REPLY - 1).or(slices.last()) {
                unverified = Some(Box::pin(self.checksums(&body, until_ms)).await?);
            }
        }
        let rank = self.digest_check_rank(call, &body, &held_slices);
        Ok(StripeCallReply {
            held: held_slices,
            unverified,
            right_sums: Vec::new(),
            rank,
            member: None,
        })
    }

    /// Returns this member's rank in the election of the member that hashes the body. There is a rank only if `call` asks for checksums and
    /// a local digest check is running. If that check is paused, this also wakes it, because the calling member may wait for the check's
    /// result.
    fn digest_check_rank(
        &self,
        call: &ProxyRequest,
        body: &SlicedBody,
        held_slices: &SliceSet,
    ) -> Option<CheckRank> {
        let check = self
            .stripe_checks
            .latest(call.key())
            .filter(|_| call.stripe_role == StripeRole::Checksums)?;
        check.send_if_modified(CheckProgress::end_pause);
        let progress = check.borrow();
        progress.is_running.then_some(CheckRank {
            has_begun: progress.stage == CheckStage::Verifying || progress.verified_sums.is_some(),
            slices: held_slices.count(),
            number: body.slices.body_id,
        })
    }

    async fn checksums(
        &self,
        body: &SlicedBody,
        until_ms: u64,
    ) -> Result<UnverifiedSlices, StoreError> {
        // Wait for pending commits. A slice is timestamped before it is committed, so a slice older than `until_ms` could still appear.
        timeout(STORE_TIMEOUT, self.wait_for_slices(body, false))
            .await
            .map_err(|_| CacheError::Stalled)?;
        let store = self.store.uncounted();
        let mut sums = Vec::new();
        let slices = store.unverified_slices(body).await?;
        let count = slices.partition_point(|(stored_ms, _)| *stored_ms <= until_ms);
        for &(_, index) in &slices[..count] {
            let unreadable =
                || StoreError::Unreadable(redacted(&body.slice_key(index)).into_owned());
            let slice = store.pin_slice(body, index).await.ok_or_else(unreadable)?;
            let sum = if let Some(sum) = stored_checksum(&slice) {
                sum
            } else {
                let slice = StoredResponse::from_object(slice).ok_or_else(unreadable)?;
                self.compute_slice_checksum(slice).await.ok_or_else(unreadable)?
            };
            sums.push((usize::try_from(index).map_err(|_| unreadable())?, sum));
        }
        let is_last = count == slices.len();
        Ok(UnverifiedSlices { number: body.slices.body_id, until_ms, sums, is_last })
    }

    /// Computes a slice's checksum by reading it. Used for slices stored without a checksum.
    async fn compute_slice_checksum(&self, slice: StoredResponse) -> Option<u32> {
        let mut checksum = SliceChecksum::new();
        let mut remaining = 0..slice.len();
        let mut chunks = pin!(self.store.uncounted().stream_body(slice));
        while !remaining.is_empty() {
            let bytes = chunks.next().await?;
            checksum.update(&bytes);
            remaining.start += bytes.len() as u64;
            tokio::task::yield_now().await;
        }
        Some(checksum.take())
    }

    /// Waits until each requested slice has been received or has failed.
    async fn wait_for_slice_requests(&self, body: &SlicedBody) {
        let Some(fill) = self.bodies.fills.find(body.slices.body_id).await else { return };
        fill.wait_until(|state| (state.schedule.running_requests() == 0).then_some(())).await;
    }

    /// Waits until all fully received slices are stored. If `include_arriving` is true, also waits for slices still being received.
    async fn wait_for_slices(&self, body: &SlicedBody, include_arriving: bool) {
        let Some(fill) = self.bodies.fills.find(body.slices.body_id).await else { return };
        let slices: Vec<_> =
            fill.state.lock().fetched_slices.values().map(|slice| slice.body.clone()).collect();
        for slice in slices {
            if include_arriving || slice.has_ended() {
                slice.wait_until_stored().await;
            }
        }
    }
}
