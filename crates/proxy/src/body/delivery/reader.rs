//! One client's way through a range of a body, from source to source.
use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use crc_fast::Digest;
use http::header::{CONTENT_RANGE, ETAG, LAST_MODIFIED};
use http::{Method, StatusCode, response};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use straightway_arrival::{Next, Reader as SharedReader};
use straightway_buffer::Reason;
use straightway_cache::{CacheError, Object};
use straightway_caching::{ContentRange, Stored, Times};
use straightway_mirrors::Hasher;
use tokio::time::{Instant, timeout};

use crate::body::fallback::{Continuation, Fallback};
use crate::body::fill::reader::{OpenSlice, SliceReader, SliceSource};
use crate::body::service::BodyService;
use crate::request::ProxyRequest;
use crate::shared::sharing::CachedBody;
use crate::shared::transfer::fill_table::DigestCheck;
use crate::shared::transfer::shared_body::SharedBody;
use crate::store::stored_response::StoredResponse;
use crate::store::timed::DISK_TIMEOUT;
use crate::upstream::{OriginBody, OriginError};

/// Bytes that are copied at a time where they have to be.
const COPY_BYTES: u64 = 64 * 1024;
/// Equal bytes that show two responses to be the same, although they have no validator and their fields differ.
const MIN_COMPARED_BYTES: u64 = 1024;
/// How long in all a reader lets slower ones hold back a body that is not stored.
const PATIENCE: Duration = Duration::from_millis(250);
/// The same, after the origin was unavailable when the reader wanted to leave.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// Reads a range of one version of a response.
pub(crate) struct DeliveryReader {
    bodies: Arc<BodyService>,
    request: Arc<ProxyRequest>,
    /// `None`: the response is for this client alone, and cannot be resumed.
    fallback: Option<Fallback>,
    /// The body in the cache or in flight. `None`: it lies in slices, or only the origin has the rest.
    cached: Option<CachedBody>,
    source: Source,
    /// Set while the bytes come from slices.
    slices: Option<Box<SliceReader>>,
    /// The offset in the current object up to which the cache was asked to read ahead.
    read_ahead: u64,
    /// The offset of the client's first byte.
    start: u64,
    /// The bytes that are still to be read. Ends with [`u64::MAX`] if the length is unknown.
    rest: Range<u64>,
    /// Of all bytes so far, if no validator can tell whether another response of the origin continues them.
    checksum: Option<Box<Digest>>,
    /// Whether the client got its first bytes straight from the cache, and a checksum of them would be needed to resume.
    lacks_checksum: bool,
    verifier: Verifier,
    /// The last bytes so far of a body that the reader hashes and that has no length. They may be its end.
    withheld: Option<Bytes>,
}

/// What checks the digest of a body that the reader delivers whole.
enum Verifier {
    /// No digest is promised, or the reader has only a range.
    None,
    /// The shared transfer, or the check of a stored body. A reader that has to leave them hashes the origin's body from its start.
    Source,
    /// The reader, which has hashed all bytes so far.
    Reader(Box<Hasher>),
}

/// Where the next bytes come from. `base` is the offset of the source's first byte in the whole body.
enum Source {
    None,
    /// `stays`: the origin cannot take over, so the reader keeps the object although the cache needs its space.
    Object {
        object: Object,
        base: u64,
        stays: bool,
    },
    /// `patience` is the time for which slower readers may still hold this one back. `stays`: it reads what was written of an unstored body.
    Shared {
        body: Arc<SharedBody>,
        reader: SharedReader,
        base: u64,
        patience: Duration,
        stays: bool,
    },
    /// `unread` are bytes that were read from `body` together with skipped ones. `owner` is the member that sends it.
    Origin {
        body: OriginBody,
        unread: Bytes,
        owner: Option<u64>,
    },
}

/// The result of reading from a source.
enum ReadStep {
    Bytes(Bytes),
    /// The source has changed, or has skipped bytes.
    Again,
    /// The source has ended as it should.
    End,
    Lost(Option<OriginError>),
}

impl DeliveryReader {
    pub(crate) fn new(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        head: Arc<Stored>,
        body: CachedBody,
        range: Range<u64>,
    ) -> Self {
        let len = match &body {
            CachedBody::Stored(entry) => Some(entry.len()),
            CachedBody::Arriving(body) => body.len,
        };
        let is_verified =
            range == (0..len.unwrap_or(u64::MAX)) && request.hasher(head.headers(), len).is_some();
        let verifier = if is_verified { Verifier::Source } else { Verifier::None };
        let fallback = Some(Fallback::new(bodies, request, head, len));
        let sliced = match &body {
            CachedBody::Stored(entry) => entry.sliced(),
            CachedBody::Arriving(_) => None,
        };
        let slices =
            sliced.map(|sliced| Box::new(SliceReader::new(bodies, request, sliced, &range)));
        // The head of a sliced body need not stay pinned.
        let cached = slices.is_none().then_some(body);
        Self { fallback, cached, slices, verifier, ..Self::of(bodies, request, range) }
    }

