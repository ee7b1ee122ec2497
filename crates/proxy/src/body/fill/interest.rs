//! How a reader starts, joins and leaves a fill, the shared download of a body's missing slices.
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use straightway_mirrors::FreshnessClass;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::{driver, request};
use crate::body::service::BodyService;
use crate::origin::response::OriginResponse;
use crate::request::ProxyRequest;
use crate::shared::transfer::fill_table::{DigestCheck, FillState, SliceFill};
use crate::shared::transfer::schedule::{ReaderInterest, SliceSchedule};
use crate::shared::transfer::seam::EarlyStopOffset;
use crate::store::responses::ResponseStore;
use crate::store::stored_response::SlicedBody;
use crate::store::transient::TransientBodyGuard;

/// Maximum number of slices that are fetched ahead of a reader.
const MAX_READ_AHEAD_SLICES: u64 = 32;
/// Maximum number of downloaded slices that stay pinned in the cache ahead of a reader.
const MAX_PINNED: u64 = 128;
/// Limits the read-ahead for a transient body (a body too large to stay in the cache) to
/// `unreserved cache capacity / TRANSIENT_SPACE_DIVISOR`.
const TRANSIENT_SPACE_DIVISOR: u64 = 8;
const MIN_TRANSIENT_WINDOW: u64 = 2;
/// Maximum number of ranges per body that continue downloading after their clients have disconnected.
const MAX_BACKGROUND_RANGES: usize = 64;

/// A reader's registration with a [`SliceFill`]. While it exists, the slices that the reader still needs are downloaded.
#[derive(Debug)]
pub(crate) struct FillRegistration {
    pub(super) fill: Arc<SliceFill>,
    reader_id: u64,
    /// Whether the slices are fetched even if the reader leaves.
    pub(super) outlives_reader: bool,
}

/// Starts the shared download of a sliced body for `range`. `response`, if given, is the origin's first response and contains at least that
/// range.
///
/// The returned registration retains the first slices until the client has a reader. `transient` is set if the body is only shared among
/// current readers and then discarded.
pub(crate) fn begin(
    bodies: &Arc<BodyService>,
    request: &Arc<ProxyRequest>,
    body: &SlicedBody,
    range: Range<u64>,
    response: Option<OriginResponse>,
    transient: Option<TransientBodyGuard>,
) -> FillRegistration {
    let slices = body.slice_indices(&range);
    let is_whole = slices == (0..body.slice_count()) && range.end - range.start == body.len;
    // Register the reader and the running response under one lock. Otherwise the driver could request a slice that the response already
    // brings.
    let mut enrolment = FillRegistration::register_with(
        bodies,
        request,
        body,
        slices.clone(),
        is_whole,
        || transient,
        |state| match &response {
            Some(_) if is_whole && !state.schedule.has_stream() => {
                state.schedule.begin_stream(!has_one_version(request));
                true
            }
            Some(_) => {
                state.schedule.begin_request(slices.start);
                false
            }
            None => false,
        },
    );
    enrolment.0.outlives_reader = true;
    let (enrolment, is_stream) = enrolment;
    if let Some(response) = response {
        let job = request::SliceDownloader::new(bodies, request, &enrolment.fill);
        if is_stream {
            tokio::spawn(Box::pin(job.download_whole(response)));
        } else {
            tokio::spawn(Box::pin(job.download_slice(slices.start, Some(response))));
        }
    }
    enrolment
}

impl FillRegistration {
    /// Registers a reader for `slices` with the body's running download, or starts a download. `is_whole` is true if the client wants the
    /// entire body.
    pub(super) fn new(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        body: &SlicedBody,
        slices: Range<u64>,
        is_whole: bool,
    ) -> Self {
        let is_transient = || {
            // A body that is spread over the members needs no local admission check, because its owner has admitted it for all of them.
            let is_admitted = body.slices.is_striped && bodies.members().is_some();
            // Never treat a kept body as transient. The size limit drops while a disk is missing, and that must not erase the body.
            !is_admitted
                && !bodies.store.is_kept(&body.head_key)
                && (body.len > bodies.max_object_bytes(request, Some(body.len))
                    || is_whole && !has_space_for_missing_slices(&bodies.store, request, body))
        };
        let transient = || is_transient().then(|| bodies.store.transient_bodies.add(body.slices));
        Self::register_with(bodies, request, body, slices, is_whole, transient, |_| ()).0
    }

