//! Checks the digest of a striped body (one spread across members) once all its slices are stored, and has each member mark its slices as
//! verified.
//!
//! Hashing the whole body yields the correct checksum of each slice. The members then report the checksums of their unverified slices for
//! comparison, which also verifies copies that were not hashed. If the origin has sent a slice since then, the body is hashed again.
//!
//! A reader requests a check if it caused a slice to be stored. Other readers request one occasionally, because a member may have come back
//! with unverified slices, or may have stopped during its check. If several members check a body, one hashes it and the others wait.
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::Method;
use straightway_arrival::BackgroundHasher;
use straightway_mirrors::Hasher;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::calls::{CHECKSUMS_PER_REPLY, StripeCallReply, UnverifiedSlices};
use super::source::StripeSource;
use super::verified::VerifiedRead;
use crate::body::fallback::OriginFallback;
use crate::body::fill::reader::RANGE_DIGEST_TIMEOUT;
use crate::body::service::log_checksum_mismatch;
use crate::checksums::SliceChecksum;
use crate::logged::LoggedResult as _;
use crate::request::WARM_HEADER;
use crate::request::mirrored::{COMPUTED_DIGEST_HEADER, DIGEST_HEADER, set_header};
use crate::request::stripe::StripeRole;
use crate::shared::transfer::seam::EarlyStopOffset;
use crate::shared::transfer::stripe_checks::{CheckProgress, CheckStage};
use crate::store::held::SliceSet;
use crate::upstream::OriginError;

/// The delays in seconds between queries that ask the members whether all slices of a body are stored. The query is repeated because the
/// last slices may still be arriving after a reader has finished.
const POLL_DELAYS_SECS: [u64; 5] = [1, 2, 4, 8, 16];
/// The cooldown after a digest check has found that some slices are missing. During the cooldown, reading slices that are already stored
/// does not trigger another check.
const INCOMPLETE_COOLDOWN: Duration = Duration::from_secs(1);
/// The cooldown after the digest of a complete body was checked. During the cooldown, reading slices that are already stored does not
/// trigger another check.
const COMPLETE_COOLDOWN: Duration = Duration::from_mins(1);
/// The initial interval for polling whether another member has finished verifying the body.
const PEER_CHECK_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a member waits for another member to verify the body before it verifies the body itself.
const PEER_CHECK_TIMEOUT: Duration = Duration::from_mins(10);

/// A reader's handle to the digest check of a striped body, whose slices are spread across members. If a check is due, dropping the handle
/// requests it. The check therefore runs even if the client disconnects.
pub(super) struct DigestCheckHandle {
    source: Arc<StripeSource>,
    progress: watch::Sender<CheckProgress>,
    /// The offset at which the reader began.
    start: u64,
    /// The digest and checksums so far. Set only for a reader that hashes the whole body.
    hasher: Option<BackgroundHasher<StripedBodyHasher>>,
    /// The body's count of failed digest checks when the reader began. An increase means that the reader may have sent corrupt bytes.
    failures_at_start: u64,
    /// Whether the reader has hashed the whole body.
    has_hashed: bool,
    /// Forces a digest check when this handle is dropped. Normally the check is left to a concurrent reader of the whole body, but its
    /// result may come too late for this reader's range.
    forces_check: bool,
}

/// The digest of the bytes so far, and the checksums of their slices.
struct StripedBodyHasher {
    hasher: Box<Hasher>,
    slice_len: usize,
    slice_sums: Vec<u32>,
    current_sum: SliceChecksum,
    current_len: usize,
}

/// The background task that verifies the digest of a body whose slices are spread across members. It runs one check at a time.
struct DigestCheckTask {
    source: Arc<StripeSource>,
    progress: watch::Sender<CheckProgress>,
    /// Whether this task owns the shared [`CheckProgress::is_running`] flag, and so must clear it when dropped.
    is_running: bool,
}

