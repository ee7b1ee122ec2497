//! Opens the slices of a large body for one reader. The reader joins the fill (the shared download) only if a slice is missing or
//! unverified.
use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use straightway_cache::Object;
use tokio::time::timeout;

use super::digest;
use super::error::SliceError;
use super::interest::FillRegistration;
use crate::body::service::BodyService;
use crate::request::stripe::StripeRole;
use crate::request::{ProxyRequest, RangeClient};
use crate::shared::transfer::fill_table::{DigestCheck, FillState, SliceFill};
use crate::shared::transfer::schedule::SliceState;
use crate::shared::transfer::shared_body::SharedBody;
use crate::store::responses::ResponseStore;
use crate::store::stored_response::SlicedBody;
use crate::store::verified::is_slice_verified;

/// Maximum number of attempts to fetch and open a slice that keeps being evicted.
const MAX_ATTEMPTS: usize = 3;
/// Maximum number of slices pinned ahead of a reader (64 GiB at the usual slice size), so that a purge or eviction cannot abort the
/// download. Also limits how many slices are looked up to decide whether a response is a hit.
const MAX_PINNED_AHEAD: usize = 8192;
/// Maximum number of slices pinned in one batch. Each pin may need a disk read.
const PIN_BATCH_SLICES: usize = 128;
/// Timeout for the origin to confirm that a partly stored body is still current, before the stored slices are sent.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for which the last bytes of a range are held back while the whole body's digest is checked. It is below ten seconds, after
/// which some clients give up.
pub(crate) const RANGE_DIGEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum length of a range that gets its own origin request, so that the client need not wait for a slice to download. A range still
/// waits for its slice if the download is within this many bytes of the range's end.
pub(crate) const SHORT_RANGE_BYTES: u64 = 1 << 20;

/// A slice of a body that is ready to be read, either from the cache or from its running download.
pub(crate) enum OpenSlice {
    Stored(Object),
    Arriving(Arc<SharedBody>),
}

/// The source of the bytes for a range of a sliced body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SliceSource {
    Cache,
    /// The bytes come from origin requests that other clients have started.
    Joined,
    /// The bytes come from origin requests that this client starts.
    Origin,
    /// The bytes come from a separate origin request for just this range. The whole slice is fetched in the background.
    PassThrough,
}

/// Opens the slices of one range, one after the other.
pub(crate) struct SliceReader {
    bodies: Arc<BodyService>,
    request: Arc<ProxyRequest>,
    body: SlicedBody,
    /// The indices of the slices that are still to be opened.
    remaining: Range<u64>,
    is_whole: bool,
    /// Whether the body can be sent without hashing, because its stored metadata says that all slices already passed the digest check.
    trusts_head: bool,
    /// Handles that keep the upcoming slices readable even after a purge or eviction. The first handle is for slice `remaining.start`.
    pinned_slices: VecDeque<Object>,
    enrolment: Option<FillRegistration>,
    /// The shared download of this body that was running when the response began. Even if this reader's own slices are all stored, it may
    /// have to wait for that download's digest check.
    running_fill: Option<Arc<SliceFill>>,
}

impl SliceReader {
    pub(crate) fn new(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        body: SlicedBody,
        range: &Range<u64>,
    ) -> Self {
        Self {
            bodies: bodies.clone(),
            request: request.clone(),
            remaining: body.slice_indices(range),
            is_whole: *range == (0..body.len),
            body,
            trusts_head: false,
            pinned_slices: VecDeque::new(),
            enrolment: None,
            running_fill: None,
        }
    }

