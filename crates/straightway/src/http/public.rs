//! Handles the node's public URL behind a reverse proxy: strips its path prefix from requests, and records the URL for links in responses.
use std::sync::Arc;

use http::header::VARY;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Uri};
use straightway_proxy::{MEMBER_AUTH_HEADER, PublicUrl};

use super::admission::route_of;
use super::exchange::Exchange;
use super::route_choice::host_of;
use crate::public_address::{RequestAddress, X_FORWARDED_PREFIX, is_warm_command};
use crate::state::NodeState;

/// Strips the path prefix of `public_url` from the request if a reverse proxy has not done so. Returns `true` if the path changed. Call
/// this before checking permissions.
pub(super) fn strip_prefix(node: &NodeState, parts: &mut Parts) -> bool {
    let Some(uri) = without_prefix(node, parts) else { return false };
    parts.uri = uri;
    true
}

fn without_prefix(node: &NodeState, parts: &Parts) -> Option<Uri> {
    let url = node.request_settings.public_url.as_ref().filter(|url| !url.prefix().is_empty())?;
    let stripped_target = url.strip_prefix(parts.uri.path_and_query()?.as_str())?;
    let mut uri_parts = parts.uri.clone().into_parts();
    uri_parts.path_and_query = Some(stripped_target.parse().ok()?);
    let stripped_uri = Uri::from_parts(uri_parts).ok()?;
    let routes = node.proxy()?.routes.load();
    let host = host_of(&parts.uri, &parts.headers);
    // Ignore a catch-all route. It matches with or without the prefix, so it cannot show whether the reverse proxy has stripped the prefix.
    let matches_route = |uri: &Uri| matches!(routes.choose(host, uri.path()), Ok(Some(route)) if route.settings.path.len() > 1);
    let is_welcome_page = stripped_target == "/"
        && parts.method == Method::GET
        && routes.iter().all(|route| route.settings.mirror.is_some());
    let has_prefix =
        !matches_route(&parts.uri) && (matches_route(&stripped_uri) || is_welcome_page);
    has_prefix.then_some(stripped_uri)
}

/// Stores the node's public URL in the request's extensions, for building links. Does nothing if the request already uses that URL.
/// `had_prefix` says whether the request arrived with the URL's path prefix.
pub(super) fn attach_url(exchange: &Exchange, parts: &mut Parts, had_prefix: bool) {
    let node = exchange.node();
    let configured_url = node.request_settings.public_url.as_ref();
    let trusted_proxies = &node.request_settings.trust_proxy;
    // Skip requests from cluster members. The member caches the response and rewrites the links for each of its own clients.
    if !may_have_public_url(node, &parts.headers) || parts.headers.contains_key(MEMBER_AUTH_HEADER)
    {
        return;
    }
    let host = host_of(&parts.uri, &parts.headers);
    let Some(request_url) = PublicUrl::from_authority(exchange.is_https(), host) else { return };
    if configured_url == Some(&request_url) {
        return;
    }
    let route = route_of(node, parts);
    let is_trusted = |peer| trusted_proxies.iter().any(|network| network.contains(peer));
    let request = RequestAddress {
        request_url,
        path: parts.uri.path(),
        headers: &parts.headers,
        route: route.as_ref().map(|route| &route.settings),
        is_trusted: exchange.client.connection_ip().is_some_and(is_trusted),
        had_prefix,
    };
    let Some(url) = request.public_url(configured_url) else { return };
    parts.extensions.insert(Arc::new(url));
}

fn may_have_public_url(node: &NodeState, headers: &HeaderMap) -> bool {
    node.request_settings.public_url.is_some()
        || !node.request_settings.trust_proxy.is_empty() && headers.contains_key(X_FORWARDED_PREFIX)
}

/// Whether links in the response might ignore the node's public URL. This can happen if the request claims to come from a cluster member or
/// from `straightway warm`. Always `false` if no public URL can apply to the request.
pub(super) fn may_skip_public_url(node: &NodeState, headers: &HeaderMap) -> bool {
    may_have_public_url(node, headers)
        && (headers.contains_key(MEMBER_AUTH_HEADER) || is_warm_command(headers))
}

/// Adds the headers that identify cluster members and `straightway warm` to `Vary`. Responses to those senders can contain different links,
/// so a downstream cache must not serve them to other clients.
pub(super) fn vary_by_sender(headers: &mut HeaderMap) {
    headers.append(VARY, HeaderValue::from_static("straightway-member, straightway-warm"));
}

/// Returns the public URL that [`attach_url`] stored in the request, if any.
pub(super) fn attached_url(parts: &Parts) -> Option<&PublicUrl> {
    parts.extensions.get::<Arc<PublicUrl>>().map(Arc::as_ref)
}
