//! Requests behind a route, answered with stored responses or by the origin.
pub(super) mod plain;
mod reply;
mod upload;

use std::sync::Arc;

use http::header::{AUTHORIZATION, HOST, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{Extensions, HeaderMap, HeaderValue, Method, Response, StatusCode, Uri, Version};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use straightway_caching::remove_hop_by_hop;
use tokio::sync::oneshot;

use super::authorize::authorize;
use super::body::Body;
use super::exchange::Exchange;
use super::problem::Problem;
use super::request_body::RequestBody;
use super::{host, purge, tunnel};
use crate::auth::Act;
use crate::state::NodeState;
use reply::{Responded, respond};
use straightway_proxy::{
    FROM_MEMBER, ForwardedFor, OriginalTarget, Proxy, ProxyError, ProxyRequest, Route,
    remove_unreliable,
};
use upload::Upload;

/// Times that a stored response may turn out to be unreadable before the request fails.
const TRIES: usize = 3;

/// The route that takes a request, if there is one.
pub(super) fn route(
    node: &NodeState,
    origins: &Proxy,
    parts: &Parts,
) -> Result<Option<Arc<Route>>, Problem> {
    let refused = |detail| Problem::new(StatusCode::BAD_REQUEST, detail);
    if !host::names_one(parts) {
        return Err(refused("send one Host header".to_owned()));
    }
    let host = host_of(&parts.uri, &parts.headers);
    // Proxy may read anything else in different ways (RFC 9112 §3.2).
    if !is_host(host) {
        return Err(refused(
            "the Host header is no host; send a name, and a port if needed".to_owned(),
        ));
    }
    let routes = origins.routes.load();
    let route = routes.choose(host, parts.uri.path());
    let route = route.map_err(|error| refused(error.to_string()))?;
    // Others are for the node's own objects.
    let route = route.filter(|route| !route.settings.origins.is_empty());
    let is_open = route.is_some_and(|route| route.settings.host.is_none());
    if is_open && !host::is_served(&parts.uri, &node.requests.hosts) {
        return Err(host::misdirected());
    }
    Ok(route.cloned())
}

/// Answers a request that a route takes.
pub(super) async fn answer(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    route: Arc<Route>,
    parts: Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    if exchange.node().tokens.guard_reads()
        && let Err(problem) = may_change(exchange.node(), &parts)
    {
        if !body.is_end_stream() {
            exchange.linger();
        }
        return Err(problem);
    }
    let codings: Vec<_> = parts.headers.get_all(TRANSFER_ENCODING).iter().cloned().collect();
    let is_websocket = tunnel::is_asked_for(&parts);
    let mut question = question(exchange, route, parts);
    if is_websocket {
        tunnel::add_fields(&mut question.headers);
    }
    // Before anything is looked up.
    let applied = if question.is_from_member { origins.applied() } else { None };
    let mut response = answer_question(exchange, origins, &question, &codings, body).await?;
    if let Some((name, value)) = applied {
        response.headers_mut().insert(name, value);
    }
    if is_websocket {
        tunnel::open(exchange, &mut response);
    }
    Ok(response)
}

/// A client may change a private path through the origin only if it may change that path on this node.
fn may_change(node: &NodeState, parts: &Parts) -> Result<(), Problem> {
    let is_read = matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS);
    if is_read || !node.tokens.make_private(parts.uri.path()) {
        return Ok(());
    }
    authorize(node, &parts.headers, Act::Write(parts.uri.path()))
}

/// All cases but `GET` and `HEAD` are boxed, so that those two do not carry their state.
async fn answer_question(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    question: &ProxyRequest,
    codings: &[HeaderValue],
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    let is_read = matches!(question.method, Method::GET | Method::HEAD);
    if is_read && !body.is_end_stream() {
        exchange.linger();
        // It has no meaning, and is used to smuggle requests (RFC 9110 §9.3.1).
        return Err(Problem::new(StatusCode::BAD_REQUEST, "send GET and HEAD without a body"));
    }
    if question.method.as_str() == "PURGE" {
        let (path, key) = (question.asked.path_and_query.path(), question.target.key.clone());
        return Box::pin(purge::answer_key(exchange, &question.headers, path, key)).await;
    }
    if !is_chunked_once(codings) {
        exchange.linger();
        // Servers disagree about where such a body ends (RFC 9112 §6.1).
        let detail = "Transfer-Encoding is not supported, except for chunked alone";
        return Err(Problem::new(StatusCode::NOT_IMPLEMENTED, detail));
    }
    if question.method == Method::CONNECT {
        let detail = "this node tunnels no connections; ask for the URL itself";
        return Err(Problem::new(StatusCode::NOT_IMPLEMENTED, detail));
    }
    // The field is there for WebSockets only.
    if !is_read || question.headers.contains_key(UPGRADE) {
        return Box::pin(forward(exchange, origins, question, body)).await;
    }
    for _ in 0..TRIES {
        let reply = origins.get(exchange.worker(), question, || about(exchange, question)).await;
        exchange.interim.sent().await;
        match respond(exchange, origins, question, reply).await? {
            Responded::With(response) => return Ok(*response),
            Responded::OnlyOrigin => {
                return Box::pin(forward(exchange, origins, question, body)).await;
            }
            Responded::Unreadable => {}
        }
    }
    Err(Problem::busy("the stored response cannot be read; check the cache's disk"))
}

