//! Checks which web pages may send requests to the admin listener.
//!
//! A browser lets any web page send requests to 127.0.0.1, and identifies the page in `Origin`. For WebSockets and forms, this header is
//! the only protection. A request is therefore accepted only if it has no `Origin` (it is not from a browser), or comes from the dashboard
//! or an allowed page.
//!
//! With DNS rebinding, a foreign page has the same origin as the dashboard, because its host name now leads to this machine. A
//! node without tokens therefore accepts its own page only under an IP address or as `localhost`.
use std::net::IpAddr;

use http::StatusCode;
use http::header::{HOST, HeaderMap, ORIGIN};
use http::uri::Authority;

use crate::http::host::{self, is_same_origin};
use crate::http::problem::Problem;
use crate::state::NodeState;

/// Rejects cross-origin browser requests. An `Origin` header must name the node's dashboard or an origin that the settings allow.
pub(super) fn check(
    node: &NodeState,
    headers: &HeaderMap,
    peer: Option<IpAddr>,
) -> Result<(), Problem> {
    let Some(origin) = headers.get(ORIGIN) else { return Ok(()) };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let origin = origin.to_str().ok();
    let is_trusted_host = |host: &str| {
        let is_local = peer.is_none_or(|peer| peer.to_canonical().is_loopback());
        node.tokens.has_any() || !is_local || is_safe_from_rebinding(host)
    };
    let is_dashboard =
        |origin: &str| is_same_origin(origin, host) && host.is_some_and(is_trusted_host);
    let is_listed = |origin: &str| {
        node.cors_origins()
            .is_some_and(|allowed_origins| allowed_origins.iter().any(|allowed| allowed == origin))
    };
    match origin {
        Some(origin) if is_dashboard(origin) || is_listed(origin) => Ok(()),
        _ => Err(Problem::new(
            StatusCode::FORBIDDEN,
            "this page is not known to the node; list its origin with --allow-origin",
        )),
    }
}

/// Whether `host` is safe from DNS rebinding, because it is an IP address or `localhost`.
fn is_safe_from_rebinding(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| host::is_ip_or_localhost(authority.host()))
}

#[cfg(test)]
mod tests {
    use super::{is_safe_from_rebinding, is_same_origin};

    #[test]
    fn a_name_open_to_dns_rebinding_is_not_trusted() {
        for host in ["127.0.0.1:8081", "[::1]:8081", "LOCALHOST:8081", "a.localhost", "10.0.0.1"] {
            assert!(is_safe_from_rebinding(host), "{host}");
        }
        for host in ["evil.example:8081", "localhost.evil.example", "127.0.0.1.evil.example", ""] {
            assert!(!is_safe_from_rebinding(host), "{host}");
        }
    }

    #[test]
    fn a_page_is_our_own_if_it_came_from_here() {
        assert!(is_same_origin("http://127.0.0.1:8081", Some("127.0.0.1:8081")));
        assert!(is_same_origin("https://node.example", Some("Node.example")));
        for (origin, host) in [
            ("http://evil.example", Some("127.0.0.1:8081")),
            ("http://127.0.0.1:8082", Some("127.0.0.1:8081")),
            ("null", Some("127.0.0.1:8081")),
            ("http://127.0.0.1:8081", None),
        ] {
            assert!(!is_same_origin(origin, host), "{origin}");
        }
    }
}
