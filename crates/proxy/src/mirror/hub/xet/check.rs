//! [`XetFileVerifier`]: verifies that the byte ranges (*terms*) of a Xet download add up to a file with the expected digest.
//!
//! Clients check no hash, and a single range cannot be checked against the digest. So a background task reads the whole file with digest
//! verification, and records a checksum for each term. A term's last bytes are sent only if it matches its checksum. The final term's
//! checksum is recorded only after the whole file is verified. This works for any source of the bytes, even if they are not stored.
//!
//! In a cluster, one member reads the file, and another takes over if that member fails. Before completing a term, a member saves its
//! checksums ([`XetChecksumList`]) and merges them with those of all reachable members. The checksums thus survive a failure or restart, so a
//! later read that returns different bytes cannot complete the download.
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use straightway_mirrors::XetTermLayout;
use thiserror::Error;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::checksum_list::{SavedChecksumList, XetChecksumList};
use super::loss::ChecksumLossTracker;
use super::saved::{SaveState, SaveStep, WriterState};
use crate::body::delivery::stream::Delivery;
use crate::body::progress::new_checksum;
use crate::boxed;
use crate::clock::now_ms;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::MirrorEntries;
use crate::mirror::entries::keys::hash;
use crate::origin::error::MemberError;
use crate::origin::membership::ProxyCall;
use crate::origin::peers::Peers;
use crate::origin::service::OriginService;
use crate::payloads::xet::{ChecksumSyncPage, ReaderBid, XetLedgerCall};
use crate::payloads::xet_tokens::TokenId;
use crate::shared::background::BackgroundTasks;
use crate::store::xet_state_files::{WRITE_TIMEOUT, XetStateFiles};
use crate::upstream::OriginError;

/// How many terms (Xet's byte ranges of a file) the verifier reads ahead of the clients. With more, the data would leave the page cache
/// before a client reads it.
const TERMS_AHEAD: u64 = 2;
/// How long file verification waits for a client to request more data. After this timeout, verification must restart from the first byte.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);
/// If no new checksum arrives within this time, a member tries to take over verifying the file from another member.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of calls to one member while synchronizing a file's checksums. The checksums of the largest file need 33 calls, so this
/// leaves a margin.
const MAX_SYNC_CALLS: usize = 40;
/// How long a member retries looking up a download's checksums on other members, which may not respond right after a start.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay between attempts to look up a download's checksums on other members.
const SEARCH_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Opens the whole file when it is awaited. The body ends with an error if its digest is wrong.
pub(super) type OpenWholeFile = BoxFuture<'static, Option<Delivery>>;

/// Verifies one version of a file for Xet downloads, and holds a checksum for each term (a byte range of the file). Once verified, the
/// checksums serve all later downloads without rereading the file.
#[derive(Debug)]
pub(super) struct XetFileVerifier {
    /// Identifies the version of the file, in the same way on all members.
    file_id: String,
    layout: XetTermLayout,
    /// The files in which the checksums are saved. `None` if the node does not save them.
    state_files: Option<Arc<XetStateFiles>>,
    background: BackgroundTasks,
    origins: Arc<OriginService>,
    state: watch::Sender<VerifierState>,
    /// Allows one task at a time to read a verified file again.
    reread_permit: Arc<Semaphore>,
}

/// The reason why the checksums of a Xet download's earlier byte ranges are unavailable. The download cannot continue without those
/// checksums.
pub(super) enum MissingChecksums {
    Lost,
    /// The checksums may be on a member that is not responding.
    Unreachable,
}