impl DigestCheckHandle {
    /// Registers a reader of `range` with the body's digest check. If `range` covers the whole body, the reader hashes the bytes as it
    /// reads them. Returns `None` if the body has no expected digest.
    pub(super) fn new(source: &Arc<StripeSource>, range: &Range<u64>) -> Option<Self> {
        let is_whole = *range == (0..source.stripes.len);
        let hasher = is_whole.then_some(StripedBodyHasher::background_hasher(source)?);
        let OriginFallback { request, head, .. } = &source.fallback;
        let version = (head.headers().get(DIGEST_HEADER), source.stripes.slice_len);
        let progress = source.cache.stripe_checks.get_or_create(request.key(), &version);
        progress.send_modify(|state| {
            if state.whole_readers == 0 {
                state.seam = EarlyStopOffset::default();
            }
            state.whole_readers += usize::from(is_whole);
        });
        // A member without slices has no verified head, so its ranges rely on the last check. A whole read asks the members instead.
        source.is_known_verified.fetch_or(!is_whole && progress.borrow().has_passed, Relaxed);
        let failures_at_start = progress.borrow().failed_checks;
        Some(Self {
            source: source.clone(),
            progress,
            start: range.start,
            hasher,
            failures_at_start,
            has_hashed: false,
            forces_check: false,
        })
    }

    /// Avoids hashing a body that is already verified. If every slice is verified on some member, turns hashing off and returns a
    /// `VerifiedRead`, which only compares the cheaper slice checksums. Call this before reading the first byte.
    pub(super) async fn use_verified_checksums(&mut self) -> Option<VerifiedRead> {
        if self.hasher.is_none() || self.source.stripes.is_new {
            return None;
        }
        let read = VerifiedRead::begin(&self.source).await?;
        self.source.is_known_verified.store(true, Relaxed);
        self.hasher = None;
        self.progress.send_modify(|state| state.whole_readers -= 1);
        Some(read)
    }

    /// Hashes `bytes`, which start at `offset` in the body. Call this before sending them. A client that fetched the rest through range
    /// requests may stop reading early, at the [`EarlyStopOffset`]. If `bytes` reach that offset, this waits for the digest check, so that a
    /// corrupt download still fails.
    pub(super) async fn update(&mut self, offset: u64, bytes: &Bytes) -> Result<(), OriginError> {
        let Some(hasher) = &mut self.hasher else { return Ok(()) };
        hasher.update(bytes.clone()).await.map_err(OriginError::broken)?;
        let seam = self.progress.borrow().seam;
        let sent_range = 0..offset + bytes.len() as u64;
        if seam.is_reached_by(offset, bytes.len())
            && sent_range.end < self.source.stripes.len
            && let Some(mut prefix_check) = Self::new(&self.source, &sent_range)
        {
            prefix_check.failures_at_start = self.failures_at_start;
            Box::pin(prefix_check.finish()).await?;
        }
        Ok(())
    }

    /// Tells the other members that a slice did not match its verified checksum. Also schedules a check, because a stored copy may be
    /// corrupt.
    pub(super) async fn report_checksum_mismatch(&self) -> OriginError {
        let OriginFallback { bodies, request, head, .. } = &self.source.fallback;
        self.progress.send_modify(|state| state.has_new_slice = true);
        let error = log_checksum_mismatch(request);
        bodies.corrupt_deliveries.record(request.body_identifiers()).await;
        // Wait for the members, so that they know before the client is cut and resumes at one of them.
        self.source
            .cache
            .call_members(request, head, StripeRole::Damaged, |member| member.is_some())
            .await;
        error
    }

    /// Waits for any pending digest check, and fails on a mismatch. Call it before sending the last bytes.
    pub(super) async fn finish(mut self) -> Result<(), OriginError> {
        if let Some(sums) = &mut self.hasher {
            let sums = sums.finish().await.map_err(OriginError::broken)?;
            self.has_hashed = true;
            return sums.check_digest(&self.source, &self.progress).await;
        }
        let mut progress = self.progress.subscribe();
        let failures_at_start = self.failures_at_start;
        // A reader of the whole body may have fetched these slices, and its verdict may come after the client's last range.
        self.forces_check = progress.borrow().is_left_to_whole_reader();
        let may_complete = self.forces_check
            || self.source.has_fetched.load(Relaxed)
            || progress.borrow().expects_verdict();
        self.progress.send_modify(|state| state.seam.note_range(self.start));
        // Wake a paused check, because the missing slice may have arrived since the check last queried the members.
        self.progress.send_if_modified(CheckProgress::end_pause);
        drop(self);
        // A client may assemble the body from ranges. Hold back a range that may complete the body, so that it fails if the digest is
        // wrong.
        if may_complete {
            let checks_requested = progress.borrow().checks_requested;
            let verdict = progress
                .wait_for(|state| state.checks_answered >= checks_requested || !state.is_running);
            drop(timeout(RANGE_DIGEST_TIMEOUT, verdict).await);
        }
        if progress.borrow().failed_checks == failures_at_start {
            Ok(())
        } else {
            Err(OriginError::WrongDigest)
        }
    }
}

