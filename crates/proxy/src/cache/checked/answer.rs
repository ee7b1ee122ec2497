//! Answers a mirror's requests that need a check: from verified slices, with recorded block checksums, as a resumed download, or with an
//! error status.
use std::ops::Range;
use std::sync::Arc;

use futures_util::{FutureExt as _, stream};
use http::header::{CONTENT_RANGE, IF_RANGE, RANGE};
use http::{HeaderValue, Method, StatusCode};
use straightway_caching::range::{Decision, decide};
use tokio::time::Instant;

use super::blocks::BlockReader;
use super::decision::{RangeCheck, resumes_at_end};
use super::file::CheckedFile;
use super::range::ChecksummedRange;
use super::resumed::ResumedDownload;
use super::trickle::{RESERVE_BYTES, with_trickle};
use super::verified::{PendingResponse, find_verified, with_fallback};
use crate::body::delivery::stream::Delivery;
use crate::cache::respond::unsatisfiable_headers;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::extent::content_range_of;
use crate::ranges::unsatisfied_range;
use crate::request::ProxyRequest;
use crate::shared::transfer::range_trackers::RangeTrackerId;
use crate::upstream::OriginError;

const CORRUPT_BYTES_MESSAGE: HeaderValue = HeaderValue::from_static(
    "the origin has sent wrong bytes of this file, so earlier ranges may be wrong; read all of it again in two minutes",
);
const CORRUPT_START_MESSAGE: HeaderValue = HeaderValue::from_static(
    "the origin has sent wrong bytes of this file, so a partial download may be wrong; delete it, and download the file again",
);
const NO_QUORUM_MESSAGE: HeaderValue = HeaderValue::from_static(
    "this member cannot reach most of its cluster to verify earlier ranges; ask another one, or read the file without a range",
);

impl HttpCache {
    /// Serves a mirrored file with integrity checks. Returns `None` if the request needs none. `can_read_disk` is true if stored bodies can
    /// be read.
    pub(crate) fn get_checked(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        can_read_disk: bool,
    ) -> Option<PendingResponse> {
        if request.method != Method::GET {
            return None;
        }
        let check = request.headers.get(RANGE).map_or(RangeCheck::None, |range| {
            let corruption_age = self.bodies.corrupt_deliveries.age(request.body_identifiers());
            RangeCheck::choose(
                range.as_bytes(),
                request.expected_len(),
                request.client.range_client,
                corruption_age,
            )
        });
        if check != RangeCheck::Refuse
            && let Some(response) = self.get_tracked(request, can_read_disk)
        {
            return Some(response);
        }
        let download =
            || ResumedDownload { cache: self.clone(), request: request.clone(), can_read_disk };
        match check {
            // In a cluster, the member that serves the client verifies.
            RangeCheck::Verify if !request.client.is_member => Some(Box::pin(download().respond())),
            RangeCheck::Verify | RangeCheck::None => None,
            RangeCheck::SendWhole => Some(Box::pin(send_whole(download()))),
            RangeCheck::Refuse => Some(Box::pin(refuse(download()).map(Ok))),
        }
    }

    /// Serves an S3 client, and records the unverified blocks that it gets. Returns `None` for other clients, or if the file has no digest.
    fn get_tracked(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        can_read_disk: bool,
    ) -> Option<PendingResponse> {
        if !request.client.checks_no_digest {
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
                && let Some(response) = file.serve_verified_range(&byte_range).await
            {
                return Ok(with_fallback(response, byte_range, |rest| {
                    Box::pin(ChecksummedRange::respond(file, rest))
                }));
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
    async fn serve_verified_range(&self, range: &Range<u64>) -> Option<ProxyResponse> {
        let is_whole = *range == (0..self.len);
        let request = self.request.for_range((!is_whole).then_some(range));
        let response = find_verified(&self.cache, request).await?;
        if is_whole {
            return Some(response).filter(|response| response.head.status() == StatusCode::OK);
        }
        let content_range = content_range_of(response.head.status(), response.head.headers())?;
        (content_range.bytes() == *range && self.may_finish_range(range.end == self.len).await)
            .then_some(response)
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
            body: ProxyBody::Stream(with_trickle(
                Delivery::from_batches(chunks, len),
                RESERVE_BYTES,
            )),
            ..response
        })
    }
}

/// Answers a range with the whole file, or with 416 if its length shows that the client has all of it.
async fn send_whole(download: ResumedDownload) -> Result<ProxyResponse, ProxyError> {
    let request = &download.request;
    let mut whole = request.subrequest(Method::GET, request.headers.clone());
    let range = whole.headers.remove(RANGE).filter(|_| !request.headers.contains_key(IF_RANGE));
    let whole = download.read(whole).await?;
    let len = match &whole.body {
        ProxyBody::Stored(body) => Some(body.range.end),
        ProxyBody::Bytes(bytes) => Some(bytes.len() as u64),
        ProxyBody::Stream(body) => body.content_length(),
        ProxyBody::Empty | ProxyBody::Unsatisfiable(_) => None,
    };
    if whole.head.status() == StatusCode::OK
        && let Some((range, len)) = range.zip(len)
        && resumes_at_end(range.as_bytes(), len)
    {
        let mut response = ProxyResponse::no_content(request);
        *response.head.status_mut() = StatusCode::RANGE_NOT_SATISFIABLE;
        response.head.headers_mut().extend(unsatisfiable_headers(whole.head.headers()));
        response.head.headers_mut().insert(CONTENT_RANGE, unsatisfied_range(len));
        response.body = ProxyBody::Unsatisfiable(len);
        return Ok(response);
    }
    Ok(whole)
}

/// Answers a range with 412, unless the client has the whole file.
async fn refuse(download: ResumedDownload) -> ProxyResponse {
    let request = download.request.clone();
    // A package has no name entry, so only its response tells its length.
    if request.expected_len().is_none()
        && let Ok(response) = send_whole(download).await
        && matches!(response.body, ProxyBody::Unsatisfiable(_))
    {
        return response;
    }
    error_response(&request, StatusCode::PRECONDITION_FAILED, CORRUPT_START_MESSAGE)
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
