//! Assembles a client's response from the results of a mirror's cache requests.
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, LINK};
use http::{HeaderName, HeaderValue, Method, Response, StatusCode};
use straightway_caching::{CACHE_STATUS, CacheStatus, Forward, ResponseDirectives};
use straightway_mirrors::{Client, Preset, announce_xet};

use super::reuse::ResponseDependencies;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::mirror::entries::fields::{is_multipart, map_links};
use crate::mirror::entries::keys::select_headers;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{
    COMPUTED_DIGEST_HEADER, DIGEST_HEADER, FORMER_VERSION_HEADER, IMPORTED_HEADER, LENGTH_HEADER,
    OWN_HEADER, VERIFIED_HEADER, WITNESS_HEADER, has_only_xet_hash, name_grants_access,
};
use crate::upstream::quota::restore_refusal;

/// The response headers that are taken from the shared body's cache entry. The other headers come from the per-URL entry that points to the
/// body.
const BODY_HEADERS: [&str; 3] = ["content-encoding", "content-length", "content-range"];

/// The header that preserves the service's original status when a 404 or 410 is converted to a 403. The conversion makes the cache, and
/// cluster members of any release, treat the response as denied access.
pub(crate) const SERVICE_STATUS: HeaderName = HeaderName::from_static("straightway-service-status");

/// Response extension that marks a response generated from a stored file list or artifact record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GeneratedFromList;

/// Response extension with the `ETag` of a form that stands in for the requested one. The client does not get it.
#[derive(Debug, Clone)]
pub(crate) struct OtherFormatEtag(pub(crate) HeaderValue);

/// Response extension that marks a hub's file whose tag is no digest, whatever it looks like.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HasOnlyXetHash;

/// Whether a client may read `body`, a cached file that several URLs can share. The decision is based on `name_entry`, the header-only
/// cache entry for the client's URL. Always true if `body` is not a 2xx response.
pub(crate) fn grants_access(name_entry: &Response<()>, body: &Response<()>) -> bool {
    name_grants_access(name_entry.headers(), body.headers()) || !body.status().is_success()
}

/// Builds one response from a mirror's two cache entries for a file. `name_entry` is the per-URL entry, and supplies the headers. `body` is
/// the shared entry that it points to, and supplies the status and content.
pub(crate) fn join_name_and_body(
    mut name_entry: ProxyResponse,
    mut body: ProxyResponse,
) -> ProxyResponse {
    ResponseDependencies::link_name_to_body(&mut name_entry, &mut body);
    let status = body.head.status();
    if !status.is_success() && !matches!(status.as_u16(), 304 | 416) {
        return body;
    }
    let mut headers = name_entry.head.into_parts().0.headers;
    for name in BODY_HEADERS {
        headers.remove(name);
    }
    headers.extend(select_headers(body.head.headers(), &BODY_HEADERS));
    if is_multipart(status, &headers) {
        headers.extend(select_headers(body.head.headers(), &["content-type"]));
    }
    // If both came from the cache, report the name entry's cache status, because that entry's freshness decides how long the client may use
    // the body.
    if !name_entry.result.served.waits_for_origin() && body.result.served == ProxyCacheOutcome::Hit
    {
        body.result = name_entry.result;
    } else {
        headers.extend(select_headers(body.head.headers(), &[CACHE_STATUS.as_str()]));
    }
    *body.head.headers_mut() = headers;
    if name_entry.result.served.waits_for_origin()
        && body.result.served == ProxyCacheOutcome::Hit
        && let Some(reason) = name_entry.result.reason
    {
        let lifetime = ResponseDirectives::of(body.head.headers(), &[]).max_age.unwrap_or_default();
        body.result.status = CacheStatus::hit(lifetime.as_secs().cast_signed());
        body.override_result(ProxyCacheOutcome::Revalidated, reason);
    }
    body
}