    fn register_with<T>(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        body: &SlicedBody,
        slices: Range<u64>,
        is_whole: bool,
        transient: impl FnOnce() -> Option<TransientBodyGuard>,
        prepare: impl FnOnce(&mut FillState) -> T,
    ) -> (Self, T) {
        let start = || {
            let fill = Arc::new(new_fill(bodies, request, body, transient()));
            tokio::spawn(Box::pin(driver::drive(bodies.clone(), request.clone(), fill.clone())));
            fill
        };
        let join = |state: &mut FillState| {
            let reader_id = state.next_reader_id;
            state.next_reader_id += 1;
            state.schedule.interests.insert(reader_id, ReaderInterest::new(slices, is_whole));
            if !request.is_signed
                && !request.directives().only_if_cached
                && request.may_store(&body.head)
            {
                state.requesters.insert(reader_id, (request.clone(), Handle::current()));
            }
            (reader_id, prepare(state))
        };
        let (fill, (reader_id, prepared)) =
            bodies.fills.join_or_start(body.slices.body_id, start, join);
        (Self { fill, reader_id, outlives_reader: is_whole }, prepared)
    }

    /// Records that the reader no longer needs the slices before `index`.
    pub(super) fn move_to(&self, index: u64) {
        self.fill.update(|state| {
            if let Some(interest) = state.schedule.interests.get_mut(&self.reader_id) {
                interest.slices.start = index;
            }
        });
    }
}

impl Drop for FillRegistration {
    fn drop(&mut self) {
        let keeps_downloading = self.outlives_reader && self.fill.transient.is_none();
        self.fill.update(|state| {
            let interests = &mut state.schedule.interests;
            let Some(interest) = interests.remove(&self.reader_id) else { return };
            let covers = |other: &ReaderInterest| {
                (other.is_background || other.wants_whole_body)
                    && other.slices.start <= interest.slices.start
                    && interest.slices.end <= other.slices.end
            };
            if keeps_downloading
                && !interests.values().any(covers)
                && interests.values().filter(|other| other.is_background).count()
                    < MAX_BACKGROUND_RANGES
            {
                interests
                    .insert(self.reader_id, ReaderInterest { is_background: true, ..interest });
            }
        });
    }
}

/// Whether a mirror knows that the body never changes. It also renews its links, so ranges that have begun to work can complete the body.
fn has_one_version(request: &ProxyRequest) -> bool {
    let class = request.mirror_request.as_ref().map(|step| step.class());
    request.is_for_shared_body() || class == Some(FreshnessClass::Immutable)
}

/// Whether the cache has room for the missing slices of `body`. They may be most of the body, because a response's headers can stay cached
/// after its slices were evicted.
fn has_space_for_missing_slices(
    store: &ResponseStore,
    request: &ProxyRequest,
    body: &SlicedBody,
) -> bool {
    let missing_slices =
        (0..body.slice_count()).filter(|index| !store.may_contain(&body.slice_key(*index)));
    let bytes =
        missing_slices.map(|index| body.slice_range(index)).map(|bytes| bytes.end - bytes.start);
    !store.needs_admission(request, body.len) || {
        let missing_bytes: u64 = bytes.sum();
        store.admits(request, missing_bytes, body.len - missing_bytes)
    }
}

/// Whether the cache has enough unreserved space to buffer a transient body. Each slice of a transient body is stored only until the
/// current readers have read it. With too little space, every slice would have to wait before it could be written.
pub(crate) fn has_space_for_transient(store: &ResponseStore) -> bool {
    let needed_bytes = transient_pin_count(MIN_TRANSIENT_WINDOW) * store.slice_len();
    !store.has_keeps() || needed_bytes <= store.unkept_capacity()
}

/// Returns how many slices to pin for a transient body, which is stored only for its current readers. The count is about twice the
/// read-ahead `window` (in slices), to allow for slower readers.
fn transient_pin_count(window: u64) -> u64 {
    2 * window + 1
}

fn new_fill(
    bodies: &BodyService,
    request: &ProxyRequest,
    body: &SlicedBody,
    transient: Option<TransientBodyGuard>,
) -> SliceFill {
    let window = if transient.is_some() {
        let unreserved_bytes = bodies.store.capacity().saturating_sub(bodies.store.kept_bytes());
        (unreserved_bytes / TRANSIENT_SPACE_DIVISOR / body.slices.len)
            .clamp(MIN_TRANSIENT_WINDOW, MAX_READ_AHEAD_SLICES)
    } else {
        MAX_READ_AHEAD_SLICES
    };
    let state = FillState {
        schedule: SliceSchedule::new(bodies.fills.connections_for(request), window),
        requesters: BTreeMap::new(),
        next_reader_id: 0,
        fetched_slices: BTreeMap::new(),
        received_bytes: 0,
        digest_check: DigestCheck::NotBegun,
        has_unhashed_slice: false,
        seam: EarlyStopOffset::default(),
    };
    let pin_distance = if transient.is_some() { transient_pin_count(window) } else { MAX_PINNED };
    SliceFill {
        body: body.clone(),
        transient,
        prefetch_window: window,
        pin_window: pin_distance,
        state: Mutex::new(state),
        changed: Notify::new(),
    }
}
