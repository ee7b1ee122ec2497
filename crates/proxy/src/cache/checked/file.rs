//! [`CheckedFile`]: shares the checksums of a file's unverified blocks across the cluster, and picks one member to verify the file.
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use http::{Extensions, StatusCode};
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep, timeout};

use super::blocks::BlockReader;
use crate::cache::response::ProxyResponse;
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::origin::membership::ProxyCall;
use crate::origin::peers::Peers;
use crate::payloads::range_sums::RangeSumsCall;
use crate::request::ProxyRequest;
use crate::shared::transfer::range_tracker::{
    BlockChecksums, MAX_CHECKSUMS_PER_CALL, RangeTracker, RangeTrackerStage, RangeTrackerSummary,
    VERIFYING_BID,
};
use crate::shared::transfer::range_trackers::RangeTrackerId;
use crate::upstream::OriginError;

/// The interval at which a member polls whether another member is still verifying the file.
const CLAIM_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay in milliseconds before each attempt to reach a quorum. Retries are needed because a member has no quorum right after startup.
const QUORUM_RETRY_DELAYS_MS: [u64; 5] = [0, 50, 200, 750, 2000];

/// A call to another member. Resolves to that member's ID and [`RangeTracker`] state, or `None` without a reply.
type RangeTrackerCall = BoxFuture<'static, Option<(u64, RangeTrackerSummary)>>;

/// One client's handle to a file whose expected digest is known. Blocks of the file may be sent before that digest is verified, and the
/// file's [`RangeTracker`] records those blocks.
#[derive(Clone)]
pub(super) struct CheckedFile {
    pub(super) cache: Arc<HttpCache>,
    pub(super) request: Arc<ProxyRequest>,
    pub(super) len: u64,
    pub(super) name: RangeTrackerId,
    pub(super) tracker: watch::Sender<RangeTracker>,
}

/// The background task that verifies the whole file, and so confirms the blocks already sent. It outlives its client, so a retried range
/// request need not repeat the work.
struct FileVerificationTask(CheckedFile);

impl HttpCache {
    /// Handles [`ProxyCall::RangeSums`]: merges another member's block checksums and returns the local state.
    pub(crate) fn merge_range_sums(&self, call: RangeSumsCall) -> serde_json::Result<Value> {
        let RangeSumsCall(name, peer_state, sums) = call;
        let now = Instant::now();
        let tracker = self.range_trackers.get_or_create(name, now);
        tracker.send_modify(|tracker| {
            tracker.merge(&peer_state, now);
            tracker.record_checksums(&sums, now);
        });
        self.range_trackers.save(name, &tracker, &sums);
        serde_json::to_value(tracker.borrow().summary(now))
    }
}

impl CheckedFile {
    pub(super) fn stage(&self) -> RangeTrackerStage {
        self.tracker.borrow().stage
    }

    /// Reserves memory for one more buffered block. Returns `None` if the node's limit is reached.
    pub(super) fn try_reserve_block(&self) -> Option<OwnedSemaphorePermit> {
        self.cache.block_permits.clone().try_acquire_owned().ok()
    }

    /// Requests a range, or the whole file, through the cache. The bytes are not memory-mapped, so this thread may read
    /// them.
    pub(super) async fn read(
        &self,
        range: Option<&Range<u64>>,
    ) -> Result<ProxyResponse, ProxyError> {
        let mut request = self.request.for_range(range);
        request.client.takes_mapped = false;
        request.can_skip_hashing = range.is_some() && self.stage() != RangeTrackerStage::Verified;
        Box::pin(self.cache.get(&Arc::new(request), Extensions::new)).await
    }

    /// Whether clients may have received corrupt bytes of this file. True after a mismatch of a block checksum or of the file's digest. If
    /// the digest was wrong and unverified blocks were sent, this call also makes the node refuse range requests for the file.
    pub(super) fn may_be_corrupt(&self) -> bool {
        let had_wrong_bytes = self.cache.bodies.had_corrupt_delivery(&self.request);
        if had_wrong_bytes && self.stage() == RangeTrackerStage::SentUnverified {
            self.tracker.send_modify(|tracker| tracker.refuse(Instant::now()));
        }
        had_wrong_bytes || self.tracker.borrow().is_refusing()
    }

