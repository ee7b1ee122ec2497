//! `POST /api/confirm` accepts the ledger and the disks that the node has found at its start.
use std::sync::Arc;

use http::{Method, Request, Response};
use hyper::body::Incoming;

use super::messages::{AdminBody, json_response};
use super::pulse::with_keepalive;
use crate::auth::GuardedAction;
use crate::http::authorize::authorize;
use crate::http::problem::Problem;
use crate::state::NodeState;

pub(super) async fn answer(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
) -> Result<Response<AdminBody>, Problem> {
    if request.method() != Method::POST {
        return Err(Problem::method("POST"));
    }
    authorize(node, request.headers(), GuardedAction::Manage)?;
    json_response(&with_keepalive(request.extensions(), node.artifacts.confirm()).await?)
}
