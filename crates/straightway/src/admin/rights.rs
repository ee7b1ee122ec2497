//! [`AdminRight`]: what a request to the admin API must show. The table in `api.rs` names one for each endpoint.
use std::net::IpAddr;

use http::HeaderMap;

use super::{events, origin};
use crate::auth::GuardedAction;
use crate::http::authorize::authorize;
use crate::http::problem::Problem;
use crate::state::NodeState;

/// The right that an endpoint needs. On a node without tokens, every client has all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdminRight {
    /// No token, and the monitoring listener has the endpoint too. It must neither change anything nor name stored content.
    Monitor,
    /// No token.
    Open,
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
    /// An admin token.
    Import,
}

impl AdminRight {
    /// Checks that a request has this right.
    pub(super) async fn check(
        self,
        node: &NodeState,
        headers: &HeaderMap,
        peer: Option<IpAddr>,
    ) -> Result<(), Problem> {
        let may_list = GuardedAction::List("/");
        match self {
            Self::Monitor | Self::Open => Ok(()),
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
            Self::Manage | Self::Import => authorize(node, headers, GuardedAction::Manage),
            Self::Reload => match authorize(node, headers, GuardedAction::Manage) {
                Err(_) if node.reload_handle.is_admin_token_on_disk(headers).await => Ok(()),
                outcome => outcome,
            },
        }
    }
}
