//! Handles requests that match a route, from the cache or the origin.
pub(super) mod account;
mod importing;
mod own_paths;
pub(super) mod plain;
pub(super) mod publish;
pub(super) mod push;
mod reply;
mod request;
mod search;
mod spool;
mod upload;

use std::sync::Arc;

use futures_util::FutureExt as _;
use http::header::{CACHE_CONTROL, TRANSFER_ENCODING};
use http::request::Parts;
use http::{Extensions, HeaderValue, Method, Response, StatusCode, Version};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use straightway_caching::{Forward, RequestDirectives};
use tokio::sync::oneshot;

use super::authorize::{authorize, authorize_aliases, authorize_purge, is_in_allow_clients};
use super::body::Body;
use super::exchange::Exchange;
use super::problem::Problem;
use super::request_body::RequestBody;
use super::route_choice::host_of;
use super::{purge, tunnel};
use crate::auth::GuardedAction;
use crate::boxed;
use push::Push;
pub(crate) use reply::problem_from_error;
use reply::{respond, unreadable_error};
pub(super) use request::build_request;
use straightway_proxy::transfer::BUNDLE_CALL_HEADER;
use straightway_proxy::{Proxy, ProxyRequest, ReadOnlyClient, Route};
use upload::ForwardedBody;

/// Maximum number of attempts to serve a request through the cache. If the stored response is unreadable each time, the request bypasses
/// the cache.
const MAX_CACHE_ATTEMPTS: usize = 3;

/// Handles a request that matches `route`, from the cache or the origin.
pub(super) async fn handle(
    exchange: &Arc<Exchange>,
    proxy: &Arc<Proxy>,
    route: Arc<Route>,
    mut parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    if parts.method.as_str() == "PURGE" {
        authorize_purge(exchange.node(), &parts.headers, &route, &parts.uri)?;
        let key = route.unnormalized_key(host_of(&parts.uri, &parts.headers), &parts.uri);
        return purge::handle_key(exchange, &parts.headers, key).boxed().await;
    }
    let is_read = matches!(parts.method, Method::GET | Method::HEAD);
    let is_websocket = tunnel::is_websocket_upgrade(&parts);
    let version = parts.version;
    let is_forwarded = !is_read || !body.is_end_stream() || is_websocket;
    if let Err(problem) = check_bucket_request(&route, &parts, is_forwarded) {
        if !body.is_end_stream() {
            exchange.linger();
        }
        return Err(problem);
    }
    if is_read && !exchange.client.is_member() {
        own_paths::resolve(exchange, &route, &mut parts)?;
    }
    let mut may_write = true;
    // A member's writes store the files of an import, which it has checked itself.
    if publish::checks_writes(exchange.node(), &route, &parts) && !exchange.client.is_member() {
        if let Some(push) = Push::classify(&route, &parts) {
            if !push.is_read() {
                let pushing = || push.handle((exchange, proxy, route), (parts, body));
                return Ok(boxed::in_place(pushing).await);
            }
            if !is_forwarded
                && let Some(answer) =
                    Box::pin(push.prepare_read((exchange, proxy, &route), &parts)).await
            {
                return Box::pin(answer.send((exchange, proxy, route), parts)).await;
            }
        }
        if let Some(write) = publish::classify(&route, &parts) {
            let may_forward = authorize_forward(exchange, &route, &parts);
            let upload =
                || publish::handle((exchange, proxy, route), (parts, body), write, may_forward);
            return Ok(boxed::in_place(upload).await);
        }
        may_write = !publish::is_search(&route, &parts);
    }
    // Such a call may also look for a blob that the member's client may only read.
    let is_member_call =
        exchange.client.is_member() && parts.headers.contains_key(BUNDLE_CALL_HEADER);
    if is_forwarded
        && !is_member_call
        && let Err(problem) = authorize_forward(exchange, &route, &parts)
    {
        if !route.looks_read_only(&parts.method, &parts.uri) {
            if !body.is_end_stream() {
                exchange.linger();
            }
            return Err(problem);
        }
        // Forward the request as read-only. `admission::check_request` has already checked the client's read permission.
        may_write = false;
    }
    if let Err(problem) = check_supported(&parts) {
        exchange.linger();
        return Err(problem);
    }
    if parts.method == Method::HEAD
        && route.preset().is_some()
        && parts.headers.contains_key(CACHE_CONTROL)
    {
        Box::pin(require_stored(exchange, proxy, &route, &parts)).await?;
    }
    if let Some(search) = route.search_in(&parts)
        && let Some(page) =
            Box::pin(search::answer((exchange, proxy, &route), &parts, search)).await?
    {
        return Ok(page);
    }
    let request = build_request(exchange, route, parts);
    // Read the applied Raft log index before the cache lookup, so that the response is at least as recent as the index reported to the
    // member.
    let applied_header =
        if exchange.client.is_member() { proxy.applied_index_header() } else { None };
    let mut response = if is_forwarded {
        // Box the forwarding future, so that its size does not add to the future of every `GET`.
        Box::pin(forward(exchange, proxy, &request, version, body, may_write)).await?
    } else {
        get(exchange, proxy, &request, version).await?
    };
    if let Some((name, value)) = applied_header {
        response.headers_mut().insert(name, value);
    }
    if is_websocket {
        tunnel::open(exchange, &mut response);
    }
    Ok(response)
}

