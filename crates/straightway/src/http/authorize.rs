//! Authorization: rejects requests whose token lacks the permission, and cross-site writes from web pages.
use std::net::IpAddr;

use http::header::{AUTHORIZATION, HOST, ORIGIN};
use http::{HeaderMap, StatusCode, Uri};
use straightway_artifacts::Requester;
use straightway_proxy::Route;

use super::exchange::Exchange;
use super::problem::Problem;
use super::{forwarded, host, key};
use crate::auth::{GuardedAction, TokenRefusal};
use crate::state::NodeState;

/// Checks that the request has a token that allows `action`, if `action` needs one. A node without tokens instead rejects writes that a
/// browser sends from an untrusted site.
pub(crate) fn authorize(
    node: &NodeState,
    headers: &HeaderMap,
    action: GuardedAction<'_>,
) -> Result<(), Problem> {
    if matches!(action, GuardedAction::Write(_)) && !node.tokens.has_any() {
        refuse_web_pages(node, headers)?;
    }
    check_token(node, headers, action)
        .map_err(|refusal| token_error(node, headers, refusal, action))
}

/// Rejects a write that a browser sends from an untrusted site.
pub(super) fn refuse_web_pages(node: &NodeState, headers: &HeaderMap) -> Result<(), Problem> {
    if is_untrusted_web_origin(node, headers) {
        let detail = "this page may not change objects; list its origin with --allow-origin, or its host with --host if that is a name of the node";
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    Ok(())
}

/// Returns the request's token name and client address, which the change history records.
pub(crate) fn requester(
    node: &NodeState,
    headers: &HeaderMap,
    client: Option<IpAddr>,
) -> Requester {
    Requester { token: node.tokens.presented_name(headers), client }
}

/// Returns the token name and client address of an admin request, for the change history. If `peer` is a trusted proxy, the address comes
/// from the forwarding headers.
pub(crate) fn admin_requester(
    node: &NodeState,
    headers: &HeaderMap,
    peer: Option<IpAddr>,
) -> Requester {
    let client =
        peer.map(|peer| forwarded::client(headers, peer, &node.request_settings.trust_proxy));
    requester(node, headers, client)
}

/// Checks access to a resource that is reachable under several `paths`. If any path is private, the token must allow `action` on at least
/// one of the paths.
pub(super) fn authorize_aliases<'a>(
    node: &NodeState,
    headers: &HeaderMap,
    paths: &'a [String],
    action: fn(&'a str) -> GuardedAction<'a>,
) -> Result<(), Problem> {
    let Some(private_path) = paths.iter().find(|path| node.tokens.is_private(path)) else {
        return Ok(());
    };
    let result = node.tokens.authorize_any(headers, paths.iter().map(|path| action(path)));
    result.map_err(|refusal| token_error(node, headers, refusal, action(private_path)))
}

/// Whether the client is in the route's `allow_clients` list, or `None` if the route has no list. Other cluster members always count as
/// listed, because they check their clients themselves.
pub(super) fn is_in_allow_clients(exchange: &Exchange, route: &Route) -> Option<bool> {
    let is_listed = route.settings.lists_client(exchange.client_ip())?;
    Some(is_listed || exchange.client.is_member())
}

/// Checks that the request may purge the response cached for `target`. The token needs write permission for the target's path. On a mirror,
/// the path alone does not identify the resource, because the query can select another upstream host. So if the resource has aliases (paths
/// that refer to it), the token also needs write permission for one alias. At a route with own names, such a token is a publisher's, which
/// may not purge.
pub(super) fn authorize_purge(
    node: &NodeState,
    headers: &HeaderMap,
    route: &Route,
    target: &Uri,
) -> Result<(), Problem> {
    if route.has_own_names() && node.tokens.has_any() {
        return authorize(node, headers, GuardedAction::Manage);
    }
    let may_write = |path: &str| authorize(node, headers, GuardedAction::Write(path));
    may_write(target.path())?;
    route.aliases(target).iter().map(|path| may_write(path)).reduce(Result::or).unwrap_or(Ok(()))
}

fn token_error(
    node: &NodeState,
    headers: &HeaderMap,
    refusal: TokenRefusal,
    action: GuardedAction<'_>,
) -> Problem {
    let is_wrong = refusal == TokenRefusal::Unknown && headers.contains_key(AUTHORIZATION);
    let problem = match (refusal, action) {
        // Send container clients only a `Basic` challenge. They would treat the realm of a `Bearer` challenge as the URL of a token
        // service.
        (TokenRefusal::Unknown, GuardedAction::Read(path))
            if path.starts_with("/v2/")
                && node.proxy().is_some_and(|proxy| proxy.routes.load().has_mirror()) =>
        {
            Problem::basic_login_required()
        }
        (TokenRefusal::Unknown, GuardedAction::Read(_) | GuardedAction::List(_)) => {
            Problem::login_required()
        }
        (TokenRefusal::Unknown, _) => Problem::unauthorized(),
        (TokenRefusal::Forbidden, _) => {
            let detail = "the token does not allow this; use one whose path and access do";
            Problem::new(StatusCode::FORBIDDEN, detail)
        }
    };
    if is_wrong { problem.for_wrong_token() } else { problem }
}

/// Whether the request may read the object under `key`. Used when a response reveals objects other than the requested one, as a listing
/// does.
pub(crate) fn may_read(node: &NodeState, headers: &HeaderMap, key: &str) -> bool {
    !node.tokens.has_private_paths()
        || authorize(node, headers, GuardedAction::Read(&path_of(key))).is_ok()
}

/// Checks that the client may list the folder `key`, or see the object `key` in a listing. Always succeeds if `key` is served as part of a
/// static website (`--web`), which includes directory listings.
pub(super) fn authorize_list(
    node: &NodeState,
    headers: &HeaderMap,
    key: &str,
) -> Result<(), Problem> {
    if node.protocols_for(key).web {
        Ok(())
    } else {
        authorize(node, headers, GuardedAction::List(&path_of(key)))
    }
}

/// Whether a listing may show `key` to this client. An object needs both read and list permission. A folder (a key ending in `/`) needs
/// only read permission, because its name reveals no object key.
pub(super) fn may_show(node: &NodeState, headers: &HeaderMap, key: &str) -> bool {
    may_read(node, headers, key)
        && (key.ends_with('/') || authorize_list(node, headers, key).is_ok())
}

/// Whether a browser sent the request from a web page that is neither allowed by `--allow-origin` nor served by this node.
///
/// Browsers send `Origin` with every state-changing request. A matching `Origin` and `Host` is not enough, because DNS rebinding can point
/// an attacker's domain at the node, and the attacker's page then needs no preflight. `Host` must therefore also be a trusted name or an IP
/// address.
fn is_untrusted_web_origin(node: &NodeState, headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(ORIGIN) else { return false };
    let Ok(origin) = origin.to_str() else { return true };
    let request_host = headers.get(HOST).and_then(|request_host| request_host.to_str().ok());
    let is_same_origin = host::is_same_origin(origin, request_host)
        && request_host.is_some_and(|request_host| {
            host::is_trusted(request_host, &node.request_settings.hosts)
        });
    let is_listed = |allowed_origin: &String| allowed_origin != "*" && allowed_origin == origin;
    !is_same_origin
        && !node.cors_origins().is_some_and(|cors_origins| cors_origins.iter().any(is_listed))
}

/// Checks that the request's token allows `action`, both on the literal path and on its normalized form ([`key::normalize`]). Both matter
/// because the node tries the normalized path if the literal one has no object.
fn check_token(
    node: &NodeState,
    headers: &HeaderMap,
    action: GuardedAction<'_>,
) -> Result<(), TokenRefusal> {
    node.tokens.authorize(headers, action)?;
    let (GuardedAction::Read(path) | GuardedAction::Write(path) | GuardedAction::List(path)) =
        action
    else {
        return Ok(());
    };
    // The check above covers every interpretation of the path except one: key normalization stops at a percent-encoded `?`. Check that case
    // here.
    if !path.as_bytes().contains(&b'%') {
        return Ok(());
    }
    let key = key::from_target(path, None).ok().filter(|key| key.contains('?'));
    let Some(normalized_key) = key.and_then(|key| key::normalize(&key)) else { return Ok(()) };
    let path = path_of(normalized_key.split_inclusive('?').next().unwrap_or_default());
    let action = match action {
        GuardedAction::Write(_) => GuardedAction::Write(&path),
        GuardedAction::List(_) => GuardedAction::List(&path),
        _ => GuardedAction::Read(&path),
    };
    node.tokens.authorize(headers, action)
}

/// Converts a key to a request path: prepends `/`, and percent-encodes `%` and `?`.
fn path_of(key: &str) -> String {
    format!("/{}", key.replace('%', "%25").replace('?', "%3F"))
}
