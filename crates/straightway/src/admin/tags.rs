//! `POST /api/tags`: points a branch or tag at a kept version.
use http::{Request, Response};
use hyper::body::Incoming;
use straightway_artifacts::Requester;
use straightway_artifacts::commands::TagRequest;
use straightway_mirrors::Family;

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
    let TagRequest { name, tag } = read_json(request).await?;
    let name = node.artifacts.finder.parse_required_name(&name, false)?;
    let mut report =
        with_keepalive(&extensions, node.artifacts.tagger.tag(&name, &tag, requester)).await?;
    // Ending the pins would give a running download the ranges of two commits.
    if node.listeners.s3.is_some() && name.kind.family() == Family::Hub && !report.tags.is_empty() {
        let folder = report.name.split_once(':').map_or("", |(_, folder)| folder);
        report.warnings.push(format!("an S3 client that is reading {tag} stays at its commit until it has paused for 11 minutes; to switch it now, give it another key ID or the folder {folder}/"));
    }
    json_response(&report)
}
