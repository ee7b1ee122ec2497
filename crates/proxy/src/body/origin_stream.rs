//! [`OriginStream`]: the bytes of one version of a body, from as many responses as it takes.
//!
//! All body bytes from an origin pass through this type, whether they are stored whole, stored in slices or sent to one client. No other
//! code resumes a response, or holds back its last bytes for a digest check.
use std::future::{pending, poll_fn};
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ETAG, LAST_MODIFIED};
use http::{Method, StatusCode, response};
use http_body::Body as _;
use straightway_arrival::BackgroundHasher;
use straightway_cache::BodyBuffer;
use straightway_caching::{Stored, Times};
use straightway_mirrors::{Digest, Hasher};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::body::fallback::{OnOutage, OriginFallback, ResumedBody};
use crate::body::progress::{BodyProgress, new_checksum};
use crate::body::service::{BodyService, log_checksum_mismatch};
use crate::body::straggler::StragglerSignal;
use crate::checksums::{ChecksumVerifier, VerifiedChecksums};
use crate::extent::{content_range_of, is_partial};
use crate::origin::response::{OriginResponse, RequestHadBody};
use crate::origin::service::FirstHop;
use crate::request::ProxyRequest;
use crate::route::traffic::RunningResponse;
use crate::upstream::{BodyReader, OriginBody, OriginError};

/// Timeout for the request that is meant to replace a slow response. The slow response is not read in the meantime.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum number of bytes to compare before an interrupted download resumes from a response with different headers. Without an `ETag` or
/// `Last-Modified`, only the content can show that the version is the same. The new response must then match at least this many bytes that
/// were already delivered.
const MIN_COMPARED_BYTES: u64 = 1024;

/// Streams a body, or a range of a body, from the origin.
///
/// An interrupted response is resumed if a validator or checksum proves that the new response has the same content. If the origin promised
/// a digest for a whole body, the last bytes are withheld until the digest matches. When the sender is a member that has verified the body,
/// its checksums replace the digest. Reading is not cancel-safe.
pub(crate) struct OriginStream {
    pub(crate) bodies: Arc<BodyService>,
    request: Arc<ProxyRequest>,
    /// Requests the remaining bytes if the response is interrupted. `None` if the response cannot be resumed.
    fallback: Option<OriginFallback>,
    /// Whether the bytes will be cached, and so must be shareable with all clients.
    is_shared: bool,
    body: BodyReader,
    /// The ID of the member that sends `body`. `None` for the origin.
    owner: Option<u64>,
    progress: BodyProgress,
    /// The number of bytes to discard from `body` before the next wanted byte.
    skip_bytes: u64,
    /// The hash of all bytes so far. `None` if no digest is promised, or it has been verified.
    hasher: Option<Box<BackgroundHasher<Hasher>>>,
    /// The SHA-256 of a body that has no verifiable digest, after its last byte.
    pub(crate) computed_digest: Option<Box<Digest>>,
    /// Checks the bytes against the sender's checksums. Set if the first response came from a member that has verified
    /// them.
    checksums: Option<Box<ChecksumVerifier>>,
    /// Whether the stream has switched to a new response whose bytes may be unverified.
    has_resumed: bool,
    /// The hasher to use if a transfer from another member fails and the stream falls back to the origin. It is unused until then, because
    /// the member's checksums verify the bytes.
    spare_hasher: Option<Box<Hasher>>,
    /// Signals that the current response is too slow and should be replaced by a new request.
    retry_signal: Option<StragglerSignal>,
    traffic: RunningResponse,
}

impl OriginStream {
    fn new(
        (bodies, request): (Arc<BodyService>, Arc<ProxyRequest>),
        body: BodyReader,
        progress: BodyProgress,
    ) -> Self {
        Self {
            traffic: RunningResponse::new(&request.route.traffic),
            bodies,
            request,
            fallback: None,
            is_shared: false,
            body,
            owner: None,
            progress,
            skip_bytes: 0,
            hasher: None,
            computed_digest: None,
            checksums: None,
            has_resumed: false,
            spare_hasher: None,
            retry_signal: None,
        }
    }

