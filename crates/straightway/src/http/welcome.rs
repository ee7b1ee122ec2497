//! Shows client configuration hints: at `GET /` on a node that has only mirrors, and in a 404 for a model hub request that lacks the
//! mirror's path.
use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HOST, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, Uri};
use straightway_mirrors::Preset;
use straightway_proxy::PublicUrl;

use super::body::Body;
use super::exchange::Exchange;
use super::problem::Problem;
use super::{admission, proxied, public};
use crate::mirror_list::{ListedMirror, format_origins, reachable_routes};

/// Builds the welcome page for `GET /`, which lists the mirrors that this client may read. `refusal` is the error that the request would
/// otherwise get, if any. Returns `None` if the page does not apply or would be empty.
#[cold]
pub(super) fn page_response(
    exchange: &Exchange,
    parts: &Parts,
    refusal: Option<&Problem>,
) -> Option<Response<Body>> {
    let node = exchange.node();
    let host = proxied::host_of(&parts.uri, &parts.headers);
    let routes = node.proxy()?.routes.load();
    let is_auth_error = |problem: &Problem| {
        matches!(problem.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    };
    let should_show = matches!(parts.method, Method::GET | Method::HEAD)
        && parts.uri.query().is_none()
        && refusal.is_none_or(is_auth_error)
        && !node.protocols_for("").web
        && routes.iter().all(|route| route.settings.mirror.is_some());
    if !should_show {
        return None;
    }
    let request_url = PublicUrl::from_authority(exchange.is_https(), host)?;
    let url = public::attached_url(parts).unwrap_or(&request_url);
    let mut text = String::new();
    let mut anonymous_parts = parts.clone();
    anonymous_parts.headers.remove(AUTHORIZATION);
    for route in reachable_routes(routes.iter().map(|route| &route.settings)) {
        let mut mirror = ListedMirror::from_route(route, &node.tokens, url)?;
        if may_read(exchange, parts, &mirror) == Some(true) {
            mirror.origin = format_origins(route, !node.tokens.has_any());
            // Omit the login instructions if the client can read without a token, as clients in `allow_clients` can.
            if may_read(exchange, &anonymous_parts, &mirror) == Some(true) {
                mirror.login = None;
            }
            text.extend(mirror.lines().into_iter().map(|line| line + "\n"));
        }
    }
    let is_empty = text.is_empty();
    let mut response = Response::new(Body::from(Bytes::from(text)));
    let headers = [
        (CONTENT_TYPE, "text/plain; charset=utf-8"),
        (CACHE_CONTROL, "no-store"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    response
        .headers_mut()
        .extend(headers.map(|(name, text)| (name, HeaderValue::from_static(text))));
    (!is_empty).then_some(response)
}

/// Adds a configuration hint to a 404 error if the request looks like a Hugging Face request without the mirror's path prefix.
#[cold]
pub(super) fn with_hub_hint(exchange: &Exchange, parts: &Parts, problem: Problem) -> Problem {
    let hub_patterns =
        ["/resolve/", "/api/models", "/api/datasets", "/api/spaces", "/api/whoami-v2"];
    if problem.status() == StatusCode::NOT_FOUND
        && exchange.node().proxy().is_some()
        && hub_patterns.into_iter().any(|pattern| parts.uri.path().contains(pattern))
        && let Some(mirror) = readable_hub(exchange, parts)
    {
        let hint = format!("no mirror has this path; for hf, set {}", mirror.setting);
        return problem.append_detail(&hint).with_message_header();
    }
    problem
}

/// Returns the first model hub mirror that this client may read.
fn readable_hub(exchange: &Exchange, parts: &Parts) -> Option<ListedMirror> {
    let node = exchange.node();
    let routes = node.proxy()?.routes.load();
    let host = proxied::host_of(&parts.uri, &parts.headers);
    let request_url = PublicUrl::from_authority(exchange.is_https(), host)?;
    let url = public::attached_url(parts).unwrap_or(&request_url);
    let hubs = routes.iter().filter(|route| route.preset().is_some_and(Preset::is_hub));
    hubs.filter_map(|route| ListedMirror::from_route(&route.settings, &node.tokens, url))
        .find(|mirror| may_read(exchange, parts, mirror) == Some(true))
}

/// Whether the client has read access to the base path of `mirror`. Returns `None` if the mirror's URL or path cannot be parsed.
fn may_read(exchange: &Exchange, parts: &Parts, mirror: &ListedMirror) -> Option<bool> {
    let url = mirror.url.parse::<Uri>().ok()?;
    let mut request = parts.clone();
    request.uri = mirror.path.parse().ok()?;
    request.headers.insert(HOST, url.authority()?.as_str().parse().ok()?);
    Some(admission::check_read_access(exchange, &request).is_none())
}
