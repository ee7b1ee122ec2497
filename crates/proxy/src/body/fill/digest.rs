//! Checks a sliced body against its digest: one task hashes the slices in order, off the network threads.
//!
//! Slices copied from other members are not hashed again if those members have verified them.
use std::future::poll_fn;
use std::io;
use std::sync::Arc;

use crc_fast::Digest;
use straightway_arrival::{BackgroundHasher, Next};
use straightway_buffer::Reason;
use straightway_cache::Object;
use straightway_mirrors::Hasher;

use super::error::SliceError;
use crate::body::progress::new_integrity_checksum;
use crate::body::service::BodyService;
use crate::logged::LoggedResult as _;
use crate::request::ProxyRequest;
use crate::shared::transfer::fill_table::{DigestCheck, FillState, SliceFill};
use crate::shared::transfer::schedule::SliceState;
use crate::shared::transfer::shared_body::SharedBody;
use crate::store::responses::ResponseStore;
use crate::store::stored_response::SlicedBody;
use crate::store::timed::DISK_TIMEOUT;
use crate::store::verified::is_slice_verified;

/// Bytes that are read from the disk and hashed at a time.
const HASH_CHUNK_BYTES: u64 = 1 << 20;

/// The running digest and CRC of a body. The digest is skipped (`None`) while copying slices that another member has already verified.
type BodyHashers = Box<(Option<Box<Hasher>>, Digest)>;

pub(super) fn is_expected(request: &ProxyRequest, body: &SlicedBody) -> bool {
    request.hasher(body.head.headers(), Some(body.len)).is_some()
}

/// Whether to start the digest check. True if the origin promised a digest, and either a reader wants the whole body or range requests have
/// covered every slice.
pub(super) fn is_due(
    bodies: &BodyService,
    request: &ProxyRequest,
    fill: &SliceFill,
    state: &FillState,
) -> bool {
    let body = &fill.body;
    let schedule = &state.schedule;
    let is_available = |index| match schedule.known_state(index) {
        Some(state) => !matches!(state, SliceState::Missing | SliceState::Failed),
        None => bodies.store.may_contain(&body.slice_key(index)),
    };
    is_expected(request, body)
        && (schedule.interests.values().any(|interest| interest.wants_whole_body)
            || !state.fetched_slices.is_empty() && (0..body.slice_count()).rev().all(is_available))
}

/// Hashes the body and publishes the result to its readers. Removes the body if the digest does not match.
pub(super) async fn check(
    bodies: Arc<BodyService>,
    request: Arc<ProxyRequest>,
    fill: Arc<SliceFill>,
) {
    let hash_result =
        hash(&bodies, &request, &fill).await.ok_or_log("a sliced body stays unverified");
    let is_wrong = match hash_result.as_ref().and_then(|(sums, _)| sums.0.as_deref()) {
        Some(hasher) => bodies.verify(&request, hasher).await.is_err(),
        None => false,
    };
    let verdict = match &hash_result {
        Some((sums, newest_ms)) if !is_wrong => {
            if let Some(newest_ms) = newest_ms.filter(|_| !fill.state.lock().has_unhashed_slice) {
                let computed = sums.0.as_deref().and_then(Hasher::computed_digest);
                bodies.store.note_verified(request.policy(), &fill.body, newest_ms, computed).await;
            }
            DigestCheck::Matched(sums.1.finalize())
        }
        Some(_) => {
            bodies.store.remove_corrupt(&fill.body).await;
            DigestCheck::Mismatched
        }
        None => DigestCheck::Abandoned,
    };
    fill.update(|state| state.digest_check = verdict);
}

/// Hashes all slices in order. The second value is the time (Unix milliseconds) when the newest
/// slice was stored, or `None` if any slice is not stored.
async fn hash(
    bodies: &BodyService,
    request: &ProxyRequest,
    fill: &SliceFill,
) -> Result<(BodyHashers, Option<u64>), SliceError> {
    let body = &fill.body;
    let store = bodies.store.uncounted();
    let hasher = request.hasher(body.head.headers(), Some(body.len));
    let mut deferred_hasher = Some(hasher.ok_or(SliceError::NoDigest)?);
    let is_copy = bodies.origins.has_other_owner(request);
    let mut sums = new_background_hasher(deferred_hasher.take_if(|_| !is_copy));
    let mut newest_ms = Some(0);
    let mut index = 0;
    while index < body.slice_count() {
        let (received_body, object) =
            wait_for_slice(bodies, &store, fill, index).await.ok_or(SliceError::Missing)?;
        if deferred_hasher.is_some()
            && !object.as_ref().is_some_and(|slice| is_slice_verified(body, slice))
        {
            sums = new_background_hasher(deferred_hasher.take());
            index = 0;
        } else {
            newest_ms =
                newest_ms.zip(object.as_ref()).map(|(ms, slice)| ms.max(slice.meta().stored_ms));
            match received_body {
                Some(received_body) => hash_downloaded_slice(&mut sums, &received_body).await?,
                None => {
                    hash_stored_slice(bodies, &mut sums, &object.ok_or(SliceError::Missing)?)
                        .await?;
                }
            }
            index += 1;
        }
        fill.update(|state| state.digest_check = DigestCheck::HashedUpTo(index));
    }
    Ok((sums.finish().await?, newest_ms))
}

