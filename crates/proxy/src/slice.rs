//! Large responses of which clients want ranges: fixed slices, each fetched and stored when a client first needs it.
//!
//! The key of the response leads to its head alone. Each slice is an object with a key of its own, and a safe validator ensures that
//! all of them belong to one version.
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::StatusCode;
use http::header::ACCEPT_RANGES;
use straightway_arrival::KeptBytes;
use straightway_cache::Object;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use crate::body_writer::BodyWriter;
use crate::collapse::hints::Hint;
use crate::collapse::in_flight::{Collapse, FetchState, LeaderGuard};
use crate::fallback::Fallback;
use crate::proxy::{OriginResponse, Proxy, Via};
use crate::request::ProxyRequest;
use crate::slice_check::check_if_complete;
use crate::store::stored_response::StoredResponse;
use crate::transfer::shared_body::SharedBody;

/// Times that a slice may disappear before it is read.
const TRIES: usize = 3;
/// Slices that are looked for before a response begins, to tell whether it is a hit. With all of them here, the others hardly ever miss.
const MAX_LOOKED_FOR: usize = 128;
/// How long stored slices wait for the origin to confirm their version.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// An open slice.
pub(crate) enum Slice {
    Stored(Object),
    Arriving(Arc<SharedBody>),
}

/// Where a client gets a slice.
pub(crate) enum SliceSource {
    Cache,
    /// From the request of another client.
    Joined,
    /// From a request of its own.
    Origin,
}

/// The slices that were fetched ahead for one reader. They stay in memory until it has passed them, so it reads none back from the disk.
#[derive(Default)]
pub(crate) struct ReadAhead {
    current: Option<Arc<OnceLock<KeptSlice>>>,
    /// Filled by a task in the background, if the slice has to be fetched and there is memory for it.
    next: Option<Arc<OnceLock<KeptSlice>>>,
}

struct KeptSlice {
    offset: u64,
    body: Arc<SharedBody>,
    bytes: KeptBytes,
    _memory: OwnedSemaphorePermit,
}

impl ReadAhead {
    /// Has the next slice fetched, unless it is stored.
    fn fetch(&mut self, next: Wanted) {
        let place = Arc::downgrade(self.next.insert(Arc::default()));
        next.proxy.clone().background.spawn(async move {
            if let Some((Slice::Arriving(body), _)) = next.open().await
                && let Some(place) = place.upgrade()
                && let Some(memory) =
                    next.proxy.memory.take_ahead(next.bytes.end - next.bytes.start)
            {
                let (offset, bytes) = (next.bytes.start, body.keep());
                place.get_or_init(|| KeptSlice { offset, body, bytes, _memory: memory });
            }
        });
    }

    /// Moves on to the slice at this offset, and releases the previous one. Returns it if all of it is in memory.
    fn advance(&mut self, offset: u64) -> Option<Slice> {
        self.current = self.next.take();
        let kept = self.current.as_ref()?.get()?;
        (kept.offset == offset && kept.bytes.is_whole()).then(|| Slice::Arriving(kept.body.clone()))
    }
}

/// One slice of a response, for one client.
struct Wanted {
    proxy: Arc<Proxy>,
    request: Arc<ProxyRequest>,
    entry: StoredResponse,
    key: String,
    bytes: Range<u64>,
    /// Whether the origin has sent this client bytes for it, usable or not.
    was_sent: AtomicBool,
}

/// Opens the slice in which a range begins, and has the next one fetched if the range reaches it. Also returns the slice's offset.
/// `None`: it is not stored and cannot be stored now.
pub(crate) async fn open_at(
    proxy: &Arc<Proxy>,
    request: &Arc<ProxyRequest>,
    entry: &StoredResponse,
    range: &Range<u64>,
    ahead: &mut ReadAhead,
) -> Option<(Slice, u64, SliceSource)> {
    let wanted = Wanted::at(proxy, request, entry, range.start)?;
    let (slice, source) = match ahead.advance(wanted.bytes.start) {
        Some(slice) => (slice, SliceSource::Cache),
        None => wanted.open().await?,
    };
    if wanted.bytes.end < range.end {
        ahead.fetch(Wanted::at(proxy, request, entry, wanted.bytes.end)?);
    }
    Some((slice, wanted.bytes.start, source))
}