    /// Creates a stream of a whole body that will be stored.
    pub(crate) fn for_whole_body(fallback: OriginFallback, mut response: OriginResponse) -> Self {
        let hasher = fallback.hasher();
        let end = fallback.complete_len().unwrap_or(u64::MAX);
        response.checksums.take_if(|checksums| checksums.range != (0..end));
        let stream = Self::for_slices(fallback, response, 0..end);
        if stream.checksums.is_some() {
            Self { spare_hasher: hasher, ..stream }
        } else {
            Self { hasher: hasher.as_deref().map(new_background_hasher), ..stream }
        }
    }

    /// Creates a stream of a range that will be stored in slices. The response must begin with that range. The stream does not check the
    /// digest.
    pub(crate) fn for_slices(
        fallback: OriginFallback,
        response: OriginResponse,
        range: Range<u64>,
    ) -> Self {
        let context = (fallback.bodies.clone(), fallback.request.clone());
        let checksums = response.checksums.filter(|checksums| {
            checksums.range.start == range.start && checksums.range.end >= range.end
        });
        let checksums = checksums.map(|checksums| Box::new(checksums.into_verifier()));
        let stream = Self::new(context, BodyReader::new(response.body), BodyProgress::new(range));
        Self {
            fallback: Some(fallback),
            is_shared: true,
            owner: response.owner,
            checksums,
            ..stream
        }
    }

    /// Creates a stream of a response that goes to one client and is not stored.
    pub(crate) fn for_pass_through(
        bodies: &Arc<BodyService>,
        request: &Arc<ProxyRequest>,
        head: &response::Parts,
        times: Times,
        body: OriginBody,
        owner: Option<u64>,
        checksums: Option<Box<VerifiedChecksums>>,
    ) -> Self {
        let headers = &head.headers;
        let content_len = body.size_hint().exact();
        let content_range = content_range_of(head.status, headers);
        let start = content_range.map_or(0, |content_range| content_range.bytes().start);
        let end = content_len
            .map(|len| start.saturating_add(len))
            .or(content_range.map(|content_range| content_range.bytes().end));
        let progress = BodyProgress::new(start..end.unwrap_or(u64::MAX));
        let context = (bodies.clone(), request.clone());
        let body = if owner.is_some() { BodyReader::new(body) } else { BodyReader::framed(body) };
        let mut stream = Self { owner, ..Self::new(context, body, progress) };
        if matches!(head.status.as_u16(), 200 | 206) && !is_partial(head.status, headers) {
            match checksums.filter(|checksums| checksums.range == stream.progress.remaining) {
                Some(checksums) => stream.checksums = Some(Box::new(checksums.into_verifier())),
                None => {
                    stream.hasher =
                        request.hasher(headers, end).as_deref().map(new_background_hasher);
                }
            }
        }
        let is_resumable = request.method == Method::GET
            && (head.status == StatusCode::OK || content_range.is_some())
            && head.extensions.get::<RequestHadBody>().is_none()
            && (owner.is_some()
                || headers.contains_key(ETAG)
                || headers.contains_key(LAST_MODIFIED));
        if !is_resumable {
            return stream;
        }
        let stored_head = Stored::restore(
            request.policy(),
            StatusCode::OK,
            headers.clone(),
            request.origin_headers(),
            times,
        );
        if !request.trusts_validator(&stored_head) {
            // Resuming without a safe validator needs a checksum. Compute one only for a body relayed by another member, because that
            // member's failure must not abort a download that the origin would have completed.
            if owner.is_none() {
                return stream;
            }
            stream.progress.start_checksum(new_checksum);
        }
        let len =
            content_range.map_or(content_len, |content_range| Some(content_range.complete_len()));
        Self {
            fallback: Some(OriginFallback::new(bodies, request, Arc::new(stored_head), len)),
            ..stream
        }
    }

