//! Keeps the previous version of a file reachable during an outage.
//!
//! A `HEAD` request can update a name entry (a bodiless response that points to a shared body) without fetching the new body. The new entry
//! then embeds the headers of the last entry whose body is stored.
use std::sync::Arc;

use http::header::{AGE, CACHE_CONTROL, CONTENT_LENGTH, DATE, ETAG};
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use straightway_caching::CACHE_STATUS;
use straightway_mirrors::Digest;

use super::fields::CONTENT_HEADERS;
use super::keys::{self, select_headers};
use super::service::MirrorService;
use crate::request::ProxyRequest;
use crate::request::mirrored::{
    BodyName, DIGEST_HEADER, FORMER_VERSION_HEADER, LENGTH_HEADER, MirrorRequest, MirrorStep,
    parse_header,
};

/// The headers that describe a cached response itself, rather than the file version that it points to.
const PER_RESPONSE_HEADERS: [HeaderName; 5] =
    [AGE, CACHE_CONTROL, CACHE_STATUS, DATE, FORMER_VERSION_HEADER];

/// Embeds the headers of a file's previous version in `new`, the headers of its new version. The previous version can then still be served
/// during an outage. Does nothing if the new version's body is already stored.
pub(super) async fn embed_headers(
    mirrors: &Arc<MirrorService>,
    request: &ProxyRequest,
    mirrored: &MirrorRequest,
    new: &mut HeaderMap,
) {
    let store = mirrors.store.uncounted();
    let Some(stored) = mirrors.cache.look_up_in(&store, request, false).await.response else {
        return;
    };
    let old = stored.head.headers();
    let has_moved = old.get(ETAG) != new.get(ETAG);
    let has_body = |name: BodyName| async {
        let body = MirrorRequest { step: MirrorStep::Body(name), ..mirrored.clone() };
        let fields = [(CACHE_CONTROL, HeaderValue::from_static("only-if-cached"))];
        let at = request.original.path_and_query.clone();
        let fields = fields.into_iter().collect();
        let request =
            Arc::new(keys::build_request(mirrors, request, at, body, Method::HEAD, fields));
        let answer = mirrors.cache.get(&request, Extensions::new).await;
        answer.is_ok_and(|body| body.head.status() == StatusCode::OK)
    };
    // Headers that identify no body may come from a login page. The client has then lost access, so it gets no fallback to the previous
    // version.
    let Some((name, old_name)) = BodyName::from_headers(new).zip(BodyName::from_headers(old))
    else {
        return;
    };
    if !has_moved && !old.contains_key(FORMER_VERSION_HEADER) || has_body(name).await {
        return;
    }
    if !has_moved || !has_body(old_name).await {
        return new.extend(select_headers(old, &[FORMER_VERSION_HEADER.as_str()]));
    }
    for (field, value) in old.iter().filter(|(field, _)| !PER_RESPONSE_HEADERS.contains(field)) {
        let line = [field.as_str().as_bytes(), value.as_bytes()].join(&b':');
        if let Ok(line) = HeaderValue::from_bytes(&line) {
            new.append(FORMER_VERSION_HEADER, line);
        }
    }
}

/// Builds a file's response headers without following the hub's `redirect` to its storage server. If the redirect states the same digest
/// and length as the cached response, the cached content headers are reused. Otherwise returns `None`.
pub(super) async fn headers_matching_redirect(
    mirrors: &MirrorService,
    request: &ProxyRequest,
    redirect: &HeaderMap,
) -> Option<HeaderMap> {
    let stated = request.preset().filter(|preset| preset.is_hub())?.promised_digest(redirect)?;
    let store = mirrors.store.uncounted();
    let stored = mirrors.cache.look_up_in(&store, request, false).await.response?;
    let old = stored.head.headers();
    parse_header::<Digest>(old, &DIGEST_HEADER).filter(|named| *named == stated)?;
    let len = old.get(LENGTH_HEADER).filter(|len| redirect.get("x-linked-size") == Some(len))?;
    let mut fields = redirect.clone();
    for name in CONTENT_HEADERS.into_iter().chain(["location"]) {
        fields.remove(name);
    }
    fields.extend(select_headers(old, &CONTENT_HEADERS));
    fields.insert(CONTENT_LENGTH, len.clone());
    Some(fields)
}

/// Extracts the previous file version's headers, which [`embed_headers`] has embedded in `fields`. Returns `None` if there are none.
pub(super) fn extract_headers(fields: &HeaderMap) -> Option<HeaderMap> {
    fields.get(FORMER_VERSION_HEADER)?;
    let retained = fields.iter().filter(|(field, _)| PER_RESPONSE_HEADERS.contains(field));
    let mut former: HeaderMap =
        retained.map(|(field, value)| (field.clone(), value.clone())).collect();
    for line in fields.get_all(FORMER_VERSION_HEADER) {
        let mut parts = line.as_bytes().splitn(2, |byte| *byte == b':');
        let field = HeaderName::from_bytes(parts.next()?).ok()?;
        former.append(field, HeaderValue::from_bytes(parts.next()?).ok()?);
    }
    Some(former)
}