fn new_background_hasher(hasher: Option<Box<Hasher>>) -> BackgroundHasher<BodyHashers> {
    let add = |sums: &mut BodyHashers, bytes: &[u8]| {
        if let Some(hasher) = &mut sums.0 {
            hasher.update(bytes);
        }
        sums.1.update(bytes);
    };
    BackgroundHasher::new(Box::new((hasher, new_integrity_checksum())), add).with_large_batches()
}

/// Waits for slice `index` and returns handles to its bytes. An evicted slice is fetched once more if a reader still needs it.
async fn wait_for_slice(
    bodies: &BodyService,
    store: &ResponseStore,
    fill: &SliceFill,
    index: u64,
) -> Option<SliceHandles> {
    for _ in 0..2 {
        let (received_body, object) =
            fill.wait_until(|state| try_get_slice(bodies, fill, state, index)).await?;
        if received_body.is_some() || object.is_some() {
            return Some((received_body, object));
        }
        if let Some(object) = store.open_slice(&fill.body, index).await {
            return Some((None, Some(object)));
        }
        fill.update(|state| state.note_lost(index));
    }
    None
}

/// Handles to one slice: the bytes as received from the origin, and the cached object. Either may be absent.
type SliceHandles = (Option<Arc<SharedBody>>, Option<Object>);

/// Looks up slice `index` in the running download. Returns `None` if the caller must keep waiting for the slice. Otherwise returns the pair
/// `(received bytes, cached object)`. If the download does not have the slice, the pair is `(None, None)`.
#[expect(clippy::option_option, reason = "the outer one ends a wait")]
fn try_get_slice(
    bodies: &BodyService,
    fill: &SliceFill,
    state: &FillState,
    index: u64,
) -> Option<Option<SliceHandles>> {
    if let Some(slice) = state.fetched_slices.get(&index) {
        let is_in_memory =
            slice.buffer.as_ref().is_some_and(|(bytes, _)| bytes.is_fully_buffered());
        // If a purge prevented the slice from being committed, `slice.body` can still read the bytes that were written.
        let body = (is_in_memory || slice.pin.is_none()).then(|| slice.body.clone());
        return slice.has_store_ended.then(|| Some((body, slice.pin.clone())));
    }
    let is_wanted =
        state.schedule.interests.values().any(|interest| interest.slices.contains(&index));
    match state.schedule.known_state(index) {
        Some(SliceState::Requested | SliceState::Arriving) => None,
        Some(SliceState::Missing | SliceState::Failed) if is_wanted => None,
        None if is_wanted && !bodies.store.may_contain(&fill.body.slice_key(index)) => None,
        _ => Some(Some((None, None))),
    }
}

/// Adds a downloaded slice to `sums`, reading it from memory or from its uncommitted bytes on disk.
async fn hash_downloaded_slice(
    sums: &mut BackgroundHasher<BodyHashers>,
    slice: &SharedBody,
) -> io::Result<()> {
    let mut reader = slice.reader(0, slice.len);
    let mut reads_uncommitted = false;
    loop {
        match poll_fn(|cx| reader.poll_next(cx)).await {
            Next::Bytes(bytes) => sums.push(bytes),
            // Wait for the hasher only after reading the whole slice, because an uncommitted slice may not stay readable.
            Next::End => return sums.flush_if_full().await,
            Next::Elsewhere if !reads_uncommitted && reader.stay() => reads_uncommitted = true,
            Next::Elsewhere => return Err(io::Error::other("the slice is no longer readable")),
            Next::Broken => return Err(io::Error::other("the download of the slice broke off")),
        }
    }
}

async fn hash_stored_slice(
    bodies: &BodyService,
    sums: &mut BackgroundHasher<BodyHashers>,
    slice: &Object,
) -> io::Result<()> {
    let mut offset = 0;
    let mut read_ahead_end = 0;
    while offset < slice.len() {
        let read =
            || slice.read(offset..slice.len().min(offset + HASH_CHUNK_BYTES), Reason::SmallRead);
        let bytes = match slice.peek_bytes(&(offset..slice.len())) {
            Some(bytes) => bytes,
            None => bodies
                .store
                .disk_watch()
                .limit(DISK_TIMEOUT, read)
                .await
                .map_err(io::Error::other)?,
        };
        offset += bytes.len() as u64;
        read_ahead_end = slice.read_ahead(&(offset..slice.len()), read_ahead_end, true);
        sums.update(bytes).await?;
    }
    Ok(())
}
