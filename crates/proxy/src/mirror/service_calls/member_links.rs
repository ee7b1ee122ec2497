//! Passes a signed link between members. The owner of a name entry gets the link, but the owners of the body and its slices need it.
//!
//! The call is a `HEAD` of the name entry with the client's credentials, so a link serves only the login for which the service has signed it.
//! An earlier release answers without a link.
use std::time::Duration;

use http::header::{CACHE_CONTROL, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use straightway_caching::Forward;

use super::redirects::RedirectCache;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse};
use crate::mirror::entries::MirrorReader;
use crate::mirror::entries::keys::select_headers;
use crate::reason::Reason;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep, SharedBodyId};
use crate::upstream::ProbedLink;

/// The request header with the `ETag` of the body whose link is wanted.
const WANTED_LINK_HEADER: HeaderName = HeaderName::from_static("straightway-wanted-link");
/// After this time, asking the service is faster.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks the member that has resolved `path` for the link of `body`. `headers` are those of the download.
pub(super) async fn ask_for_link(
    reader: MirrorReader<'_>,
    path: &str,
    body: &SharedBodyId,
    headers: &HeaderMap,
) -> Option<ProbedLink> {
    let call_headers = HeaderMap::from_iter([
        (WANTED_LINK_HEADER, body.etag.clone()),
        (CACHE_CONTROL, HeaderValue::from_static("only-if-cached")),
    ]);
    let call = reader.request(&reader.locate(path)?, MirrorStep::Name, Method::HEAD, call_headers);
    let answer = reader.entries.origins.send_to_owner(&call, &call.as_outgoing(), false);
    let head = tokio::time::timeout(MEMBER_TIMEOUT, answer).await.ok()??.head;
    ProbedLink::import(
        head.headers,
        select_headers(headers, &["accept", "accept-encoding", "user-agent"]),
    )
}

/// Answers [`ask_for_link`]. Returns `None` if a member's `request` is another call.
pub(crate) fn answer_with_link(
    redirects: &RedirectCache,
    request: &ProxyRequest,
    mirror_request: &MirrorRequest,
) -> Option<ProxyResponse> {
    let etag = request.headers.get(WANTED_LINK_HEADER)?;
    let mut head = Response::new(());
    match redirects.slot(request, mirror_request, etag, true).export() {
        Some(link) => *head.headers_mut() = link,
        None => *head.status_mut() = StatusCode::NO_CONTENT,
    }
    head.headers_mut().remove(SET_COOKIE);
    Some(ProxyResponse::new(
        request,
        head,
        ProxyBody::Empty,
        CacheResult::bypass(Forward::Bypass, Reason::OwnAnswer),
    ))
}
