//! Keeps the previous version of a file reachable during an outage.
//!
//! A `HEAD` request can update a name entry (a bodiless response that points to a shared body) without fetching the new body. The new entry
//! then embeds the headers of the last entry whose body is stored.
use std::sync::Arc;

use http::header::{AGE, CACHE_CONTROL, CONTENT_LENGTH, DATE, ETAG};
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use straightway_caching::CACHE_STATUS;
use straightway_mirrors::{Digest, Family};

use super::cache::MirrorEntries;
use super::fields::CONTENT_HEADERS;
use super::keys::{self, select_headers};
use super::reader::{MirrorReader, NodePath};
use crate::request::ProxyRequest;
use crate::request::mirrored::{
    DIGEST_HEADER, FORMER_VERSION_HEADER, LENGTH_HEADER, MirrorRequest, MirrorStep, SharedBodyId,
    WITNESS_HEADER, parse_header,
};
use crate::upstream::OriginBody;

/// The headers that describe a cached response itself, rather than the file version that it points to.
const PER_RESPONSE_HEADERS: [HeaderName; 5] =
    [AGE, CACHE_CONTROL, CACHE_STATUS, DATE, FORMER_VERSION_HEADER];

/// Answers the request for a name entry with `headers`, which the node has derived without the service.
pub(crate) async fn name_response(
    entries: &Arc<MirrorEntries>,
    request: &ProxyRequest,
    mut headers: HeaderMap,
) -> Response<OriginBody> {
    headers.insert(CONTENT_LENGTH, 0.into());
    Box::pin(embed_headers(entries, request, &mut headers)).await;
    let mut response = Response::new(OriginBody::empty());
    *response.headers_mut() = headers;
    response
}

/// Embeds the headers of a file's previous version in `new_headers`, the headers of its new version. The previous version can then still be
/// served during an outage. Does nothing if the new version's body is already stored.
pub(crate) async fn embed_headers(
    entries: &Arc<MirrorEntries>,
    request: &ProxyRequest,
    new_headers: &mut HeaderMap,
) {
    let Some(mirror_request) = request.mirror_request.as_deref() else { return };
    let store = entries.store.uncounted();
    let Some(stored) = entries.cache.look_up_in(&store, request, false).await.response else {
        return;
    };
    let old_headers = stored.head.headers();
    let has_changed = old_headers.get(ETAG) != new_headers.get(ETAG);
    let reader = MirrorReader::for_step(entries, request, mirror_request);
    let [new_path, old_path] =
        [&*new_headers, old_headers].map(|name| reader.locate_body(&mirror_request.located, name));
    let has_body = |name: SharedBodyId, other_path: Option<NodePath>| async {
        let NodePath { path_and_query: path, located } = other_path.unwrap_or_else(|| NodePath {
            path_and_query: request.original.path_and_query.clone(),
            located: mirror_request.located.clone(),
        });
        let body =
            MirrorRequest { step: MirrorStep::Body(name), located, ..mirror_request.clone() };
        let headers = [(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"))];
        let headers = headers.into_iter().collect();
        let request =
            Arc::new(keys::build_request(entries, request, path, body, Method::HEAD, headers));
        let response = entries.cache.get(&request, Extensions::new).await;
        response.is_ok_and(|body| body.head.status() == StatusCode::OK)
    };
    // Headers that identify no body may come from a login page. The client has then lost access, so it gets no fallback to the previous
    // version.
    let Some((name, old_name)) =
        SharedBodyId::from_headers(new_headers).zip(SharedBodyId::from_headers(old_headers))
    else {
        return;
    };
    if !has_changed && !old_headers.contains_key(FORMER_VERSION_HEADER)
        || has_body(name, new_path).await
    {
        return;
    }
    if !has_changed || !has_body(old_name, old_path).await {
        return new_headers.extend(select_headers(old_headers, &[FORMER_VERSION_HEADER.as_str()]));
    }
    for (header_name, value) in
        old_headers.iter().filter(|(header_name, _)| !PER_RESPONSE_HEADERS.contains(header_name))
    {
        let line = [header_name.as_str().as_bytes(), value.as_bytes()].join(&b':');
        if let Ok(line) = HeaderValue::from_bytes(&line) {
            new_headers.append(FORMER_VERSION_HEADER, line);
        }
    }
}

/// Builds a file's response headers without following the hub's `redirect` to its storage server. If the redirect states the same digest
/// and length as the cached response, the cached content headers and witness are reused. Otherwise returns `None`.
pub(crate) async fn headers_matching_redirect(
    entries: &MirrorEntries,
    request: &ProxyRequest,
    redirect: &HeaderMap,
) -> Option<HeaderMap> {
    let redirect_digest = request
        .preset()
        .filter(|preset| preset.family() == Family::Hub)?
        .promised_digest(redirect)?;
    let store = entries.store.uncounted();
    let stored = entries.cache.look_up_in(&store, request, false).await.response?;
    let cached_headers = stored.head.headers();
    parse_header::<Digest>(cached_headers, &DIGEST_HEADER)
        .filter(|cached_digest| *cached_digest == redirect_digest)?;
    let len = cached_headers
        .get(LENGTH_HEADER)
        .filter(|len| redirect.get("x-linked-size") == Some(len))?;
    let mut headers = redirect.clone();
    for name in CONTENT_HEADERS.into_iter().chain(["location"]) {
        headers.remove(name);
    }
    headers.extend(select_headers(cached_headers, &CONTENT_HEADERS));
    headers.extend(select_headers(cached_headers, &[WITNESS_HEADER.as_str()]));
    headers.insert(CONTENT_LENGTH, len.clone());
    Some(headers)
}

/// Extracts the previous file version's headers, which [`embed_headers`] has embedded in `headers`. Returns `None` if there are none.
pub(crate) fn extract_headers(headers: &HeaderMap) -> Option<HeaderMap> {
    headers.get(FORMER_VERSION_HEADER)?;
    let retained = headers.iter().filter(|(name, _)| PER_RESPONSE_HEADERS.contains(name));
    let mut former_headers: HeaderMap =
        retained.map(|(name, value)| (name.clone(), value.clone())).collect();
    for line in headers.get_all(FORMER_VERSION_HEADER) {
        let mut parts = line.as_bytes().splitn(2, |byte| *byte == b':');
        let name = HeaderName::from_bytes(parts.next()?).ok()?;
        former_headers.append(name, HeaderValue::from_bytes(parts.next()?).ok()?);
    }
    Some(former_headers)
}
