//! Prepares a request for the proxy.
use std::sync::Arc;

use http::Method;
use http::header::AUTHORIZATION;
use http::request::Parts;
use straightway_caching::remove_hop_by_hop;
use straightway_proxy::{ClientInfo, MEMBER_AUTH_HEADER, ProxyRequest, RangeClient, Route};

use crate::config::groups::ListenerSettings;
use crate::http::exchange::Exchange;
use crate::http::route_choice::host_of;
use crate::http::tunnel;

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