    fn of(bodies: &Arc<BodyService>, request: &Arc<ProxyRequest>, rest: Range<u64>) -> Self {
        let (bodies, request, start) = (bodies.clone(), request.clone(), rest.start);
        Self {
            bodies,
            request,
            fallback: None,
            cached: None,
            source: Source::None,
            slices: None,
            read_ahead: 0,
            start,
            rest,
            checksum: None,
            lacks_checksum: false,
            verifier: Verifier::None,
            withheld: None,
        }
    }

    /// Reads a response that is for this client alone.
    pub(crate) fn passing(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        head: &response::Parts,
        times: Times,
        body: OriginBody,
        owner: Option<u64>,
    ) -> Self {
        let own_len = body.size_hint().exact();
        let part =
            head.headers.get(CONTENT_RANGE).and_then(|range| ContentRange::parse(range.as_bytes()));
        let part = part.filter(|_| head.status == StatusCode::PARTIAL_CONTENT);
        let start = part.map_or(0, |part| part.bytes().start);
        let end =
            own_len.map(|len| start.saturating_add(len)).or(part.map(|part| part.bytes().end));
        let mut reader = Self::of(bodies, request, start..end.unwrap_or(u64::MAX));
        if part.map_or(head.status == StatusCode::OK, |part| part.is_complete())
            && let Some(hasher) = request.hasher(&head.headers, end)
        {
            reader.verifier = Verifier::Reader(hasher);
        }
        let is_file = request.method == Method::GET
            && (head.status == StatusCode::OK || part.is_some())
            && head.extensions.get::<crate::origin::response::HadBody>().is_none()
            && (owner.is_some()
                || head.headers.contains_key(ETAG)
                || head.headers.contains_key(LAST_MODIFIED));
        if is_file {
            let version = Stored::restore(
                request.policy(),
                StatusCode::OK,
                head.headers.clone(),
                request.sent(),
                times,
            );
            let len = part.map_or(own_len, |part| Some(part.complete_len()));
            // The failure of a member must not cut what the origin would have delivered, so a relayed body is worth a checksum.
            reader.fallback = (version.has_safe_validator() || owner.is_some())
                .then(|| Fallback::new(bodies, request, Arc::new(version), len));
            reader.keep_checksum();
        }
        reader.source = Source::Origin { body, unread: Bytes::new(), owner };
        reader
    }

    /// Reads a range of a stored response, of which the client has the first `sent` bytes.
    pub(crate) fn continuing(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        object: Object,
        range: Range<u64>,
        sent: u64,
    ) -> Option<Self> {
        let entry = StoredResponse::of(object)?;
        let lacks_checksum = sent > 0 && !entry.head.has_safe_validator();
        let mut reader =
            Self::new(bodies, request, entry.head.clone(), CachedBody::Stored(entry), range);
        reader.lacks_checksum = lacks_checksum;
        reader.rest.start += sent;
        if sent == 0 {
            reader.keep_checksum();
        }
        Some(reader)
    }

    /// Begins at this place in a body that arrives.
    pub(crate) fn reading(self, body: Arc<SharedBody>, reader: SharedReader) -> Self {
        Self { source: Source::shared(body, reader, 0), ..self }
    }

    /// Lets the reader go on with a new response of the origin that begins with the same bytes. The client must have no others.
    pub(crate) fn keep_checksum(&mut self) {
        // A validator does not tell whether the bytes that a transfer has not verified yet are right.
        let is_unverified = matches!(
            (&self.verifier, &self.cached),
            (Verifier::Source, Some(CachedBody::Arriving(_)))
        );
        if is_unverified
            || self.slices.as_ref().is_some_and(|slices| slices.awaits_digest())
            || self.fallback.as_ref().is_some_and(|fallback| !fallback.head.has_safe_validator())
        {
            self.checksum = Some(new_checksum());
        }
    }

