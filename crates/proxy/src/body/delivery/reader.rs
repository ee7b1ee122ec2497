//! Reads a range of a body for one client, and switches to another source when one is lost.
use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use crc_fast::Digest;
use futures_util::future::BoxFuture;
use straightway_arrival::{Next, Reader as SharedReader};
use straightway_cache::{CacheError, Object};
use straightway_caching::Stored;
use tokio::time::{Instant, timeout};

use super::way::BodyReadMode;
use crate::body::fallback::{OnOutage, OriginFallback};
use crate::body::fill::error::SliceError;
use crate::body::fill::reader::{OpenSlice, SliceReader, SliceSource};
use crate::body::origin_stream::OriginStream;
use crate::body::progress::{BodyProgress, new_checksum, new_integrity_checksum};
use crate::body::service::BodyService;
use crate::logged::LoggedResult as _;
use crate::request::ProxyRequest;
use crate::shared::sharing::CachedBody;
use crate::shared::transfer::fill_table::DigestCheck;
use crate::shared::transfer::shared_body::SharedBody;
use crate::store::stored_response::StoredResponse;
use crate::upstream::OriginError;

/// How long slower clients may delay a client that shares an uncached download with them. After this time, the fast client stops waiting
/// for them, or tries an origin request of its own.
const SLOW_READER_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a reader that is held up by slower readers waits before it retries switching to its own origin request.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Reads a range of a response body for one client. The source may change between the cache, a shared download and the origin, but all
/// bytes belong to the same version of the body.
pub(crate) struct DeliveryReader {
    fallback: OriginFallback,
    /// The body in the cache or in flight. `None` if the body is stored in slices, or the reader has switched to the origin.
    cached_body: Option<CachedBody>,
    source: DeliverySource,
    /// Set while the bytes come from slices.
    slices: Option<Box<SliceReader>>,
    /// The offset in the current object up to which the cache was asked to read ahead.
    read_ahead_end: u64,
    progress: BodyProgress,
    /// Whether the checksum of the bytes already sent must still be computed before resuming from the origin. Without a reliable `ETag` or
    /// date, only that checksum shows whether the new response has the same content.
    lacks_checksum: bool,
    /// Whether the reader delivers a whole body whose digest is known. The reader need not check that digest while it reads from the cache
    /// or a shared download, because those sources check it. If it switches to its own origin request, it must hash the body itself, from
    /// the first byte.
    has_digest: bool,
    /// Whether this node has promised the client, another cluster member, that the bytes are verified. That member stores them as verified.
    /// If the reader falls back to the origin, it must therefore check the digest of the origin's bytes.
    pub(crate) promised_verified: bool,
}

/// Where the next bytes come from. `base` is the offset of the source's first byte in the whole body.
enum DeliverySource {
    None,
    /// An object in the cache. `stays` is set after a failed attempt to switch to the origin. It makes the reader keep using the object,
    /// even if the disk stalls or the cache needs the space.
    Object {
        object: Object,
        base: u64,
        stays: bool,
    },
    /// A download in progress that several readers share. `wait_left` is how long slower readers may still delay this reader. `stays` is
    /// set if the body was not committed to the cache. This reader then stays with the download, and reads the uncommitted bytes from disk.
    Shared {
        body: Arc<SharedBody>,
        reader: SharedReader,
        base: u64,
        wait_left: Duration,
        stays: bool,
    },
    /// A response from the origin. A reader never leaves this source.
    Origin(Box<OriginStream>),
}

/// The result of reading from a source.
enum ReadStep {
    Bytes(Bytes),
    /// No bytes yet, for example because the source has changed. Read again.
    Again,
    /// The source ended normally.
    End,
    /// The source has no more bytes, but the origin may have them.
    Lost,
    Failed(OriginError),
}

impl DeliveryReader {
    pub(crate) fn new(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        head: Arc<Stored>,
        body: CachedBody,
        range: Range<u64>,
    ) -> Self {
        let len = body.len();
        let fallback = OriginFallback::new(bodies, request, head, len);
        let has_digest = range == (0..len.unwrap_or(u64::MAX)) && fallback.hasher().is_some();
        let sliced_body = match &body {
            CachedBody::Stored(entry) => entry.sliced_body(),
            CachedBody::Arriving(_) | CachedBody::Striped(_) => None,
        };
        let slices = sliced_body
            .map(|sliced_body| Box::new(SliceReader::new(bodies, request, sliced_body, &range)));
        // A sliced body is read through `slices`, so drop `body` to unpin the object that stores its headers.
        let cached_body = slices.is_none().then_some(body);
        Self {
            fallback,
            cached_body,
            source: DeliverySource::None,
            slices,
            read_ahead_end: 0,
            progress: BodyProgress::new(range),
            lacks_checksum: false,
            promised_verified: false,
            has_digest,
        }
    }