/// The first offset in a range whose slice the cache does not have.
pub(crate) async fn first_missing(
    proxy: &Proxy,
    entry: &StoredResponse,
    range: &Range<u64>,
) -> Option<u64> {
    let mut at = range.start;
    for _ in 0..MAX_LOOKED_FOR {
        let (key, bytes) = entry.slice_at(at).filter(|_| at < range.end)?;
        // A slice that has arrived completely only lacks the last step of storing it.
        if let Some(body) = proxy.in_flight.arriving(&key, |_| true).filter(|body| body.has_ended())
        {
            body.is_stored().await;
        }
        if stored(proxy, &key, &bytes).await.is_none() {
            return Some(at);
        }
        at = bytes.end;
    }
    None
}

/// Has the missing slice at `offset` fetched, to learn whether the origin still has this version. Once a client has got the stored
/// slices, another version could only cut its download. `None`: the response cannot be completed.
pub(crate) async fn confirm(
    proxy: &Arc<Proxy>,
    request: &Arc<ProxyRequest>,
    entry: &StoredResponse,
    offset: u64,
) -> Option<SliceSource> {
    let wanted = Wanted::at(proxy, request, entry, offset).filter(Wanted::may_ask)?;
    if let Ok(Some((_, source))) = timeout(CONFIRM_TIMEOUT, wanted.open()).await {
        return Some(source);
    }
    // The slice cannot be stored, so the client needs a response of its own.
    if wanted.was_sent.load(Ordering::Relaxed) || proxy.store.is_stalled() {
        return None;
    }
    // Another version removes the stored one. While the origin is only unavailable, the stored slices are still of use.
    let found = proxy.store.find(request).await.ok()?.entry?;
    (found.slices == entry.slices).then_some(SliceSource::Origin)
}

/// Stores the response that brought the head of `entry` as a slice, if it begins with one. Otherwise gives the response back.
pub(crate) async fn fill_first(
    proxy: &Arc<Proxy>,
    request: &Arc<ProxyRequest>,
    entry: &StoredResponse,
    response: OriginResponse,
    start: u64,
) -> Option<OriginResponse> {
    let wanted =
        Wanted::at(proxy, request, entry, start).filter(|wanted| wanted.bytes.start == start);
    let Some(wanted) = wanted else { return Some(response) };
    if let Collapse::Leader(guard) = wanted.enter()
        && let Some(memory) = wanted.memory().await
    {
        wanted.fill(guard, memory, response).await;
    }
    None
}

/// Replaces the transfer of a whole body by slices, for a long range far ahead of it. A download over several connections then costs the
/// origin the file about once. The readers of the transfer go on with the slices.
///
/// `None`: the range is cheaper to pass on, or the body cannot be sliced.
pub(crate) async fn take_over(
    proxy: &Proxy,
    request: &ProxyRequest,
    body: &SharedBody,
    range: &Range<u64>,
) -> Option<StoredResponse> {
    // The bytes that have arrived are fetched a second time.
    let pays = range.end - range.start >= proxy.store.slice_len() && body.arrived() < body.len? / 4;
    let has_ranges = body.head.headers().get(ACCEPT_RANGES).is_some_and(|unit| unit == "bytes");
    // The readers of a transfer rely on its check of the digest, which slices would end.
    let is_open = !request.is_signed
        && !proxy.hints.has(request.key(), Hint::KeepRange)
        && request.hasher(body.head.headers(), body.len).is_none();
    if !(pays && has_ranges && is_open && body.head.has_safe_validator()) {
        return body.successor().cloned();
    }
    body.supersede(Box::pin(proxy.store.store_head(request, &body.head, || body.is_outdated())))
        .await
        .cloned()
}

async fn stored(proxy: &Proxy, key: &str, bytes: &Range<u64>) -> Option<Object> {
    let object = proxy.store.reopen(key).await.ok()??.object;
    (object.len() == bytes.end - bytes.start).then_some(object)
}

impl Wanted {
    fn at(
        proxy: &Arc<Proxy>,
        request: &Arc<ProxyRequest>,
        entry: &StoredResponse,
        offset: u64,
    ) -> Option<Self> {
        let (key, bytes) = entry.slice_at(offset)?;
        Some(Self {
            proxy: proxy.clone(),
            request: request.clone(),
            entry: entry.clone(),
            key,
            bytes,
            was_sent: AtomicBool::new(false),
        })
    }