    /// Returns an error if clients may have received corrupt bytes. Notifies the other members first, because the client may retry on any
    /// of them.
    pub(super) async fn abort_if_corrupt(&self) -> Result<(), ProxyError> {
        if !self.may_be_corrupt() {
            return Ok(());
        }
        self.exchange_state(&BlockChecksums::default()).await;
        Err(OriginError::WrongDigest.into())
    }

    /// If range requests are currently refused because the file is corrupt, restarts that refusal period. Call this before aborting a
    /// response, so that even a slow client cannot resume the corrupt download.
    pub(super) async fn renew_range_refusal(mut self) {
        if self.tracker.borrow().is_refusing() {
            let now = Instant::now();
            self.tracker = self.cache.range_trackers.get_or_create(self.name, now);
            self.tracker.send_modify(|tracker| tracker.refuse(now));
            self.exchange_state(&BlockChecksums::default()).await;
        }
    }

    pub(super) fn is_replicated(&self, block: u64) -> bool {
        self.tracker.borrow().is_replicated(block)
    }

    /// Records the checksums of unverified blocks on a quorum of members. If no quorum is reached, waits until the whole file is verified
    /// instead. Call this before sending the blocks, because a client may keep them even if the response is aborted.
    pub(super) async fn record_checksums(
        &self,
        block_sums: &BlockChecksums,
    ) -> Result<(), ProxyError> {
        let is_replicated =
            (block_sums.first..).take(block_sums.sums.len()).all(|block| self.is_replicated(block));
        let has_quorum = is_replicated || self.share_checksums(block_sums).await;
        if self.stage() == RangeTrackerStage::SentUnverified && !has_quorum {
            self.verify_and_wait().await;
            if self.stage() != RangeTrackerStage::Verified {
                self.abort_if_corrupt().await?;
                return Err(unverified_error());
            }
        }
        self.tracker.send_modify(|tracker| {
            tracker.record_checksums(block_sums, Instant::now());
            if has_quorum {
                tracker.mark_replicated(block_sums);
            }
        });
        self.abort_if_corrupt().await
    }

    /// Marks the file as having unverified blocks, and sends the block checksums in `block_sums` to the other members. Returns whether a
    /// quorum received them.
    pub(super) async fn share_checksums(&self, block_sums: &BlockChecksums) -> bool {
        self.tracker.send_modify(RangeTracker::mark_sending_unverified);
        for delay_ms in QUORUM_RETRY_DELAYS_MS {
            if delay_ms > 0 {
                if self.stage() != RangeTrackerStage::SentUnverified || self.lacks_majority() {
                    break;
                }
                sleep(Duration::from_millis(delay_ms)).await;
            }
            if self.is_quorum_with(self.exchange_state(block_sums).await) {
                return true;
            }
        }
        false
    }

    /// Sends `sums` and the file's verification state to the other members, then saves both in the journal. Returns the IDs of the members
    /// that replied. Waits for all calls, because a member that misses the update may act on outdated state.
    async fn exchange_state(&self, sums: &BlockChecksums) -> Vec<u64> {
        let replies = join_all(self.build_member_calls(sums)).await;
        self.save(sums);
        self.cache.range_trackers.wait_until_written().await;
        replies.into_iter().flatten().map(|(id, _)| id).collect()
    }

    fn members(&self) -> Option<&Peers> {
        self.cache.members()
    }

    fn lacks_majority(&self) -> bool {
        self.members().is_some_and(Peers::lacks_majority)
    }

    fn is_quorum_with(&self, peer_ids: impl IntoIterator<Item = u64>) -> bool {
        let ids = peer_ids.into_iter().map(Some).chain([None]);
        self.members().is_none_or(|members| members.is_quorum(ids))
    }

    fn save(&self, sums: &BlockChecksums) {
        self.cache.range_trackers.save(self.name, &self.tracker, sums);
    }