    /// Creates a reader for `range` of a stored response, skipping the first `sent_bytes` bytes, which the client already has.
    pub(crate) fn resume_stored(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        object: Object,
        range: Range<u64>,
        sent_bytes: u64,
    ) -> Option<Self> {
        let entry = StoredResponse::from_object(object)?;
        let lacks_checksum = sent_bytes > 0 && !request.trusts_validator(&entry.head);
        let mut reader =
            Self::new(bodies, request, entry.head.clone(), CachedBody::Stored(entry), range);
        reader.lacks_checksum = lacks_checksum;
        reader.progress.remaining.start += sent_bytes;
        if sent_bytes == 0 {
            reader.start_checksum();
        }
        Some(reader)
    }

    /// Makes this reader start with `body`, a download in progress that several clients share. `reader` is this client's position in that
    /// download.
    pub(crate) fn with_shared_source(self, body: Arc<SharedBody>, reader: SharedReader) -> Self {
        Self { source: DeliverySource::shared(body, reader, 0), ..self }
    }

    /// Starts a checksum of the bytes sent to the client, if one is needed. When the reader later resumes from the origin, the checksum
    /// proves that the new response begins with the same bytes. It is needed if the bytes are not verified yet, or if the response has no
    /// reliable `ETag` or date. Call this before the client gets its first byte.
    pub(crate) fn start_checksum(&mut self) {
        // Unverified bytes need a checksum even if the response has a validator, because a validator cannot show that they are corrupt.
        if self.has_digest && matches!(self.cached_body, Some(CachedBody::Arriving(_)))
            || self.slices.as_ref().is_some_and(|slices| slices.awaits_digest())
        {
            self.progress.start_checksum(new_integrity_checksum);
        } else if !self.fallback.request.trusts_validator(&self.fallback.head) {
            self.progress.start_checksum(new_checksum);
        }
    }

