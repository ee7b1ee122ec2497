//! Requests of the commands on a node with routes. Their path is that of one of the node's own objects, but the key in it may be a
//! path, a URL or a key behind a route. Their `PUT` and `DELETE` never reach an origin.
use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use straightway_cache::Purge;
use straightway_proxy::Proxy;
use straightway_proxy::explain::QUESTION;
use straightway_proxy::route::ResolvedKey;
use straightway_proxy::transfer::BUNDLE_CALL;

use super::authorize::{authorize, authorize_purge, requester};
use super::body::Body;
use super::exchange::Exchange;
use super::problem::Problem;
use super::{admission, delete, proxied, purge, warming};
use crate::auth::GuardedAction;
use crate::objects::names::is_url;

/// Marks the request of a command, with [`NAME`] or [`OWN`]. In the answer to `OPTIONS` it says that the node knows this field.
pub(crate) const COMMAND: &str = "straightway-command";
/// Value of [`COMMAND`]: the key is a name as an operator has typed it.
pub(crate) const NAME: &str = "name";
/// Value of [`COMMAND`]: the key is that of one of the node's own objects.
pub(crate) const OWN: &str = "own";
/// Value of [`COMMAND`] in an `OPTIONS` that asks which kept artifacts a `DELETE` with [`NAME`] would take. Any answer but 200 names none.
pub(crate) const PREVIEW: &str = "preview";
/// The header in the answer to `OPTIONS` that says where a plain `PUT` of the path would go: [`TO_CACHE`] or [`TO_ORIGIN`]. A node that
/// sends this field answers 409 to a `PUT` or `HEAD` with [`OWN`] whose path a route takes.
pub(crate) const PUT_GOES: &str = "straightway-put";
pub(crate) const TO_CACHE: &str = "cache";
pub(crate) const TO_ORIGIN: &str = "origin";
/// The message that refuses a command's `PUT` to a path that a route takes.
pub(crate) const ROUTED: &str = "a route takes this path, so the file would be sent to the origin; choose a key outside the routes";
/// The response header that names the `Host` with which a command must repeat its read.
pub(crate) const AT_HOST: &str = "straightway-host";
/// The response header that names the path and query with which a command must repeat its read.
pub(crate) const AT_TARGET: &str = "straightway-target";

/// Answers `OPTIONS`, with this value of [`PUT_GOES`].
pub(super) fn known(put_goes: &'static str) -> Response<Body> {
    let mut response = empty(StatusCode::NO_CONTENT);
    response.headers_mut().insert(COMMAND, HeaderValue::from_static(NAME));
    response.headers_mut().insert(PUT_GOES, HeaderValue::from_static(put_goes));
    response
}