    /// Decides where the bytes of `range` will come from, before the response begins. Fails if the range cannot be served in full. Set
    /// `is_confirmed` if the origin has already confirmed this version of the body during the current request.
    pub(crate) async fn prepare(
        &mut self,
        range: &Range<u64>,
        is_confirmed: bool,
    ) -> Result<SliceSource, SliceError> {
        let running_fill = self.bodies.fills.find(self.body.slices.body_id).await;
        if let Some(fill) = &running_fill {
            self.wait_for_commits(fill).await;
        }
        self.running_fill.clone_from(&running_fill);
        let has_gap = self.pin_ahead().await;
        let unpinned = self.remaining.clone().skip(self.pinned_slices.len()).take(MAX_PINNED_AHEAD);
        let is_missing = |index: &u64| {
            has_gap && *index == self.remaining.start + self.pinned_slices.len() as u64
                || !self.bodies.store.may_contain(&self.body.slice_key(*index))
        };
        let missing_slices: Vec<u64> = unpinned.filter(is_missing).collect();
        let has_digest = self.is_whole && digest::is_expected(&self.request, &self.body);
        self.trusts_head = has_digest && missing_slices.is_empty() && self.is_verified().await;
        let Some(&first_missing) = missing_slices.first() else {
            if has_digest && !self.trusts_head {
                self.register();
            }
            return Ok(SliceSource::Cache);
        };
        // These requests cannot fetch the missing slices. A signed request could only repeat its original range, and the origin might then
        // send fewer bytes than the response head promised.
        if self.request.directives().only_if_cached || self.request.is_signed {
            return Err(SliceError::Missing);
        }
        let (first_unrequested, first_pending, has_stream, received_bytes) =
            running_fill.map_or((Some(first_missing), None, false, 0), |fill| {
                let state = fill.state.lock();
                let first_in_state = |states: &[Option<SliceState>]| {
                    missing_slices
                        .iter()
                        .copied()
                        .find(|index| states.contains(&state.schedule.known_state(*index)))
                };
                let first_unrequested =
                    first_in_state(&[None, Some(SliceState::Missing), Some(SliceState::Failed)]);
                let received_bytes = state
                    .fetched_slices
                    .get(&first_missing)
                    .map_or(0, |slice| slice.body.received_bytes());
                (
                    first_unrequested,
                    first_in_state(&[Some(SliceState::Requested)]),
                    state.schedule.has_stream(),
                    received_bytes,
                )
            });
        let is_far = range.end - self.body.slice_range(first_missing).start
            > received_bytes + SHORT_RANGE_BYTES;
        // A short range that ends at a slice boundary may be the start of a long range of a striped body. Wait for the slice in that case,
        // or every concurrent reader would send its own request to the origin.
        let may_continue = self.request.stripe_role.is_slice()
            && range.end.is_multiple_of(self.body.slices.len)
            && range.end < self.body.len;
        // Bytes that go past the cache are never hashed, and aria2c builds a file from its short ranges.
        let is_assembled = self.request.client.range_client == RangeClient::Aria2;
        if range.end - range.start <= SHORT_RANGE_BYTES && is_far && !may_continue && !is_assembled
        {
            self.register().outlives_reader = true;
            return Ok(SliceSource::PassThrough);
        }
        self.register();
        // Confirm the version before sending the stored slices, because discovering a new version later would abort the download. This is
        // unnecessary while a whole-body response is bringing the rest of the stored version.
        if let Some(index) = first_unrequested.or(first_pending)
            && index > self.remaining.start
            && !is_confirmed
            && !has_stream
        {
            self.confirm_version(index).await?;
        }
        let is_joined = first_unrequested.is_none() || has_stream && self.is_whole;
        Ok(if is_joined && !is_confirmed { SliceSource::Joined } else { SliceSource::Origin })
    }

    /// Waits for fully received slices to be committed to the cache, so that a client's repeated request is a hit.
    async fn wait_for_commits(&self, fill: &SliceFill) {
        let received_bodies: Vec<_> = {
            let fetched = &fill.state.lock().fetched_slices;
            let bodies = fetched.range(self.remaining.clone()).map(|(_, slice)| &slice.body);
            bodies.filter(|body| body.has_ended()).cloned().collect()
        };
        for body in received_bodies {
            body.wait_until_stored().await;
        }
    }

    /// Pins the next batch of slices, so that they stay readable even after a purge or eviction. Stops early and returns `true` if a slice
    /// is not stored.
    async fn pin_ahead(&mut self) -> bool {
        let unpinned = self.remaining.clone().take(MAX_PINNED_AHEAD).skip(self.pinned_slices.len());
        for index in unpinned.take(PIN_BATCH_SLICES) {
            let pinned = self.store().pin_slice(&self.body, index).await;
            match pinned {
                Some(object) => self.pinned_slices.push_back(object),
                None => return true,
            }
        }
        false
    }

    async fn is_verified(&self) -> bool {
        for index in self.remaining.clone().skip(self.pinned_slices.len()) {
            let slice = self.bodies.store.pin_slice(&self.body, index).await;
            if !slice.is_some_and(|slice| is_slice_verified(&self.body, &slice)) {
                return false;
            }
        }
        self.pinned_slices.iter().all(|slice| is_slice_verified(&self.body, slice))
    }