    /// Opens the first slice that the range needs, for a body that is cached in slices. Returns where the range will be read from, such as
    /// the cache or the origin. Set `is_confirmed` if the origin has already confirmed this version of the body during the current request.
    pub(crate) fn open_first_slice(
        &mut self,
        is_confirmed: bool,
    ) -> BoxFuture<'_, Result<SliceSource, SliceError>> {
        Box::pin(async move {
            let Some(slices) = &mut self.slices else { return Ok(SliceSource::Cache) };
            let source = slices.prepare(&self.progress.remaining, is_confirmed).await?;
            if source == SliceSource::PassThrough {
                self.resume(OnOutage::GiveUp).await.map_err(Box::new)?;
            } else {
                self.open().await?;
            }
            Ok(source)
        })
    }

    /// The next bytes, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, OriginError> {
        while self.progress.remaining() > 0 {
            if let DeliverySource::Origin(stream) = &mut self.source {
                return stream.next().await;
            }
            // Box the futures of rare steps, so that their state does not enlarge the future of every response.
            let step = match self.step().await {
                ReadStep::Bytes(last_chunk)
                    if self.slices.is_some()
                        && last_chunk.len() as u64 == self.progress.remaining() =>
                {
                    Box::pin(self.wait_for_digest_check(last_chunk)).await
                }
                step => step,
            };
            match step {
                ReadStep::Bytes(bytes) => {
                    if let Some(slices) = &self.slices
                        && slices.may_be_last_chunk(self.progress.remaining.start, bytes.len())
                        && Box::pin(slices.completes_corrupt_body()).await
                    {
                        return Err(OriginError::WrongDigest);
                    }
                    self.progress.advance(&bytes);
                    return Ok(Some(bytes));
                }
                ReadStep::Again => {}
                ReadStep::End if !self.progress.has_known_end() => break,
                // A slice has ended. Clear the source, so that the next step opens the next slice.
                ReadStep::End => self.source = DeliverySource::None,
                ReadStep::Lost => Box::pin(self.fall_back_to_origin()).await?,
                ReadStep::Failed(error) => return Err(error),
            }
        }
        Ok(None)
    }

    async fn fall_back_to_origin(&mut self) -> Result<(), OriginError> {
        if std::mem::take(&mut self.lacks_checksum) {
            self.progress.checksum = self
                .checksum_of_stored()
                .await
                .ok_or_log("the bytes already sent cannot be read again")
                .flatten();
        }
        // Release the old sources first, so that a slow origin neither keeps the object pinned nor holds up a shared transfer.
        self.source = DeliverySource::None;
        self.cached_body = None;
        self.slices = None;
        let key = self.fallback.request.key();
        let at = self.progress.remaining.start;
        tracing::debug!(key, at, "a response goes on from the origin");
        self.resume(OnOutage::Wait).await
    }

    /// Holds back `last_chunk`, the final bytes of the range, until any pending digest check of the body ends. Fails on a mismatch.
    async fn wait_for_digest_check(&mut self, last_chunk: Bytes) -> ReadStep {
        let Some(slices) = &self.slices else { return ReadStep::Bytes(last_chunk) };
        let delivered_checksum = || {
            let mut checksum = self.progress.checksum.clone()?;
            checksum.update(&last_chunk);
            Some(checksum.finalize())
        };
        match slices.wait_for_digest_check(self.progress.start).await {
            None => ReadStep::Bytes(last_chunk),
            Some(DigestCheck::Matched(checksum)) if delivered_checksum() == Some(checksum) => {
                ReadStep::Bytes(last_chunk)
            }
            Some(DigestCheck::Mismatched) => ReadStep::Failed(OriginError::WrongDigest),
            // The check did not confirm the delivered bytes. Fall back to the origin, whose body is then hashed and compared with them.
            Some(_) => ReadStep::Lost,
        }
    }

    /// Computes the checksum of the bytes already sent by rereading them from the cache. Returns `None` if the source is not stored.
    async fn checksum_of_stored(&self) -> Result<Option<Box<Digest>>, CacheError> {
        let DeliverySource::Object { object, .. } = &self.source else { return Ok(None) };
        let mut checksum = Box::new(new_checksum());
        let mut offset = self.progress.start;
        while offset < self.progress.remaining.start {
            let read = || BodyReadMode::Copied.read(object, offset..self.progress.remaining.start);
            let bytes = self.fallback.bodies.with_disk_timeout(read).await?;
            checksum.update(&bytes);
            offset += bytes.len() as u64;
        }
        Ok(Some(checksum))
    }

    /// Switches the reader to a new origin response at the current offset. Keeps the current source if that fails.
    async fn resume(&mut self, on_outage: OnOutage) -> Result<(), OriginError> {
        let request = &self.fallback.request;
        if request.needs_verified
            || request.is_delegated
            || self.promised_verified && !self.has_digest
        {
            return Err(OriginError::Replaced);
        }
        let fallback = self.fallback.clone();
        let progress = self.progress.clone();
        let hasher = fallback.hasher().filter(|_| self.has_digest);
        let stream = OriginStream::resume_from(fallback, progress, hasher, on_outage).await?;
        self.source = DeliverySource::Origin(Box::new(stream));
        self.cached_body = None;
        self.slices = None;
        Ok(())
    }

    /// Sets `source` to the cached object or running download that has the next byte.
    async fn open(&mut self) -> Result<(), SliceError> {
        let (slice, base) = match (&mut self.slices, &self.cached_body) {
            (Some(slices), _) => slices.open(self.progress.remaining.start).await?,
            (None, Some(CachedBody::Arriving(body))) => (OpenSlice::Arriving(body.clone()), 0),
            (None, Some(CachedBody::Stored(entry))) => (OpenSlice::Stored(entry.object.clone()), 0),
            (None, None | Some(CachedBody::Striped(_))) => return Err(SliceError::Missing),
        };
        self.read_ahead_end = 0;
        self.source = match slice {
            OpenSlice::Stored(object) => DeliverySource::Object { object, base, stays: false },
            OpenSlice::Arriving(body) => {
                let reader = body.reader(
                    self.progress.remaining.start - base,
                    body.len.map(|len| len.min(self.progress.remaining.end - base)),
                );
                DeliverySource::shared(body, reader, base)
            }
        };
        Ok(())
    }

    async fn step(&mut self) -> ReadStep {
        // A request for verified bytes fails rather than falling back to the origin, because its caller has other sources.
        let needs_verified = self.fallback.request.needs_verified;
        match &mut self.source {
            DeliverySource::Object { object, .. } if needs_verified && object.is_revoked() => {
                ReadStep::Lost
            }
            DeliverySource::None => {
                let opened = Box::pin(self.open()).await.ok_or_log("a reader has lost its source");
                opened.map_or(ReadStep::Lost, |()| ReadStep::Again)
            }
            DeliverySource::Object { object, stays: stays @ false, .. } if object.is_revoked() => {
                *stays = true;
                drop(Box::pin(self.resume(OnOutage::GiveUp)).await);
                ReadStep::Again
            }
            DeliverySource::Object { object, base, stays } => {
                let range = self.progress.remaining.start - *base
                    ..object.len().min(self.progress.remaining.end - *base);
                if range.is_empty() {
                    return ReadStep::End;
                }
                let read_mode = BodyReadMode::choose(
                    object,
                    &self.fallback.request,
                    self.progress.checksum.is_some(),
                );
                let ready_chunk = read_mode.try_read(object, &range);
                let end = match &ready_chunk {
                    Some(bytes) => range.start + bytes.len() as u64,
                    None => object.window_at(range.start).end,
                };
                let remaining = end.min(range.end)..range.end;
                let old_read_ahead_end = self.read_ahead_end;
                self.read_ahead_end =
                    object.read_ahead(&remaining, old_read_ahead_end, ready_chunk.is_none());
                if old_read_ahead_end < object.len()
                    && self.read_ahead_end == object.len()
                    && let Some(next) = self.slices.as_ref().and_then(|slices| slices.next_stored())
                {
                    next.read_ahead(&(0..next.len()), 0, ready_chunk.is_none());
                }
                if let Some(bytes) = ready_chunk {
                    return ReadStep::Bytes(bytes);
                }
                let read = || read_mode.read(object, range);
                let read = if *stays {
                    Box::pin(read()).await
                } else {
                    Box::pin(self.fallback.bodies.with_disk_timeout(read)).await
                };
                if matches!(read, Err(CacheError::Stalled))
                    && !needs_verified
                    && !std::mem::replace(stays, true)
                {
                    // The disk has stalled, so try the origin. If that fails, keep waiting for the disk, because the stored bytes are
                    // intact.
                    drop(Box::pin(self.resume(OnOutage::Wait)).await);
                    return ReadStep::Again;
                }
                read.map_or(ReadStep::Lost, ReadStep::Bytes)
            }
            DeliverySource::Shared { body, reader, base, wait_left, stays } => {
                let Some(next) = read_shared(reader, wait_left).await else {
                    if self.fallback.request.trusts_validator(&body.head) {
                        reader.overtake();
                        *wait_left = SLOW_READER_TIMEOUT;
                    } else {
                        // Do not overtake the slower readers, because without a safe validator they might be unable to resume. Switch this
                        // reader to its own origin request if the origin sends the same bytes again. Otherwise keep to their pace.
                        *wait_left = RETRY_DELAY;
                        Box::pin(self.try_leave_shared_body()).await;
                    }
                    return ReadStep::Again;
                };
                if let Next::Bytes(bytes) = next {
                    return ReadStep::Bytes(bytes);
                }
                if matches!(next, Next::End) {
                    return ReadStep::End;
                }
                if body.is_invalid() {
                    return ReadStep::Failed(OriginError::ResponseRejected(
                        "the shared transfer was ended".into(),
                    ));
                }
                if let Some(object) = Box::pin(body.open_when_stored())
                    .await
                    .ok_or_log("a body that was just stored cannot be opened")
                    .flatten()
                {
                    if self.has_digest && self.slices.is_none() {
                        self.progress.checksum = None;
                    }
                    self.source = DeliverySource::Object { object, base: *base, stays: false };
                } else if std::mem::replace(stays, true) || !reader.stay() {
                    return ReadStep::Lost;
                }
                ReadStep::Again
            }
            DeliverySource::Origin(_) => ReadStep::Again,
        }
    }

    /// Tries to continue with a separate origin request. If the origin's file has changed, stays with the shared body until its end.
    async fn try_leave_shared_body(&mut self) {
        let resumed = Box::pin(self.resume(OnOutage::GiveUp)).await;
        if let (Err(OriginError::Replaced), DeliverySource::Shared { wait_left, .. }) =
            (resumed, &mut self.source)
        {
            *wait_left = Duration::MAX;
        }
    }
}

impl DeliverySource {
    fn shared(body: Arc<SharedBody>, reader: SharedReader, base: u64) -> Self {
        Self::Shared { body, reader, base, wait_left: SLOW_READER_TIMEOUT, stays: false }
    }
}

/// Reads the next bytes of a shared body. `None` if waiting for slower readers has used up `wait_left`.
async fn read_shared(reader: &mut SharedReader, wait_left: &mut Duration) -> Option<Next> {
    let read_until_blocked = poll_fn(|cx| match reader.poll_next(cx) {
        Poll::Pending if reader.is_held_back() => Poll::Ready(None),
        next => next.map(Some),
    });
    if let Some(next) = read_until_blocked.await {
        return Some(next);
    }
    let started_at = Instant::now();
    let next = Box::pin(timeout(*wait_left, poll_fn(|cx| reader.poll_next(cx)))).await;
    *wait_left = wait_left.saturating_sub(started_at.elapsed());
    next.ok()
}