fn is_chunked_once(codings: &[HeaderValue]) -> bool {
    match codings {
        [] => true,
        [coding] => coding.as_bytes().trim_ascii().eq_ignore_ascii_case(b"chunked"),
        _ => false,
    }
}

/// The request without the parts that concern only this node.
fn question(exchange: &Arc<Exchange>, route: Arc<Route>, parts: Parts) -> ProxyRequest {
    let is_plain = plain::is_plain(&parts);
    let Parts { method, uri, version, mut headers, .. } = parts;
    remove_hop_by_hop(&mut headers);
    remove_unreliable(&mut headers);
    // A token of this node is for the node and the other members; all other credentials are the origin's.
    let tokens = &exchange.node().tokens;
    let token = if method.as_str() != "PURGE" && tokens.are_shown(&headers) {
        headers.remove(AUTHORIZATION).filter(|_| tokens.guard_reads())
    } else {
        None
    };
    let host = host_of(&uri, &headers);
    let named = HeaderValue::from_str(host).unwrap_or(HeaderValue::from_static(""));
    let target = route.target(host, &uri);
    let is_from_member = headers.remove(FROM_MEMBER).is_some();
    let slash = PathAndQuery::from_static("/");
    let path_and_query = uri.path_and_query().cloned().unwrap_or(slash);
    let asked = OriginalTarget { path_and_query, host: named, token };
    // Only changes and their invalidations look at it.
    let uri = if matches!(method, Method::GET | Method::HEAD) {
        uri
    } else {
        Uri::try_from(target.key.as_str()).unwrap_or(uri)
    };
    let extensions = Extensions::new();
    ProxyRequest {
        route,
        target,
        asked,
        is_from_member,
        is_plain,
        version,
        method,
        uri,
        headers,
        extensions,
    }
}

/// The information about the client for the origin, and the receiver of interim responses.
fn about(exchange: &Arc<Exchange>, question: &ProxyRequest) -> Extensions {
    // Older clients do not know them (RFC 9110 §15.2).
    let mut extensions = if question.version == Version::HTTP_11 {
        exchange.interim_responses()
    } else {
        Extensions::new()
    };
    extensions.insert(source(exchange, question));
    extensions
}

/// The information about the client for the origin.
fn source(exchange: &Exchange, question: &ProxyRequest) -> ForwardedFor {
    let host = &question.asked.host;
    ForwardedFor {
        peer: exchange.peer(),
        scheme: if exchange.is_encrypted() { Scheme::HTTPS } else { Scheme::HTTP },
        host: (!host.is_empty()).then(|| host.clone()),
    }
}

/// Whether this is a host with or without a port, and nothing else.
fn is_host(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b':');
    text.bytes().all(is_plain) || !text.contains('@') && text.parse::<Authority>().is_ok()
}

/// The host that a request names, with its port.
fn host_of<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    let named = headers.get(HOST).and_then(|host| host.to_str().ok());
    uri.authority().map(Authority::as_str).or(named).unwrap_or_default()
}

/// Sends a request to the origin without asking the cache.
async fn forward(
    exchange: &Arc<Exchange>,
    origins: &Arc<Proxy>,
    question: &ProxyRequest,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    if !body.is_end_stream() {
        // The origin may answer before it has taken all of it.
        exchange.linger();
    }
    let (present, has_left) = oneshot::channel();
    let body = Upload { exchange: exchange.clone(), body, has_left: Some(has_left) }.boxed_unsync();
    let question = ProxyRequest { extensions: about(exchange, question), ..question.clone() };
    let reply = if question.method.is_safe() {
        origins.forward(exchange.worker(), &question, body).await
    } else {
        let (origins, worker, question) = (origins.clone(), exchange.worker(), question.clone());
        // Runs in its own task, because the origin applies the change even if the client disconnects, and outdated responses must then be
        // removed. HTTP/2 drops this future as soon as the client disconnects.
        let changing = async move { origins.forward(worker, &question, body).await };
        tokio::spawn(Box::pin(changing)).await.unwrap_or(Err(ProxyError::Ending))
    };
    // The rest of the body may still be on its way.
    let _ = present.send(());
    exchange.interim.sent().await;
    match respond(exchange, origins, &question, reply).await? {
        Responded::With(response) => Ok(*response),
        _ => Err(Problem::busy("the response is gone already; send the request again")),
    }
}