    /// Opens the first slice, if the body lies in slices. Returns where the range comes from, or `None` if it cannot be had.
    /// `has_asked`: the origin has named this version in its response to this very request.
    pub(crate) async fn open_first(&mut self, has_asked: bool) -> Option<SliceSource> {
        let Some(slices) = &mut self.slices else { return Some(SliceSource::Cache) };
        let source = slices.prepare(&self.rest, has_asked).await?;
        if source == SliceSource::Passed {
            self.resume(false).await.ok()?;
        } else {
            self.open().await?;
        }
        Some(source)
    }

    /// The next bytes, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, OriginError> {
        while !self.rest.is_empty() {
            let step = match self.step().await {
                ReadStep::Bytes(last)
                    if self.slices.is_some()
                        && last.len() as u64 == self.rest.end - self.rest.start =>
                {
                    Box::pin(self.await_verdict(last)).await
                }
                step => step,
            };
            let lost = match step {
                ReadStep::Bytes(bytes) => {
                    self.rest.start += bytes.len() as u64;
                    if let Some(checksum) = &mut self.checksum {
                        checksum.update(&bytes);
                    }
                    if let Verifier::Reader(hasher) = &mut self.verifier {
                        hasher.update(&bytes);
                        if self.rest.is_empty() {
                            self.verify()?;
                        } else if self.rest.end == u64::MAX {
                            match self.withheld.replace(bytes) {
                                Some(earlier) => return Ok(Some(earlier)),
                                None => continue,
                            }
                        }
                    }
                    let Some(earlier) = self.withheld.take() else { return Ok(Some(bytes)) };
                    // The length has become known meanwhile.
                    return Ok(Some([earlier, bytes].concat().into()));
                }
                ReadStep::Again => continue,
                ReadStep::End if self.rest.end == u64::MAX => break,
                ReadStep::Lost(Some(error)) if error.is_final() => return Err(error),
                // The end of a slice, or of a range that the origin has shortened.
                ReadStep::End => {
                    self.source = Source::None;
                    continue;
                }
                ReadStep::Lost(error) => error,
            };
            if std::mem::take(&mut self.lacks_checksum) {
                self.checksum = Box::pin(self.checksum_of_stored()).await;
            }
            // The object is unpinned and the shared transfer goes on, however long the origin takes.
            (self.source, self.cached, self.slices) = (Source::None, None, None);
            tracing::debug!(
                key = self.request.key(),
                at = self.rest.start,
                ?lost,
                "a response goes on from the origin"
            );
            // Boxed, as are all rare steps, so that each response does not carry their state.
            Box::pin(self.resume(true)).await.map_err(|error| lost.unwrap_or(error))?;
        }
        self.verify()?;
        Ok(self.withheld.take())
    }

    /// Passes on the last bytes of a range of slices, unless the fill finds that the body does not have its digest.
    async fn await_verdict(&mut self, last: Bytes) -> ReadStep {
        let Some(slices) = &self.slices else { return ReadStep::Bytes(last) };
        let own = || {
            let mut checksum = self.checksum.clone()?;
            checksum.update(&last);
            Some(checksum.finalize())
        };
        match slices.verdict().await {
            None => ReadStep::Bytes(last),
            Some(DigestCheck::Right(checksum)) if own() == Some(checksum) => ReadStep::Bytes(last),
            Some(DigestCheck::Wrong) => ReadStep::Lost(Some(OriginError::WrongDigest)),
            // The origin's body is hashed instead, and compared with what the client has.
            Some(_) => ReadStep::Lost(None),
        }
    }

    /// After the last byte: fails if the reader has hashed a body that does not have its digest.
    fn verify(&mut self) -> Result<(), OriginError> {
        match std::mem::replace(&mut self.verifier, Verifier::None) {
            Verifier::Reader(hasher) if !hasher.matches() => {
                Err(self.bodies.note_wrong_digest(&self.request))
            }
            _ => Ok(()),
        }
    }

    /// Reads the bytes that the client has from the cache again, for their checksum. `None`: they cannot be read either.
    async fn checksum_of_stored(&self) -> Option<Box<Digest>> {
        let Source::Object { object, .. } = &self.source else { return None };
        let (mut checksum, mut at) = (new_checksum(), self.start);
        while at < self.rest.start {
            let read = || read_object(object, at..self.rest.start, false);
            let bytes = self.bodies.store.disk_watch().limit(DISK_TIMEOUT, read).await.ok()?;
            checksum.update(&bytes);
            at += bytes.len() as u64;
        }
        Some(checksum)
    }

    /// Goes on from the origin. The current source is kept until the origin has reached the same byte of the same version.
    async fn resume(&mut self, is_patient: bool) -> Result<(), OriginError> {
        let fallback = self.fallback.as_mut().ok_or(OriginError::Replaced)?;
        let rehashes = matches!(self.verifier, Verifier::Source);
        let from = match (fallback.head.has_safe_validator(), &self.checksum) {
            _ if rehashes => self.start,
            (true, _) => self.rest.start,
            (false, Some(_)) => self.start,
            (false, None) => return Err(OriginError::Replaced),
        };
        let (body, unread, hasher) = loop {
            let Continuation { mut body, start, has_same_head, .. } =
                fallback.resume(from..self.rest.end, self.rest.start, is_patient).await?;
            // The client has the old head, which must not get the body of another version.
            if !has_same_head && self.rest.start - from < MIN_COMPARED_BYTES {
                return Err(OriginError::Replaced);
            }
            // The fallback limits the attempts at one offset.
            let hasher = self.request.hasher(fallback.head.headers(), fallback.complete_len());
            let mut hasher = hasher.filter(|_| rehashes);
            let Some((unread, skipped)) =
                skip(&mut body, start, from..self.rest.start, hasher.as_deref_mut()).await
            else {
                continue;
            };
            // Without a checksum, the client's bytes came from a body that was verified.
            if from < self.rest.start
                && self.checksum.as_ref().is_some_and(|own| own.finalize() != skipped)
            {
                return Err(OriginError::Replaced);
            }
            break (body, unread, hasher);
        };
        if let Some(hasher) = hasher {
            self.verifier = Verifier::Reader(hasher);
        }
        self.rest.end = self.rest.end.min(fallback.complete_len().unwrap_or(u64::MAX));
        (self.source, self.cached) = (Source::Origin { body, unread, owner: None }, None);
        self.slices = None;
        Ok(())
    }

    /// Finds the source of the next byte in the cache or in flight.
    async fn open(&mut self) -> Option<()> {
        let (slice, base) = match (&mut self.slices, &self.cached) {
            (Some(slices), _) => slices.open(self.rest.start).await?,
            (None, Some(CachedBody::Arriving(body))) => (OpenSlice::Arriving(body.clone()), 0),
            (None, Some(CachedBody::Stored(entry))) => (OpenSlice::Stored(entry.object.clone()), 0),
            (None, None) => return None,
        };
        self.read_ahead = 0;
        self.source = match slice {
            OpenSlice::Stored(object) => Source::Object { object, base, stays: false },
            OpenSlice::Arriving(body) => {
                let reader = body.reader(
                    self.rest.start - base,
                    body.len.map(|len| len.min(self.rest.end - base)),
                );
                Source::shared(body, reader, base)
            }
        };
        Some(())
    }

    async fn step(&mut self) -> ReadStep {
        match &mut self.source {
            Source::None => {
                Box::pin(self.open()).await.map_or(ReadStep::Lost(None), |()| ReadStep::Again)
            }
            Source::Object { object, stays: stays @ false, .. } if object.is_revoked() => {
                *stays = true;
                drop(Box::pin(self.resume(false)).await);
                ReadStep::Again
            }
            Source::Object { object, base, stays } => {
                let wanted = self.rest.start - *base..object.len().min(self.rest.end - *base);
                if wanted.is_empty() {
                    return ReadStep::End;
                }
                // A checksum would read the mapping on this thread, which must not wait for the disk.
                let takes_mapped = self.request.client.takes_mapped
                    && self.checksum.is_none()
                    && !matches!(self.verifier, Verifier::Reader(_));
                let window = wanted.start..wanted.end.min(object.window_at(wanted.start).end);
                let is_cold = !takes_mapped || !object.is_ready(window.clone());
                self.read_ahead =
                    object.read_ahead(&(window.end..wanted.end), self.read_ahead, is_cold);
                if let Some(bytes) = object.slice(window).filter(|_| !is_cold) {
                    return ReadStep::Bytes(bytes);
                }
                let read = || read_object(object, wanted, takes_mapped);
                let read = if *stays {
                    Box::pin(read()).await
                } else {
                    Box::pin(self.bodies.store.disk_watch().limit(DISK_TIMEOUT, read)).await
                };
                if matches!(read, Err(CacheError::Stalled)) && !std::mem::replace(stays, true) {
                    // The bytes are intact. If the origin cannot send them, they are worth the wait.
                    drop(Box::pin(self.resume(true)).await);
                    return ReadStep::Again;
                }
                read.map_or(ReadStep::Lost(None), ReadStep::Bytes)
            }
            Source::Shared { body, reader, base, patience, stays } => {
                let Some(next) = read_shared(reader, patience).await else {
                    if body.head.has_safe_validator() {
                        reader.overtake();
                        *patience = PATIENCE;
                    } else {
                        // The slower readers might never get these bytes again. So this one leaves if the origin repeats them, and
                        // otherwise keeps their pace.
                        *patience = RETRY_PAUSE;
                        let resumed = Box::pin(self.resume(false)).await;
                        if let (Err(OriginError::Replaced), Source::Shared { patience, .. }) =
                            (resumed, &mut self.source)
                        {
                            *patience = Duration::MAX;
                        }
                    }
                    return ReadStep::Again;
                };
                if let Next::Bytes(bytes) = next {
                    return ReadStep::Bytes(bytes);
                }
                if matches!(next, Next::End) {
                    return ReadStep::End;
                }
                if body.is_refused() {
                    return ReadStep::Lost(Some(OriginError::Refused(
                        "the shared transfer was ended".into(),
                    )));
                }
                if let Some(object) = Box::pin(body.object()).await {
                    if matches!(self.verifier, Verifier::Source) && self.slices.is_none() {
                        self.checksum = None;
                    }
                    self.source = Source::Object { object, base: *base, stays: false };
                } else if std::mem::replace(stays, true) || !reader.stay() {
                    return ReadStep::Lost(None);
                }
                ReadStep::Again
            }
            Source::Origin { body, unread, owner } => {
                let mut bytes = std::mem::take(unread);
                if bytes.is_empty() {
                    let frame = async { body.frame().await.transpose() };
                    bytes =
                        match self.bodies.origins.while_owner(&self.request, *owner, frame).await {
                            // Trailers are not sent on.
                            Ok(Some(frame)) => frame.into_data().unwrap_or_default(),
                            Ok(None) => return ReadStep::End,
                            Err(error) => return ReadStep::Lost(Some(error)),
                        };
                }
                bytes.truncate(
                    usize::try_from(self.rest.end - self.rest.start).unwrap_or(usize::MAX),
                );
                if bytes.is_empty() { ReadStep::Again } else { ReadStep::Bytes(bytes) }
            }
        }
    }
}

