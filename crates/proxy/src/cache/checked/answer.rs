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
use super::range::NotedRange;
use super::trickle::deliver_with_trickle;
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::extent::content_range_of;
use crate::request::ProxyRequest;
use crate::shared::transfer::range_ledgers::LedgerName;
use crate::upstream::OriginError;

const WRONG_BYTES_MESSAGE: HeaderValue = HeaderValue::from_static(
    "the origin has sent wrong bytes of this file, so earlier ranges may be wrong; read all of it again in two minutes",
);
const NO_QUORUM_MESSAGE: HeaderValue = HeaderValue::from_static(
    "this member cannot reach most of its cluster to verify earlier ranges; ask another one, or read the file without a range",
);

impl HttpCache {
    /// Serves a mirrored file with integrity checks, for a client that does not verify digests itself. Returns `None` if the client needs
    /// no checks or the file has no digest. `trusts_disk` is true if stored bodies can be read.
    pub(crate) fn get_checked(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        trusts_disk: bool,
    ) -> Option<BoxFuture<'static, Result<ProxyResponse, ProxyError>>> {
        if !request.client.checks_no_digest || request.method != Method::GET {
            return None;
        }
        let digest = request.mirrored.as_ref()?.step.digest();
        let len = digest.and(request.expected_len()).filter(|len| *len > 0)?;
        let bytes = match request.headers.get(RANGE).map(|range| decide(range.as_bytes(), len)) {
            Some(Decision::Single(bytes)) => bytes,
            None | Some(Decision::Whole) => 0..len,
            Some(_) => return None,
        };
        let is_whole = bytes == (0..len);
        let name = LedgerName::new(request.key(), len);
        let ledger = self.range_ledgers.get_or_create(name, Instant::now());
        let file = CheckedFile { cache: self.clone(), request: request.clone(), len, name, ledger };
        Some(Box::pin(async move {
            if !is_whole && !file.refresh_state_if_needed(bytes.end == len).await {
                return Ok(refusal(
                    &file.request,
                    StatusCode::SERVICE_UNAVAILABLE,
                    NO_QUORUM_MESSAGE,
                ));
            }
            if trusts_disk
                && (is_whole || !file.may_be_corrupt())
                && let Some(response) = file.serve_verified_range(&bytes).await
            {
                return Ok(file.with_fallback(response, bytes));
            }
            if file.abort_if_corrupt().await.is_err() {
                return if is_whole {
                    Box::pin(file.verify_then_serve()).await
                } else {
                    // Answer 412, because clients end the download after this status instead of retrying the range.
                    Ok(refusal(&file.request, StatusCode::PRECONDITION_FAILED, WRONG_BYTES_MESSAGE))
                };
            }
            Box::pin(NotedRange::respond(file, bytes)).await
        }))
    }
}

impl CheckedFile {
    /// Answers a range from verified, stored bytes only. The body fails at the first byte that is not verified.
    async fn serve_verified_range(&self, bytes: &Range<u64>) -> Option<ProxyResponse> {
        let is_whole = *bytes == (0..self.len);
        let mut request = self.request_for(Some(bytes).filter(|_| !is_whole));
        request.headers.append(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"));
        request.needs_verified = true;
        let response = self.cache.get(&Arc::new(request), Extensions::new).await.ok()?;
        if is_whole {
            return Some(response).filter(|response| response.head.status() == StatusCode::OK);
        }
        if content_range_of(response.head.status(), response.head.headers())?.bytes() != *bytes {
            return None;
        }
        self.may_finish_range(bytes.end == self.len).await.then_some(response)
    }

    /// Serves the whole file after corruption was detected, by reading it twice. The first pass verifies the digest and records each
    /// block's checksum. The second pass sends each block only if its checksum still matches.
    async fn verify_then_serve(&self) -> Result<ProxyResponse, ProxyError> {
        let right = self.compute_verified_sums().await?.into_iter();
        let response = self.read(None).await?;
        if response.head.status() != StatusCode::OK {
            return Ok(response);
        }
        let len = self.len;
        let blocks = BlockReader::new(response.body, 0..len)?;
        let pieces =
            stream::try_unfold((blocks, right), move |(mut blocks, mut right)| async move {
                let Some(expected) = right.next() else { return Ok(None) };
                let (sum, pieces) = blocks.next(&(0..len)).await?;
                if sum != expected {
                    return Err(OriginError::WrongDigest.into());
                }
                Ok(Some((pieces, (blocks, right))))
            });
        Ok(ProxyResponse {
            body: ProxyBody::Stream(deliver_with_trickle(pieces.boxed(), len)),
            ..response
        })
    }

    /// Adds a fallback to a response from [`Self::serve_verified_range`], whose body fails at the first unverified byte. After a failure,
    /// the rest of the range is sent as a [`NotedRange`], which sends unverified bytes and records their checksums.
    fn with_fallback(self, response: ProxyResponse, bytes: Range<u64>) -> ProxyResponse {
        let ProxyBody::Stream(body) = response.body else { return response };
        let len = bytes.end - bytes.start;
        let pieces = stream::try_unfold(
            (body, bytes, Some(self)),
            |(mut body, mut rest, mut file)| async move {
                let mut next = body.next().await.transpose();
                if let Some(file) = file.take_if(|_| next.is_err() && !rest.is_empty()) {
                    let noted = Box::pin(NotedRange::respond(file, rest.clone())).await?;
                    let is_part = noted.head.status().is_success();
                    body = noted
                        .body
                        .into_delivery()
                        .filter(|_| is_part)
                        .ok_or(OriginError::Replaced)?;
                    next = body.next().await.transpose();
                }
                let Some(piece) = next? else { return Ok(None) };
                rest.start += piece.len() as u64;
                Ok(Some((piece, (body, rest, file))))
            },
        );
        ProxyResponse {
            body: ProxyBody::Stream(Delivery::from_stream(pieces, Some(len))),
            ..response
        }
    }
}

fn refusal(request: &ProxyRequest, status: StatusCode, why: HeaderValue) -> ProxyResponse {
    let mut response = ProxyResponse::no_content(request);
    *response.head.status_mut() = status;
    response.head.headers_mut().insert("x-error-message", why);
    response
}