/// Why the node cannot issue the ID by which new Xet download URLs refer to a file's list of checksums.
#[derive(Debug, Error)]
pub(super) enum ChecksumListError {
    #[error("the system provides no random ID")]
    Random(#[from] getrandom::Error),
    #[error("the file has just failed verification, or its checksums cannot be saved")]
    Discarded,
}

#[derive(Debug)]
struct VerifierState {
    checksum_list: XetChecksumList,
    save_state: SaveState,
    loss: ChecksumLossTracker,
    /// The verification attempt (`XetChecksumList::round`) for which a [`XetVerificationTask`] is running, if any.
    task_round: Option<u64>,
}

/// The background task for one verification attempt. It reads the file and computes the checksums, unless another member is doing so.
struct XetVerificationTask {
    check: Arc<XetFileVerifier>,
    round: u64,
}

impl XetFileVerifier {
    /// Creates the verifier for a file, and restores its saved checksums, if any. `lost_ms` is the latest time at which this node may have
    /// lost checksums for the file.
    pub(super) fn new(
        file_id: String,
        layout: XetTermLayout,
        entries: &MirrorEntries,
        lost_ms: u64,
    ) -> Self {
        let state_files = entries.store.xet_state_files.as_ref();
        let content =
            state_files.and_then(|state_files| state_files.take(&saved_name(&file_id, layout)));
        let saved: SavedChecksumList = content
            .and_then(|bytes| {
                serde_json::from_slice(&bytes).ok_or_log("saved Xet checksums are malformed")
            })
            .unwrap_or_default();
        let writer = if state_files.is_some() { WriterState::Idle } else { WriterState::Off };
        let checksum_list = XetChecksumList::restore(&saved);
        let loss = ChecksumLossTracker::new(lost_ms, &checksum_list);
        let state = VerifierState {
            checksum_list,
            save_state: SaveState::new(saved, writer),
            loss,
            task_round: None,
        };
        Self {
            file_id,
            layout,
            state_files: state_files.cloned(),
            background: entries.background.clone(),
            origins: entries.origins.clone(),
            state: watch::Sender::new(state),
            reread_permit: Arc::new(Semaphore::new(1)),
        }
    }

    /// Returns the ID of the file's list of range checksums, to be embedded in new download URLs. If the download starts at the first byte,
    /// pass its token as `starting_token`. That token may then request later parts of the file.
    pub(super) async fn issue_checksum_list_id(
        self: &Arc<Self>,
        starting_token: Option<TokenId>,
    ) -> Result<u64, ChecksumListError> {
        self.sync_with_members().await;
        let new_id = getrandom::u64()?;
        let has_changed = self.state.send_if_modified(|VerifierState { checksum_list, .. }| {
            let is_new_token =
                starting_token.is_some_and(|token| checksum_list.tokens.insert(token));
            let is_new_id = checksum_list.ids.is_empty() && checksum_list.ids.insert(new_id);
            is_new_token || is_new_id
        });
        if has_changed {
            self.sync_with_members().await;
        }
        let first_id = self.state.borrow().checksum_list.ids.first().copied();
        let list_id = first_id.ok_or(ChecksumListError::Discarded)?;
        self.save(list_id, 0).await;
        self.has_checksum_list_id(list_id).then_some(list_id).ok_or(ChecksumListError::Discarded)
    }

    /// Whether `list_id` identifies the file's current list of range checksums. Each download URL carries such an ID. If this returns
    /// `false`, the download must fail.
    pub(super) fn has_checksum_list_id(&self, list_id: u64) -> bool {
        self.state.borrow().checksum_list.ids.contains(&list_id)
    }

    /// Checks whether `list_id` is a valid ID of the file's checksum list, asking the other members if necessary. Returns `None` if the
    /// result is unknown because a member does not respond.
    pub(super) async fn find_checksum_list_id(self: &Arc<Self>, list_id: u64) -> Option<bool> {
        let started_at = Instant::now();
        while !self.has_checksum_list_id(list_id)
            && !self.sync_with_members().await
            && !self.has_checksum_list_id(list_id)
        {
            if started_at.elapsed() >= SEARCH_TIMEOUT {
                return None;
            }
            sleep(SEARCH_RETRY_DELAY).await;
        }
        Some(self.has_checksum_list_id(list_id))
    }

    pub(super) fn round(&self) -> u64 {
        self.state.borrow().checksum_list.round
    }

    /// Checks that the download with `token` was checksummed from its first byte, and so may continue in mid-file. Returns the number of
    /// the current verification attempt. Retries for up to `SEARCH_TIMEOUT`, because the download's first request may still be in flight.
    pub(super) async fn round_for(
        self: &Arc<Self>,
        token: TokenId,
    ) -> Result<u64, MissingChecksums> {
        let started_at = Instant::now();
        loop {
            let all_responded = self.sync_with_members().await;
            let mut round = None;
            self.state.send_modify(|VerifierState { checksum_list, loss, .. }| {
                loss.observe(checksum_list, now_ms());
                round = checksum_list.tokens.contains(token).then_some(checksum_list.round);
            });
            if let Some(round) = round {
                return Ok(round);
            }
            if started_at.elapsed() >= SEARCH_TIMEOUT {
                return Err(if all_responded {
                    MissingChecksums::Lost
                } else {
                    MissingChecksums::Unreachable
                });
            }
            sleep(SEARCH_RETRY_DELAY).await;
        }
    }

