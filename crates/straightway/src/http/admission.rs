//! Admission checks for requests: per-client rate limits, `allow_clients` lists and private paths.
use std::sync::Arc;

use http::header::{HOST, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderMap, Method, Request, StatusCode};
use straightway_cluster::Cluster;
use straightway_mirrors::package::PackageWrite;
use straightway_mirrors::{Family, XET_FOLDER};

use super::authorize::{authorize, authorize_aliases, is_in_allow_clients};
use super::client::ForwardedClient;
use super::exchange::Exchange;
use super::problem::Problem;
use super::{forms, forwarded, health, route_choice};
use crate::auth::GuardedAction;
use crate::state::NodeState;
use straightway_proxy::{MEMBER_AUTH_HEADER, Route};

/// Identifies the client, and checks its rate limit and read permission. Returns the error to send if the request is rejected.
///
/// Runs before any handler of the data listeners. Write permissions are checked later, by the handler of each method.
pub(super) fn check_request(exchange: &Arc<Exchange>, parts: &Parts) -> Option<Problem> {
    let node = exchange.node();
    let needs_client = !node.request_settings.trust_proxy.is_empty()
        || node.rate_limiter.is_some()
        || node.client_lists.is_configured();
    if needs_client {
        identify(exchange, parts);
    } else if !node.tokens.has_private_paths() {
        return None;
    }
    check_rate_limit(exchange).or_else(|| check_read_access(exchange, parts))
}

/// Identifies the client, and returns a 429 error if it exceeds its rate limit. The caller must check read permissions separately.
pub(super) fn check_client(exchange: &Exchange, parts: &Parts) -> Option<Problem> {
    identify(exchange, parts);
    check_rate_limit(exchange)
}

/// Records in `exchange` whether another cluster member forwarded the request, and for which client. Call this for proxied requests,
/// because [`check_request`] may skip identifying the client to keep cache hits fast. If trusted proxies or rate limits are configured, the
/// client is already identified, and this does nothing.
pub(super) fn identify_member(exchange: &Exchange, parts: &Parts) {
    let node = exchange.node();
    if node.cluster().is_some()
        && node.request_settings.trust_proxy.is_empty()
        && node.rate_limiter.is_none()
    {
        identify(exchange, parts);
    }
}

/// Determines the request's client, using the forwarding headers of trusted proxies and members, and records it in `exchange`.
fn identify(exchange: &Exchange, parts: &Parts) {
    let node = exchange.node();
    let headers = &parts.headers;
    let proxies = &node.request_settings.trust_proxy;
    let Some(peer) = exchange.client.connection_ip() else { return };
    let is_member = is_member(headers, node.cluster());
    let client = if is_member {
        Some(forwarded::client_of_member(headers).unwrap_or(peer))
    } else {
        let is_trusted = proxies.iter().any(|network| network.contains(peer));
        is_trusted.then(|| forwarded::client(headers, peer, proxies))
    };
    let forwarded =
        client.map(|client| ForwardedClient { client, is_https: forwarded::is_https(headers) });
    exchange.client.identify(forwarded, is_member);
}

/// Counts the request against the client's rate limit, and returns a 429 error if the limit is exceeded.
fn check_rate_limit(exchange: &Exchange) -> Option<Problem> {
    let node = exchange.node();
    let retry_after = node
        .rate_limiter
        .as_ref()?
        .admit_request(exchange.client.rate_limit_ip()?, node.now_ns())
        .err()?;
    let detail =
        "this address sends more requests than the node allows; wait, and send fewer at a time";
    let seconds = retry_after.as_secs() + u64::from(retry_after.subsec_nanos() > 0);
    Some(Problem::new(StatusCode::TOO_MANY_REQUESTS, detail).with(RETRY_AFTER, seconds.into()))
}