    /// Decides whether a range response may finish now. The caller must first verify the range's bytes or record their checksums.
    /// `has_last_byte` is true if the range includes the file's last byte. That byte is tracked because every client needs it to complete
    /// the file.
    pub(super) async fn may_finish_range(&self, has_last_byte: bool) -> bool {
        let is_first_end = has_last_byte && !self.tracker.borrow().has_sent_end;
        let admit = || self.tracker.send_if_modified(|tracker| tracker.admit(has_last_byte));
        if !self.refresh_state_if_needed(has_last_byte).await || !admit() {
            return false;
        }
        if has_last_byte {
            self.save(&BlockChecksums::default());
        }
        // Before the file's last byte is first sent, record that on disk and on a quorum. The client keeps the byte even if this member
        // stops.
        if is_first_end {
            self.cache.range_trackers.wait_until_written().await;
            return Box::pin(self.consult_quorum()).await && admit();
        }
        true
    }

    /// Fetches the file's verification state from a quorum if the local state may be out of date. Returns `false` if a quorum is needed but
    /// unreachable. `has_last_byte` is true if the requested range includes the file's last byte.
    pub(super) async fn refresh_state_if_needed(&self, has_last_byte: bool) -> bool {
        let needs_quorum = self.tracker.borrow().needs_quorum(has_last_byte, Instant::now());
        !needs_quorum || Box::pin(self.consult_quorum()).await
    }

    /// Fetches the file's [`RangeTracker`] state from a quorum of members and merges it. This reveals whether any member has sent unverified
    /// blocks, because each such block is recorded on a quorum. Returns `false` if no quorum replies.
    async fn consult_quorum(&self) -> bool {
        for delay_ms in QUORUM_RETRY_DELAYS_MS {
            let is_retry = delay_ms > 0;
            if is_retry {
                if self.lacks_majority() {
                    break;
                }
                sleep(Duration::from_millis(delay_ms)).await;
            }
            let requested_at = Instant::now();
            let replies = self.collect_quorum_replies().await;
            if self.has_quorum_replies(&replies) {
                self.tracker.send_modify(|tracker| tracker.note_quorum(requested_at));
                return true;
            }
            // Resend the verified checksums if a member lacks them. Skip this on the first attempt, when they are usually still in transit.
            if is_retry && replies.iter().any(|(_, peer_state)| self.is_sender_behind(peer_state)) {
                let verified_sums = self.tracker.borrow().verified_checksums();
                self.publish(&verified_sums.unwrap_or_default()).await;
            }
        }
        false
    }

    /// Calls all members and returns once enough have replied, normally a quorum. The remaining calls finish in the background.
    async fn collect_quorum_replies(&self) -> Vec<(u64, RangeTrackerSummary)> {
        let mut calls: FuturesUnordered<_> =
            self.build_member_calls(&BlockChecksums::default()).into_iter().collect();
        let needs_all = self.members().is_some_and(Peers::serves_without_majority);
        let mut replies = Vec::new();
        while needs_all || !self.has_quorum_replies(&replies) {
            let Some(reply) = calls.next().await else { break };
            replies.extend(reply);
        }
        if !calls.is_empty() {
            self.cache.background.spawn(async move { while calls.next().await.is_some() {} });
        }
        replies
    }

    fn has_quorum_replies(&self, replies: &[(u64, RangeTrackerSummary)]) -> bool {
        let current_replies =
            replies.iter().filter(|(_, peer_state)| !self.is_sender_behind(peer_state));
        self.is_quorum_with(current_replies.map(|(id, _)| *id))
    }

    /// Whether this member has verified the file, but the member that replied with `peer_state` still has unverified blocks on record.
    /// Those blocks could be corrupt, so the reply does not count towards a quorum.
    fn is_sender_behind(&self, peer_state: &RangeTrackerSummary) -> bool {
        peer_state.is_open && self.stage() == RangeTrackerStage::Verified
    }

    /// Reads the whole file and returns the checksum of each block. Fails if the digest is wrong.
    pub(super) async fn compute_verified_sums(&self) -> Result<Vec<u64>, ProxyError> {
        let ProxyResponse { head, body, .. } = self.read(None).await?;
        if head.status() != StatusCode::OK {
            return Err(OriginError::Replaced.into());
        }
        let mut blocks = BlockReader::new(body, 0..self.len)?;
        let mut verified_sums = Vec::new();
        while !blocks.remaining.is_empty() {
            verified_sums.push(blocks.next(&(0..0)).await?.0);
        }
        Ok(verified_sums)
    }