/// Fails with 504 if a `HEAD` request has `only-if-cached` (as `straightway stat` sends) and the file is not fully cached. Without this
/// check, a mirror would respond from cached metadata, which can outlive the file.
async fn require_stored(
    exchange: &Exchange,
    proxy: &Proxy,
    route: &Arc<Route>,
    parts: &Parts,
) -> Result<(), Problem> {
    if exchange.client.is_member() || !RequestDirectives::of(&parts.headers).only_if_cached {
        return Ok(());
    }
    let mut get_parts = parts.clone();
    get_parts.method = Method::GET;
    match proxy.check_stored(&build_request(exchange, route.clone(), get_parts)).await.stored {
        Some(_) => Ok(()),
        None => Err(Problem::new(
            StatusCode::GATEWAY_TIMEOUT,
            "the file is not stored, or only a part of it",
        )),
    }
}

/// Checks the client's permissions before its request is forwarded to the origin. A private path needs the same read or write permission as
/// for local access. The check also covers aliases, which are other paths to the same resource.
fn authorize_forward(exchange: &Exchange, route: &Route, parts: &Parts) -> Result<(), Problem> {
    let node = exchange.node();
    if !node.tokens.has_private_paths() || is_in_allow_clients(exchange, route) == Some(true) {
        return Ok(());
    }
    let path = parts.uri.path();
    let headers = &parts.headers;
    let aliases = route.aliases_as_forwarded(&parts.uri);
    if matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS) {
        return authorize_aliases(node, headers, &aliases, GuardedAction::Read);
    }
    if node.tokens.is_private(path) {
        authorize(node, headers, GuardedAction::Write(path))?;
    }
    authorize_aliases(node, headers, &aliases, GuardedAction::Write)
}

/// Rejects a request that the proxy would refuse to sign for an S3 bucket origin. Rejecting it early keeps it from being counted as an
/// origin failure.
fn check_bucket_request(route: &Route, parts: &Parts, is_forwarded: bool) -> Result<(), Problem> {
    if is_forwarded && route.settings.bucket.is_some() {
        return Err(Problem::method("GET, HEAD"));
    }
    let refusal = route.bucket_refusal(&parts.uri);
    refusal.map_or(Ok(()), |reason| Err(Problem::new(StatusCode::FORBIDDEN, reason.to_string())))
}

fn check_supported(parts: &Parts) -> Result<(), Problem> {
    let mut codings = parts.headers.get_all(TRANSFER_ENCODING).iter();
    let is_chunked =
        |coding: &HeaderValue| coding.as_bytes().trim_ascii().eq_ignore_ascii_case(b"chunked");
    // Accept no transfer coding other than a single `chunked`, because servers disagree about where such a body ends (RFC 9112 §6.1).
    let detail = if !codings.next().is_none_or(is_chunked) || codings.next().is_some() {
        "Transfer-Encoding is not supported, except for chunked alone"
    } else if parts.method == Method::CONNECT {
        "this node tunnels no connections; ask for the URL itself"
    } else {
        return Ok(());
    };
    Err(Problem::new(StatusCode::NOT_IMPLEMENTED, detail))
}

/// Builds the extensions that tie the upstream request to the client's connection: a callback that forwards 1xx responses, and the state of
/// any authentication handshake.
fn upstream_extensions(
    exchange: &Arc<Exchange>,
    request: &ProxyRequest,
    version: Version,
) -> Extensions {
    // Forward 1xx responses only to HTTP/1.1 clients. HTTP/1.0 clients do not understand them (RFC 9110 §15.2).
    let mut extensions =
        if version == Version::HTTP_11 { exchange.interim_responses() } else { Extensions::new() };
    if request.uses_connection_auth()
        && let Some(handshake) = exchange.client.handshake()
    {
        extensions.insert(handshake);
    }
    extensions
}

/// Serves a `GET` or `HEAD` request that has no request body, from the cache or the origin.
async fn get(
    exchange: &Arc<Exchange>,
    proxy: &Arc<Proxy>,
    request: &Arc<ProxyRequest>,
    version: Version,
) -> Result<Response<Body>, Problem> {
    for _ in 0..MAX_CACHE_ATTEMPTS {
        let response = proxy.get(request, || upstream_extensions(exchange, request, version)).await;
        // The cache drops a response that it cannot read, so the next try fetches it anew.
        if let Some(response) = respond(exchange, request, response).await? {
            return Ok(response);
        }
    }
    let response =
        proxy.bypass(request, Forward::Miss, upstream_extensions(exchange, request, version)).await;
    Box::pin(respond(exchange, request, response)).await?.ok_or_else(unreadable_error)
}

/// Sends a request to the origin, bypassing the cache. If `may_write` is false, the request is marked as coming from a client with read
/// permission only.
async fn forward(
    exchange: &Arc<Exchange>,
    proxy: &Arc<Proxy>,
    request: &Arc<ProxyRequest>,
    version: Version,
    body: RequestBody,
    may_write: bool,
) -> Result<Response<Body>, Problem> {
    if !body.is_end_stream() {
        // Drain the connection before closing it, because the origin may respond before the whole request body has been read.
        exchange.linger();
    }
    let (connected_tx, connected_rx) = oneshot::channel();
    let body = ForwardedBody { exchange: exchange.clone(), body, connected_rx: Some(connected_rx) }
        .boxed_unsync();
    let mut extensions = upstream_extensions(exchange, request, version);
    if !may_write {
        extensions.insert(ReadOnlyClient);
    }
    let response = proxy.forward(request, body, extensions).await;
    // Signal that the client is still connected. Dropping the sender instead would abort a request body that is still being uploaded.
    let _ = connected_tx.send(());
    respond(exchange, request, response).await?.ok_or_else(unreadable_error)
}