/// Returns a 401 or 403 error if the client may not read the requested path. The health check path is exempt, because load balancers send
/// no token. Access to the health check path is checked later, in the `GET` handler.
pub(super) fn check_read_access(exchange: &Exchange, parts: &Parts) -> Option<Problem> {
    let node = exchange.node();
    let is_listed =
        node.client_lists.is_configured().then(|| check_allow_clients(exchange, parts)).flatten();
    if is_listed == Some(true) {
        return None;
    }
    let problem = match authorize_if_private(node, parts) {
        Ok(has_token) if has_token || is_listed.is_none() => return None,
        Ok(_) => client_not_allowed_error(exchange),
        Err(_)
            if is_login(node, parts)
                || is_own_upload(node, parts)
                || is_about_readable_tags(node, parts)
                || is_own_search(node, parts)
                || is_relayed_hub_read(node, parts) =>
        {
            return None;
        }
        Err(problem) => problem,
    };
    let is_health = parts.uri.path() == health::PATH
        && matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS)
        && node.proxy().is_none_or(|proxy| {
            route_choice::find_route(node, proxy, parts).is_ok_and(|route| route.is_none())
        });
    (!is_health).then_some(problem)
}

/// The same request for another `path` of the same host.
pub(super) fn with_path(parts: &Parts, path: &str) -> Option<Parts> {
    let mut uri = parts.uri.clone().into_parts();
    uri.path_and_query = Some(path.parse().ok()?);
    let mut other = parts.clone();
    other.uri = uri.try_into().ok()?;
    Some(other)
}

/// Whether a client only tries one of this node's tokens, by a mirror's `whoami` or a registry's login. Such a request is allowed even if
/// the token is restricted to other paths.
fn is_login(node: &NodeState, parts: &Parts) -> bool {
    let path = parts.uri.path();
    let is_at_registry = |route: &Route| {
        route.family() == Some(Family::Image)
            && matches!(parts.method, Method::GET | Method::HEAD)
            && matches!(path.strip_prefix(&route.settings.path), Some("" | "token"))
    };
    node.tokens.presented_name(&parts.headers).is_some()
        && route_of(node, parts)
            .is_some_and(|route| route.is_whoami(&parts.method, path) || is_at_registry(&route))
}

/// Whether this is a form with one of this node's tokens for a mirror with own names. It reads nothing, and never goes on to the service.
/// The path that the token must cover is that of its file, which only its body names.
fn is_own_upload(node: &NodeState, parts: &Parts) -> bool {
    parts.method == Method::POST
        && forms::is_multipart(parts)
        && node.tokens.presented_name(&parts.headers).is_some()
        && route_of(node, parts)
            .is_some_and(|route| route.has_own_names() && forms::takes_forms(&route))
}

/// Whether this is a search with one of this node's tokens at a mirror with own names. It finds only what the token may read.
fn is_own_search(node: &NodeState, parts: &Parts) -> bool {
    node.tokens.presented_name(&parts.headers).is_some()
        && route_of(node, parts)
            .is_some_and(|route| route.has_own_names() && route.search_in(parts).is_some())
}

/// Whether this is about the tags of a reserved package that the token may read. Their path does not begin with that of the package.
fn is_about_readable_tags(node: &NodeState, parts: &Parts) -> bool {
    let package_path = |route: Arc<Route>| {
        let uploads = route.family()?.uploads()?;
        let path = parts.uri.path().strip_prefix(&route.settings.path)?;
        let name = match uploads.write_at(&parts.method, path, None) {
            Some(PackageWrite::SetTag(name, _) | PackageWrite::RemoveTag(name, _)) => name,
            Some(_) => return None,
            None => uploads.label_read_at(path, None)?.name,
        };
        route.reserves(&name).then(|| format!("{}{name}", route.settings.path))
    };
    node.tokens.presented_name(&parts.headers).is_some()
        && route_of(node, parts).and_then(package_path).is_some_and(|path| {
            with_path(parts, &path).is_some_and(|read| authorize_if_private(node, &read).is_ok())
        })
}

/// Whether another cluster member sent this `GET` or `HEAD` to a model hub mirror.
///
/// Such a request skips the token check, because the sending member has already authorized its client. To serve that client, the member may
/// also need paths that the client's token does not cover, for example to resolve a branch to a commit.
fn is_relayed_hub_read(node: &NodeState, parts: &Parts) -> bool {
    matches!(parts.method, Method::GET | Method::HEAD)
        && is_member(&parts.headers, node.cluster())
        && route_of(node, parts).and_then(|route| route.family()) == Some(Family::Hub)
}

