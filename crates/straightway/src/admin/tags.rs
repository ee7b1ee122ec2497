//! `POST /api/tags`: points a branch or tag at a kept version.
use http::{Request, Response};
use hyper::body::Incoming;
use straightway_artifacts::Requester;
use straightway_artifacts::commands::TagRequest;

use super::messages::{AdminBody, json_response, read_json};
use super::pulse::with_keepalive;
use crate::auth::GuardedAction;
use crate::http::authorize::authorize;
use crate::http::problem::Problem;
use crate::state::NodeState;

pub(super) async fn answer(
    node: &NodeState,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AdminBody>, Problem> {
    // Like an import, a tag decides which bytes clients get, so the right to purge is not enough.
    authorize(node, request.headers(), GuardedAction::Manage)?;
    let extensions = request.extensions().clone();
    let TagRequest { name, tag } = read_json(request).await?;
    let name = node.artifacts.parse_required_name(&name, false)?;
    json_response(&with_keepalive(&extensions, node.artifacts.tag(&name, &tag, requester)).await?)
}