impl Drop for DigestCheckHandle {
    fn drop(&mut self) {
        let source = &self.source;
        let is_whole = self.hasher.is_some();
        let mut starts_task = false;
        self.progress.send_modify(|state| {
            state.whole_readers -= usize::from(is_whole);
            state.has_new_slice |=
                source.has_fetched.load(Relaxed) || source.has_copied.load(Relaxed);
            state.has_unhashed_slice |= source.has_fetched.load(Relaxed) && !self.has_hashed;
            let is_due = state.has_new_slice
                || !state.is_running && state.cooldown_until < Some(Instant::now());
            if self.forces_check || is_due && !state.is_left_to_whole_reader() {
                state.checks_requested += 1;
                starts_task = !std::mem::replace(&mut state.is_running, true);
                // Discard the checksums of an earlier check, because any member may have fetched a slice since then.
                state.verified_sums.take_if(|_| starts_task && !self.has_hashed);
            }
        });
        if starts_task {
            source.background().spawn(DigestCheckTask::new(source, self.progress.clone()).run());
        }
    }
}

impl StripedBodyHasher {
    fn background_hasher(source: &StripeSource) -> Option<BackgroundHasher<Self>> {
        let sums = Self {
            hasher: source.fallback.hasher()?,
            slice_len: usize::try_from(source.stripes.slice_len).unwrap_or(usize::MAX),
            slice_sums: Vec::new(),
            current_sum: SliceChecksum::new(),
            current_len: 0,
        };
        Some(BackgroundHasher::new(sums, Self::update))
    }

    fn update(&mut self, mut bytes: &[u8]) {
        self.hasher.update(bytes);
        while !bytes.is_empty() {
            if self.current_len == self.slice_len {
                self.slice_sums.push(self.current_sum.take());
                self.current_len = 0;
            }
            let (in_slice, rest) =
                bytes.split_at(bytes.len().min(self.slice_len - self.current_len));
            self.current_sum.update(in_slice);
            self.current_len += in_slice.len();
            bytes = rest;
        }
    }

    /// Checks the digest after the last byte. Records the slice checksums if it matches, and removes the body otherwise.
    async fn check_digest(
        mut self,
        source: &Arc<StripeSource>,
        progress: &watch::Sender<CheckProgress>,
    ) -> Result<(), OriginError> {
        let OriginFallback { bodies, request, .. } = &source.fallback;
        if bodies.verify(request, &self.hasher).await.is_err() {
            return Err(discard_corrupt_body(source, progress).await);
        }
        let sums = self.slice_sums.iter().copied().chain([self.current_sum.take()]).collect();
        progress.send_modify(|state| {
            state.verified_sums = Some(sums);
            state.computed_digest = self.hasher.computed_digest();
            state.has_unhashed_slice = false;
        });
        Ok(())
    }
}

impl DigestCheckTask {
    fn new(reader_source: &StripeSource, progress: watch::Sender<CheckProgress>) -> Self {
        let mut fallback = reader_source.fallback.clone();
        let request = &reader_source.fallback.request;
        let mut headers = request.headers.clone();
        headers.remove(WARM_HEADER);
        fallback.request = Arc::new(request.subrequest(Method::GET, headers));
        let source = StripeSource {
            cache: reader_source.cache.clone(),
            fallback,
            takes_mapped: false,
            is_digest_check: true,
            is_known_verified: false.into(),
            has_fetched: false.into(),
            has_copied: false.into(),
            ..*reader_source
        };
        Self { source: Arc::new(source), progress, is_running: true }
    }

