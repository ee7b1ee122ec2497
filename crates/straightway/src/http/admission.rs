//! Whether a request is answered at all: limits for each client, and private paths.
use std::sync::Arc;

use http::header::{HOST, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderMap, Request, StatusCode};
use straightway_cluster::Cluster;
use straightway_mirrors::XET_FOLDER;

use super::authorize::{authorize, authorize_aliases};
use super::client::Forwarded;
use super::exchange::Exchange;
use super::problem::Problem;
use super::{forwarded, health, proxied};
use crate::auth::Act;
use crate::state::NodeState;
use straightway_proxy::FROM_MEMBER;

/// Identifies the client, and checks its limits and its right to read. Returns the refusal, if any.
///
/// This is the first step for every request. Rights to change objects are checked by the handlers of the methods.
pub(super) fn examine(exchange: &Arc<Exchange>, parts: &Parts) -> Option<Problem> {
    let node = exchange.node();
    let has_proxies = !node.requests.trust_proxy.is_empty();
    if !has_proxies && node.rates.is_none() && !node.tokens.guard_reads() {
        return None;
    }
    if has_proxies || node.rates.is_some() {
        identify(exchange, parts);
    }
    too_many(exchange).or_else(|| private(node, parts))
}

/// Identifies another member and its client, if [`examine`] had no reason to. Only requests behind a route need this, and it is a
/// step of its own so that plain hits do not pay for it.
pub(super) fn identify_member(exchange: &Exchange, parts: &Parts) {
    let node = exchange.node();
    if node.cluster().is_some() && node.requests.trust_proxy.is_empty() && node.rates.is_none() {
        identify(exchange, parts);
    }
}

/// Notes the client of the request.
fn identify(exchange: &Exchange, parts: &Parts) {
    let (node, headers) = (exchange.node(), &parts.headers);
    let proxies = &node.requests.trust_proxy;
    let Some(peer) = exchange.client.connected() else { return };
    let is_member = is_member(headers, node.cluster());
    let client = if is_member {
        Some(forwarded::client_of_member(headers).unwrap_or(peer))
    } else {
        let is_trusted = proxies.iter().any(|network| network.contains(peer));
        is_trusted.then(|| forwarded::client(headers, peer, proxies))
    };
    let forwarded =
        client.map(|client| Forwarded { client, is_https: forwarded::is_https(headers) });
    exchange.client.identify(forwarded, is_member);
}

/// 429 if the client sends more requests than the node allows.
fn too_many(exchange: &Exchange) -> Option<Problem> {
    let node = exchange.node();
    let wait = node.rates.as_ref()?.ask(exchange.client.limited()?, node.now_ns()).err()?;
    let detail =
        "this address sends more requests than the node allows; wait, and send fewer at a time";
    let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
    Some(Problem::new(StatusCode::TOO_MANY_REQUESTS, detail).with(RETRY_AFTER, seconds.into()))
}

/// 401 or 403 for a path that the request may not read. The path of the health check is left to `get`, because load balancers
/// have no token.
fn private(node: &NodeState, parts: &Parts) -> Option<Problem> {
    if !node.tokens.guard_reads() {
        return None;
    }
    let redeemed = redeemed(node, parts);
    let parts = redeemed.as_deref().unwrap_or(parts);
    let path = parts.uri.path();
    let Err(problem) = authorize(node, &parts.headers, Act::Read(path)) else {
        let routes = node.proxied()?.routes.load();
        let route = routes.choose(proxied::host_of(&parts.uri, &parts.headers), path).ok()??;
        let mut aliases = route.aliases(&parts.uri);
        if route.ignores_case() {
            aliases.extend(node.tokens.private_in_other_case(&aliases));
        }
        return authorize_aliases(node, &parts.headers, &aliases, Act::Read).err();
    };
    let is_health = path == health::PATH
        && node.proxied().is_none_or(|origins| {
            proxied::route(node, origins, parts).is_ok_and(|route| route.is_none())
        });
    (!is_health).then_some(problem)
}

/// The request for the file that a token of Xet stands for, with the token of the node that it was granted to.
fn redeemed(node: &NodeState, parts: &Parts) -> Option<Box<Parts>> {
    let origins = node.proxied().filter(|_| parts.uri.path().contains(XET_FOLDER))?;
    let route = proxied::route(node, origins, parts).ok()??;
    let mut redeemed = Request::new(()).into_parts().0;
    (redeemed.uri, redeemed.headers) = origins.redeem(&route, parts)?;
    redeemed.headers.insert(HOST, proxied::host_of(&parts.uri, &parts.headers).try_into().ok()?);
    Some(Box::new(redeemed))
}

/// Whether the request proves that another member of the cluster has sent it. Its address does not, because clients can share it.
fn is_member(headers: &HeaderMap, cluster: Option<&Cluster>) -> bool {
    cluster.is_some_and(|cluster| {
        let proof = headers.get(FROM_MEMBER).and_then(|proof| proof.to_str().ok());
        proof.is_some_and(|proof| cluster.is_proof(proof))
    })
}
