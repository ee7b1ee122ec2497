//! Tells clients about the mirrors: at `GET /` on a node that has only mirrors, in the answer to `env`, and in a 404 for a request that
//! lacks its mirror's path.
use bytes::Bytes;
use http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HOST, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use straightway_proxy::PublicUrl;

use super::body::Body;
use super::command::{COMMAND_HEADER, COMMAND_MIRRORS};
use super::exchange::Exchange;
use super::problem::Problem;
use super::{admission, public, purge, route_choice};
use crate::mirror_list::{
    ListedMirror, ReadableMirror, ReadableMirrors, format_origins, reachable_routes,
};
use crate::public_address;

/// Builds the welcome page for `GET /`, which lists the mirrors that this client may read. `refusal` is the error that the request would
/// otherwise get, if any. Returns `None` if the page does not apply or would be empty.
#[cold]
pub(super) fn page_response(
    exchange: &Exchange,
    parts: &Parts,
    refusal: Option<&Problem>,
) -> Option<Response<Body>> {
    let node = exchange.node();
    let routes = node.proxy()?.routes.load();
    let should_show = matches!(parts.method, Method::GET | Method::HEAD)
        && parts.uri.query().is_none()
        && refusal.is_none_or(is_auth_error)
        && !node.protocols_for("").web
        && routes.iter().all(|route| route.settings.mirror.is_some());
    if !should_show {
        return None;
    }
    let url = node_url(exchange, parts)?;
    let mut text = String::new();
    let anonymous_parts = without_login(parts);
    for route in reachable_routes(routes.iter().map(|route| &route.settings)) {
        let mut mirror = ListedMirror::from_route(route, &node.tokens, &url)?;
        if check_read(exchange, parts, &mirror, &mirror.path).is_ok() {
            mirror.origin = format_origins(route, !node.tokens.has_any());
            // Omit the login instructions if the client can read without a token, as clients in `allow_clients` can.
            if check_read(exchange, &anonymous_parts, &mirror, &mirror.path).is_ok() {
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

/// Whether this `OPTIONS` request comes from the command `env`.
pub(super) fn asks_for_mirrors(parts: &Parts) -> bool {
    parts.headers.get(COMMAND_HEADER).is_some_and(|command| command == COMMAND_MIRRORS)
}

/// Lists the mirrors that this client may read, for the command `env`. `refusal` is the error that the request would otherwise get. It
/// does not count if it only concerns the request's path, because a token may be limited to the paths of some mirrors.
#[cold]
pub(super) fn mirrors_response(
    exchange: &Exchange,
    parts: &Parts,
    refusal: Option<Problem>,
) -> Result<Response<Body>, Problem> {
    if let Some(problem) = refusal.filter(|problem| !is_auth_error(problem)) {
        return Err(problem);
    }
    let node = exchange.node();
    if node.tokens.has_private_paths()
        && parts.headers.contains_key(AUTHORIZATION)
        && node.tokens.presented_name(&parts.headers).is_none()
    {
        return Err(Problem::login_required().for_wrong_token());
    }
    let url = node_url(exchange, parts).map(|url| public_address::with_certified_host(node, url));
    let routes = node.proxy().map_or_default(|proxy| proxy.routes.load_full());
    let routes = reachable_routes(routes.iter().map(|route| &route.settings));
    let boundaries = node.tokens.access_boundaries(&parts.headers);
    let anonymous_parts = without_login(parts);
    let mut mirrors = Vec::new();
    let mut first_refusal = None;
    for mirror in routes
        .into_iter()
        .filter_map(|route| ListedMirror::from_route(route, &node.tokens, url.as_ref()?))
    {
        // Only a part of the mirror may be private, or open to this token.
        let inner_paths = boundaries.iter().filter(|path| path.starts_with(&mirror.path));
        let needs_token = inner_paths.chain([&mirror.path]).any(|path| {
            check_read(exchange, parts, &mirror, path).is_ok()
                && check_read(exchange, &anonymous_parts, &mirror, path).is_err()
        });
        match check_read(exchange, parts, &mirror, &mirror.path) {
            Err(problem) if !needs_token => first_refusal = first_refusal.or(Some(problem)),
            _ => mirrors.push(ReadableMirror {
                kind: mirror.kind.to_owned(),
                path: mirror.path,
                url: mirror.url,
                needs_token,
            }),
        }
    }
    if mirrors.is_empty() {
        let detail = "this node has no mirrors; start it with --mirror";
        return Err(first_refusal.unwrap_or_else(|| Problem::new(StatusCode::NOT_FOUND, detail)));
    }
    let answer = ReadableMirrors { mirrors, is_complete: first_refusal.is_none() };
    Ok(purge::json_response(&serde_json::json!(answer)))
}

/// Adds a configuration hint to a 404 error if the request looks like one for a hub or a Python index without the mirror's path prefix.
#[cold]
pub(super) fn with_mirror_hint(exchange: &Exchange, parts: &Parts, problem: Problem) -> Problem {
    if problem.status() != StatusCode::NOT_FOUND || exchange.node().proxy().is_none() {
        return problem;
    }
    let path = parts.uri.path();
    let hub_patterns =
        ["/resolve/", "/api/models", "/api/datasets", "/api/spaces", "/api/whoami-v2"];
    let (kind, clients) = if hub_patterns.into_iter().any(|pattern| path.contains(pattern)) {
        ("huggingface", "hf")
    } else if path.starts_with("/simple/") {
        ("pypi", "pip and uv")
    } else {
        return problem;
    };
    let Some(mirror) = first_readable(exchange, parts, kind) else { return problem };
    let hint = format!("no mirror has this path; for {clients}, set {}", mirror.setting);
    problem.append_detail(&hint).with_message_header()
}

/// Returns the first mirror of this kind that the client may read.
fn first_readable(exchange: &Exchange, parts: &Parts, kind: &str) -> Option<ListedMirror> {
    let node = exchange.node();
    let routes = node.proxy()?.routes.load();
    let url = node_url(exchange, parts)?;
    let mut mirrors = routes
        .iter()
        .filter_map(|route| ListedMirror::from_route(&route.settings, &node.tokens, &url));
    mirrors.find(|mirror| {
        mirror.kind == kind && check_read(exchange, parts, mirror, &mirror.path).is_ok()
    })
}

/// The node's URL for this client. Returns `None` if the request's host is invalid.
fn node_url(exchange: &Exchange, parts: &Parts) -> Option<PublicUrl> {
    let host = route_choice::host_of(&parts.uri, &parts.headers);
    let request_url = PublicUrl::from_authority(exchange.is_https(), host)?;
    Some(public::attached_url(parts).cloned().unwrap_or(request_url))
}

fn is_auth_error(problem: &Problem) -> bool {
    matches!(problem.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
}

fn without_login(parts: &Parts) -> Parts {
    let mut anonymous_parts = parts.clone();
    anonymous_parts.headers.remove(AUTHORIZATION);
    anonymous_parts
}

/// Checks that the client may read `path` at the host of `mirror`. Also fails if the mirror's URL or the path cannot be parsed.
fn check_read(
    exchange: &Exchange,
    parts: &Parts,
    mirror: &ListedMirror,
    path: &str,
) -> Result<(), Problem> {
    let host = mirror.url.split('/').nth(2).and_then(|authority| authority.parse().ok());
    let mut request = parts.clone();
    request.uri = path.parse().map_err(|_| Problem::not_found())?;
    request.headers.insert(HOST, host.ok_or_else(Problem::not_found)?);
    admission::check_read_access(exchange, &request).map_or(Ok(()), Err)
}
