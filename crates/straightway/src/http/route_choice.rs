//! Finds the route of a request.
use std::sync::Arc;

use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, StatusCode, Uri};
use straightway_proxy::{Proxy, Route};

use super::host;
use super::problem::Problem;
use crate::state::NodeState;

/// Returns the proxy route that matches the request, if any.
pub(super) fn find_route(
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

/// Whether `text` is acceptable as a `Host` value. Rejects user information and paths.
fn is_host(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b':');
    text.bytes().all(is_plain) || !text.contains('@') && text.parse::<Authority>().is_ok()
}

/// Returns the request's `host[:port]` from the URI, or else from the `Host` header. Returns an empty string if both lack it.
pub(super) fn host_of<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    let host_header = headers.get(HOST).and_then(|host| host.to_str().ok());
    uri.authority().map(Authority::as_str).or(host_header).unwrap_or_default()
}