    /// Creates a stream that fetches the rest of a body from the origin, after the client got the beginning from another source. If
    /// `hasher` is given, the beginning is fetched too, so that the whole body can be hashed.
    pub(crate) async fn resume_from(
        fallback: OriginFallback,
        progress: BodyProgress,
        hasher: Option<Box<Hasher>>,
        on_outage: OnOutage,
    ) -> Result<Self, OriginError> {
        let context = (fallback.bodies.clone(), fallback.request.clone());
        let stream = Self::new(context, BodyReader::framed(OriginBody::empty()), progress);
        let mut stream = Self { fallback: Some(fallback), ..stream };
        stream.resume(hasher, on_outage).await?;
        Ok(stream)
    }

    /// Skips the bytes before `offset`.
    pub(crate) fn skip_to(&mut self, offset: u64) {
        let skipped_bytes = offset.saturating_sub(self.progress.remaining.start);
        self.skip_bytes += skipped_bytes;
        self.progress.remaining.start += skipped_bytes;
        if let Some(checksums) = self.checksums.as_mut().filter(|_| skipped_bytes > 0) {
            checksums.seek(offset);
            self.checksums.take_if(|checksums| !checksums.is_at_boundary());
        }
    }

    /// Whether all bytes so far came from a cluster member that verified the body's digest, and matched that member's checksums.
    pub(crate) fn is_verified_by_member(&self) -> bool {
        !self.has_resumed
            && self.checksums.as_ref().is_some_and(|checksums| checksums.is_at_boundary())
    }

    pub(crate) fn set_retry_signal(&mut self, signal: Arc<Notify>) {
        self.retry_signal = Some(StragglerSignal::new(signal));
    }

    /// Whether the body is known to have no more bytes. After `false`, the next read may still find the end.
    pub(crate) fn is_at_end(&self) -> bool {
        if self.progress.has_known_end() {
            self.progress.remaining() == 0
        } else {
            self.hasher.is_none() && self.body.is_at_end()
        }
    }

    /// Appends at most `capacity` bytes to `buffer` and returns the count, which is 0 at the end of the body. `capacity` must not be 0.
    pub(crate) async fn read(
        &mut self,
        buffer: &mut BodyBuffer,
        capacity: usize,
    ) -> Result<usize, OriginError> {
        let start = buffer.len();
        let capacity = &mut buffer.unfilled()[..capacity];
        let read = self.read_or_resume(|body, cx, max_len| {
            let max_len = usize::try_from(max_len)
                .map_or(capacity.len(), |max_len| max_len.min(capacity.len()));
            body.poll_read(cx, &mut capacity[..max_len]).map_ok(|read| (read > 0).then_some(read))
        });
        let read = read.await?.unwrap_or(0);
        self.advance_checked(&capacity[..read]).await?;
        buffer.advance(read).map_err(OriginError::broken)?;
        if self.hasher.is_some() {
            Box::pin(self.hash(buffer.filled().slice(start..))).await?;
        }
        Ok(read)
    }

