//! [`StripeReader`]: reads a range of a striped body for one client.
//!
//! The reader reads the slices in order and stores none of them. Meanwhile, the owners of the following slices fetch them in parallel.
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use straightway_caching::Stored;
use tokio::task::JoinHandle;

use super::check::{DigestCheckHandle, remove_everywhere};
use super::delegate::has_passed_check;
use super::source::{SliceFetchError, StripeSource};
use super::verified::VerifiedRead;
use crate::body::delivery::stream::Delivery;
use crate::body::fallback::{OnOutage, OriginFallback};
use crate::body::origin_stream::OriginStream;
use crate::body::progress::BodyProgress;
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::request::ProxyRequest;
use crate::request::stripe::{StripeLayout, StripeRole};

/// Maximum number of slices that are fetched ahead of a reader.
const MAX_READ_AHEAD_SLICES: usize = 32;
/// Maximum number of retries when reading a slice fails at the same offset.
const MAX_READ_RETRIES: u32 = 2;

/// Reads a range of a striped body (one whose slices are spread across members). All bytes belong to the same version of the body.
pub(in crate::cache) struct StripeReader {
    source: Arc<StripeSource>,
    /// The bytes that are still to be read.
    remaining: Range<u64>,
    /// The stream being read, positioned at `remaining.start`. It covers at least the requested bytes that remain in the current slice.
    current_stream: Option<Delivery>,
    /// The number of times that a slice stream has failed or ended since the last byte arrived.
    interruptions: u32,
    /// The prefetch tasks with their slice indices, in order. A task finishes when its slice's first byte arrives.
    prefetch_tasks: VecDeque<(u64, JoinHandle<Result<bool, SliceFetchError>>)>,
    /// The index of the first slice that may still need prefetching.
    next_prefetch: u64,
    /// Maximum number of slices in `prefetch_tasks`.
    prefetch_window: usize,
    /// The reader's handle to the body's digest check. `None` if the body has no digest, or the caller verifies the bytes itself.
    digest_check: Option<DigestCheckHandle>,
    /// Checks each slice against the checksum that the members report for it, instead of computing the body's digest. Set when reading a
    /// whole body whose slices have all been verified before.
    verified_read: Option<VerifiedRead>,
    /// Whether the reader may fall back to the origin when no member can supply a slice.
    may_ask_origin: bool,
}

/// Wraps a reader so that it finishes in the background if the client disconnects. A new body is then still fully stored and verified.
struct CompletingReader(Option<Box<StripeReader>>);

impl HttpCache {
    /// Opens `range` of a body whose slices are spread across members. The caller must already have checked that the cached response `head`
    /// may be served to this request. Returns `None` if the first bytes are unavailable, or an `only-if-cached` request needs a missing
    /// slice.
    pub(crate) fn read_stripes(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        (head, stripes): (&Arc<Stored>, StripeLayout),
        range: Range<u64>,
    ) -> BoxFuture<'static, Option<Delivery>> {
        let mut reader = Box::new(StripeReader::new(self, request, (head, stripes), range));
        Box::pin(async move {
            let source = reader.source.clone();
            let mut indices = reader.remaining_slices();
            // If the origin may not be asked, check in advance that all slices are stored. A request for verified slices skips this,
            // because its caller has another source for the rest.
            if !reader.may_ask_origin
                && !source.fallback.request.needs_verified
                && indices.end - indices.start > 1
            {
                let OriginFallback { request, head, .. } = &source.fallback;
                let held_slices = source.cache.query_held_slices(request, head, stripes).await;
                if !indices.all(|index| held_slices.has(index)) {
                    return None;
                }
            }
            if let Some(check) = &mut reader.digest_check {
                reader.verified_read = check.use_verified_checksums().await;
            }
            // Open the first slice before prefetching, because a prefetch might take the last connection that the origin allows.
            let first_slice =
                reader.open_slice().await.ok_or_log("a striped body cannot be opened")?;
            reader.current_stream = Some(first_slice);
            Some(reader.into_delivery())
        })
    }
}

