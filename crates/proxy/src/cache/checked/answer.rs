//! Answers range requests for clients that verify no digest: from verified slices, with recorded block checksums, or with an error status.
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use http::header::{CACHE_CONTROL, RANGE};
use http::{Extensions, HeaderValue, Method, StatusCode};
use straightway_caching::range::{Decision, decide};
use tokio::time::Instant;

use super::blocks::BlockReader;
use super::file::CheckedFile;
use super::range::ChecksummedRange;
use super::trickle::deliver_with_trickle;
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::{ProxyError, miss_as_none};
use crate::extent::content_range_of;
use crate::logged::LoggedResult as _;
use crate::request::ProxyRequest;
use crate::shared::transfer::range_trackers::RangeTrackerId;
use crate::upstream::OriginError;

const CORRUPT_BYTES_MESSAGE: HeaderValue = HeaderValue::from_static(
    "the origin has sent wrong bytes of this file, so earlier ranges may be wrong; read all of it again in two minutes",
);
const NO_QUORUM_MESSAGE: HeaderValue = HeaderValue::from_static(
    "this member cannot reach most of its cluster to verify earlier ranges; ask another one, or read the file without a range",
);

impl HttpCache {
    /// Serves a mirrored file with integrity checks, for a client that does not verify digests itself. Returns `None` if the client needs
    /// no checks or the file has no digest. `can_read_disk` is true if stored bodies can be read.
    pub(crate) fn get_checked(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        can_read_disk: bool,
    ) -> Option<BoxFuture<'static, Result<ProxyResponse, ProxyError>>> {
        if !request.client.checks_no_digest || request.method != Method::GET {
            return None;
        }
        let digest = request.mirror_request.as_ref()?.step.digest();
        let len = digest.and(request.expected_len()).filter(|len| *len > 0)?;
        let byte_range = match request.headers.get(RANGE).map(|range| decide(range.as_bytes(), len))
        {
            Some(Decision::Single(byte_range)) => byte_range,
            None | Some(Decision::Whole) => 0..len,
            Some(_) => return None,
        };
        let is_whole = byte_range == (0..len);
        let name = RangeTrackerId::new(request.key(), len);
        let tracker = self.range_trackers.get_or_create(name, Instant::now());
        let file =
            CheckedFile { cache: self.clone(), request: request.clone(), len, name, tracker };
        Some(Box::pin(async move {
            if !is_whole && !file.refresh_state_if_needed(byte_range.end == len).await {
                return Ok(error_response(
                    &file.request,
                    StatusCode::SERVICE_UNAVAILABLE,
                    NO_QUORUM_MESSAGE,
                ));
            }
            if can_read_disk
                && (is_whole || !file.may_be_corrupt())
                && let Some(response) = file
                    .serve_verified_range(&byte_range)
                    .await
                    .ok_or_log("a stored response cannot be read")
                    .flatten()
            {
                return Ok(file.with_fallback(response, byte_range));
            }
            if file.abort_if_corrupt().await.is_err() {
                return if is_whole {
                    Box::pin(file.verify_then_serve()).await
                } else {
                    // Answer 412, because clients end the download after this status instead of retrying the range.
                    Ok(error_response(
                        &file.request,
                        StatusCode::PRECONDITION_FAILED,
                        CORRUPT_BYTES_MESSAGE,
                    ))
                };
            }
            Box::pin(ChecksummedRange::respond(file, byte_range)).await
        }))
    }
}

impl CheckedFile {
    /// Answers a range from verified, stored bytes only. The body fails at the first byte that is not verified.
    async fn serve_verified_range(
        &self,
        range: &Range<u64>,
    ) -> Result<Option<ProxyResponse>, ProxyError> {
        let is_whole = *range == (0..self.len);
        let mut request = self.request_for(Some(range).filter(|_| !is_whole));
        request.headers.append(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"));
        request.needs_verified = true;
        let Some(response) =
            miss_as_none(self.cache.get(&Arc::new(request), Extensions::new).await)?
        else {
            return Ok(None);
        };
        if is_whole {
            return Ok(Some(response).filter(|response| response.head.status() == StatusCode::OK));
        }
        let content_range = content_range_of(response.head.status(), response.head.headers());
        if content_range.is_none_or(|content_range| content_range.bytes() != *range) {
            return Ok(None);
        }
        Ok(self.may_finish_range(range.end == self.len).await.then_some(response))
    }

    /// Serves the whole file after corruption was detected, by reading it twice. The first pass verifies the digest and records each
    /// block's checksum. The second pass sends each block only if its checksum still matches.
    async fn verify_then_serve(&self) -> Result<ProxyResponse, ProxyError> {
        let verified_sums = self.compute_verified_sums().await?.into_iter();
        let response = self.read(None).await?;
        if response.head.status() != StatusCode::OK {
            return Ok(response);
        }
        let len = self.len;
        let blocks = BlockReader::new(response.body, 0..len)?;
        let chunks = stream::try_unfold(
            (blocks, verified_sums),
            move |(mut blocks, mut verified_sums)| async move {
                let Some(expected) = verified_sums.next() else { return Ok(None) };
                let (sum, chunks) = blocks.next(&(0..len)).await?;
                if sum != expected {
                    return Err(OriginError::WrongDigest.into());
                }
                Ok(Some((chunks, (blocks, verified_sums))))
            },
        );
        Ok(ProxyResponse {
            body: ProxyBody::Stream(deliver_with_trickle(chunks.boxed(), len)),
            ..response
        })
    }

    /// Adds a fallback to a response from [`Self::serve_verified_range`], whose body fails at the first unverified byte. After a failure,
    /// the rest of the range is sent as a [`ChecksummedRange`], which sends unverified bytes and records their checksums.
    fn with_fallback(self, response: ProxyResponse, range: Range<u64>) -> ProxyResponse {
        let ProxyBody::Stream(body) = response.body else { return response };
        let len = range.end - range.start;
        let chunks = stream::try_unfold(
            (body, range, Some(self)),
            |(mut body, mut remaining, mut file)| async move {
                let mut next = body.next().await.transpose();
                if let Some(file) = file.take_if(|_| next.is_err() && !remaining.is_empty()) {
                    let fallback_response =
                        Box::pin(ChecksummedRange::respond(file, remaining.clone())).await?;
                    let is_success = fallback_response.head.status().is_success();
                    body = fallback_response
                        .body
                        .into_delivery()
                        .filter(|_| is_success)
                        .ok_or(OriginError::Replaced)?;
                    next = body.next().await.transpose();
                }
                let Some(chunk) = next? else { return Ok(None) };
                remaining.start += chunk.len() as u64;
                Ok(Some((chunk, (body, remaining, file))))
            },
        );
        ProxyResponse {
            body: ProxyBody::Stream(Delivery::from_stream(chunks, Some(len))),
            ..response
        }
    }
}

fn error_response(
    request: &ProxyRequest,
    status: StatusCode,
    message: HeaderValue,
) -> ProxyResponse {
    let mut response = ProxyResponse::no_content(request);
    *response.head.status_mut() = status;
    response.head.headers_mut().insert("x-error-message", message);
    response
}