/// Answers a request with [`COMMAND`]. `None`: it is answered like any other.
pub(super) async fn answer(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    parts: &Parts,
) -> Result<Option<Response<Body>>, Problem> {
    let is_preview = parts.method == Method::OPTIONS
        && parts.headers.get(COMMAND).is_some_and(|kind| kind == PREVIEW);
    match parts.method {
        Method::OPTIONS if parts.headers.get(QUESTION.0).is_some_and(|kind| kind == QUESTION.1) => {
            return Ok(Some(
                explain(exchange, origins, parts).await.unwrap_or_else(|| known(TO_CACHE)),
            ));
        }
        Method::OPTIONS if !is_preview => {
            if let Some(response) = warming::answer(exchange, origins, parts).await? {
                return Ok(Some(response));
            }
            let is_routed = matches!(proxied::route(exchange.node(), origins, parts), Ok(Some(_)));
            return Ok(Some(known(if is_routed { TO_ORIGIN } else { TO_CACHE })));
        }
        // The proxy answers another member's import or export, and never passes it on.
        Method::PUT if parts.headers.contains_key(BUNDLE_CALL) => {
            let route = proxied::route(exchange.node(), origins, parts)?;
            return route.map(|_| None).ok_or_else(Problem::not_found);
        }
        Method::PUT | Method::HEAD
            if parts.headers.get(COMMAND).is_some_and(|kind| kind == OWN) =>
        {
            return match proxied::route(exchange.node(), origins, parts)? {
                Some(_) => Err(Problem::new(StatusCode::CONFLICT, ROUTED)),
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
    let is_typed = is_preview || headers.get(COMMAND).is_some_and(|kind| kind == NAME);
    let name = percent_decode_str(path.strip_prefix('/').unwrap_or(path)).decode_utf8_lossy();
    let host = proxied::host_of(&parts.uri, headers);
    let routes = origins.routes.load_full();
    if let Some(found) = is_typed.then(|| routes.resolve(&name, host)).flatten() {
        if !is_delete {
            return send_again(&found).map(Some);
        }
        let target: Uri = found.target.parse().map_err(|_| Problem::not_found())?;
        let route = routes.choose(&found.host, target.path()).ok().flatten();
        authorize_purge(node, headers, route.ok_or_else(Problem::not_found)?, &target)?;
        return remove(exchange, headers, found.spelled_key, is_preview).await.map(Some);
    }
    // Such as a mirror's blob, or a response of a former route.
    let may_be_key = is_typed && is_url(&name);
    let is_own = match proxied::route(node, origins, parts) {
        Ok(route) => route.is_none(),
        Err(_) if may_be_key => false,
        Err(problem) => return Err(problem),
    };
    if !is_delete {
        let detail = "no route leads to this URL; give the path that clients use";
        let is_lost = may_be_key && !is_own;
        return if is_lost { Err(Problem::new(StatusCode::NOT_FOUND, detail)) } else { Ok(None) };
    }
    if !is_own || is_preview {
        authorize(node, headers, GuardedAction::Write(path))?;
    } else if may_be_key {
        match delete::answer(exchange, parts.clone()).await {
            Err(problem) if problem.status() == StatusCode::NOT_FOUND => {}
            answer => return answer.map(Some),
        }
    } else {
        return Ok(None);
    }
    // No path says who may remove such a response.
    if may_be_key && authorize(node, headers, GuardedAction::Purge).is_ok() {
        return remove(exchange, headers, name.into_owned(), is_preview).await.map(Some);
    }
    Err(Problem::not_found())
}

/// Tells another member what its `GET` would get here. `None`: no member asks, or no route takes the request.
async fn explain(
    exchange: &Exchange,
    origins: &Arc<Proxy>,
    parts: &Parts,
) -> Option<Response<Body>> {
    admission::identify_member(exchange, parts);
    let route = proxied::route(exchange.node(), origins, parts).ok()?;
    let route = route.filter(|_| exchange.client.is_member())?;
    let mut get = parts.clone();
    get.method = Method::GET;
    get.headers.remove(COMMAND);
    let finding = origins.explain(&proxied::request(exchange, route, get)).await;
    Some(Response::new(Body::from(Bytes::from(serde_json::to_vec(&finding).ok()?))))
}

/// The 421 that tells a command to repeat its read at another host and target. The node does not serve the other request itself, because a
/// proxy in front may guard that host or path.
fn send_again(found: &ResolvedKey) -> Result<Response<Body>, Problem> {
    let mut response = empty(StatusCode::MISDIRECTED_REQUEST);
    for (name, text) in [(AT_HOST, &found.host), (AT_TARGET, &found.target)] {
        let value = HeaderValue::from_str(text).map_err(|_| Problem::not_found())?;
        response.headers_mut().insert(name, value);
    }
    // It depends on a field of the request.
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
        let kept = purge::preview(node, Purge::Key(key)).await?;
        return Ok(purge::response_with(&purge::preview_document(&kept)));
    }
    let answer =
        purge::purge(node, Purge::Key(key), requester(node, headers, exchange.peer())).await?;
    // A member that does not answer may have had it.
    if answer["purged"] != 0 || answer["complete"] == false {
        let has_kept = answer.get("kept").is_some();
        Ok(if has_kept { purge::response_with(&answer) } else { empty(StatusCode::NO_CONTENT) })
    } else {
        Err(Problem::not_found())
    }
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = status;
    response
}
