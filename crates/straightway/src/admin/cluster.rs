//! `/api/cluster`: GET reports the members, their progress and the leader. POST issues join tickets and changes the membership.
//!
//! `POST /api/cluster/ticket` takes `{"lifetime_s": 900, "role": "voter"}`, and `/add`, `/remove` and `/transfer` take `{"id": 3}`. A node
//! outside a cluster answers these with 404, and `GET /api/cluster` with `{"members": []}`.
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::json;
use straightway_cluster::{Cluster, JoinRole};

use super::messages::{AdminBody, json_response, read_json};
use super::pulse::with_keepalive;
use crate::http::authorize::require_admin_token;
use crate::http::problem::Problem;
use crate::objects::ObjectError;
use crate::state::NodeState;

/// The default lifetime of a ticket for joining the cluster.
const DEFAULT_TICKET_LIFETIME: Duration = Duration::from_mins(15);
/// The maximum lifetime of a ticket for joining the cluster.
const MAX_TICKET_LIFETIME: Duration = Duration::from_hours(24);

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct IssueTicketRequest {
    lifetime_s: Option<u64>,
    role: Option<Role>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Voter,
    Learner,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberIdRequest {
    id: u64,
}

/// Handles all requests under `/api/cluster`.
pub(super) async fn answer(
    node: &Arc<NodeState>,
    request: Request<Incoming>,
) -> Result<Response<AdminBody>, Problem> {
    let action = request.uri().path().trim_start_matches("/api/cluster").to_owned();
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    match (action.as_str(), is_read) {
        ("", true) => match node.cluster() {
            Some(cluster) => json_response(&cluster.status()),
            None => json_response(&json!({ "node": null, "leader": null, "members": [] })),
        },
        ("", false) => Err(Problem::method("GET, HEAD")),
        ("/ticket" | "/add" | "/remove" | "/transfer", true) => Err(Problem::method("POST")),
        ("/ticket", false) => {
            let cluster = authorized_cluster(node, &request)?;
            issue_ticket(cluster, read_json(request).await?).await
        }
        ("/add" | "/remove" | "/transfer", false) => {
            let cluster = authorized_cluster(node, &request)?;
            let extensions = request.extensions().clone();
            let MemberIdRequest { id } = read_json(request).await?;
            let result = match action.as_str() {
                "/add" => cluster.add(id).await,
                "/remove" => {
                    with_keepalive(&extensions, node.artifacts.keeps.drain(id)).await?;
                    cluster.remove_member(id).await
                }
                _ => cluster.transfer(id).await,
            };
            result.map_err(ObjectError::from)?;
            json_response(&cluster.status())
        }
        _ => Err(Problem::new(
            StatusCode::NOT_FOUND,
            "there is no such resource; /api lists what there is",
        )),
    }
}

/// Checks the request's token and returns the cluster. Fails with 404 if the node is not in a cluster.
fn authorized_cluster<'a>(
    node: &'a NodeState,
    request: &Request<Incoming>,
) -> Result<&'a Cluster, Problem> {
    require_admin_token(node, request.headers())?;
    let detail = "this node is in no cluster; start it with --cluster, or with --join TICKET";
    node.cluster().ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, detail))
}

async fn issue_ticket(
    cluster: &Cluster,
    request: IssueTicketRequest,
) -> Result<Response<AdminBody>, Problem> {
    let lifetime = request.lifetime_s.map_or(DEFAULT_TICKET_LIFETIME, Duration::from_secs);
    if lifetime > MAX_TICKET_LIFETIME {
        let detail =
            format!("the lifetime of a ticket is at most {} s", MAX_TICKET_LIFETIME.as_secs());
        return Err(Problem::new(StatusCode::BAD_REQUEST, detail));
    }
    let role = match request.role {
        Some(Role::Learner) => JoinRole::Learner,
        Some(Role::Voter) | None => JoinRole::Voter,
    };
    let ticket = cluster.ticket(lifetime, role).await.map_err(ObjectError::from)?;
    json_response(&json!({ "ticket": ticket.to_string(), "expires_ms": ticket.expires_ms }))
}
