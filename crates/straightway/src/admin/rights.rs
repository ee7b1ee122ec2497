//! [`AdminRight`]: what a request to the admin API must show. The table in `api.rs` names one for each endpoint.
use std::net::IpAddr;

use http::header::{AUTHORIZATION, CONNECTION};
use http::{HeaderMap, HeaderValue, StatusCode};

use super::{events, origin};
use crate::auth::GuardedAction;
use crate::config::settings::TokenAccess;
use crate::http::authorize::authorize;
use crate::http::problem::Problem;
use crate::state::NodeState;

/// The listeners that serve the admin API, or a part of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListenerScope {
    /// All paths.
    Admin,
    /// All paths, for other machines. Each request must also pass [`require_token`].
    AdminTls,
    /// Only the paths with [`AdminRight::Monitor`].
    Monitor,
}

/// The right that an endpoint needs. On a node without tokens, every client has all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdminRight {
    /// No token, and the monitoring listener has the endpoint too. It must neither change anything nor name stored content.
    Monitor,
    /// No token.
    Open,
    /// No token. With TLS any token, and the handler must answer only with what its [`Viewer`](super::viewer::Viewer) sees.
    Catalogue,
    /// A token for all paths, because the answer reveals requested URLs.
    List,
    /// Like [`Self::List`], but a browser may send the token as a subprotocol, and its page must be known to the node.
    Feed,
    /// A token that may write to all paths.
    Purge,
    /// An admin token. The endpoint changes the node, decides which bytes clients get, or reveals content that was cached for any user.
    Manage,
    /// An admin token, even one that is not loaded yet, because the operator may have overwritten the old one in its file.
    Reload,
    /// An admin token. With TLS also a token that may write, which the import limits to reserved names below its paths.
    Import,
}

impl AdminRight {
    /// Checks that a request has this right.
    pub(super) async fn check(
        self,
        node: &NodeState,
        scope: ListenerScope,
        headers: &HeaderMap,
        peer: Option<IpAddr>,
    ) -> Result<(), Problem> {
        let may_list = GuardedAction::List("/");
        match self {
            Self::Monitor | Self::Open | Self::Catalogue => Ok(()),
            Self::List => {
                node.tokens.authorize(headers, may_list).map_err(|_| Problem::unauthorized())
            }
            Self::Feed => {
                origin::check(node, headers, peer)?;
                events::is_allowed(node, headers, may_list)
                    .then_some(())
                    .ok_or_else(Problem::unauthorized)
            }
            Self::Purge => authorize(node, headers, GuardedAction::Purge),
            Self::Import if scope == ListenerScope::AdminTls => {
                require_token(node, headers, Some(self))
            }
            Self::Manage | Self::Import => authorize(node, headers, GuardedAction::Manage),
            Self::Reload => match authorize(node, headers, GuardedAction::Manage) {
                Err(_) if node.reload_handle.is_admin_token_on_disk(headers).await => Ok(()),
                outcome => outcome,
            },
        }
    }
}

/// The first check of the TLS listener, where nothing is open. It needs an admin token for all but the catalogue and an import. `right` is
/// `None` if the request matches no endpoint.
pub(super) fn require_token(
    node: &NodeState,
    headers: &HeaderMap,
    right: Option<AdminRight>,
) -> Result<(), Problem> {
    let is_admin = |secret: Vec<u8>| node.tokens.secret_allows(&secret, GuardedAction::Manage);
    match (node.tokens.presented_access(headers), right) {
        (Some(TokenAccess::Admin), _)
        | (Some(TokenAccess::Write), Some(AdminRight::Import))
        | (Some(_), Some(AdminRight::Catalogue)) => Ok(()),
        (_, Some(AdminRight::Feed)) if events::offered_tokens(headers).any(is_admin) => Ok(()),
        (Some(_), _) => Err(admin_token_required()),
        // The challenge `Basic` lets a browser open the dashboard. A stranger must not keep one of the listener's connections.
        (None, _) => {
            let problem =
                Problem::login_required().with(CONNECTION, HeaderValue::from_static("close"));
            Err(if headers.contains_key(AUTHORIZATION) {
                problem.for_wrong_token()
            } else {
                problem
            })
        }
    }
}

/// The refusal of a valid token at the TLS listener.
pub(super) fn admin_token_required() -> Problem {
    Problem::new(
        StatusCode::FORBIDDEN,
        "this needs an admin token; at this listener, other tokens can only read the catalogue, or import the names of own_names if they may write",
    )
}