impl StripeReader {
    pub(in crate::cache) fn new(
        cache: &Arc<HttpCache>,
        request: &Arc<ProxyRequest>,
        (head, stripes): (&Arc<Stored>, StripeLayout),
        range: Range<u64>,
    ) -> Self {
        let fallback = OriginFallback::new(&cache.bodies, request, head.clone(), Some(stripes.len));
        let may_ask_origin = !request.directives().only_if_cached;
        let is_read_only = !may_ask_origin
            || request.is_signed
            || request.uses_connection_auth()
            || !request.may_store(head);
        let connections = cache.bodies.fills.connections_for(request).saturating_sub(1);
        let is_whole = range == (0..stripes.len);
        let takes_mapped =
            request.client.takes_mapped && !(is_whole && fallback.hasher().is_some());
        let source = Arc::new(StripeSource {
            cache: cache.clone(),
            fallback,
            stripes,
            is_read_only,
            takes_mapped,
            is_digest_check: false,
            is_known_verified: (request.needs_verified || has_passed_check(head)).into(),
            has_fetched: false.into(),
            has_copied: false.into(),
        });
        let needs_check = is_whole || !request.needs_verified && !request.can_skip_hashing;
        Self {
            digest_check: needs_check.then(|| DigestCheckHandle::new(&source, &range)).flatten(),
            source,
            verified_read: None,
            remaining: range,
            current_stream: None,
            interruptions: 0,
            prefetch_tasks: VecDeque::new(),
            next_prefetch: 0,
            prefetch_window: if is_read_only { 0 } else { connections.min(MAX_READ_AHEAD_SLICES) },
            may_ask_origin,
        }
    }

    pub(in crate::cache) fn into_delivery(self: Box<Self>) -> Delivery {
        let len = self.remaining.end - self.remaining.start;
        let stripes = self.source.stripes;
        let outlives_client = stripes.is_new && len == stripes.len;
        let (plain_reader, completing_reader) =
            if outlives_client { (None, Some(self)) } else { (Some(self), None) };
        let state = (plain_reader, CompletingReader(completing_reader));
        let bytes =
            stream::try_unfold(state, |(mut plain_reader, mut completing_reader)| async move {
                let Some(reader) = plain_reader.as_mut().or(completing_reader.0.as_mut()) else {
                    return Ok(None);
                };
                let next = reader.next().await;
                if !matches!(next, Ok(Some(_))) {
                    completing_reader.0 = None;
                }
                Ok(next?.map(|bytes| (bytes, (plain_reader, completing_reader))))
            });
        Delivery::from_stream(bytes, Some(len))
    }

    /// The slices that are still to be read.
    fn remaining_slices(&self) -> Range<u64> {
        let slice_len = self.source.stripes.slice_len;
        self.remaining.start / slice_len..self.remaining.end.div_ceil(slice_len)
    }

    /// Returns the next chunk, or `None` at the end. Fails instead of returning the last chunk if the digest does not match.
    async fn next(&mut self) -> Result<Option<Bytes>, ProxyError> {
        while !self.remaining.is_empty() {
            let Some(stream) = &mut self.current_stream else {
                self.current_stream = Some(Box::pin(self.open_any()).await?);
                continue;
            };
            match stream.next().await {
                Some(Ok(bytes)) => {
                    let new_bytes = self.accept(bytes).await?;
                    if !new_bytes.is_empty() {
                        return Ok(Some(new_bytes));
                    }
                }
                Some(Err(error)) if self.interruptions >= MAX_READ_RETRIES => return Err(error),
                None if self.interruptions >= MAX_READ_RETRIES => {
                    return Err(ProxyError::NotStored);
                }
                // The normal end of a slice also counts as a break, but the first byte of the next slice resets the count.
                _ => {
                    self.current_stream = None;
                    self.interruptions += 1;
                }
            }
        }
        Ok(None)
    }