    async fn open(&self) -> Option<(Slice, SliceSource)> {
        for _ in 0..TRIES {
            if let Some(object) = stored(&self.proxy, &self.key, &self.bytes).await {
                return Some((Slice::Stored(object), SliceSource::Cache));
            }
            let flight = match self.enter() {
                Collapse::Leader(guard) => return self.fetch(guard).await,
                Collapse::Follower(flight) => flight,
                Collapse::Outdated => continue,
            };
            match timeout(self.request.route.settings.response_timeout, flight.state())
                .await
                .ok()?
            {
                FetchState::Arriving(body) => {
                    return Some((Slice::Arriving(body), SliceSource::Joined));
                }
                FetchState::Retry => {}
                _ => return None,
            }
        }
        None
    }

    /// A client that has begun to read a response may finish, so purges before this moment do not count.
    fn enter(&self) -> Collapse {
        self.proxy.in_flight.enter(&self.key, &self.request, None, |flight| {
            flight.is_waiting() || flight.arriving().is_some()
        })
    }

    async fn memory(&self) -> Option<OwnedSemaphorePermit> {
        if self.proxy.store.is_stalled() {
            return None;
        }
        self.proxy.memory.take(Some(self.bytes.end - self.bytes.start)).await
    }

    async fn fetch(&self, guard: LeaderGuard) -> Option<(Slice, SliceSource)> {
        // Another client's request may have ended after the lookup.
        if let Some(object) = stored(&self.proxy, &self.key, &self.bytes).await {
            return Some((Slice::Stored(object), SliceSource::Cache));
        }
        let Some((memory, response)) = self.ask().await else {
            guard.publish(FetchState::Unshared);
            return None;
        };
        Some((Slice::Arriving(self.fill(guard, memory, response).await?), SliceSource::Origin))
    }

    fn may_ask(&self) -> bool {
        !self.request.is_signed && self.request.may_store(&self.entry.head)
    }

    /// The origin's response, if it begins with the slice and may be stored for all clients.
    async fn ask(&self) -> Option<(OwnedSemaphorePermit, OriginResponse)> {
        let (proxy, request) = (&self.proxy, &self.request);
        if !self.may_ask() {
            return None;
        }
        // Before the origin is asked, because its response would be useless without it.
        let memory = self.memory().await?;
        let fallback = self.fallback();
        let response = fallback.ask_for(&self.bytes, Via::Owner).await.ok()?;
        let (status, bytes) = (response.head.status, fallback.bytes_in(&response));
        self.was_sent.store(status.is_success(), Ordering::Relaxed);
        if status == StatusCode::PARTIAL_CONTENT
            && bytes.as_ref().is_some_and(|bytes| bytes.start == self.bytes.start)
        {
            return response.may_extend(request, &self.entry.head).then_some((memory, response));
        }
        if bytes.is_some() {
            proxy.hints.note(request.key(), Hint::KeepRange);
        }
        // The origin has another version or sends no slices any more, so the stored ones can never be completed.
        if status.is_success() || matches!(status.as_u16(), 404 | 410 | 416) {
            proxy.invalidate_stale(request).await;
        }
        None
    }

    async fn fill(
        &self,
        guard: LeaderGuard,
        memory: OwnedSemaphorePermit,
        response: OriginResponse,
    ) -> Option<Arc<SharedBody>> {
        let len = self.bytes.end - self.bytes.start;
        guard.learn_tags(&self.entry.head);
        let writer = match self.proxy.store.begin_slice(&self.key, &self.entry.head, len).await {
            Ok(writer) => writer,
            Err(error) => {
                tracing::debug!(key = self.key, %error, "a slice cannot be stored");
                guard.publish(FetchState::Unshared);
                return None;
            }
        };
        let writer =
            BodyWriter::new(guard, self.fallback(), Some(len), (writer, self.key.clone()), memory);
        let body = writer.start_slice(response, self.bytes.start);
        if self.request.hasher(self.entry.head.headers(), Some(self.entry.len())).is_some() {
            let (proxy, request, entry) =
                (self.proxy.clone(), self.request.clone(), self.entry.clone());
            let (body, next) = (body.clone(), self.bytes.end);
            self.proxy.background.spawn(async move {
                if body.is_stored().await {
                    drop(body);
                    check_if_complete(&proxy, &request, &entry, next).await;
                }
            });
        }
        Some(body)
    }

    fn fallback(&self) -> Fallback {
        Fallback::new(&self.proxy, &self.request, self.entry.head.clone(), Some(self.entry.len()))
    }
}
