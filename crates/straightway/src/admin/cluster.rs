//! `/api/cluster`: GET reports the members, their progress and the leader. POST issues join tickets and changes the membership.
//!
//! `POST /api/cluster/ticket` takes `{"lifetime_s": 900, "role": "voter"}`, and `/add`, `/remove` and `/transfer` take `{"id": 3}`. A node
//! outside a cluster answers these with 404, and `GET /api/cluster` with `{"members": []}`.
use std::time::Duration;

use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::json;
use straightway_cluster::{Cluster, JoinRole};

use super::messages::{AdminBody, json_response, read_json};
use super::pulse::with_keepalive;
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

/// What a request does with a member.
#[derive(Debug, Clone, Copy)]
pub(super) enum MemberChange {
    Add,
    Remove,
    /// Makes it the leader.
    Transfer,
}

/// Handles `GET /api/cluster`.
pub(super) fn status(node: &NodeState) -> Result<Response<AdminBody>, Problem> {
    match node.cluster() {
        Some(cluster) => json_response(&cluster.status()),
        None => json_response(&json!({ "node": null, "leader": null, "members": [] })),
    }
}

/// Handles `POST /api/cluster/add`, `/remove` and `/transfer`.
pub(super) async fn change(
    node: &NodeState,
    request: Request<Incoming>,
    member_change: MemberChange,
) -> Result<Response<AdminBody>, Problem> {
    let cluster = cluster_of(node)?;
    let extensions = request.extensions().clone();
    let MemberIdRequest { id } = read_json(request).await?;
    let result = match member_change {
        MemberChange::Add => cluster.add(id).await,
        MemberChange::Remove => {
            with_keepalive(&extensions, node.artifacts.keeps.files.drain(id)).await?;
            cluster.remove_member(id).await
        }
        MemberChange::Transfer => cluster.transfer(id).await,
    };
    result.map_err(ObjectError::from)?;
    json_response(&cluster.status())
}

/// Handles `POST /api/cluster/ticket`.
pub(super) async fn issue_ticket(
    node: &NodeState,
    request: Request<Incoming>,
) -> Result<Response<AdminBody>, Problem> {
    let cluster = cluster_of(node)?;
    let request: IssueTicketRequest = read_json(request).await?;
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

fn cluster_of(node: &NodeState) -> Result<&Cluster, Problem> {
    let detail = "this node is in no cluster; start it with --cluster, or with --join TICKET";
    node.cluster().ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, detail))
}
