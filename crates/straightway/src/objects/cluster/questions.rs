//! Queries the members for their cached origin responses, which the cluster's catalogue does not list. `answers.rs` handles the queries.
//!
//! Questions and answers are JSON, so that members of different versions ignore new fields and refuse new questions.
use std::time::Duration;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use straightway_cluster::Cluster;
use straightway_cluster::catalogue::Member;

use super::link::to_call_error;
use crate::objects::count::CountScope;

pub(crate) use crate::objects::page::MissingMember;

/// A query about another member's cache. The response must fit into [`straightway_cluster::net::MAX_CALL_BYTES`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MemberQuery {
    /// Requests the disk usage of the member's cached responses under `prefix`, as a [`straightway_proxy::usage::CacheUsage`].
    Usage { prefix: String, host: String },
    /// Requests one page of a listing of the member's cached responses.
    List { prefix: String, after: Option<String>, until: Option<String>, limit: usize },
    /// Requests the next batch of key hashes, for counting the cached responses that a purge affects.
    Count { covered: CountScope, cursor: u64 },
}

/// Sends `request` to all members concurrently, including this node, and waits up to `timeout`. Returns the responses, and the members that
/// failed to respond.
pub(crate) async fn query_all<A: DeserializeOwned>(
    cluster: &Cluster,
    request: &MemberQuery,
    timeout: Duration,
) -> (Vec<A>, Vec<MissingMember>) {
    let members = cluster.catalogue().members();
    let calls = members.iter().map(|member| query_member(cluster, member, request, timeout));
    let mut responses = Vec::new();
    let mut missing_members = Vec::new();
    for response in join_all(calls).await {
        match response {
            Ok(response) => responses.push(response),
            Err(member) => missing_members.push(member),
        }
    }
    (responses, missing_members)
}

/// Sends `request` to `member`, which may be this node, and waits up to `timeout`.
pub(crate) async fn query_member<A: DeserializeOwned>(
    cluster: &Cluster,
    member: &Member,
    request: &MemberQuery,
    timeout: Duration,
) -> Result<A, MissingMember> {
    let missing_member =
        |reason| MissingMember { id: member.id, name: member.name.clone(), reason };
    let request = serde_json::to_vec(request).map_err(|error| missing_member(error.to_string()))?;
    let response = cluster.ask(member.id, request.into(), timeout).await;
    let response = response.map_err(|error| missing_member(to_call_error(error).0))?;
    serde_json::from_slice(&response)
        .map_err(|error| missing_member(format!("its answer cannot be read: {error}")))
}
