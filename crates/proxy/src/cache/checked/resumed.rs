//! [`ResumedDownload`]: sends the rest of a file to a client that has its start, and withholds the end until the file is verified.
//!
//! The node reads the whole file beside the range, as another client would. That read fails on a wrong digest wherever the bytes are
//! stored, so the members need not agree on anything. A checksum shows that the range had the same bytes.
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use crc_fast::Digest;
use futures_util::{StreamExt as _, stream};
use http::header::CACHE_CONTROL;
use http::{Extensions, HeaderValue, Method, StatusCode};
use straightway_caching::Forward;
use tokio::task::JoinSet;

use super::decision::{MAX_FOOTER_BYTES, completes_download};
use super::trickle::{RESERVE_BYTES, with_trickle};
use super::verified::{PendingResponse, find_verified, successful_body, with_fallback};
use crate::body::delivery::stream::Delivery;
use crate::body::progress::new_checksum;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::extent::content_range_of;
use crate::request::ProxyRequest;
use crate::request::mirrored::DIGEST_HEADER;
use crate::upstream::OriginError;

/// More than a footer is withheld, so that a client that is interrupted while it waits is checked again when it resumes.
const WITHHELD_BYTES: usize = MAX_FOOTER_BYTES + RESERVE_BYTES;

pub(super) struct ResumedDownload {
    pub(super) cache: Arc<HttpCache>,
    pub(super) request: Arc<ProxyRequest>,
    pub(super) can_read_disk: bool,
}

/// The bytes that a 206 carries of a file whose digest must match.
#[derive(PartialEq, Eq)]
struct DigestedRange {
    bytes: Range<u64>,
    file_len: u64,
    digest: HeaderValue,
}

/// Yields the chunks of a range, and ends only once the file has been verified.
struct ComparedRange {
    download: ResumedDownload,
    body: Delivery,
    checksum: Digest,
    /// One task, which returns the checksum of the range in the verified file. The set aborts it if the client leaves.
    whole_read: JoinSet<Result<u64, ProxyError>>,
}

impl ResumedDownload {
    /// Answers the client's range. It is checked only if the response shows that it completes a file with a digest.
    pub(super) async fn respond(self) -> Result<ProxyResponse, ProxyError> {
        let store = self.cache.store.uncounted();
        let stored = self.cache.look_up_in(&store, &self.request, false).await.response;
        if stored.as_ref().is_some_and(|stored| {
            stored.head.status() == StatusCode::OK
                && !stored.head.headers().contains_key(DIGEST_HEADER)
        }) {
            return self.read(self.client_request()).await;
        }
        // The client may have an unverified slice already, even if all slices of its range are verified.
        let has_unverified_slice = match stored.and_then(|stored| stored.entry()?.sliced_body()) {
            Some(body) => store.has_unverified_slice(&body).await,
            None => false,
        };
        if self.can_read_disk
            && !has_unverified_slice
            && let Some(mut response) = find_verified(&self.cache, self.client_request()).await
            && let Some(range) = self.digested_range(&response)
        {
            if let ProxyBody::Stored(body) = &mut response.body {
                // Unlike a request for verified bytes, this one may go on from the origin if the disk fails.
                body.request = self.request.clone();
            }
            return Ok(with_fallback(response, range.bytes.clone(), move |bytes| {
                Box::pin(self.respond_with_rest(DigestedRange { bytes, ..range }))
            }));
        }
        let response = self.read_unmapped(self.client_request()).await?;
        let client = self.request.client.range_client;
        match self.digested_range(&response) {
            Some(range) if completes_download(&range.bytes, range.file_len, client) => {
                self.verify_alongside(response, range).await
            }
            _ => Ok(response),
        }
    }

    /// Continues a response whose verified bytes have run out.
    async fn respond_with_rest(self, rest: DigestedRange) -> Result<ProxyResponse, ProxyError> {
        let mut request = self.request.for_range(Some(&rest.bytes));
        // The response has begun, so it may use the origin even if it was found by `only-if-cached`.
        request.headers.remove(CACHE_CONTROL);
        if self.request.directives().no_store {
            request.headers.insert(CACHE_CONTROL, http::HeaderValue::from_static("no-store"));
        }
        let download = Self { request: Arc::new(request), ..self };
        let response = download.read_unmapped(download.client_request()).await?;
        if download.digested_range(&response).as_ref() != Some(&rest) {
            return Err(OriginError::Replaced.into());
        }
        download.verify_alongside(response, rest).await
    }

