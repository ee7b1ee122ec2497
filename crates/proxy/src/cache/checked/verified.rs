//! Sends a range from verified slices, without a copy, and changes to a checked source at the first byte that is not verified.
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use http::header::CACHE_CONTROL;
use http::{Extensions, HeaderValue};

use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::cache::service::HttpCache;
use crate::error::{ProxyError, miss_as_none};
use crate::logged::LoggedResult as _;
use crate::request::ProxyRequest;
use crate::upstream::OriginError;

pub(super) type PendingResponse = BoxFuture<'static, Result<ProxyResponse, ProxyError>>;

/// Answers `request` from verified, stored bytes only. The body fails at the first byte that is not verified.
pub(super) async fn find_verified(
    cache: &Arc<HttpCache>,
    mut request: ProxyRequest,
) -> Option<ProxyResponse> {
    request.headers.append(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"));
    request.needs_verified = true;
    miss_as_none(cache.get(&Arc::new(request), Extensions::new).await)
        .ok_or_log("a stored response cannot be read")?
}

/// Adds a fallback to a response for `range` from [`find_verified`]. If its body fails, `open_rest` is called with the missing range.
pub(super) fn with_fallback(
    response: ProxyResponse,
    range: Range<u64>,
    open_rest: impl FnOnce(Range<u64>) -> PendingResponse + Send + 'static,
) -> ProxyResponse {
    let ProxyBody::Stream(body) = response.body else { return response };
    let len = range.end - range.start;
    let chunks = stream::try_unfold(
        (body, range, Some(open_rest)),
        |(mut body, mut remaining, mut open_rest)| async move {
            let mut next = body.next().await.transpose();
            if let Some(open_rest) = open_rest.take_if(|_| next.is_err() && !remaining.is_empty()) {
                body = successful_body(open_rest(remaining.clone()).await?)?;
                next = body.next().await.transpose();
            }
            let Some(chunk) = next? else { return Ok(None) };
            remaining.start += chunk.len() as u64;
            Ok(Some((chunk, (body, remaining, open_rest))))
        },
    );
    ProxyResponse { body: ProxyBody::Stream(Delivery::from_stream(chunks, Some(len))), ..response }
}

pub(super) fn successful_body(response: ProxyResponse) -> Result<Delivery, OriginError> {
    let is_success = response.head.status().is_success();
    response.body.into_delivery().filter(|_| is_success).ok_or(OriginError::Replaced)
}
