//! Keeps the client of a range from timing out while the range waits for its slice.
//!
//! A model loader asks for far more ranges than the node fetches slices at a time, and drops a request that is silent for a few seconds. So
//! a range that is late gets its *lead*, its first few bytes, by a separate request to the origin. They trickle to the client, and are
//! compared with the slice when that arrives.
use std::ops::Range;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::Response;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use http_body_util::{BodyExt as _, Limited};
use straightway_caching::{CacheStatus, Forward};
use tokio::sync::OnceCell;
use tokio::time::sleep;

use super::file::CheckedFile;
use super::verified::{PendingResponse, successful_body};
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::origin::service::FirstHop;
use crate::ranges::content_range;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::witnesses_agree;
use crate::shared::transfer::range_tracker::BlockChecksums;
use crate::upstream::OriginError;

/// How long a range waits before its lead is requested. The Run:ai streamer tolerates about three seconds of silence.
const LEAD_DELAY: Duration = Duration::from_millis(500);
/// The length of a lead. It trickles for half an hour, and hundreds of leads pass a slow link within a second.
const LEAD_BYTES: usize = 8 << 10;

/// Returns `response`, which answers `range`, once it has bytes to send. If those are late, returns one that begins with the lead.
pub(super) async fn with_lead(
    file: CheckedFile,
    range: Range<u64>,
    response: PendingResponse,
) -> Result<ProxyResponse, ProxyError> {
    let request = file.request.clone();
    if range == (0..file.len) || request.directives().only_if_cached || request.is_offline() {
        return response.await;
    }
    let lead_range = range.start..range.end.min(range.start.saturating_add(LEAD_BYTES as u64));
    let mut response = Box::pin(read_ahead(response, lead_range.end - lead_range.start));
    // Hubs have a quota of requests. So loaders that wait for the same range share its lead, and a thread's leads share one redirect.
    let credentials = request.mirror_request.as_ref().map(|step| &step.credentials);
    let source =
        (request.route.id(), request.key(), request.target.path_and_query.as_str(), credentials);
    let shared_lead = file.cache.leads.share((source, &lead_range), OnceCell::new);
    let sender =
        file.cache.lead_senders.share((source, request.client.worker), || request.for_range(None));
    let late_lead = async {
        sleep(LEAD_DELAY).await;
        // Like any unverified byte, a lead is sent only if a quorum knows that the file must be verified.
        if !file.share_checksums(&BlockChecksums::default()).await {
            return None;
        }
        let fetch = || async {
            fetch_lead(&file, &sender, &lead_range).await.ok_or_log("a waiting range stays silent")
        };
        shared_lead.get_or_init(fetch).await.clone()
    };
    let (mut head, lead) = tokio::select! {
        biased;
        response = &mut response => return response,
        Some(lead) = late_lead => lead.into_parts(),
    };
    head.headers.remove(CONTENT_LENGTH);
    head.headers.insert(CONTENT_RANGE, content_range(&range, file.len));
    let start = stream::iter([Ok(lead.clone())]);
    let lead_headers = head.headers.clone();
    let rest = stream::once(async move {
        let _shared_while_waiting = (shared_lead, sender);
        let response = response.await?;
        // The mirror has checked the client's access against the lead's headers, so they must stand for the shared body too.
        if !witnesses_agree(&lead_headers, response.head.headers()) {
            return Err(OriginError::Replaced.into());
        }
        skip_lead(&file, lead, successful_body(response)?).await
    });
    let body =
        Delivery::from_stream(start.chain(rest.try_flatten()), Some(range.end - range.start));
    let result = CacheResult::new(
        CacheStatus::forwarded(Forward::Partial),
        ProxyCacheOutcome::Miss,
        Reason::MissingSlice,
    );
    Ok(ProxyResponse::new(
        &request,
        Response::from_parts(head, ()),
        ProxyBody::Stream(body),
        result,
    ))
}

/// Returns `response` once the first `len` bytes of its body have arrived, or the body has failed.
async fn read_ahead(response: PendingResponse, mut len: u64) -> Result<ProxyResponse, ProxyError> {
    let response = response.await?;
    let ProxyBody::Stream(body) = response.body else { return Ok(response) };
    let total_len = body.content_length();
    let mut body = body.fuse();
    let mut chunks = Vec::new();
    while len > 0
        && let Some(chunk) = body.next().await
    {
        len = chunk.as_ref().map_or(0, |chunk| len.saturating_sub(chunk.len() as u64));
        chunks.push(chunk);
    }
    let body = Delivery::from_stream(stream::iter(chunks).chain(body), total_len);
    Ok(ProxyResponse { body: ProxyBody::Stream(body), ..response })
}

async fn fetch_lead(
    file: &CheckedFile,
    sender: &ProxyRequest,
    range: &Range<u64>,
) -> Result<Response<Bytes>, OriginError> {
    let outgoing = sender.for_range(Some(range)).as_outgoing();
    let response = file.cache.origins.send(sender, outgoing, FirstHop::Origin).await?;
    if response.range_and_total_len().0.is_none_or(|part| part.bytes() != *range) {
        return Err(OriginError::Replaced);
    }
    let body = Limited::new(response.body, LEAD_BYTES).collect().await;
    Ok(Response::from_parts(response.head, body.map_err(OriginError::Broken)?.to_bytes()))
}

/// Returns the part of `body` that follows `lead`. If `body` begins with other bytes, the origin has sent one of the two wrong.
async fn skip_lead(
    file: &CheckedFile,
    mut lead: Bytes,
    mut body: Delivery,
) -> Result<Delivery, ProxyError> {
    let mut chunk = Bytes::new();
    while !lead.is_empty() {
        chunk = body.next().await.ok_or(OriginError::Replaced)??;
        let len = lead.len().min(chunk.len());
        if lead.split_to(len) != chunk[..len] {
            file.cache.bodies.record_digest_mismatch(&file.request).await;
            drop(file.abort_if_corrupt().await);
            return Err(OriginError::WrongDigest.into());
        }
        chunk.advance(len);
    }
    Ok(Delivery::from_stream(stream::iter([Ok(chunk)]).chain(body), None))
}
