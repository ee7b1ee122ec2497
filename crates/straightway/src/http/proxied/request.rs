//! Finds the route of a request, and prepares the request for the proxy.
use std::sync::Arc;

use http::header::{AUTHORIZATION, HOST};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, Method, StatusCode, Uri};
use straightway_caching::remove_hop_by_hop;
use straightway_proxy::{ClientInfo, MEMBER_AUTH_HEADER, Proxy, ProxyRequest, RangeClient, Route};

use crate::config::groups::ListenerSettings;
use crate::http::exchange::Exchange;
use crate::http::problem::Problem;
use crate::http::{host, tunnel};
use crate::state::NodeState;

/// Returns the proxy route that matches the request, if any.
pub(in crate::http) fn find_route(
    node: &NodeState,
    proxy: &Proxy,
    parts: &Parts,
) -> Result<Option<Arc<Route>>, Problem> {
    let bad_request = |detail| Problem::new(StatusCode::BAD_REQUEST, detail);
    if !host::has_single_host(parts) {
        return Err(bad_request("send one Host header".to_owned()));
    }
    let host = host_of(&parts.uri, &parts.headers);
    // Reject a malformed host, because origins may interpret it in different ways (RFC 9112 §3.2).
    if !is_host(host) {
        return Err(bad_request(
            "the Host header is no host; send a name, and a port if needed".to_owned(),
        ));
    }
    let routes = proxy.routes.load();
    let route = routes.choose(host, parts.uri.path());
    let route = route.map_err(|error| bad_request(error.to_string()))?;
    // Ignore a route without origins. It applies to objects uploaded to this node, which are not proxied.
    let route = route.filter(|route| !route.settings.origins.is_empty());
    let matches_any_host = route.is_some_and(|route| route.settings.host.is_none());
    if matches_any_host && !host::is_served(&parts.uri, &node.request_settings.hosts) {
        return Err(host::misdirected());
    }
    Ok(route.cloned())
}

/// Builds the request for the proxy, removing hop-by-hop headers and this node's own credentials.
pub(in crate::http) fn build_request(
    exchange: &Exchange,
    route: Arc<Route>,
    parts: Parts,
) -> Arc<ProxyRequest> {
    let is_websocket = tunnel::is_websocket_upgrade(&parts);
    let Parts { method, uri, mut headers, mut extensions, .. } = parts;
    let range_client = extensions.remove().unwrap_or_else(|| RangeClient::from_headers(&headers));
    remove_hop_by_hop(&mut headers);
    if is_websocket {
        tunnel::add_upgrade_headers(&mut headers);
    }
    headers.remove(MEMBER_AUTH_HEADER);
    // Remove `Authorization` if it holds one of this node's tokens, which only cluster members may see. Any other credentials are meant for
    // the origin.
    let tokens = &exchange.node().tokens;
    let token_name = route.preset().and_then(|_| tokens.presented_name(&headers));
    let shown_token = if tokens.is_any_presented(&headers) {
        let has_one_line = headers.get_all(AUTHORIZATION).iter().nth(1).is_none();
        headers.remove(AUTHORIZATION).filter(|_| has_one_line)
    } else {
        None
    };
    let host = host_of(&uri, &headers).to_owned();
    let ListenerSettings { data, plain_data: plain, .. } = &exchange.node().listeners;
    let is_listener = |address| data.contains(&address) || plain.contains(&address);
    let client = ClientInfo {
        names_listener: method == Method::POST && host.parse().is_ok_and(is_listener),
        address: exchange.client_ip(),
        is_https: exchange.is_https(),
        public_url: extensions.remove(),
        is_member: exchange.client.is_member(),
        token: shown_token.clone().filter(|_| tokens.has_private_paths()),
        shown_token,
        token_name,
        worker: exchange.worker(),
        takes_mapped: !exchange.must_copy(),
        checks_no_digest: exchange.is_s3(),
        range_client,
        former_links: None,
    };

    Arc::new(ProxyRequest::new(route, &host, method, uri, headers, client))
}

/// Whether `text` is acceptable as a `Host` value. Rejects user information and paths.
fn is_host(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b':');
    text.bytes().all(is_plain) || !text.contains('@') && text.parse::<Authority>().is_ok()
}

/// Returns the request's `host[:port]` from the URI, or else from the `Host` header. Returns an empty string if both lack it.
pub(in crate::http) fn host_of<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    let host_header = headers.get(HOST).and_then(|host| host.to_str().ok());
    uri.authority().map(Authority::as_str).or(host_header).unwrap_or_default()
}