/// Returns the route that matches the request, or `None` if no route matches or the request is invalid.
pub(super) fn route_of(node: &NodeState, parts: &Parts) -> Option<Arc<Route>> {
    route_choice::find_route(node, node.proxy()?, parts).ok()?
}

/// Checks the client's address against the `allow_clients` list of the matching route, or against the node-wide list if the request is for
/// an uploaded object.
///
/// Returns `Some(true)` if the route lists the client, which then needs no token. Returns `Some(false)` if the list excludes the client.
/// Returns `None` if there is no list, or if a listed client requests an uploaded object. With `None`, the normal token check decides.
fn check_allow_clients(exchange: &Exchange, parts: &Parts) -> Option<bool> {
    let node = exchange.node();
    let host = route_choice::host_of(&parts.uri, &parts.headers);
    let routes = node.proxy().map(|proxy| proxy.routes.load());
    let route = routes.as_ref().and_then(|routes| routes.choose(host, parts.uri.path()).ok()?);
    match route.filter(|route| !route.settings.origins.is_empty()) {
        Some(route) => is_in_allow_clients(exchange, route),
        None => (!node.client_lists.allows(exchange.client_ip())).then_some(false),
    }
}

fn client_not_allowed_error(exchange: &Exchange) -> Problem {
    let client = exchange
        .client_ip()
        .map_or_else(|| "this client".to_owned(), |address| address.to_string());
    let detail =
        format!("{client} is not in allow_clients of this node; ask its operator to add it");
    Problem::new(StatusCode::FORBIDDEN, detail).with_message_header()
}

/// Checks the request's token if its path is private. Returns `Ok(false)` for a public path, `Ok(true)` for a private path that the token
/// may read, and an error otherwise.
fn authorize_if_private(node: &NodeState, parts: &Parts) -> Result<bool, Problem> {
    if !node.tokens.has_private_paths() {
        return Ok(false);
    }
    let plain_request = resolve_xet_request(node, parts);
    let parts = plain_request.as_deref().unwrap_or(parts);
    let host = route_choice::host_of(&parts.uri, &parts.headers);
    let path = parts.uri.path();
    authorize(node, &parts.headers, GuardedAction::Read(path))?;
    let routes = node.proxy().map(|proxy| proxy.routes.load());
    let route = routes.as_ref().and_then(|routes| routes.choose(host, path).ok()?);
    let mut aliases = route.map_or_default(|route| route.aliases(&parts.uri));
    if route.is_some_and(|route| route.ignores_case()) {
        aliases.extend(node.tokens.private_case_variants(&aliases));
    }
    authorize_aliases(node, &parts.headers, &aliases, GuardedAction::Read)?;
    Ok(node.tokens.is_private(path) || aliases.iter().any(|alias| node.tokens.is_private(alias)))
}

/// Converts a request in Xet, Hugging Face's download protocol, into a plain request for the same file, so that access can be checked. The
/// client has exchanged an access token for a Xet token, and the plain request carries that original access token. Returns `None` for other
/// requests.
fn resolve_xet_request(node: &NodeState, parts: &Parts) -> Option<Box<Parts>> {
    let proxy = node.proxy().filter(|_| parts.uri.path().contains(XET_FOLDER))?;
    let route = route_choice::find_route(node, proxy, parts).ok()??;
    let mut plain_request = Request::new(()).into_parts().0;
    (plain_request.uri, plain_request.headers) = proxy.decrypt_xet_ticket(&route, parts)?;
    plain_request
        .headers
        .insert(HOST, route_choice::host_of(&parts.uri, &parts.headers).try_into().ok()?);
    Some(Box::new(plain_request))
}

/// Whether the headers carry valid proof that another cluster member sent the request. The source address is no proof, because clients can
/// share it.
fn is_member(headers: &HeaderMap, cluster: Option<&Cluster>) -> bool {
    cluster.is_some_and(|cluster| {
        let proof = headers.get(MEMBER_AUTH_HEADER).and_then(|proof| proof.to_str().ok());
        proof.is_some_and(|proof| cluster.is_valid_peer_token(proof))
    })
}
