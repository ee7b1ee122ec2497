//! `POST /api/prune`: plans the removal of old versions, and may carry it out.
use http::{Request, Response};
use hyper::body::Incoming;
use straightway_artifacts::Requester;

use super::bundles::operator_of;
use super::messages::{AdminBody, json_response, read_json};
use super::pulse::with_keepalive;
use crate::http::problem::Problem;
use crate::state::NodeState;

pub(super) async fn answer(
    node: &NodeState,
    request: Request<Incoming>,
    requester: &Requester,
) -> Result<Response<AdminBody>, Problem> {
    let extensions = request.extensions().clone();
    let operator = operator_of(node, request.headers());
    let prune_request = read_json(request).await?;
    let report = with_keepalive(
        &extensions,
        node.artifacts.pruner.prune(prune_request, &operator, requester),
    )
    .await?;
    if report.removed {
        let versions = report.versions.iter().filter(|version| version.remove).count();
        let token = requester.token.as_deref();
        let client = requester.client.map(tracing::field::display);
        tracing::info!(versions, bytes = report.freed_bytes, token, client, "prune");
    }
    json_response(&report)
}