    /// Fetches the missing slice `index` to check that the origin still has this version of the body. Fails if the origin's range responses
    /// are unusable or the disk is stalled. An unavailable origin is not an error, because the stored slices can still be sent.
    async fn confirm_version(&self, index: u64) -> Result<(), SliceError> {
        let probe =
            FillRegistration::new(&self.bodies, &self.request, &self.body, index..index + 1, false);
        let opened = timeout(CONFIRM_TIMEOUT, self.fetch(&probe.fill, index)).await;
        if matches!(opened, Ok(Ok(_))) {
            return Ok(());
        }
        // The fetch failed or timed out. If the origin is merely unavailable, the stored slices can still be sent.
        if probe.fill.state.lock().schedule.are_ranges_useless() {
            return Err(SliceError::UnusableRanges);
        }
        if self.bodies.store.is_stalled() {
            return Err(SliceError::Stalled);
        }
        Ok(())
    }

    /// Returns the store to read slices from. If the body is spread over the cluster and the read is internal, such as a prefetch, the
    /// returned handle does not count cache hits.
    fn store(&self) -> Cow<'_, ResponseStore> {
        match self.request.stripe_role {
            StripeRole::Slice { is_use: false, .. } => Cow::Owned(self.bodies.store.uncounted()),
            _ => Cow::Borrowed(&self.bodies.store),
        }
    }

    fn register(&mut self) -> &mut FillRegistration {
        let Self { bodies, request, body, remaining: rest, is_whole, .. } = self;
        self.enrolment.get_or_insert_with(|| {
            FillRegistration::new(bodies, request, body, rest.clone(), *is_whole)
        })
    }

    /// The stored slice that follows the open one.
    pub(crate) fn next_stored(&self) -> Option<&Object> {
        self.pinned_slices.front()
    }

    /// Whether the reader must wait for the body's digest check before it finishes. True when reading a whole body that has a digest and is
    /// not verified yet.
    pub(crate) fn awaits_digest(&self) -> bool {
        self.is_whole && !self.trusts_head && digest::is_expected(&self.request, &self.body)
    }

    /// Opens the slice that contains `offset`, and returns it with its start offset.
    pub(crate) async fn open(&mut self, offset: u64) -> Result<(OpenSlice, u64), SliceError> {
        let index = offset / self.body.slices.len;
        self.remaining.start = index;
        let stored_slice = match self.pinned_slices.pop_front() {
            Some(object) if !object.is_revoked() => {
                self.bodies.store.is_intact(&object).await.then_some(object)
            }
            None if self.enrolment.is_some() => None,
            _ => self.store().open_slice(&self.body, index).await,
        };
        // Check each slice, because the earlier digest check does not cover a slice that has been fetched again since.
        if (self.trusts_head || self.request.needs_verified)
            && !stored_slice.as_ref().is_some_and(|slice| is_slice_verified(&self.body, slice))
        {
            return Err(SliceError::Unverified);
        }
        if let Some(enrolment) = &self.enrolment {
            enrolment.move_to(index);
        }
        if self.awaits_digest() {
            let fill = self.register().fill.clone();
            // Stay at most `window` slices ahead of the digest check, so that the wait for its result at the end of the body is short.
            let is_near = |state: &mut FillState| {
                (!matches!(state.digest_check, DigestCheck::HashedUpTo(check_index) if check_index + fill.prefetch_window < index))
                    .then_some(())
            };
            timeout(self.request.settings().response_timeout, fill.wait_until(is_near))
                .await
                .map_err(|_| SliceError::CheckTooSlow)?;
        }
        let slice = if let Some(object) = stored_slice {
            OpenSlice::Stored(object)
        } else {
            let fill = self.register().fill.clone();
            self.fetch_in_time(&fill, index).await?
        };
        self.remaining.start = index + 1;
        if !self.pinned_slices.is_empty() {
            self.pin_ahead().await;
        }
        Ok((slice, self.body.slice_range(index).start))
    }

    /// Like [`Self::fetch`], with a timeout. A client that is kept alive meanwhile waits for as long as other slices arrive, because its own
    /// request would share the same link, and its bytes would have to be fetched again for the digest.
    async fn fetch_in_time(&self, fill: &SliceFill, index: u64) -> Result<OpenSlice, SliceError> {
        let settings = self.request.settings();
        let max_wait =
            settings.connect_timeout + settings.response_timeout + settings.stall_timeout;
        let mut fetch = pin!(self.fetch(fill, index));
        loop {
            let received_bytes = fill.state.lock().received_bytes;
            if let Ok(result) = timeout(max_wait, &mut fetch).await {
                return result;
            }
            if !self.request.client.checks_no_digest
                || fill.state.lock().received_bytes == received_bytes
            {
                return Err(SliceError::TimedOut);
            }
        }
    }

    /// Waits for the shared download `fill` to provide slice `index`. The reader must already have registered with `fill` for that slice.
    async fn fetch(&self, fill: &SliceFill, index: u64) -> Result<OpenSlice, SliceError> {
        // Retry a slice that is already marked as failed, because the failure may be old or specific to another reader.
        let mut outdated_state = SliceState::Failed;
        for _ in 0..MAX_ATTEMPTS {
            fill.update(|state| {
                if state.schedule.known_state(index) == Some(outdated_state)
                    && !state.fetched_slices.contains_key(&index)
                {
                    state.schedule.set(index, SliceState::Missing);
                }
            });
            let lookup = fill.wait_until(|state| {
                match (state.fetched_slices.get(&index), state.schedule.known_state(index)) {
                    (Some(slice), _) => Some(Ok(match &slice.pin {
                        Some(object) if slice.buffer.is_none() => OpenSlice::Stored(object.clone()),
                        _ => OpenSlice::Arriving(slice.body.clone()),
                    })),
                    (None, Some(state @ (SliceState::Complete | SliceState::Failed))) => {
                        Some(Err(state))
                    }
                    _ => None,
                }
            });
            outdated_state = match lookup.await {
                Ok(slice) => return Ok(slice),
                Err(SliceState::Failed) => return Err(SliceError::DownloadFailed),
                Err(state) => state,
            };
            if let Some(object) = self.store().open_slice(&self.body, index).await {
                return Ok(OpenSlice::Stored(object));
            }
        }
        Err(SliceError::Lost)
    }

    fn fill(&self) -> Option<&Arc<SliceFill>> {
        self.enrolment.as_ref().map(|enrolment| &enrolment.fill).or(self.running_fill.as_ref())
    }

    /// Whether the chunk of `len` bytes at `offset` may be the last chunk that the client reads. Clients such as aria2c request the whole
    /// body, but read only its start and fetch the rest with range requests.
    pub(crate) fn may_be_last_chunk(&self, offset: u64, len: usize) -> bool {
        self.is_whole
            && self.fill().is_some_and(|fill| fill.state.lock().seam.is_reached_by(offset, len))
    }

    /// Waits for the result of the body's digest check, if one is running. Call it before sending the last bytes of the range that began at
    /// `start`. `None` means that the reader can finish without a result.
    pub(crate) async fn wait_for_digest_check(&self, start: u64) -> Option<DigestCheck> {
        let fill = self.fill()?;
        if self.awaits_digest() {
            self.bodies.store.hurry();
            let verdict =
                fill.wait_until(|state| Some(state.digest_check).filter(|check| check.is_over()));
            let verdict = timeout(self.request.settings().stall_timeout, verdict).await;
            return Some(verdict.unwrap_or(DigestCheck::Abandoned));
        }
        if !self.request.can_skip_hashing {
            fill.state.lock().seam.note_range(start);
        }
        self.completes_corrupt_body().await.then_some(DigestCheck::Mismatched)
    }

    /// Returns `true` if the whole body fails its digest check. Waits for the result only if all slices have arrived. A client that
    /// assembles the body from several ranges must not receive the last range of a corrupt body.
    pub(crate) async fn completes_corrupt_body(&self) -> bool {
        let Some(fill) = self.fill() else { return false };
        let verdict = fill.wait_until(|state| {
            let is_available = |index| match state.schedule.known_state(index) {
                Some(state) => matches!(state, SliceState::Arriving | SliceState::Complete),
                None => self.bodies.store.may_contain(&self.body.slice_key(index)),
            };
            let must_wait = !state.digest_check.is_over()
                && state.fetched_slices.values().all(|slice| slice.body.has_ended())
                && (state.digest_check != DigestCheck::NotBegun
                    || digest::is_due(&self.bodies, &self.request, fill, state))
                && (0..self.body.slice_count()).rev().all(is_available);
            (!must_wait).then_some(state.digest_check)
        });
        timeout(RANGE_DIGEST_TIMEOUT, verdict)
            .await
            .is_ok_and(|check| check == DigestCheck::Mismatched)
    }
}
