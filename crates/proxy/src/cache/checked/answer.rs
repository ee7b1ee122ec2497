//! Chooses how a checked range is answered: from verified slices, through the ledger, or with a refusal.
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use http::header::{CACHE_CONTROL, RANGE};
use http::{Extensions, HeaderValue, Method, StatusCode};
use straightway_caching::range::{Decision, decide};
use tokio::time::Instant;

use super::file::CheckedFile;
use super::range::NotedRange;
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::extent::part_of;
use crate::request::ProxyRequest;
use crate::shared::transfer::range_ledger::{BlockSums, LedgerStage};
use crate::upstream::OriginError;

const REFUSAL: HeaderValue = HeaderValue::from_static(
    "the origin has sent wrong bytes of this file, so earlier ranges may be wrong; read all of it again in two minutes",
);

impl HttpCache {
    /// Answers a mirror's request for a body. `None`: its client needs no check, or the file has no digest, or the range is the whole
    /// file, which is verified anyway. `trusts_disk`: stored bodies can be read.
    pub(crate) fn get_checked(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        trusts_disk: bool,
    ) -> Option<BoxFuture<'static, Result<ProxyResponse, ProxyError>>> {
        if !request.client.checks_no_digest || request.method != Method::GET {
            return None;
        }
        let digest = request.mirrored.as_ref()?.step.digest();
        let len = digest.and(request.expected_len())?;
        let bytes = match decide(request.headers.get(RANGE)?.as_bytes(), len) {
            Decision::Single(bytes) if bytes != (0..len) => bytes,
            _ => return None,
        };
        let ledger = self.range_ledgers.of(request.key(), len, Instant::now());
        let file = CheckedFile { cache: self.clone(), request: request.clone(), len, ledger };
        Some(Box::pin(async move {
            if trusts_disk
                && !file.is_wrong()
                && let Some(response) = file.verified(&bytes).await
            {
                return Ok(file.with_fallback(response, bytes));
            }
            if file.cut_if_wrong().await.is_err() {
                return Ok(refusal(&file.request));
            }
            Box::pin(NotedRange::respond(file, bytes)).await
        }))
    }
}

impl CheckedFile {
    /// A response that has only verified bytes, and breaks off where these end.
    async fn verified(&self, bytes: &Range<u64>) -> Option<ProxyResponse> {
        let mut request = self.request_for(Some(bytes));
        request.headers.append(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"));
        request.needs_verified = true;
        let response = self.cache.get(&Arc::new(request), Extensions::new).await.ok()?;
        if part_of(response.head.status(), response.head.headers())?.bytes() != *bytes {
            return None;
        }
        let has_end = bytes.end == self.len;
        let is_first_end = has_end && !self.ledger.borrow().has_sent_end;
        // This member may have started after another one has sent unverified bytes.
        if is_first_end && self.stage() == LedgerStage::Unused {
            self.exchange(&BlockSums::default()).await;
        }
        self.ledger.send_if_modified(|ledger| ledger.admit_verified(has_end)).then_some(())?;
        // The client keeps the end even if this member stops.
        if is_first_end {
            self.exchange(&BlockSums::default()).await;
        }
        Some(response)
    }

    /// Continues such a response through the ledger.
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
            body: ProxyBody::Stream(Delivery::of_stream(pieces, Some(len))),
            ..response
        }
    }
}

/// Clients do not repeat a request after this status.
fn refusal(request: &ProxyRequest) -> ProxyResponse {
    let mut response = ProxyResponse::without_content(request);
    *response.head.status_mut() = StatusCode::PRECONDITION_FAILED;
    response.head.headers_mut().insert("x-error-message", REFUSAL);
    response
}