    /// Requests verification of the file up to the byte range with the index `term`. `list_id` is the ID of the download's checksum list.
    ///
    /// `open_file` opens the whole file, and is awaited only if this member does the reading. `is_digest_mismatch` decides whether a read
    /// error was a digest mismatch.
    pub(super) async fn request_verification(
        self: &Arc<Self>,
        list_id: u64,
        term: u64,
        open_file: OpenWholeFile,
        is_digest_mismatch: impl FnOnce(&ProxyError) -> bool + Send + 'static,
    ) {
        if self.is_verified() {
            return;
        }
        let mut new_round = None;
        self.state.send_modify(|VerifierState { checksum_list, task_round: task, .. }| {
            // Ignore a late request from a failed download. It would fetch the wrong bytes again, and so make the next download fail too.
            if !checksum_list.ids.contains(&list_id) {
                return;
            }
            checksum_list.max_requested_term = checksum_list.max_requested_term.max(term);
            new_round = (task.replace(checksum_list.round) != Some(checksum_list.round))
                .then_some(checksum_list.round);
        });
        if let Some(round) = new_round {
            let task = XetVerificationTask { check: self.clone(), round };
            self.background.spawn(task.run(open_file, is_digest_mismatch));
        }
        self.sync_with_members().await;
    }

    /// Waits for the checksum that a term (a byte range of the file) must match before its last bytes are sent. `list_id` is the ID of
    /// the download's checksum list. The origin timeouts bound the wait. Returns `None` if verification has failed.
    pub(super) async fn wait_for_checksum(
        self: &Arc<Self>,
        list_id: u64,
        term: u64,
    ) -> Option<u64> {
        let is_decided = |VerifierState { checksum_list, task_round: task, .. }: &VerifierState| {
            term < checksum_list.checksum_count()
                || *task != Some(checksum_list.round)
                || !checksum_list.ids.contains(&list_id)
        };
        let checksum =
            self.state.subscribe().wait_for(is_decided).await.ok()?.checksum_list.checksum(term);
        if checksum.is_some() {
            self.save(list_id, term + 1).await;
        }
        self.sync_with_members().await;
        checksum.filter(|_| self.has_checksum_list_id(list_id))
    }

    /// Makes verification read to the end of the file. Call it when a byte range does not match its checksum. The checksum itself may come
    /// from corrupt data, which only the final digest check can reveal. Without that check, every later download would fail too.
    ///
    /// If the checksums are verified already, the cache may hold a wrong slice. So the file is read again, because the cache finds and
    /// removes such a slice only when it hashes the whole file.
    pub(super) fn verify_to_end(&self, open_file: OpenWholeFile) {
        self.state
            .send_modify(|state| state.checksum_list.max_requested_term = self.layout.count() - 1);
        if self.is_verified()
            && let Ok(permit) = self.reread_permit.clone().try_acquire_owned()
        {
            self.background.spawn(async move {
                let _permit = permit;
                let Some(mut body) = open_file.await else { return };
                while let Some(Ok(_)) = body.next().await {
                    tokio::task::coop::consume_budget().await;
                }
            });
        }
    }

    /// Merges the checksums that another member has sent, and returns this member's reply.
    pub(super) fn merge_and_reply(self: &Arc<Self>, page: &ChecksumSyncPage) -> ChecksumSyncPage {
        self.state.send_modify(|state| state.checksum_list.merge(page));
        self.on_checksums_change();
        self.state.borrow().checksum_list.next_page(Some(page))
    }

    /// Synchronizes the file's checksums with all other members. Returns whether every member responded.
    async fn sync_with_members(self: &Arc<Self>) -> bool {
        self.state.send_modify(|state| state.loss.observe(&mut state.checksum_list, now_ms()));
        let has_unreachable =
            self.origins.members.as_ref().is_some_and(Peers::has_unreachable_member);
        let other_members = self.other_members();
        let calls: Vec<_> = other_members.iter().map(|id| self.sync_with_member(*id)).collect();
        let replies: Vec<_> = join_all(calls)
            .await
            .into_iter()
            .filter_map(|reply| reply.ok_or_log("Xet checksums are not exchanged with a member"))
            .collect();
        let all_responded = !has_unreachable && replies.len() == other_members.len();
        if all_responded {
            self.state.send_if_modified(|state| {
                state.checksum_list.reactivate_ids(&other_members, &replies)
            });
        }
        self.on_checksums_change();
        all_responded
    }

