//! Avoids following the hub's redirect for a `HEAD` request if the file was imported, so that the hub's storage server need not be
//! reachable.
use std::sync::Arc;

use http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use http::{Extensions, HeaderMap, HeaderValue, Method, Response, StatusCode};
use straightway_mirrors::Algorithm;

use crate::error::{ProxyError, miss_as_none};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MirrorEntries, keys};
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep, SharedBodyId, seems_imported};
use crate::upstream::OriginBody;

/// Converts the hub's `redirect` for a `HEAD` request into a 200, if its digest and length match an imported file. The redirect then need
/// not be followed.
pub(super) async fn skip_redirect_if_imported(
    entries: &Arc<MirrorEntries>,
    request: &ProxyRequest,
    mirror_request: &MirrorRequest,
    redirect: &mut Response<OriginBody>,
) {
    let len = imported_len(entries, request, mirror_request, redirect.headers()).await;
    let Some(len) = len.ok_or_log("an imported file cannot be read").flatten() else {
        return;
    };
    *redirect.status_mut() = StatusCode::OK;
    let headers = redirect.headers_mut();
    headers.remove(LOCATION);
    headers.insert(CONTENT_LENGTH, len);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
}

async fn imported_len(
    entries: &Arc<MirrorEntries>,
    request: &ProxyRequest,
    mirror_request: &MirrorRequest,
    redirect: &HeaderMap,
) -> Result<Option<HeaderValue>, ProxyError> {
    let Some(len) = redirect.get("x-linked-size") else { return Ok(None) };
    let Some(digest) = request
        .preset()
        .and_then(|preset| preset.promised_digest(redirect))
        .filter(|digest| digest.algorithm() == Algorithm::Sha256)
    else {
        return Ok(None);
    };
    let Ok(etag) = format!("\"{}\"", digest.hex()).try_into() else { return Ok(None) };
    let name = SharedBodyId {
        etag,
        digest: Some(digest),
        len: None,
        versioned_path: None,
        is_beside_kept: false,
    };
    let body_request = MirrorRequest { step: MirrorStep::Body(name), ..mirror_request.clone() };
    let headers =
        HeaderMap::from_iter([(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"))]);
    let path = request.original.path_and_query.clone();
    let request =
        Arc::new(keys::build_request(entries, request, path, body_request, Method::HEAD, headers));
    let bodies = &entries.bodies;
    // Skip a body that is being fetched. It was not imported, and the lookup below must not wait for the download.
    if bodies.in_flight.contains(request.key())
        || bodies.members().is_none() && !bodies.store.may_contain(request.key())
    {
        return Ok(None);
    }
    let lookup = entries.cache.get(&request, Extensions::new).await;
    let Some(head) = miss_as_none(lookup)?.map(|response| response.head) else { return Ok(None) };
    let is_imported = head.status() == StatusCode::OK && seems_imported(head.headers());
    Ok((is_imported && head.headers().get(CONTENT_LENGTH) == Some(len)).then(|| len.clone()))
}