impl Source {
    fn shared(body: Arc<SharedBody>, reader: SharedReader, base: u64) -> Self {
        Self::Shared { body, reader, base, patience: PATIENCE, stays: false }
    }
}

fn new_checksum() -> Box<Digest> {
    Box::new(crate::body::fill::reader::new_checksum())
}

/// Reads a body that begins at offset `at` up to the end of `known`. Returns the bytes that were read beyond it, and the checksum of
/// `known`, which `hasher` gets too. `None`: the body ends before.
async fn skip(
    body: &mut OriginBody,
    mut at: u64,
    known: Range<u64>,
    mut hasher: Option<&mut Hasher>,
) -> Option<(Bytes, u64)> {
    let (mut checksum, mut bytes) = (new_checksum(), Bytes::new());
    while at < known.end {
        bytes = body.frame().await?.ok()?.into_data().unwrap_or_default();
        let within = |offset: u64| {
            usize::try_from(offset.saturating_sub(at)).map_or(bytes.len(), |at| at.min(bytes.len()))
        };
        let (start, end) = (within(known.start), within(known.end));
        checksum.update(&bytes[start..end]);
        if let Some(hasher) = &mut hasher {
            hasher.update(&bytes[start..end]);
        }
        bytes.advance(end);
        at += end as u64;
    }
    Some((bytes, checksum.finalize()))
}

/// The next step in a shared body. `None`: slower readers have used up this one's `patience`.
async fn read_shared(reader: &mut SharedReader, patience: &mut Duration) -> Option<Next> {
    let unhindered = poll_fn(|cx| match reader.poll_next(cx) {
        Poll::Pending if reader.is_held_back() => Poll::Ready(None),
        next => next.map(Some),
    });
    if let Some(next) = unhindered.await {
        return Some(next);
    }
    let began = Instant::now();
    let next = Box::pin(timeout(*patience, poll_fn(|cx| reader.poll_next(cx)))).await;
    *patience = patience.saturating_sub(began.elapsed());
    next.ok()
}

/// The first bytes of this range of an object.
async fn read_object(
    object: &Object,
    wanted: Range<u64>,
    takes_mapped: bool,
) -> Result<Bytes, CacheError> {
    let start = wanted.start;
    let window = start..wanted.end.min(object.window_at(start).end);
    if let Some(bytes) = takes_mapped.then(|| object.slice(window.clone())).flatten() {
        return object.prepare(window).await.map(|()| bytes);
    }
    object.read(start..wanted.end.min(start + COPY_BYTES), Reason::SmallRead).await
}