    /// Exchanges checksums with `member` until both sides agree. Returns the member's last message.
    async fn sync_with_member(&self, member: u64) -> Result<ChecksumSyncPage, MemberError> {
        let members = self.origins.members.as_ref().ok_or(MemberError::NoMember)?;
        let mut last_reply = None;
        for _ in 0..MAX_SYNC_CALLS {
            let sent_page = self.state.borrow().checksum_list.next_page(last_reply.as_ref());
            let payload =
                XetLedgerCall(self.file_id.clone(), self.layout.file_bytes(), sent_page.clone());
            let reply = members
                .call_member(member, ProxyCall::XetLedger(Box::new(payload)))
                .await
                .ok_or(MemberError::Unanswered)?;
            let reply: ChecksumSyncPage = serde_json::from_value(reply)?;
            self.state.send_modify(|state| state.checksum_list.merge(&reply));
            if self.state.borrow().checksum_list.is_synced(&sent_page, &reply) {
                return Ok(reply);
            }
            last_reply = Some(reply);
        }
        Err(MemberError::NotSynced)
    }

    fn is_verified(&self) -> bool {
        self.state.borrow().checksum_list.checksum_count() >= self.layout.count()
    }

    fn other_members(&self) -> Vec<u64> {
        self.origins.members.as_ref().map_or_default(Peers::other_ids)
    }

    /// Waits until the checksums of the first `term_count` byte ranges are on disk, or cannot be saved. `list_id` is the ID of the
    /// checksum list. Concurrent callers share disk writes, so each caller waits for at most two writes.
    async fn save(self: &Arc<Self>, list_id: u64, term_count: u64) {
        let mut state_rx = self.state.subscribe();
        loop {
            let mut step = SaveStep::Done;
            self.state.send_modify(|state| {
                step = state.save_state.next_step(&mut state.checksum_list, list_id, term_count);
            });
            match step {
                SaveStep::Done => return,
                SaveStep::Write => self.write(),
                SaveStep::Wait => {}
            }
            drop(state_rx.wait_for(|state| state.save_state.writer != WriterState::Writing).await);
        }
    }

    fn on_checksums_change(self: &Arc<Self>) {
        self.state.send_modify(|state| state.loss.observe(&mut state.checksum_list, now_ms()));
        self.write_if_due();
    }

    fn write_if_due(self: &Arc<Self>) {
        let members = self.other_members();
        let state = self.state.borrow();
        let is_due = state.save_state.is_due(&state.checksum_list, &members, Instant::now());
        drop(state);
        if is_due {
            self.write();
        }
    }

    /// Starts writing the checksums to disk, unless a write is running. The write is a separate task, so that a client disconnect cannot
    /// reorder two writes.
    fn write(self: &Arc<Self>) {
        let Some(state_files) = self.state_files.clone() else { return };
        let members = self.other_members();
        let mut content = None;
        self.state.send_if_modified(|state| {
            content = state.save_state.begin_write(&state.checksum_list, members);
            content.is_some()
        });
        let Some(content) = content else { return };
        let check = self.clone();
        boxed::spawn(async move {
            let bytes = serde_json::to_vec(&content).unwrap_or_default();
            let file_name = saved_name(&check.file_id, check.layout);
            let mut write_future = pin!(state_files.write(&file_name, bytes));
            let outcome = if let Ok(outcome) = timeout(WRITE_TIMEOUT, &mut write_future).await {
                outcome
            } else {
                tracing::warn!(
                    "a download by Xet was not saved in time, and may fail; check the disk of --data-dir"
                );
                check.state.send_modify(|state| state.save_state.stop_waiting());
                write_future.await
            };
            check.state.send_modify(|state| {
                state.save_state.finish_write(content, outcome, Instant::now());
            });
            check.write_if_due();
        });
    }
}

/// Returns the file name for a file's saved checksums. `file_id` is hashed because it may come from another member.
fn saved_name(file_id: &str, layout: XetTermLayout) -> String {
    hash([0; 16], &[file_id.as_bytes(), &layout.file_bytes().to_le_bytes()])
}

impl XetVerificationTask {
    async fn run(
        self,
        open_file: OpenWholeFile,
        is_digest_mismatch: impl FnOnce(&ProxyError) -> bool,
    ) {
        if self.wait_for_turn().await
            && let Some(body) = open_file.await
            && self.read(body).await.is_err_and(|error| is_digest_mismatch(&error))
        {
            self.update_checksums(XetChecksumList::invalidate);
            self.check.sync_with_members().await;
        }
    }

