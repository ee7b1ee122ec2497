//! [`UploadRights`]: what the headers of an upload allow, by its token and its length, so that it is refused as early as possible.
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use straightway_proxy::Route;

use super::room::LackOfRoom;
use crate::auth::GuardedAction;
use crate::http::authorize::{authorize, refuse_web_pages};
use crate::http::problem::Problem;
use crate::state::NodeState;

pub(super) struct UploadRights {
    pub(super) route: Arc<Route>,
    /// Whether the client may write any path of the route. The import checks the path of the file.
    publish: Result<(), Problem>,
    lack_of_room: Option<LackOfRoom>,
    /// Whether the client may write to the service. `None` if it lacks the login that a route with `own_names` demands for that.
    pass_on: Option<Result<(), Problem>>,
}

impl UploadRights {
    pub(super) fn new(
        node: &NodeState,
        route: &Arc<Route>,
        headers: &HeaderMap,
        may_forward: Result<(), Problem>,
        check_room: impl FnOnce() -> Option<LackOfRoom>,
    ) -> Self {
        let may_write = |path: &str| authorize(node, headers, GuardedAction::Write(path));
        let route_path = &route.settings.path;
        let token_paths = node.tokens.access_boundaries(headers);
        let paths_below = token_paths.iter().filter(|path| path.starts_with(route_path));
        let publish =
            paths_below.fold(may_write(route_path), |right, path| right.or(may_write(path)));
        // A page can post a form without a preflight, and the browser adds a token that its user has once typed as a password.
        let is_no_page = refuse_web_pages(node, headers);
        let has_service_login =
            headers.contains_key(AUTHORIZATION) && !node.tokens.is_any_presented(headers);
        let pass_on = if route.has_own_names() {
            has_service_login.then(|| is_no_page.clone().and(may_forward))
        } else {
            Some(may_forward)
        };
        let publish = is_no_page.and(publish);
        let lack_of_room = if publish.is_ok() { check_room() } else { None };
        Self { route: route.clone(), publish, lack_of_room, pass_on }
    }

    pub(super) fn may_publish(&self) -> bool {
        self.publish.is_ok()
    }

    /// Fails if the client may upload under no name.
    pub(super) fn check_any(&self) -> Result<(), Problem> {
        if matches!(self.pass_on, Some(Ok(()))) { Ok(()) } else { self.publish.clone() }
    }

    /// Fails if the client may change no package. The change itself checks the path of its package.
    pub(super) fn check_edit(&self) -> Result<(), Problem> {
        self.publish.clone()
    }

    pub(super) fn check_name(&self, name: &str) -> Result<(), Problem> {
        if self.route.reserves(name) {
            self.publish.clone()?;
            return self.lack_of_room.as_ref().map_or(Ok(()), |lack| lack.check_name(name));
        }
        self.pass_on.clone().unwrap_or_else(|| {
            let detail = format!(
                "{name} is not reserved at this mirror; add it to own_names of the route to publish it here, or send your own login for the service to publish it there"
            );
            Err(Problem::new(StatusCode::FORBIDDEN, detail))
        })
    }
}