    /// Sends the checksums of verified blocks to all members, which compare them with the blocks already sent to clients.
    pub(super) async fn publish(&self, verified_sums: &[u64]) {
        let mut first_block = 0;
        for sums in verified_sums.chunks(MAX_CHECKSUMS_PER_CALL) {
            self.publish_part(first_block, sums).await;
            first_block += sums.len() as u64;
        }
        self.publish_part(first_block, &[]).await;
    }

    async fn publish_part(&self, first_block: u64, sums: &[u64]) {
        let block_sums =
            BlockChecksums { first: first_block, sums: sums.to_vec(), are_right: true };
        self.tracker.send_modify(|tracker| tracker.record_checksums(&block_sums, Instant::now()));
        self.exchange_state(&block_sums).await;
    }

    /// Creates one request per reachable member. Each sends `sums` and the file's verification state, and merges the reply into the local
    /// state.
    fn build_member_calls(&self, sums: &BlockChecksums) -> Vec<RangeTrackerCall> {
        let Some(members) = self.members() else { return Vec::new() };
        let local_state = self.tracker.borrow().summary(Instant::now());
        let call =
            ProxyCall::RangeSums(Box::new(RangeSumsCall(self.name, local_state, sums.clone())));
        members
            .other_ids()
            .into_iter()
            .map(|id| self.clone().call_and_merge(id, call.clone()))
            .collect()
    }

    fn call_and_merge(self, id: u64, call: ProxyCall) -> RangeTrackerCall {
        Box::pin(async move {
            let reply = self.members()?.call_member(id, call).await?;
            let peer_state: RangeTrackerSummary = serde_json::from_value(reply)
                .ok_or_log("a member's answer to block checksums is malformed")?;
            self.tracker.send_modify(|tracker| tracker.merge(&peer_state, Instant::now()));
            Some((id, peer_state))
        })
    }

    /// Starts verifying the whole file if necessary, and waits until that succeeds or fails. The origin timeouts bound the wait.
    pub(super) async fn verify_and_wait(&self) {
        let is_first = self.tracker.send_if_modified(|tracker| {
            let is_first = tracker.bid.is_none();
            tracker.bid.get_or_insert(0);
            is_first
        });
        if is_first {
            self.cache.background.spawn(FileVerificationTask(self.clone()).run());
        }
        self.wait_for_verification().await;
    }

    async fn wait_for_verification(&self) {
        let is_over = |tracker: &RangeTracker| {
            tracker.stage != RangeTrackerStage::SentUnverified || tracker.bid.is_none()
        };
        drop(self.tracker.subscribe().wait_for(is_over).await);
    }
}

/// The error that aborts a range whose bytes could not be verified.
pub(super) fn unverified_error() -> ProxyError {
    OriginError::Broken(
        "the file could not be verified, because it broke off or most members do not answer".into(),
    )
    .into()
}

impl FileVerificationTask {
    async fn run(self) {
        let file = &self.0;
        while file.stage() == RangeTrackerStage::SentUnverified {
            if self.claim().await {
                match file.compute_verified_sums().await {
                    Ok(verified_sums) => file.publish(&verified_sums).await,
                    Err(error) => {
                        tracing::debug!(key = file.request.key(), %error, "ranges could not be verified");
                        drop(file.abort_if_corrupt().await);
                    }
                }
                return;
            }
            drop(timeout(CLAIM_POLL_INTERVAL, file.wait_for_verification()).await);
        }
    }

    /// Tries to get this member elected to verify the file, and returns whether it won. The members decide by exchanging random bids. If
    /// two members win, the only harm is that the file is verified twice.
    async fn claim(&self) -> bool {
        let bid = Some(u64::from(getrandom::u32().unwrap_or_default()) + 1);
        self.0.tracker.send_modify(|tracker| tracker.bid = bid);
        self.0.exchange_state(&BlockChecksums::default()).await;
        self.0.tracker.send_if_modified(|tracker| {
            let has_won = tracker.bid == bid && tracker.stage == RangeTrackerStage::SentUnverified;
            tracker.bid = Some(if has_won { VERIFYING_BID } else { 0 });
            has_won
        })
    }
}

impl Drop for FileVerificationTask {
    fn drop(&mut self) {
        self.0.tracker.send_modify(|tracker| tracker.bid = None);
    }
}
