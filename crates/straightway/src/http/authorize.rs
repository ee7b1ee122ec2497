//! Refusals of requests whose token does not allow what they ask for, and of changes by foreign web pages.
use std::net::IpAddr;

use http::header::{HOST, ORIGIN};
use http::{HeaderMap, StatusCode, Uri};
use straightway_artifacts::Requester;
use straightway_proxy::Route;

use super::exchange::Exchange;
use super::problem::Problem;
use super::{forwarded, host, key};
use crate::auth::{GuardedAction, TokenRefusal};
use crate::state::NodeState;

/// Refuses an operation that needs a token, unless the request has one that allows it. A node without tokens refuses changes
/// by foreign web pages instead.
pub(crate) fn authorize(
    node: &NodeState,
    headers: &HeaderMap,
    act: GuardedAction<'_>,
) -> Result<(), Problem> {
    if matches!(act, GuardedAction::Write(_))
        && is_foreign_page(node, headers)
        && !node.tokens.exist()
    {
        let detail = "this page may not change objects; list its origin with --allow-origin, or its host with --host if that is a name of the node";
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }
    judge(node, headers, act).map_err(|refused| refusal(node, refused, act))
}

/// The token name and client address of a request, as the ledger records them.
pub(crate) fn requester(
    node: &NodeState,
    headers: &HeaderMap,
    client: Option<IpAddr>,
) -> Requester {
    Requester { token: node.tokens.name_in(headers), client }
}

/// As [`requester`], for a request to the admin listener, whose peer may be a trusted proxy.
pub(crate) fn admin_requester(
    node: &NodeState,
    headers: &HeaderMap,
    peer: Option<IpAddr>,
) -> Requester {
    let client = peer.map(|peer| forwarded::client(headers, peer, &node.requests.trust_proxy));
    requester(node, headers, client)
}

/// Refuses an operation on a resource that has several paths if one of them is private, unless the token allows it on one of them.
pub(super) fn authorize_aliases<'a>(
    node: &NodeState,
    headers: &HeaderMap,
    paths: &'a [String],
    act: fn(&'a str) -> GuardedAction<'a>,
) -> Result<(), Problem> {
    let Some(private) = paths.iter().find(|path| node.tokens.make_private(path)) else {
        return Ok(());
    };
    let judged = node.tokens.judge_any(headers, paths.iter().map(|path| act(path)));
    judged.map_err(|refused| refusal(node, refused, act(private)))
}

/// Whether `allow_clients` of a route has the client. `None`: there is no such list. Another member has checked its client itself.
pub(super) fn is_listed(exchange: &Exchange, route: &Route) -> Option<bool> {
    let is_listed = route.settings.lists_client(exchange.peer())?;
    Some(is_listed || exchange.client.is_member())
}

/// Refuses to purge what a route has stored for a target. The query may choose another host, so its path alone does not decide.
pub(super) fn authorize_purge(
    node: &NodeState,
    headers: &HeaderMap,
    route: &Route,
    target: &Uri,
) -> Result<(), Problem> {
    let may_write = |path: &str| authorize(node, headers, GuardedAction::Write(path));
    may_write(target.path())?;
    route.aliases(target).iter().map(|path| may_write(path)).reduce(Result::or).unwrap_or(Ok(()))
}

fn refusal(node: &NodeState, refused: TokenRefusal, act: GuardedAction<'_>) -> Problem {
    match (refused, act) {
        // Container tools would take the realm of a `Bearer` challenge for the URL of a token service.
        (TokenRefusal::Unknown, GuardedAction::Read(path))
            if path.starts_with("/v2/")
                && node.proxied().is_some_and(|origins| origins.routes.load().has_mirror()) =>
        {
            Problem::basic_login()
        }
        (TokenRefusal::Unknown, GuardedAction::Read(_) | GuardedAction::List(_)) => {
            Problem::login()
        }
        (TokenRefusal::Unknown, _) => Problem::unauthorized(),
        (TokenRefusal::Limited, _) => {
            let detail = "the token does not allow this; use one whose path and access do";
            Problem::new(StatusCode::FORBIDDEN, detail)
        }
    }
}

/// Whether a request may read the object with this key. For answers about other objects than the one that the request names.
pub(crate) fn may_read(node: &NodeState, headers: &HeaderMap, key: &str) -> bool {
    !node.tokens.guard_reads()
        || authorize(node, headers, GuardedAction::Read(&path_of(key))).is_ok()
}

/// Refuses to list the folder with this key, or to show the object with this key in a list. `--web` opens lists to every client.
/// Elsewhere, a client without a token can only read objects whose keys it knows.
pub(super) fn authorize_list(
    node: &NodeState,
    headers: &HeaderMap,
    key: &str,
) -> Result<(), Problem> {
    if node.manner(key).web {
        Ok(())
    } else {
        authorize(node, headers, GuardedAction::List(&path_of(key)))
    }
}

/// Whether a list may show the object or folder with this key. The key of a folder ends with a slash, and its name gives away no key.
pub(super) fn may_show(node: &NodeState, headers: &HeaderMap, key: &str) -> bool {
    may_read(node, headers, key)
        && (key.ends_with('/') || authorize_list(node, headers, key).is_ok())
}

/// Refuses a request to change the node itself without a token that allows it.
pub(crate) fn require_token(node: &NodeState, headers: &HeaderMap) -> Result<(), Problem> {
    authorize(node, headers, GuardedAction::Manage)
}

/// Whether a browser has sent the request for a page that is neither listed nor the node's own.
///
/// Browsers name the page in `Origin` of every request that can change something. After DNS rebinding, a foreign page has the same
/// origin as the node and needs no preflight, so a page counts as the node's own only under a trusted host.
fn is_foreign_page(node: &NodeState, headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(ORIGIN) else { return false };
    let Ok(origin) = origin.to_str() else { return true };
    let named = headers.get(HOST).and_then(|named| named.to_str().ok());
    let is_own = host::is_own(origin, named)
        && named.is_some_and(|named| host::is_trusted(named, &node.requests.hosts));
    let is_listed = |page: &String| page != "*" && page == origin;
    !is_own && !node.pages().is_some_and(|pages| pages.iter().any(is_listed))
}

/// Judges an operation on its path, and on the key that the node uses if the path has no object ([`key::resolved`]).
fn judge(
    node: &NodeState,
    headers: &HeaderMap,
    act: GuardedAction<'_>,
) -> Result<(), TokenRefusal> {
    node.tokens.judge(headers, act)?;
    let (GuardedAction::Read(path) | GuardedAction::Write(path) | GuardedAction::List(path)) = act
    else {
        return Ok(());
    };
    // The tokens know every other reading of a path. They do not know that an encoded `?` ends the part of a key that is resolved.
    if !path.as_bytes().contains(&b'%') {
        return Ok(());
    }
    let key = key::from_target(path, None).ok().filter(|key| key.contains('?'));
    let Some(resolved) = key.and_then(|key| key::resolved(&key)) else { return Ok(()) };
    let path = path_of(resolved.split_inclusive('?').next().unwrap_or_default());
    let act = match act {
        GuardedAction::Write(_) => GuardedAction::Write(&path),
        GuardedAction::List(_) => GuardedAction::List(&path),
        _ => GuardedAction::Read(&path),
    };
    node.tokens.judge(headers, act)
}

/// A path that names a key.
fn path_of(key: &str) -> String {
    format!("/{}", key.replace('%', "%25").replace('?', "%3F"))
}
