//! Handles requests from the `straightway` CLI on a node with routes. The request path holds a name, which may be an object key, or the
//! path or URL of a proxied response. The CLI's `PUT` and `DELETE` requests are never forwarded to an origin.
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use straightway_cache::Purge;
use straightway_proxy::Proxy;
use straightway_proxy::explain::EXPLAIN_HEADER;
use straightway_proxy::route::ResolvedKey;
use straightway_proxy::transfer::BUNDLE_CALL_HEADER;

use super::authorize::{authorize, authorize_purge, requester};
use super::body::Body;
use super::exchange::Exchange;
use super::problem::Problem;
use super::{admission, delete, proxied, purge, route_choice, warming};
use crate::auth::GuardedAction;
use crate::objects::names::is_url;

/// The header that marks a request from the `straightway` CLI, with a value such as [`COMMAND_NAME`] or [`COMMAND_UPLOADED`]. The node also
/// sends it in `OPTIONS` responses, to show that it supports the header.
pub(crate) const COMMAND_HEADER: &str = "straightway-command";
/// Value of [`COMMAND_HEADER`]: the request path holds a name typed by the user (a path, URL or key), which the node must resolve.
pub(crate) const COMMAND_NAME: &str = "name";
/// Value of [`COMMAND_HEADER`]: the request is for an object uploaded to this node, and must not go to an origin.
pub(crate) const COMMAND_UPLOADED: &str = "own";
/// The [`COMMAND_HEADER`] value for a dry run of a deletion, sent as an `OPTIONS` request. A 200 response lists the eviction-protected
/// models, images and packages that the deletion would remove. Any other status means that there are none.
pub(crate) const COMMAND_PREVIEW: &str = "preview";
/// The [`COMMAND_HEADER`] value of an `OPTIONS` request for the list of the mirrors that the client may read.
pub(crate) const COMMAND_MIRRORS: &str = "mirrors";
/// The `OPTIONS` response header that tells the CLI whether a `PUT` to the path would be stored ([`TO_CACHE`]) or forwarded
/// ([`TO_ORIGIN`]).
///
/// A node that sends this header never forwards a CLI upload to an origin. If a `PUT` or `HEAD` marked [`COMMAND_UPLOADED`] matches a
/// route, the node responds with 409 instead.
pub(crate) const PUT_DESTINATION_HEADER: &str = "straightway-put";
pub(crate) const TO_CACHE: &str = "cache";
pub(crate) const TO_ORIGIN: &str = "origin";
/// The error message for a CLI upload to a path that matches a route.
pub(crate) const ROUTED_KEY_MESSAGE: &str = "a route takes this path, so the file would be sent to the origin; choose a key outside the routes";
/// The response header that tells the CLI which `Host` to use when it retries a read.
pub(crate) const RETRY_HOST_HEADER: &str = "straightway-host";
/// The response header that tells the CLI which path and query to use when it retries a read.
pub(crate) const RETRY_TARGET_HEADER: &str = "straightway-target";

/// Builds the 204 response to the CLI's `OPTIONS` request. `put_destination` says where a `PUT` to the path would go (`cache` or `origin`),
/// and is sent in [`PUT_DESTINATION_HEADER`].
pub(super) fn options_response(put_destination: &'static str) -> Response<Body> {
    let mut response = empty_response(StatusCode::NO_CONTENT);
    response.headers_mut().insert(COMMAND_HEADER, HeaderValue::from_static(COMMAND_NAME));
    response
        .headers_mut()
        .insert(PUT_DESTINATION_HEADER, HeaderValue::from_static(put_destination));
    response
}

