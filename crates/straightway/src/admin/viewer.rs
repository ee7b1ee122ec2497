//! [`Viewer`]: how much of the catalogue a request sees.
use std::net::IpAddr;
use std::sync::Arc;

use http::{HeaderMap, Uri};
use straightway_artifacts::inventory::PathRights;
use straightway_artifacts::search::Finder;
use straightway_proxy::Route;

use super::rights::ListenerScope;
use crate::auth::GuardedAction;
use crate::state::NodeState;

/// The client of an endpoint with [`AdminRight::Catalogue`](super::rights::AdminRight::Catalogue). Such an endpoint must find its
/// artifacts through [`Self::names`] or [`Self::contents`].
#[derive(Debug, Clone)]
pub(super) struct Viewer {
    node: Arc<NodeState>,
    headers: HeaderMap,
    role: ViewerRole,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ViewerRole {
    /// Has an admin token, or the node has no tokens.
    Admin,
    /// Reaches the listener without TLS, which shows all names. Its address says nothing, because that listener is usually on loopback.
    Operator,
    /// Has any other token at the listener with TLS.
    Reader { address: Option<IpAddr> },
}

impl Viewer {
    pub(super) fn new(
        node: &Arc<NodeState>,
        scope: ListenerScope,
        headers: &HeaderMap,
        address: Option<IpAddr>,
    ) -> Self {
        let role = match scope {
            _ if node.tokens.authorize(headers, GuardedAction::Manage).is_ok() => ViewerRole::Admin,
            ListenerScope::Admin => ViewerRole::Operator,
            ListenerScope::AdminTls | ListenerScope::Monitor => ViewerRole::Reader { address },
        };
        Self { node: node.clone(), headers: headers.clone(), role }
    }

    pub(super) fn node(&self) -> &NodeState {
        &self.node
    }

    pub(super) fn headers(&self) -> &HeaderMap {
        &self.headers
    }

    /// Only admins see the identities of clients, as in the live request feed.
    pub(super) fn is_admin(&self) -> bool {
        self.role == ViewerRole::Admin
    }

    /// Whether the client sees only the names that it may read, and nothing about the node.
    pub(super) fn is_reader(&self) -> bool {
        matches!(self.role, ViewerRole::Reader { .. })
    }

    /// Finds the artifacts whose names and files the client may list.
    pub(super) fn names(&self) -> Arc<Finder> {
        if self.is_reader() { self.contents() } else { self.node.artifacts.finder.clone() }
    }

    /// Finds the artifacts whose files the client may read. An admin could export any of them.
    pub(super) fn contents(&self) -> Arc<Finder> {
        let finder = &self.node.artifacts.finder;
        if self.is_admin() { finder.clone() } else { finder.for_reader(Arc::new(self.clone())) }
    }

    /// Whether the client may list any part of the mirror `route`.
    pub(super) fn sees_mirror(&self, route: &Route) -> bool {
        let boundaries = self.node.tokens.access_boundaries(&self.headers);
        let inner_paths = boundaries.iter().filter_map(|it| it.strip_prefix(&route.settings.path));
        !self.is_reader() || inner_paths.chain([""]).any(|path| self.may_read(route, path))
    }

    /// Whether the client may read a resource that has all these paths below the mirror `route`. If one of them is private, the token
    /// must cover one. A reader's token must do so in any case.
    pub(super) fn may_read_any<'a>(
        &self,
        route: &Route,
        relative_paths: impl Iterator<Item = &'a str>,
    ) -> bool {
        let tokens = &self.node.tokens;
        let mut paths = Vec::new();
        for relative_path in relative_paths {
            let Ok(uri) = format!("{}{relative_path}", route.settings.path).parse::<Uri>() else {
                continue;
            };
            paths.push(uri.path().to_owned());
            paths.extend(route.aliases(&uri));
        }
        if route.ignores_case() {
            paths.extend(tokens.private_case_variants(&paths));
        }
        let actions = paths.iter().map(|path| GuardedAction::Read(path));
        let is_covered = !paths.is_empty() && tokens.authorize_any(&self.headers, actions).is_ok();
        if paths.iter().any(|path| tokens.is_private(path)) {
            return is_covered;
        }
        match self.role {
            ViewerRole::Reader { address } => {
                is_covered && route.settings.lists_client(address) != Some(false)
            }
            ViewerRole::Admin | ViewerRole::Operator => {
                !paths.is_empty() && route.settings.allow_clients.is_none()
            }
        }
    }
}

impl PathRights for Viewer {
    fn may_read(&self, route: &Route, path: &str) -> bool {
        self.may_read_any(route, [path].into_iter())
    }
}