    async fn accept(&mut self, mut bytes: Bytes) -> Result<Bytes, ProxyError> {
        let offset = self.remaining.start;
        self.remaining.start += bytes.len() as u64;
        self.interruptions = 0;
        if let Some(check) = &mut self.digest_check {
            if let Some(verified_read) = &mut self.verified_read {
                let Some(new_bytes) = verified_read.accept(bytes) else {
                    return Err(Box::pin(check.report_checksum_mismatch()).await.into());
                };
                bytes = new_bytes;
            }
            check.update(offset, &bytes).await?;
        }
        // A verified read need not wait for the digest check, because it has already checked every slice that it sent.
        if let Some(check) = self.digest_check.take_if(|_| self.remaining.is_empty())
            && self.verified_read.is_none()
        {
            Box::pin(check.finish()).await?;
        }
        Ok(bytes)
    }

    /// Opens a stream at the current offset from a member, falling back to the origin.
    async fn open_any(&mut self) -> Result<Delivery, ProxyError> {
        let refusal = match self.open_slice().await {
            Ok(slice) => return Ok(slice),
            Err(_) if !self.may_ask_origin => return Err(ProxyError::NotStored),
            Err(refusal) => refusal,
        };
        // Read only this slice from the origin, because the members may supply the next slice. Read all the rest if the version is
        // outdated, or if members may not fetch slices for this request.
        let reads_to_end = refusal == SliceFetchError::Outdated || self.source.is_read_only;
        let range = if reads_to_end { self.remaining.clone() } else { self.remaining_in_slice() };
        let fallback = self.source.fallback.clone();
        let progress = BodyProgress::new(range);
        let stream = OriginStream::resume_from(fallback, progress, None, OnOutage::Wait).await?;
        Ok(Delivery::from_origin(stream, None))
    }

    async fn open_slice(&mut self) -> Result<Delivery, SliceFetchError> {
        let index = self.remaining_slices().start;
        let mut counts_as_hit = true;
        if let Some((_, task)) =
            self.prefetch_tasks.pop_front_if(|(task_index, _)| *task_index == index)
        {
            match task.await {
                Ok(Ok(was_stored)) => counts_as_hit = was_stored,
                // Halve the read-ahead, because the origin may be overloaded.
                Ok(Err(SliceFetchError::Unavailable)) => {
                    self.prefetch_window -= self.prefetch_window / 2;
                }
                _ => {}
            }
        }
        if let Some(verified_read) = &mut self.verified_read
            && let Some(slice) = verified_read.open_local(&self.source, &mut self.remaining).await
        {
            self.fetch_ahead();
            return Ok(slice);
        }
        let result = self.source.open(&self.remaining_in_slice(), counts_as_hit).await;
        match result.as_ref().err().copied() {
            None => self.fetch_ahead(),
            Some(SliceFetchError::Outdated) if !self.source.is_read_only => {
                remove_everywhere(&self.source, StripeRole::Outdated).await;
            }
            Some(_) => self.prefetch_window /= 2,
        }
        result
    }

    /// The bytes that are still to be read in the current slice.
    fn remaining_in_slice(&self) -> Range<u64> {
        let end = (self.remaining_slices().start + 1).saturating_mul(self.source.stripes.slice_len);
        self.remaining.start..end.min(self.remaining.end)
    }

    fn fetch_ahead(&mut self) {
        let indices = self.remaining_slices();
        let next_indices = self.next_prefetch.max(indices.start + 1)..indices.end;
        for index in
            next_indices.take(self.prefetch_window.saturating_sub(self.prefetch_tasks.len()))
        {
            let task = tokio::spawn(Box::pin(self.source.clone().fetch_ahead(index)));
            self.prefetch_tasks.push_back((index, task));
            self.next_prefetch = index + 1;
        }
    }
}

impl Drop for StripeReader {
    fn drop(&mut self) {
        self.prefetch_tasks.iter().for_each(|(_, task)| task.abort());
    }
}

impl Drop for CompletingReader {
    fn drop(&mut self) {
        let Some(mut reader) = self.0.take().filter(|reader| !reader.remaining.is_empty()) else {
            return;
        };
        // The client is gone, so stop reading directly from the origin. No member would store those bytes.
        reader.current_stream = None;
        reader.may_ask_origin = false;
        reader.source.background().clone().spawn(async move {
            while let Ok(Some(_)) = reader.next().await {
                tokio::task::coop::consume_budget().await;
            }
        });
    }
}