    /// Waits until a client needs a new checksum and no other member is reading the file. Returns `false` if this member does not need to
    /// read it.
    async fn wait_for_turn(&self) -> bool {
        let mut takeover_timeout = Duration::ZERO;
        while self
            .wait_until(IDLE_TIMEOUT, |checksum_list| {
                checksum_list.checksum_count() <= checksum_list.max_requested_term
            })
            .await
        {
            let checksum_count = self.check.state.borrow().checksum_list.checksum_count();
            if !self
                .wait_until(takeover_timeout, |checksum_list| {
                    checksum_list.checksum_count() > checksum_count
                })
                .await
                && self.claim().await
            {
                return true;
            }
            takeover_timeout = TAKEOVER_TIMEOUT;
        }
        false
    }

    /// Tries to become the one member that reads and verifies the file. Returns `true` on success.
    async fn claim(&self) -> bool {
        let claim = ReaderBid::Candidate(getrandom::u64().unwrap_or_default());
        self.update_checksums(|checksum_list| checksum_list.claim = claim);
        self.check.sync_with_members().await;
        let mut has_won = false;
        self.update_checksums(|checksum_list| {
            has_won = checksum_list.claim == claim && !self.is_over(checksum_list);
            checksum_list.claim = if has_won { ReaderBid::Reading } else { ReaderBid::None };
        });
        has_won
    }

    async fn read(&self, mut body: Delivery) -> Result<(), ProxyError> {
        let layout = self.check.layout;
        let mut buffer = Bytes::new();
        for term in 0..layout.count() {
            if !self
                .wait_until(IDLE_TIMEOUT, |checksum_list| {
                    term.saturating_sub(TERMS_AHEAD) <= checksum_list.max_requested_term
                })
                .await
            {
                return Ok(());
            }
            let mut checksum = new_checksum();
            let mut remaining = layout.bytes(term);
            while !remaining.is_empty() {
                let bytes =
                    read_up_to(&mut body, &mut buffer, remaining.end - remaining.start).await?;
                checksum.update(&bytes);
                remaining.start += bytes.len() as u64;
            }
            let is_last = term + 1 == layout.count();
            if is_last && (!buffer.is_empty() || body.next().await.transpose()?.is_some()) {
                return Err(OriginError::WrongDigest.into());
            }
            self.update_checksums(|checksum_list| {
                checksum_list.record_checksum(term, checksum.finalize());
            });
            self.check.sync_with_members().await;
        }
        Ok(())
    }

    /// Waits until `condition` returns true. Returns `false` if `max_wait` elapses first, or if this verification attempt has ended.
    async fn wait_until(
        &self,
        max_wait: Duration,
        condition: impl Fn(&XetChecksumList) -> bool,
    ) -> bool {
        let mut state_rx = self.check.state.subscribe();
        let wait_future = state_rx.wait_for(|state| {
            self.is_over(&state.checksum_list) || condition(&state.checksum_list)
        });
        matches!(timeout(max_wait, wait_future).await, Ok(Ok(state)) if !self.is_over(&state.checksum_list))
    }

    fn is_over(&self, checksum_list: &XetChecksumList) -> bool {
        checksum_list.round != self.round
            || checksum_list.checksum_count() >= self.check.layout.count()
    }

    /// Applies `change` to the file's list of range checksums. Does nothing if a newer verification attempt has replaced this task's.
    fn update_checksums(&self, change: impl FnOnce(&mut XetChecksumList)) {
        self.check.state.send_modify(|state| {
            if state.checksum_list.round == self.round {
                change(&mut state.checksum_list);
            }
        });
    }
}

impl Drop for XetVerificationTask {
    fn drop(&mut self) {
        self.update_checksums(|state| state.claim = ReaderBid::None);
        self.check.state.send_modify(|state| {
            state.task_round.take_if(|round| *round == self.round);
        });
    }
}

/// Reads up to `max_bytes` from `body`, and fails if the body has ended. `buffer` holds the rest of the last chunk between calls.
pub(super) async fn read_up_to(
    body: &mut Delivery,
    buffer: &mut Bytes,
    max_bytes: u64,
) -> Result<Bytes, ProxyError> {
    while buffer.is_empty() {
        tokio::task::coop::consume_budget().await;
        *buffer = body.next().await.ok_or(OriginError::Replaced)??;
    }
    Ok(buffer.split_to(buffer.len().min(usize::try_from(max_bytes).unwrap_or(usize::MAX))))
}