    /// Returns the next chunk without copying it, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, OriginError> {
        let bytes = self.read_or_resume(BodyReader::poll_chunk).await?;
        self.advance_checked(bytes.as_deref().unwrap_or_default()).await?;
        if self.hasher.is_some() {
            Box::pin(self.hash(bytes.clone().unwrap_or_default())).await?;
        }
        Ok(bytes)
    }

    /// Advances the position past `bytes`. Fails if they complete a slice that does not match the sending member's checksum.
    async fn advance_checked(&mut self, bytes: &[u8]) -> Result<(), OriginError> {
        self.progress.advance(bytes);
        if self.owner.is_none() {
            self.traffic.count_received(bytes.len());
        }
        if self.checksums.as_mut().is_some_and(|checksums| !checksums.verify_next(bytes)) {
            self.bodies.record_corrupt_delivery(&self.request).await;
            return Err(log_checksum_mismatch(&self.request));
        }
        Ok(())
    }

    /// Adds `bytes` to the hash. Fails if they complete the body and the digest does not match.
    async fn hash(&mut self, bytes: Bytes) -> Result<(), OriginError> {
        let Some(hasher) = &mut self.hasher else { return Ok(()) };
        hasher.update(bytes).await.map_err(OriginError::broken)?;
        if !self.progress.has_known_end() {
            // The length is unknown, so peek ahead to learn whether these bytes are the last.
            Box::pin(self.read_or_resume(|body, cx, _| body.poll_peek(cx))).await?;
        }
        let Some(mut hasher) = self.hasher.take_if(|_| self.progress.remaining() == 0) else {
            return Ok(());
        };
        let hasher = hasher.finish().await.map_err(OriginError::broken)?;
        self.computed_digest = hasher.computed_digest().map(Box::new);
        self.bodies.verify(&self.request, &hasher).await
    }

    /// Reads from the response by calling `poll` with the number of bytes left. If the response fails or is too slow, continues from a new
    /// response. Returns `None` at the end of the body.
    async fn read_or_resume<T>(
        &mut self,
        mut poll: impl FnMut(&mut BodyReader, &mut Context<'_>, u64) -> BodyPoll<T>,
    ) -> Result<Option<T>, OriginError> {
        while self.progress.remaining() > 0 {
            let Self { bodies, request, body, owner, progress, skip_bytes, retry_signal, .. } =
                self;
            let read_future = poll_fn(|cx| {
                while *skip_bytes > 0 {
                    *skip_bytes -= ready!(body.poll_chunk(cx, *skip_bytes))?
                        .ok_or_else(short_range_error)?
                        .len() as u64;
                }
                poll(body, cx, progress.remaining())
            });
            let slow_signal = async {
                match retry_signal {
                    Some(signal) => signal.confirmed().await,
                    None => pending().await,
                }
            };
            let read = tokio::select! {
                biased;
                read = bodies.origins.read_from_owner(request, *owner, read_future) => Some(read),
                () = slow_signal => None,
            };
            // Box the futures of rare steps, so that their state does not enlarge the future of every response.
            match read {
                Some(Ok(Some(next))) => return Ok(Some(next)),
                Some(Ok(None)) if !self.progress.has_known_end() => {
                    self.progress.remaining.end = self.progress.remaining.start;
                }
                Some(Ok(None)) => Box::pin(self.recover(short_range_error())).await?,
                Some(Err(error)) => Box::pin(self.recover(error)).await?,
                None => Box::pin(self.replace_response()).await,
            }
        }
        Ok(None)
    }

    async fn recover(&mut self, error: OriginError) -> Result<(), OriginError> {
        let key = self.request.key();
        let at = self.progress.remaining.start;
        tracing::debug!(key, %error, at, "a response broke off");
        if error.is_permanent() || self.request.needs_verified {
            return Err(error);
        }
        let hasher = self.spare_hasher.take();
        // If resuming fails too, report the original error, which is more informative, unless the new error is permanent.
        self.resume(hasher, OnOutage::Wait)
            .await
            .map_err(|resume_error| if resume_error.is_permanent() { resume_error } else { error })
    }

    /// Resumes the download from a new response for the same version of the body. Bytes that were already delivered are not delivered
    /// again. If `hasher` is given, the body is read from its start to feed `hasher`, which then replaces the stream's hasher.
    async fn resume(
        &mut self,
        hasher: Option<Box<Hasher>>,
        on_outage: OnOutage,
    ) -> Result<(), OriginError> {
        let fallback = self.fallback.as_mut().ok_or(OriginError::Replaced)?;
        let BodyProgress { start: first_offset, remaining, checksum } = &mut self.progress;
        let resume_offset = match (fallback.request.trusts_validator(&fallback.head), &checksum) {
            _ if hasher.is_some() => *first_offset,
            (true, _) => remaining.start,
            (false, Some(_)) => *first_offset,
            (false, None) => return Err(OriginError::Replaced),
        };
        // This loop ends because `fallback.resume` limits the number of attempts at one offset.
        loop {
            let ResumedBody { body, start, is_shareable, has_same_head } =
                fallback.resume(resume_offset..remaining.end, remaining.start, on_outage).await?;
            // The client already has the old headers, so it must not get the body of another version. If the headers differ, require enough
            // delivered bytes to compare.
            let may_differ = !has_same_head && remaining.start - resume_offset < MIN_COMPARED_BYTES;
            if may_differ || self.is_shared && !is_shareable {
                return Err(OriginError::Replaced);
            }
            let mut body =
                if self.is_shared { BodyReader::new(body) } else { BodyReader::framed(body) };
            let mut hasher = hasher.as_deref().map(new_background_hasher);
            let mut reread_checksum = checksum.as_deref().copied().unwrap_or_else(new_checksum);
            reread_checksum.reset();
            let compare = |bytes: &[u8]| reread_checksum.update(bytes);
            if !consume(&mut body, resume_offset - start, |_| {}, None).await
                || !consume(
                    &mut body,
                    remaining.start - resume_offset,
                    compare,
                    hasher.as_deref_mut(),
                )
                .await
            {
                continue;
            }
            // Compare the reread bytes with the delivered bytes. If there is no checksum, the delivered bytes came from a verified body and
            // need no comparison.
            if resume_offset < remaining.start
                && checksum.as_ref().is_some_and(|sum| sum.finalize() != reread_checksum.finalize())
            {
                if hasher.is_some() {
                    self.bodies.record_corrupt_delivery(&self.request).await;
                }
                return Err(OriginError::Replaced);
            }
            remaining.end = remaining.end.min(fallback.complete_len().unwrap_or(u64::MAX));
            self.hasher = hasher.or(self.hasher.take());
            self.body = body;
            self.owner = None;
            self.skip_bytes = 0;
            self.has_resumed = true;
            return Ok(());
        }
    }

    /// Tries once to replace a slow response by requesting the remaining range. Keeps the slow response if that fails.
    async fn replace_response(&mut self) {
        let remaining = &self.progress.remaining;
        if let Some(fallback) = &self.fallback
            && let Ok(Ok(response)) =
                timeout(REPLACEMENT_TIMEOUT, fallback.request_range(remaining, FirstHop::Owner))
                    .await
            && response.head.status == StatusCode::PARTIAL_CONTENT
            && fallback
                .range_in_response(&response)
                .is_some_and(|range| range.start == remaining.start)
            && response.may_update(&self.request, &fallback.head)
        {
            self.body = BodyReader::new(response.body);
            self.owner = response.owner;
            self.skip_bytes = 0;
            self.has_resumed |= response.checksums.is_none();
        }
    }
}

/// The result of polling a body. `None` means that the body has ended.
type BodyPoll<T> = Poll<Result<Option<T>, OriginError>>;

/// Feeds the next `len` bytes of a body to `on_chunk` and `hasher`. Returns `false` if the body ends early or fails.
async fn consume(
    body: &mut BodyReader,
    mut len: u64,
    mut on_chunk: impl FnMut(&[u8]),
    mut hasher: Option<&mut BackgroundHasher<Hasher>>,
) -> bool {
    while len > 0 {
        let Ok(Some(bytes)) = poll_fn(|cx| body.poll_chunk(cx, len)).await else { return false };
        on_chunk(&bytes);
        len -= bytes.len() as u64;
        if let Some(hasher) = &mut hasher
            && hasher.update(bytes).await.is_err()
        {
            return false;
        }
    }
    true
}

fn new_background_hasher(hasher: &Hasher) -> Box<BackgroundHasher<Hasher>> {
    Box::new(BackgroundHasher::new(hasher.clone(), Hasher::update))
}

fn short_range_error() -> OriginError {
    OriginError::Broken("it sent a shorter range than it was asked for".into())
}
