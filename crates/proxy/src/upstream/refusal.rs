//! How a refusal by a mirror's rules, and the present name of a renamed repository, travel through caches, members and tiers.
//!
//! Both are headers, because a `HEAD` and a name entry have no body, and because HTTP/2 and proxies drop a reason phrase.
use http::header::CACHE_CONTROL;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, utf8_percent_encode};

use super::OriginBody;
use crate::route::{PRESENT_NAME_HEADER, Route};

/// The percent-encoded message of a refusal.
pub(crate) const REFUSAL_HEADER: HeaderName = HeaderName::from_static("straightway-refusal");
/// The status of this node's own denial until it leaves for the client. The cache would take a 403 for the service's word, and so remove
/// stored entries, but serve kept ones.
pub(crate) const DENIAL_STATUS: StatusCode = StatusCode::UNPROCESSABLE_ENTITY;
const MESSAGE_ENCODE_SET: &AsciiSet = &CONTROLS.add(b'%');
const MAX_MESSAGE_CHARS: usize = 1024;

pub(crate) fn set_refusal(headers: &mut HeaderMap, message: &str) {
    let value = utf8_percent_encode(message, MESSAGE_ENCODE_SET).to_string().try_into();
    headers.extend(value.ok().map(|value| (REFUSAL_HEADER, value)));
}

/// Returns the message if the rules of this node or of a centre have made `response`.
pub(crate) fn refusal_in<B>(response: &Response<B>) -> Option<String> {
    if !matches!(response.status(), StatusCode::FORBIDDEN | DENIAL_STATUS) {
        return None;
    }
    let value = response.headers().get(REFUSAL_HEADER)?;
    let message = percent_decode(value.as_bytes()).decode_utf8_lossy();
    Some(message.chars().filter(|char| !char.is_control()).take(MAX_MESSAGE_CHARS).collect())
}

/// Builds a refusal for the cache, which does not store it.
pub(crate) fn refusal_response(status: StatusCode, message: &str) -> Response<OriginBody> {
    let mut response = Response::new(OriginBody::empty());
    *response.status_mut() = status;
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    set_refusal(response.headers_mut(), message);
    response
}

/// Notes in `redirect` which repository its target `url` belongs to, and replaces it with a refusal if the rules forbid following it.
/// Returns whether they do.
pub(super) fn judge_redirect(
    route: &Route,
    url: &Uri,
    redirect: &mut Response<OriginBody>,
) -> bool {
    let refusal = if route.is_reserved_target(url) {
        Some((
            StatusCode::FORBIDDEN,
            "the service redirects to a name that own_names reserves".into(),
        ))
    } else {
        route.denial_of_target(url).map(|message| (DENIAL_STATUS, message))
    };
    if let Some((status, message)) = &refusal {
        *redirect = refusal_response(*status, message);
    }
    let name = route.repository_of_target(url).and_then(|name| name.try_into().ok());
    redirect.headers_mut().extend(name.map(|name| (PRESENT_NAME_HEADER, name)));
    refusal.is_some()
}