    /// Starts reading the whole file, and makes the end of `response` wait for that.
    async fn verify_alongside(
        self,
        response: ProxyResponse,
        range: DigestedRange,
    ) -> Result<ProxyResponse, ProxyError> {
        let mut whole = self.read_unmapped(self.request.for_range(None));
        // If slices are missing and may not be fetched, fail now, so that the mirror can choose another source.
        if self.request.directives().only_if_cached {
            let found = whole.await?;
            if !found.head.status().is_success() {
                return Ok(found);
            }
            whole = Box::pin(async { Ok(found) });
        }
        let len = range.bytes.end - range.bytes.start;
        let mut whole_read = JoinSet::new();
        whole_read.spawn(checksum_of_range(whole, range));
        let body = response.body.into_delivery().ok_or(OriginError::Replaced)?;
        let compared =
            Box::new(ComparedRange { download: self, body, checksum: new_checksum(), whole_read });
        let chunks = stream::try_unfold(compared, |mut compared| async move {
            Ok(compared.next().await?.map(|chunk| (chunk, compared)))
        });
        let body = with_trickle(Delivery::from_stream(chunks, Some(len)), WITHHELD_BYTES);
        Ok(ProxyResponse { body: ProxyBody::Stream(body), ..response })
    }

    fn digested_range(&self, response: &ProxyResponse) -> Option<DigestedRange> {
        let headers = response.head.headers();
        let range = content_range_of(response.head.status(), headers)?;
        let file_len = range.complete_len();
        self.request.hasher(headers, Some(file_len)).filter(|hasher| hasher.is_mandatory())?;
        Some(DigestedRange {
            bytes: range.bytes(),
            file_len,
            digest: headers.get(DIGEST_HEADER)?.clone(),
        })
    }

    fn client_request(&self) -> ProxyRequest {
        self.request.subrequest(Method::GET, self.request.headers.clone())
    }

    /// Like [`Self::read`], for a body that this thread may read.
    fn read_unmapped(&self, mut request: ProxyRequest) -> PendingResponse {
        request.client.takes_mapped = false;
        self.read(request)
    }

    /// Sends `request` through the cache, or past it if the disk cannot be read.
    pub(super) fn read(&self, request: ProxyRequest) -> PendingResponse {
        let cache = self.cache.clone();
        let request = Arc::new(request);
        if self.can_read_disk {
            Box::pin(async move { cache.get(&request, Extensions::new).await })
        } else {
            Box::pin(async move { cache.bypass(&request, Forward::Miss, Extensions::new()).await })
        }
    }
}

impl ComparedRange {
    async fn next(&mut self) -> Result<Option<Bytes>, ProxyError> {
        if let Some(chunk) = self.body.next().await.transpose()? {
            self.checksum.update(&chunk);
            return Ok(Some(chunk));
        }
        let ResumedDownload { cache, request, .. } = &self.download;
        if let Some(verified_sum) = self.whole_read.join_next().await
            && verified_sum.map_err(OriginError::broken)?? != self.checksum.finalize()
        {
            cache.bodies.record_digest_mismatch(request).await;
        }
        // This also covers a check that has found the client's earlier bytes wrong, and has removed them before the whole read began.
        match cache.bodies.corrupt_deliveries.age(request.body_identifiers()) {
            Some(_) => Err(OriginError::WrongDigest.into()),
            None => Ok(None),
        }
    }
}

/// Reads the file `whole` to its end, where its digest is checked, and returns the checksum of `range`.
async fn checksum_of_range(
    whole: PendingResponse,
    range: DigestedRange,
) -> Result<u64, ProxyError> {
    let whole = whole.await?;
    if whole.head.headers().get(DIGEST_HEADER) != Some(&range.digest) {
        return Err(OriginError::Replaced.into());
    }
    let mut file = successful_body(whole)?;
    let mut checksum = new_checksum();
    let mut offset = 0;
    while let Some(chunk) = file.next().await.transpose()? {
        let index = |bound: u64| {
            chunk.len().min(usize::try_from(bound.saturating_sub(offset)).unwrap_or(usize::MAX))
        };
        checksum.update(&chunk[index(range.bytes.start)..index(range.bytes.end)]);
        offset += chunk.len() as u64;
        tokio::task::coop::consume_budget().await;
    }
    Ok(checksum.finalize())
}
