//! Keeps an image's tag on its stored manifest until the new one is stored too.
use std::sync::Arc;

use http::{Extensions, HeaderMap, HeaderValue, Method};

use crate::mirror::entries::{MirrorEntries, fields, keys};
use crate::mirror::service_calls::IndexReadError;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep, SharedBodyId};
use crate::upstream::advisory_headers;

/// If an image tag now points to a new manifest, fetches that manifest before the cached tag is updated. A rate-limiting registry may
/// answer the `HEAD` for the tag but refuse the `GET` for the manifest. The tag must then stay on the previous version, which can still
/// be served. `new_headers` comes from the tag's new response, and `cached_etag` from its cached one.
pub(crate) async fn fetch_moved_tag(
    entries: &Arc<MirrorEntries>,
    request: &ProxyRequest,
    mirror_request: &MirrorRequest,
    new_headers: &HeaderMap,
    cached_etag: Option<&HeaderValue>,
) -> Result<(), IndexReadError> {
    let path = mirror_request.path();
    let new_body_name = SharedBodyId::from_headers(new_headers).filter(|name| {
        cached_etag.is_some_and(|cached_etag| cached_etag != name.etag)
            && name.digest.as_ref().is_some_and(|digest| {
                request.preset().is_some_and(|preset| preset.lasting_path(path, digest).is_some())
            })
    });
    let Some(name) = new_body_name else { return Ok(()) };
    let body_request = MirrorRequest { step: MirrorStep::Body(name), ..mirror_request.clone() };
    let at = request.original.path_and_query.clone();
    let request =
        keys::build_request(entries, request, at, body_request, Method::GET, HeaderMap::new());
    let head = entries.cache.get(&Arc::new(request), Extensions::new).await?.head;
    if fields::is_outage(head.status()) {
        return Err(IndexReadError::Outage(head.status(), advisory_headers(head.headers())));
    }
    Ok(())
}