pub(crate) fn as_client<'a>(request: &'a ProxyRequest, node_url: &'a str) -> Client<'a> {
    let target = &request.original.path_and_query;
    Client {
        method: &request.method,
        path: target.path().strip_prefix(&request.route.settings.path).unwrap_or_default(),
        target: target.as_str(),
        authorization: request.headers.get(AUTHORIZATION),
        node_login: request.client.shown_token.as_ref(),
        node: node_url,
    }
}

pub(crate) fn local_response(
    request: &ProxyRequest,
    preset: &dyn Preset,
    generated_response: Response<impl Into<Bytes>>,
    reason: Reason,
) -> ProxyResponse {
    let (head, body) = generated_response.into_parts();
    let head = Response::from_parts(head, ());
    let result = CacheResult::bypass(Forward::Bypass, reason);
    let mut response = ProxyResponse::new(request, head, ProxyBody::Empty, result);
    set_body(request, &mut response, body);
    finish(request, preset, response)
}

/// Prepares a response for the client. Removes internal headers, makes `Link` URLs absolute, and lets `preset` make the changes specific to
/// the mirrored service.
pub(crate) fn finish(
    request: &ProxyRequest,
    preset: &dyn Preset,
    mut response: ProxyResponse,
) -> ProxyResponse {
    restore_status(&mut response.head);
    // `warm` and repairs know a used-up quota by its 429.
    if !request.is_warming() {
        restore_refusal(&mut response.head);
    }
    if has_only_xet_hash(response.head.headers()) {
        response.head.extensions_mut().insert(HasOnlyXetHash);
    }
    let headers = response.head.headers_mut();
    let node_url = request.node_url();
    for name in [
        COMPUTED_DIGEST_HEADER,
        DIGEST_HEADER,
        FORMER_VERSION_HEADER,
        IMPORTED_HEADER,
        LENGTH_HEADER,
        OWN_HEADER,
        VERIFIED_HEADER,
        WITNESS_HEADER,
    ] {
        headers.remove(name);
    }
    // Make the `Link` URLs absolute, because some clients do not resolve relative links.
    if headers.contains_key(LINK) {
        let route_path = &request.route.settings.path;
        map_links(headers, |link| {
            link.starts_with(route_path).then(|| format!("{node_url}{link}"))
        });
    }
    let client = as_client(request, &node_url);
    if let Some(xet_threshold) = request.route.xet_threshold() {
        announce_xet(&client, &mut response.head, xet_threshold);
    }
    let has_body = !matches!(response.body, ProxyBody::Empty);
    if let Some(body) = preset.finish(&client, &mut response.head).filter(|_| !has_body) {
        set_body(request, &mut response, body);
    }
    response
}

pub(crate) fn set_body(
    request: &ProxyRequest,
    response: &mut ProxyResponse,
    body: impl Into<Bytes>,
) {
    let body = body.into();
    response.head.headers_mut().insert(CONTENT_LENGTH, body.len().into());
    if request.method != Method::HEAD {
        response.body = ProxyBody::Bytes(body);
    }
}

/// Converts `generated_response`, which was built from a file list or artifact record, into a client response marked as stale.
pub(crate) fn to_stale_response(
    request: &ProxyRequest,
    generated_response: Response<impl Into<Bytes>>,
) -> ProxyResponse {
    let (head, body) = generated_response.map(Into::into).into_parts();
    let result =
        CacheResult::new(CacheStatus::hit(0), ProxyCacheOutcome::Stale, Reason::OriginError);
    let mut response =
        ProxyResponse::new(request, Response::from_parts(head, ()), ProxyBody::Empty, result);
    response.head.extensions_mut().insert(GeneratedFromList);
    if !body.is_empty() {
        set_body(request, &mut response, body);
    }
    response
}

/// Restores the service's original 404 or 410 in a response that the detection of revoked logins converted to a 403.
pub(super) fn restore_status(head: &mut Response<()>) {
    if head.status() == StatusCode::FORBIDDEN
        && let Some(status) = head.headers_mut().remove(SERVICE_STATUS)
    {
        *head.status_mut() = if status == "410" { StatusCode::GONE } else { StatusCode::NOT_FOUND };
    }
}