    async fn run(mut self) {
        let source = self.source.clone();
        let mut changes = self.progress.subscribe();
        let OriginFallback { request, head, .. } = &source.fallback;
        // `poll_delays` holds the waits before the remaining polls. It is set while a new slice has not been checked.
        let mut poll_delays = None;
        let mut checks_requested = 0;
        while self.is_running {
            self.progress.send_modify(|state| {
                checks_requested = state.checks_requested;
                state.stage = CheckStage::PollingMembers;
                if std::mem::take(&mut state.has_new_slice) {
                    poll_delays = Some(POLL_DELAYS_SECS.into_iter());
                }
            });
            let is_whole =
                source.cache.query_held_slices(request, head, source.stripes).await.is_whole();
            if is_whole {
                poll_delays = None;
            }
            let has_passed = is_whole
                && Box::pin(self.verify()).await.ok_or_log("a striped body stays unverified")
                    == Some(true);
            let delay = poll_delays.as_mut().and_then(Iterator::next).map(Duration::from_secs);
            self.progress.send_modify(|state| {
                state.cooldown_until = Some(
                    Instant::now() + if is_whole { COMPLETE_COOLDOWN } else { INCOMPLETE_COOLDOWN },
                );
                self.is_running = delay.is_some() || state.checks_requested > checks_requested;
                state.checks_answered = checks_requested;
                state.has_passed = has_passed;
                state.is_running = self.is_running;
                state.stage =
                    if delay.is_some() { CheckStage::Pausing } else { CheckStage::PollingMembers };
            });
            if let Some(delay) = delay {
                drop(
                    timeout(
                        delay,
                        changes.wait_for(|state| state.checks_requested > checks_requested),
                    )
                    .await,
                );
            }
        }
    }

    /// Verifies a complete body. Returns whether it has passed. Fails if it is unreadable or has the wrong digest.
    async fn verify(&self) -> Result<bool, OriginError> {
        let mut has_unhashed_slice = false;
        self.progress.send_modify(|state| {
            has_unhashed_slice = std::mem::take(&mut state.has_unhashed_slice);
            // Hash the body again if the origin has sent a new slice. An origin could forge a matching CRC, and a slice that is marked as
            // verified is never hashed again.
            state.verified_sums.take_if(|_| has_unhashed_slice);
            if has_unhashed_slice {
                state.stage = CheckStage::Waiting;
            }
        });
        let StripeSource { cache, fallback: OriginFallback { request, head, .. }, stripes, .. } =
            &*self.source;
        for round in 0..=stripes.len / stripes.slice_len / CHECKSUMS_PER_REPLY as u64 {
            let Some((replies, reported_slices)) = self.wait_for_turn_to_hash().await else {
                return Ok(false);
            };
            // Hash the body anyway if some slices were not reported, because members on an older release report no checksums.
            if round == 0 && has_unhashed_slice && !reported_slices.is_whole() {
                self.hash().await?;
            }
            let mut is_done = true;
            for StripeCallReply { unverified, member, .. } in replies {
                let Some(slices) = unverified else { continue };
                if !self.compare_checksums(&slices).await? {
                    return Ok(false);
                }
                let role =
                    StripeRole::Verified { number: slices.number, until_ms: slices.until_ms };
                let mut call = request.subrequest(Method::GET, request.headers.clone());
                if let Some(digest) = &self.progress.borrow().computed_digest {
                    set_header(&mut call.headers, COMPUTED_DIGEST_HEADER, digest.to_string());
                }
                cache.call_members(&call, head, role, |candidate| candidate == member).await;
                is_done &= slices.is_last;
            }
            if is_done {
                break;
            }
        }
        Ok(true)
    }