/// Handles a request that has the [`COMMAND_HEADER`] header. Returns `None` if the caller should handle it as an ordinary request.
pub(super) async fn handle(
    exchange: &Arc<Exchange>,
    proxy: &Arc<Proxy>,
    parts: &Parts,
) -> Result<Option<Response<Body>>, Problem> {
    let is_preview = parts.method == Method::OPTIONS
        && parts.headers.get(COMMAND_HEADER).is_some_and(|command| command == COMMAND_PREVIEW);
    match parts.method {
        Method::OPTIONS
            if parts
                .headers
                .get(EXPLAIN_HEADER.0)
                .is_some_and(|command| command == EXPLAIN_HEADER.1) =>
        {
            return Ok(Some(
                explain(exchange, proxy, parts).await.unwrap_or_else(|| options_response(TO_CACHE)),
            ));
        }
        Method::OPTIONS if !is_preview => {
            if let Some(response) = warming::handle(exchange, proxy, parts).await? {
                return Ok(Some(response));
            }
            let is_routed =
                matches!(route_choice::find_route(exchange.node(), proxy, parts), Ok(Some(_)));
            return Ok(Some(options_response(if is_routed { TO_ORIGIN } else { TO_CACHE })));
        }
        // This `PUT` is part of another cluster member's bundle import or export. Let it through to the proxy, which handles it and never
        // forwards it to the origin.
        Method::PUT if parts.headers.contains_key(BUNDLE_CALL_HEADER) => {
            let route = route_choice::find_route(exchange.node(), proxy, parts)?;
            return route.map(|_| None).ok_or_else(Problem::not_found);
        }
        Method::PUT | Method::HEAD
            if parts
                .headers
                .get(COMMAND_HEADER)
                .is_some_and(|command| command == COMMAND_UPLOADED) =>
        {
            return match route_choice::find_route(exchange.node(), proxy, parts)? {
                Some(_) => Err(Problem::new(StatusCode::CONFLICT, ROUTED_KEY_MESSAGE)),
                None => Ok(None),
            };
        }
        Method::GET | Method::HEAD | Method::DELETE | Method::OPTIONS => {}
        _ => return Ok(None),
    }
    let node = exchange.node();
    let headers = &parts.headers;
    let path = parts.uri.path();
    let is_delete = is_preview || parts.method == Method::DELETE;
    let is_user_input =
        is_preview || headers.get(COMMAND_HEADER).is_some_and(|command| command == COMMAND_NAME);
    let name = percent_decode_str(path.strip_prefix('/').unwrap_or(path)).decode_utf8_lossy();
    let host = route_choice::host_of(&parts.uri, headers);
    let routes = proxy.routes.load_full();
    if let Some(resolved_key) = is_user_input.then(|| routes.resolve(&name, host)).flatten() {
        if !is_delete {
            return retry_response(&resolved_key).map(Some);
        }
        let target: Uri = resolved_key.target.parse().map_err(|_| Problem::not_found())?;
        let route = routes.choose(&resolved_key.host, target.path()).ok().flatten();
        authorize_purge(node, headers, route.ok_or_else(Problem::not_found)?, &target)?;
        return remove(exchange, headers, resolved_key.spelled_key, is_preview).await.map(Some);
    }
    // A URL that no route resolves may still be a cache key, for example of a file that a mirror stores by digest, or of a response whose
    // route was removed.
    let may_be_key = is_user_input && is_url(&name);
    let is_own_object = match route_choice::find_route(node, proxy, parts) {
        Ok(route) => route.is_none(),
        Err(_) if may_be_key => false,
        Err(problem) => return Err(problem),
    };
    if !is_delete {
        let detail = "no route leads to this URL; give the path that clients use";
        let is_unroutable = may_be_key && !is_own_object;
        return if is_unroutable {
            Err(Problem::new(StatusCode::NOT_FOUND, detail))
        } else {
            Ok(None)
        };
    }
    if !is_own_object || is_preview {
        authorize(node, headers, GuardedAction::Write(path))?;
    } else if may_be_key {
        match delete::handle(exchange, parts.clone()).await {
            Err(problem) if problem.status() == StatusCode::NOT_FOUND => {}
            result => return result.map(Some),
        }
    } else {
        return Ok(None);
    }
    // Require the general purge permission. No request path maps to this cache key, so path-based permissions cannot apply.
    if may_be_key && authorize(node, headers, GuardedAction::Purge).is_ok() {
        return remove(exchange, headers, name.into_owned(), is_preview).await.map(Some);
    }
    Err(Problem::not_found())
}

/// Reports to another cluster member, as JSON, how this node would serve a `GET` for the same URL. Returns `None` if the sender is not a
/// member or no route matches.
async fn explain(exchange: &Exchange, proxy: &Arc<Proxy>, parts: &Parts) -> Option<Response<Body>> {
    admission::identify_member(exchange, parts);
    let route = route_choice::find_route(exchange.node(), proxy, parts).ok()?;
    let route = route.filter(|_| exchange.client.is_member())?;
    let mut get_request = parts.clone();
    get_request.method = Method::GET;
    get_request.headers.remove(COMMAND_HEADER);
    let explanation = proxy.explain(&proxied::build_request(exchange, route, get_request)).await;
    Some(Response::new(Body::from(Bytes::from(serde_json::to_vec(&explanation).ok()?))))
}

/// Builds a 421 response that tells the CLI to retry its read with the host and target in `resolved_key`. Serving that URL directly would
/// hide it from any reverse proxy in front of the node, and so bypass that proxy's access rules.
fn retry_response(resolved_key: &ResolvedKey) -> Result<Response<Body>, Problem> {
    let mut response = empty_response(StatusCode::MISDIRECTED_REQUEST);
    for (name, text) in
        [(RETRY_HOST_HEADER, &resolved_key.host), (RETRY_TARGET_HEADER, &resolved_key.target)]
    {
        let value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| Problem::not_found())?;
        response.headers_mut().insert(name, value);
    }
    // Forbid caching, because this response depends on the `straightway-command` request header.
    response.headers_mut().insert("cache-control", HeaderValue::from_static("no-store"));
    Ok(response)
}

async fn remove(
    exchange: &Exchange,
    headers: &HeaderMap,
    key: String,
    is_preview: bool,
) -> Result<Response<Body>, Problem> {
    let node = exchange.node();
    if is_preview {
        let kept_names = purge::preview(node, Purge::Key(key)).await?;
        return Ok(purge::json_response(&purge::preview_document(&kept_names)));
    }
    let report =
        purge::purge(node, Purge::Key(key), requester(node, headers, exchange.client_ip())).await?;
    if let Some(version) = report["spared"][0].as_str() {
        let detail = format!(
            "this is a file of the own version {version}, so it stays; give that name to remove the version"
        );
        return Err(Problem::new(StatusCode::CONFLICT, detail));
    }
    // Report success for an incomplete purge even if nothing was removed, because an unreachable cluster member may have had the object.
    if report["purged"] != 0 || report["complete"] == false {
        let has_kept = report.get("kept").or(report.get("tag_changes")).is_some();
        Ok(if has_kept {
            purge::json_response(&report)
        } else {
            empty_response(StatusCode::NO_CONTENT)
        })
    } else {
        Err(Problem::not_found())
    }
}

fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = status;
    response
}