    /// Polls the members until no other member is about to hash the body, to avoid duplicate work. Returns `(replies, slices)`. Each reply
    /// has one member's checksums, and `slices` lists the slices stored on any member. Returns `None` if another member has hashed and then
    /// removed the body.
    async fn wait_for_turn_to_hash(&self) -> Option<(Vec<StripeCallReply>, SliceSet)> {
        let StripeSource { cache, fallback: OriginFallback { request, head, .. }, stripes, .. } =
            &*self.source;
        let started_at = Instant::now();
        let mut has_waited = false;
        loop {
            let mut replies =
                cache.call_members(request, head, StripeRole::Checksums, |_| true).await;
            let mut reported_slices = SliceSet::empty(head, *stripes);
            replies.retain(|reply| reply.held.is_same_version(&reported_slices));
            for reply in &replies {
                reported_slices.merge(&reply.held);
            }
            if replies.iter().all(|reply| reply.unverified.is_none()) {
                return (reported_slices.is_whole() || !has_waited)
                    .then_some((replies, reported_slices));
            }
            let ranks = replies.iter().filter_map(|reply| Some((reply.rank?, reply.member)));
            if ranks.max().is_none_or(|(_, member)| member.is_none())
                || self.progress.borrow().verified_sums.is_some()
                || started_at.elapsed() > PEER_CHECK_TIMEOUT
            {
                self.progress.send_modify(|progress| progress.stage = CheckStage::Verifying);
                return Some((replies, reported_slices));
            }
            self.progress.send_modify(|progress| progress.stage = CheckStage::Waiting);
            has_waited = true;
            sleep(PEER_CHECK_POLL_INTERVAL + started_at.elapsed() / 10).await;
        }
    }

    async fn compare_checksums(&self, slices: &UnverifiedSlices) -> Result<bool, OriginError> {
        if self.progress.borrow().verified_sums.is_none() {
            self.hash().await?;
        }
        let Some(verified_sums) = self.progress.borrow().verified_sums.clone() else {
            return Ok(false);
        };
        if slices.sums.iter().all(|(index, sum)| verified_sums.get(*index) == Some(sum)) {
            return Ok(true);
        }
        let OriginFallback { bodies, request, .. } = &self.source.fallback;
        bodies.record_digest_mismatch(request).await;
        discard_corrupt_body(&self.source, &self.progress).await;
        Ok(false)
    }

    /// Reads the whole body from the members, and hashes it off the network thread.
    async fn hash(&self) -> Result<(), OriginError> {
        let hasher = StripedBodyHasher::background_hasher(&self.source)
            .ok_or_else(|| OriginError::ResponseRejected("it promises no digest".into()))?;
        let mut hasher = hasher.with_large_batches();
        let stripes = self.source.stripes;
        let mut offset = 0;
        while offset < stripes.len {
            let end = stripes.len.min(offset.saturating_add(stripes.slice_len));
            let mut slice = Box::pin(self.source.open(&(offset..end), false))
                .await
                .map_err(OriginError::broken)?;
            while let Some(bytes) = slice.next().await.transpose().map_err(OriginError::broken)? {
                offset += bytes.len() as u64;
                hasher.update(bytes).await.map_err(OriginError::broken)?;
            }
            if offset != end {
                return Err(OriginError::broken("a slice has the wrong length"));
            }
        }
        hasher
            .finish()
            .await
            .map_err(OriginError::broken)?
            .check_digest(&self.source, &self.progress)
            .await
    }
}

impl Drop for DigestCheckTask {
    fn drop(&mut self) {
        if self.is_running {
            self.progress.send_modify(|state| state.is_running = false);
        }
    }
}

/// Removes a corrupt body from all members, and aborts this member's range responses for it.
async fn discard_corrupt_body(
    source: &Arc<StripeSource>,
    progress: &watch::Sender<CheckProgress>,
) -> OriginError {
    progress.send_modify(|state| state.failed_checks += 1);
    remove_everywhere(source, StripeRole::WrongDigest).await;
    OriginError::WrongDigest
}

/// Removes the body's slices on all members. The removal runs in its own task, so it continues if the client disconnects. This waits for
/// the task, so that a client's retry cannot find the old slices.
pub(super) async fn remove_everywhere(source: &Arc<StripeSource>, reason: StripeRole) {
    let source = source.clone();
    let removal = tokio::spawn(async move {
        let OriginFallback { request, head, .. } = &source.fallback;
        source.cache.call_members(request, head, reason, |_| true).await;
    });
    drop(removal.await);
}
